//! [`Shop`]: an Ingress, a Service and a Deployment with one healthy pod, on a kubelet that answers
//! what a test sets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_api::{ApiError, Reason, Resource};
use kontiki_gateway::observations::{Observations, ObservedResponse, TrafficSlot};
use kontiki_json::{Value, json};
use kontiki_kubelet::load::PodLoad;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::history::{Change, FieldChange, HistoryPage, HistoryQuery};
use kontiki_reconcile::{Api, CallError, ListPage, ListParams, Request, WatchParams, WatchStream};
use serde::Serialize;

use crate::degradation::load::tests::{load, throttled};
use crate::inquiry::resource;
use crate::{Explanation, Verdict, answer};

pub(super) const CONTAINER: &str = "spec.template.spec.containers[web]";

pub(super) fn minutes_ago(minutes: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_mins(minutes)
}

pub(super) fn forbidden() -> CallError {
    CallError::Refused(ApiError::new(Reason::Forbidden, "forbidden"))
}

pub(super) fn slow_requests() -> PodLoad {
    load(&[throttled(100, 4900, (50, 53))], 9)
}

pub(super) fn set_traffic(shop: &Shop, status: u16, traffic: Vec<TrafficSlot>) {
    let seen = Observations {
        responses: vec![ObservedResponse {
            status,
            age_ms: 1000,
            own_error: None,
        }],
        traffic,
        ..Observations::default()
    };
    shop.answer(&Shop::gateway_path(), &seen);
}

#[derive(Default)]
pub(super) struct Shop {
    pub(super) api: FakeApi,
    /// By the name of a pod or the path of a kubelet. The user may not ask for anything else.
    pub(super) answers: Mutex<BTreeMap<String, Bytes>>,
    pub(super) lacks_history: Mutex<bool>,
    revision: Mutex<u64>,
}

impl Shop {
    /// The pod has this container, and is five minutes old.
    pub(super) fn new(container: Value) -> Arc<Shop> {
        let shop = Shop::default();
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        shop.api.put(
            known::nodes(),
            json!({"metadata": {"name": "n"}, "status": status}),
        );
        let class =
            json!({"metadata": {"name": "k"}, "spec": {"controller": GATEWAY_CONTROLLER_NAME}});
        shop.api
            .put(resource("networking.k8s.io", "ingressclasses"), class);
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let spec = json!({"ingressClassName": "k", "defaultBackend": backend});
        shop.put(
            resource("networking.k8s.io", "ingresses"),
            "web",
            json!({"spec": spec}),
        );
        shop.answer(&Shop::gateway_path(), &Observations::default());
        shop.add_workload("web", container);
        Arc::new(shop)
    }

    pub(super) fn gateway_path() -> String {
        format!(
            "/diagnostics/{}",
            Observations::part("Ingress", "default", "web")
        )
    }

    /// A Service and a Deployment of this name, with the pod `NAME-1`.
    pub(super) fn add_workload(&self, name: &str, mut container: Value) {
        let labels = json!({"app": name});
        let owned = |kind: &str, owner: &Value| {
            let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": owner["metadata"]["uid"], "controller": true});
            json!({"labels": labels, "ownerReferences": [owner]})
        };
        let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
        let status = json!({"readyReplicas": 1, "updatedReplicas": 1});
        let mut object = json!({"spec": spec, "status": status});
        let deployment = self.put(resource("apps", "deployments"), name, object.clone());
        object["metadata"] = owned("Deployment", &deployment);
        let set = self.put(known::replicasets(), name, object);
        let time = minutes_ago(5).to_string();
        container["name"] = "web".into();
        container["ports"] = json!([{"containerPort": 80, "protocol": "TCP"}]);
        let mut pod = json!({
            "metadata": owned("ReplicaSet", &set),
            "spec": {"nodeName": "n", "containers": [container]},
            "status": {
                "phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": time}],
                "containerStatuses": [{"name": "web", "ready": true, "state": {"running": {"startedAt": time}}}],
            },
        });
        pod["metadata"]["creationTimestamp"] = time.into();
        self.put(known::pods(), &format!("{name}-1"), pod);
        self.answer(&format!("{name}-1"), &load(&[], 9));
        let spec = json!({"selector": labels, "ports": [{"port": 80, "protocol": "TCP"}]});
        self.put(known::services(), name, json!({"spec": spec}));
    }

    pub(super) fn put(&self, resource: &'static Resource, name: &str, mut object: Value) -> Value {
        object["metadata"]["name"] = name.into();
        object["metadata"]["namespace"] = "default".into();
        self.api.put(resource, object)
    }

    pub(super) fn edit(
        &self,
        resource: &'static Resource,
        name: &str,
        edit: impl FnOnce(&mut Value),
    ) {
        let mut object = self
            .api
            .object(resource, "default", name)
            .expect("it exists");
        edit(&mut object);
        self.api.put(resource, object);
    }

    pub(super) fn answer(&self, key: &str, body: &impl Serialize) {
        let body = serde_json::to_vec(body).expect("JSON");
        self.answers
            .lock()
            .unwrap()
            .insert(key.to_owned(), body.into());
    }

    /// Alice's update of a field of `KIND/NAME`.
    pub(super) fn change(
        &self,
        minutes: i64,
        object: &str,
        path: &str,
        values: [Value; 2],
    ) -> Change {
        let (kind, name) = object.split_once('/').expect("KIND/NAME");
        let [before, after] = values.map(|value| Some(value).filter(|v| !v.is_null()));
        let mut revision = self.revision.lock().unwrap();
        *revision += 1;
        Change {
            revision: *revision,
            time: minutes_ago(minutes),
            user: "alice".into(),
            kind: kind.into(),
            namespace: "default".into(),
            name: name.into(),
            fields: vec![FieldChange {
                path: path.into(),
                before,
                after,
            }],
            ..Change::default()
        }
    }

    pub(super) fn record(&self, minutes: i64, object: &str, path: &str, values: [&str; 2]) {
        self.api
            .record(self.change(minutes, object, path, values.map(Value::from)));
    }

    /// Checks the verdict, and that the message, the remedy or a note has each of the texts.
    /// Returns all three, one in each line.
    pub(super) async fn expect(
        self: &Arc<Self>,
        object: &str,
        verdict: Verdict,
        texts: &[&str],
    ) -> String {
        let explanation = answer(self.clone(), vec![("object".into(), object.into())]).await;
        let explanation = kontiki_json::from_value(explanation.expect("the object exists"));
        let Explanation { finding, notes, .. } = explanation.expect("an explanation");
        let all = format!(
            "{}\n{}\n{}",
            finding.message,
            finding.remedy,
            notes.join("\n")
        );
        assert_eq!(finding.verdict, verdict, "{object}: {all}");
        for text in texts {
            assert!(all.contains(text), "{object} lacks {text:?}: {all}");
        }
        all
    }

    fn answer_to(&self, key: &str) -> Result<Bytes, CallError> {
        self.answers
            .lock()
            .unwrap()
            .get(key)
            .cloned()
            .ok_or_else(forbidden)
    }
}

#[async_trait]
impl Api for Shop {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.api.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        self.api.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.api.watch(resource, params).await
    }

    async fn history(&self, query: HistoryQuery) -> Result<HistoryPage, CallError> {
        if *self.lacks_history.lock().unwrap() {
            return Err(forbidden());
        }
        self.api.history(query).await
    }

    async fn pod_load(&self, (_, pod): (&str, &str), _: &str) -> Result<Bytes, CallError> {
        self.answer_to(pod)
    }

    async fn get_from_kubelet(&self, _: &str, path: &str) -> Result<Bytes, CallError> {
        self.answer_to(path)
    }
}

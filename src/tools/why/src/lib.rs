//! `kontiki why`: follows the chain from an object to the first cause of its trouble, and names the
//! remedy.
//!
//! Entry point: [`answer`], which a master calls for `/kontiki/v1/why`. The command and the
//! dashboard print its [`Explanation`].
//!
//! Invariants: it only reads, with the rights of its user. A cause is what a component has reported
//! about the present state, or what follows from objects that were read. Anything less is
//! [`Verdict::Unknown`].

mod inquiry;
mod namespace;
mod node;
mod objects;
mod pod;
mod route;
mod scheduling;
mod service;
mod storage;
mod workload;

use std::sync::Arc;

use kontiki_api::{ApiError, Resource, catalogue, interned};
use kontiki_json::Value;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_networkpolicy::views::PodView;
use kontiki_reconcile::{Api, OwnershipView};

pub use inquiry::{ChainLink, Explanation, Finding, Verdict};
use inquiry::{Inquiry, Outcome};

const SHORT_NAMES: [(&str, &str); 15] = [
    ("cm", "configmaps"),
    ("sa", "serviceaccounts"),
    ("pv", "persistentvolumes"),
    ("po", "pods"),
    ("deploy", "deployments"),
    ("rs", "replicasets"),
    ("sts", "statefulsets"),
    ("ds", "daemonsets"),
    ("cj", "cronjobs"),
    ("svc", "services"),
    ("ing", "ingresses"),
    ("pvc", "persistentvolumeclaims"),
    ("claim", "persistentvolumeclaims"),
    ("no", "nodes"),
    ("ns", "namespaces"),
];

/// The resource and the name in a text such as `deploy/web` or `deployment.apps/web`.
fn parse_object(text: &str) -> Result<(&'static Resource, &str), ApiError> {
    let parts = text
        .split_once('/')
        .filter(|(_, name)| !name.is_empty() && !name.contains('/'));
    let (kind, name) = parts.ok_or_else(|| {
        ApiError::bad_request(format!("{text:?} is not KIND/NAME, as in deployment/web"))
    })?;
    let kind = kind.to_lowercase();
    let (word, group) = kind
        .split_once('.')
        .map_or((&*kind, None), |(word, group)| (word, Some(group)));
    let word = SHORT_NAMES
        .iter()
        .find(|(short, _)| *short == word)
        .map_or(word, |(_, plural)| plural);
    let routes = interned::custom_resource(
        "gateway.networking.k8s.io/v1",
        "httproutes",
        "HTTPRoute",
        true,
    );
    let machines = interned::custom_resource("kontiki.dev/v1", "machines", "Machine", false);
    let is_meant = |r: &&Resource| {
        (r.plural == word || r.kind.eq_ignore_ascii_case(word))
            && group.is_none_or(|g| g == r.group)
    };
    let resource = catalogue::all().iter().chain([routes, machines]).find(is_meant).ok_or_else(|| {
        ApiError::bad_request(format!("{kind:?} is no built-in kind; of the custom resources, only HTTPRoute and Machine are explained"))
    })?;
    Ok((resource, name))
}

/// The [`Explanation`] for a query with `object` (KIND/NAME), `namespace`, and optionally `from`: a
/// pod, as NAME or NAMESPACE/NAME, whose connections to a Service or pod are in question.
///
/// # Errors
/// The query is not valid, or its objects do not exist or may not be read.
pub async fn answer(api: Arc<dyn Api>, query: Vec<(String, String)>) -> Result<Value, ApiError> {
    let parameter = |name| {
        query
            .iter()
            .find(|(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    };
    let (resource, name) = parse_object(parameter("object").unwrap_or_default())?;
    let namespace = parameter("namespace").unwrap_or("default");
    let mut inquiry = Inquiry::new(api);
    let object: Value = inquiry.require(resource, namespace, name).await?;
    let client: Option<Value> = match parameter("from") {
        Some(_) if !matches!(resource.kind, "Service" | "Pod") => {
            return Err(ApiError::bad_request(
                "--from applies to a Service or a pod",
            ));
        }
        Some(from) => {
            let from = from.strip_prefix("pod/").unwrap_or(from);
            let (namespace, name) = from.split_once('/').unwrap_or((namespace, from));
            let pods = catalogue::known::pods();
            Some(inquiry.require(pods, namespace, name).await?)
        }
        None => None,
    };
    let outcome = match client {
        Some(client) => explain_from(&mut inquiry, resource, &object, &client).await,
        None => explain(&mut inquiry, resource, &object, ConnectionSource::Any).await,
    };
    Ok(kontiki_json::json!(inquiry.conclude(outcome).await))
}

async fn explain_from(
    inquiry: &mut Inquiry,
    resource: &Resource,
    object: &Value,
    client: &Value,
) -> Outcome {
    let source: PodView = inquiry::view(client)?;
    explain(inquiry, resource, object, ConnectionSource::Pod(&source)).await?;
    pod::explain_client(inquiry, &inquiry::view(client)?, resource.kind == "Service").await
}

async fn explain(
    inquiry: &mut Inquiry,
    resource: &Resource,
    object: &Value,
    source: ConnectionSource<'_>,
) -> Outcome {
    match resource.kind {
        "Pod" => {
            let pod = inquiry::view(object)?;
            pod::explain(inquiry, &pod).await?;
            service::explain_connections_to(inquiry, &pod, source).await
        }
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" | "Job" | "CronJob" => {
            workload::explain(inquiry, resource.kind, &inquiry::view(object)?).await
        }
        "Service" => service::explain(inquiry, &inquiry::view(object)?, None, source).await,
        "Ingress" => route::explain_ingress(inquiry, &inquiry::view(object)?).await,
        "HTTPRoute" => route::explain_http_route(inquiry, &inquiry::view(object)?).await,
        "PersistentVolumeClaim" => {
            if let Some(pod) = storage::explain(inquiry, &inquiry::view(object)?).await? {
                pod::explain(inquiry, &pod).await?;
                return Err(Finding::waiting(
                    "its volume is created when its pod has a node",
                ));
            }
            Ok(())
        }
        "PersistentVolume" => storage::explain_volume(inquiry, &inquiry::view(object)?),
        "Node" => {
            let node = inquiry::view(object)?;
            let reported = node::explain(inquiry, &node, true);
            node::confirm(inquiry, &node.metadata.name, node.is_ready(), reported).await
        }
        "Machine" => {
            let machine = inquiry::view(object)?;
            let reported = node::explain_machine(inquiry, &machine);
            let is_ready = node::is_machine_ready(&machine);
            node::confirm(inquiry, &machine.metadata.name, is_ready, reported).await
        }
        "Namespace" => namespace::explain(inquiry, &inquiry::view(object)?).await,
        kind => {
            let other: OwnershipView = inquiry::view(object)?;
            inquiry.enter(kind, &other.metadata, "exists")?;
            Err(Finding::unknown(format!(
                "only the finalizers of a {kind} are checked"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    /// The message of the finding about an object in the namespace `default`.
    async fn why(api: &FakeApi, object: &str) -> String {
        fn sendable<T: Send>(future: T) -> T {
            future
        }
        let answer = sendable(answer(api.api(), vec![("object".into(), object.into())]));
        let explanation = answer.await.expect("the object exists");
        explanation["message"].as_str().expect("text").to_owned()
    }

    fn metadata(name: &str) -> Value {
        json!({"name": name, "namespace": "default", "labels": {"app": "web"}})
    }

    #[tokio::test]
    async fn the_chain_leads_from_an_ingress_to_a_container() {
        let api = FakeApi::default();
        let node = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node = json!({"metadata": {"name": "n"}, "status": node});
        api.put(known::nodes(), node);
        let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let end = json!({"terminated": {"reason": "OOMKilled", "exitCode": 137}});
        let status = json!({"name": "c", "restartCount": 3, "state": state, "lastState": end});
        let container = json!({"name": "c", "resources": {"limits": {"memory": "1Mi"}}});
        let pod = json!({
            "metadata": metadata("p"), "spec": {"nodeName": "n", "containers": [container]},
            "status": {"phase": "Running", "containerStatuses": [status]},
        });
        api.put(known::pods(), pod);
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
        let service = json!({"metadata": metadata("s"), "spec": spec});
        api.put(known::services(), service);
        let class = json!({"metadata": {"name": "k"}});
        let resource = |plural| inquiry::resource("networking.k8s.io", plural);
        api.put(resource("ingressclasses"), class);
        let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
        let rules = json!([{"http": {"paths": [{"backend": backend}]}}]);
        let spec = json!({"ingressClassName": "k", "rules": rules});
        let ingress = json!({"metadata": metadata("i"), "spec": spec});
        api.put(resource("ingresses"), ingress);
        assert_eq!(
            why(&api, "ingress/i").await,
            "the container c was killed for lack of memory (OOMKilled); its limit is 1Mi"
        );
    }

    #[tokio::test]
    async fn the_settings_of_each_kind_of_workload_are_read() {
        let api = FakeApi::default();
        let template = json!({"spec": {"nodeSelector": {"a": "b"}}});
        let apps = |plural| inquiry::resource("apps", plural);
        let paused = json!({"paused": true, "replicas": 1});
        for (resource, spec, want) in [
            (apps("deployments"), paused, "is paused"),
            (apps("statefulsets"), json!({"replicas": 0}), "scaled to 0"),
            (apps("daemonsets"), json!({"template": template}), "(a=b)"),
            (known::cronjobs(), json!({"suspend": true}), "is suspended"),
        ] {
            api.put(resource, json!({"metadata": metadata("w"), "spec": spec}));
            let message = why(&api, &format!("{}/w", resource.plural)).await;
            assert!(message.contains(want), "{message}");
        }
    }

    #[tokio::test]
    async fn the_class_of_a_claim_may_be_in_its_annotation() {
        let api = FakeApi::default();
        let mut claim = json!({"metadata": metadata("c"), "status": {"phase": "Pending"}});
        claim["metadata"]["annotations"] =
            json!({kontiki_api::well_known::STORAGE_CLASS_ANNOTATION: "fast"});
        api.put(known::persistentvolumeclaims(), claim);
        let message = why(&api, "pvc/c").await;
        assert!(message.contains(r#"the class "fast""#), "{message}");
    }

    #[test]
    fn objects_are_named_as_in_kubectl() {
        let kind = |text| parse_object(text).map(|(resource, _)| resource.kind).ok();
        for text in [
            "deploy/a",
            "Deployment/a",
            "deployments/a",
            "deployment.apps/a",
        ] {
            assert_eq!(kind(text), Some("Deployment"), "{text}");
        }
        for text in [
            "pod",
            "pod/",
            "pod/a/log",
            "widget/a",
            "service.serving.knative.dev/a",
        ] {
            assert_eq!(kind(text), None, "{text}");
        }
    }
}

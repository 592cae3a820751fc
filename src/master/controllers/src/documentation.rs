//! A test that checks the table in `docs/reference/controllers.md`: the resources that each
//! controller watches (recorded by starting it against a fake API) and the resources that it
//! writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_base::Tasks;
use kontiki_pki::Ca;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{
    Api, CallError, ListPage, ListParams, Request, SharedInformerFactory, WatchParams, WatchStream,
};
use parking_lot::Mutex;

use crate::{Controllers, ControllersConfig, controller_names};

/// The resources that each controller writes, apart from events, by controller name.
const WRITES: [(&str, &str); 55] = [
    ("storage-version-migrator-controller", "every resource"),
    (
        "device-taint-eviction-controller",
        "devicetaintrules/status, pods, pods/status",
    ),
    (
        "resourceclaim-controller",
        "resourceclaims, resourceclaims/status, pods/status",
    ),
    ("bootstrap-signer-controller", "configmaps"),
    (
        "certificatesigningrequest-approving-controller",
        "certificatesigningrequests/approval",
    ),
    (
        "certificatesigningrequest-cleaner-controller",
        "certificatesigningrequests",
    ),
    (
        "certificatesigningrequest-signing-controller",
        "certificatesigningrequests/status",
    ),
    ("cloud-node-lifecycle-controller", "nodes"),
    ("clusterrole-aggregation-controller", "clusterroles"),
    ("cronjob-controller", "jobs, cronjobs/status"),
    (
        "daemonset-controller",
        "pods, controllerrevisions, daemonsets/status",
    ),
    (
        "deployment-controller",
        "replicasets, deployments, deployments/status",
    ),
    (
        "disruption-controller",
        "poddisruptionbudgets/status, pods/status",
    ),
    ("drain-surge-controller", "nodes"),
    ("endpoints-controller", "endpoints"),
    ("endpointslice-controller", "endpointslices"),
    ("endpointslice-mirroring-controller", "endpointslices"),
    ("garbage-collector-controller", "every resource"),
    (
        "horizontal-pod-autoscaler-controller",
        "scale of the target, horizontalpodautoscalers/status",
    ),
    ("job-controller", "pods, jobs/status"),
    (
        "kube-apiserver-serving-clustertrustbundle-publisher-controller",
        "clustertrustbundles",
    ),
    (
        "podcertificaterequest-cleaner-controller",
        "podcertificaterequests",
    ),
    ("left-node-controller", "nodes"),
    ("legacy-serviceaccount-token-cleaner-controller", "secrets"),
    (
        "local-volume-controller",
        "persistentvolumes, persistentvolumeclaims, nodes",
    ),
    (
        "local-volume-snapshot-controller",
        "volumesnapshots and volumesnapshotcontents of local volumes, which it watches too, their definitions and default class, persistentvolumeclaims, nodes",
    ),
    (
        "namespace-controller",
        "every resource in a deleted namespace, namespaces/status, namespaces/finalize",
    ),
    (
        "node-fencing-controller",
        "leases, nodes, pods, pods/status",
    ),
    ("node-ipam-controller", "nodes"),
    (
        "node-lifecycle-controller",
        "nodes, nodes/status, pods/status",
    ),
    (
        "persistentvolume-binder-controller",
        "persistentvolumes, persistentvolumeclaims and their status",
    ),
    (
        "persistentvolume-protection-controller",
        "persistentvolumes",
    ),
    (
        "persistentvolumeclaim-protection-controller",
        "persistentvolumeclaims, persistentvolumeclaims/status",
    ),
    ("pod-garbage-collector-controller", "pods, pods/status"),
    (
        "reload-controller",
        "deployments, statefulsets, daemonsets and their status, secrets",
    ),
    ("replicaset-controller", "pods, replicasets/status"),
    (
        "replicationcontroller-controller",
        "pods, replicationcontrollers/status",
    ),
    ("resourcequota-controller", "resourcequotas/status"),
    ("root-ca-certificate-publisher-controller", "configmaps"),
    ("runtimeclass-controller", "runtimeclasses"),
    ("service-lb-controller", "services, services/status"),
    ("serviceaccount-controller", "serviceaccounts"),
    (
        "serviceaccount-token-controller",
        "secrets, serviceaccounts",
    ),
    (
        "statefulset-controller",
        "pods, persistentvolumeclaims, controllerrevisions, statefulsets/status",
    ),
    ("taint-eviction-controller", "pods, pods/status"),
    ("token-cleaner-controller", "secrets"),
    ("ttl-after-finished-controller", "jobs"),
    ("ttl-controller", "nodes"),
    ("ephemeral-volume-controller", "persistentvolumeclaims"),
    ("ipallocator-repair-controller", "ipaddresses"),
    (
        "persistentvolume-attach-detach-controller",
        "volumeattachments, nodes/status",
    ),
    (
        "persistentvolume-expander-controller",
        "persistentvolumes, persistentvolumeclaims/status",
    ),
    (
        "service-cidr-controller",
        "servicecidrs, servicecidrs/status",
    ),
    (
        "volumeattributesclass-protection-controller",
        "volumeattributesclasses",
    ),
    (
        "validatingadmissionpolicy-status-controller",
        "validatingadmissionpolicies/status",
    ),
];

/// The table omits longer lists of resources.
const RESOURCES_SHOWN_MAX: usize = 20;

/// An empty fake API that records which resources are listed.
struct RecordingApi {
    inner: Arc<dyn Api>,
    listed: Mutex<BTreeSet<String>>,
}

#[async_trait]
impl Api for RecordingApi {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.inner.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        self.listed.lock().insert(resource.plural.to_owned());
        self.inner.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.inner.watch(resource, params).await
    }
}

/// The resources that a controller watches from its start.
async fn watched_by(controller: &str) -> String {
    let api = Arc::new(RecordingApi {
        inner: FakeApi::default().api(),
        listed: Mutex::default(),
    });
    let tasks = Tasks::default();
    let config = ControllersConfig {
        controllers: vec![controller.to_owned()],
        root_ca_pem: "CA".into(),
        signing_ca: Some(Arc::new(Ca::create("kubernetes").expect("a CA"))),
        token_signer: Some(Arc::new(|_| Ok(String::new()))),
        ..ControllersConfig::default()
    };
    let dyn_api: Arc<dyn Api> = api.clone();
    let informers = SharedInformerFactory::new(dyn_api.clone(), tasks.clone());
    Controllers::start_informers(&config, &informers, &dyn_api).expect("a known controller");
    informers
        .wait_for_latest_revision()
        .await
        .expect("the API answers");
    tasks.stop().await;
    let listed = api.listed.lock();
    if listed.len() > RESOURCES_SHOWN_MAX {
        return "most resources".into();
    }
    let listed: Vec<&str> = listed.iter().map(String::as_str).collect();
    listed.join(", ")
}

#[tokio::test]
async fn the_document_lists_the_controllers() {
    let writes = BTreeMap::from(WRITES);
    let mut table = "| controller | watches | writes |\n|---|---|---|\n".to_owned();
    for name in controller_names() {
        let writes = writes.get(name);
        let writes = writes.unwrap_or_else(|| panic!("WRITES has to have {name}"));
        let watches = watched_by(name).await;
        writeln!(table, "| `{name}` | {watches} | {writes} |")
            .expect("writing to a String cannot fail");
    }
    let document = include_str!("../../../../docs/reference/controllers.md");
    assert!(
        document.ends_with(&format!("\n\n{table}")),
        "docs/reference/controllers.md has to end with:\n\n{table}"
    );
}

//! Takes the pods of a fake node through their phases, with the requests that the kubelet sends for
//! a pod that starts at once: its tokens, three Events for each container, and one status.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::object::time_text;
use kontiki_api::{ObjectMeta, view};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    Action, CallError, DeleteOptions, Informer, ObjectRef, OwnershipView, PatchKind, Reconciler,
    Selection, SharedInformerFactory, WorkQueue,
};
use parking_lot::Mutex;
use serde::de::IgnoredAny;

use super::node::FakeNode;

/// As many as the kubelet has.
const WORKERS: usize = 4;
/// The exit code of the containers of a deleted pod: they have got SIGKILL.
const EXIT_CODE_KILLED: i32 = 137;
/// The conditions that every status has.
const OWN_CONDITIONS: [&str; 5] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
];
/// How often a pod is retried while its node has no pod range.
const RANGE_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[view]
struct Pod {
    metadata: ObjectMeta,
    spec: PodSpec,
    status: PodStatus,
}

kontiki_reconcile::impl_view!(Pod);

#[view]
struct PodSpec {
    containers: Vec<Container>,
    host_network: bool,
    restart_policy: String,
    service_account_name: String,
    volumes: Vec<Volume>,
}

#[view]
struct Container {
    name: String,
    image: String,
    command: Vec<String>,
    volume_mounts: Vec<VolumeMount>,
}

#[view]
struct VolumeMount {
    name: String,
    mount_path: String,
}

#[view]
struct Volume {
    projected: Projected,
}

#[view]
struct Projected {
    sources: Vec<Projection>,
}

#[view]
struct Projection {
    service_account_token: Option<IgnoredAny>,
    config_map: Option<ConfigMapProjection>,
}

#[view]
struct ConfigMapProjection {
    name: String,
}

#[view]
struct PodStatus {
    phase: String,
    start_time: Option<String>,
    conditions: Vec<PodCondition>,
    #[serde(rename = "podIP")]
    pod_ip: Option<IpAddr>,
}

#[view]
struct PodCondition {
    r#type: String,
    status: String,
}

impl Pod {
    fn is_ready(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|c| c.r#type == "Ready" && c.status == "True")
    }

    /// The code with which a running pod ends: that of a first container with the command
    /// `exit CODE`, unless it would be restarted.
    fn exit_code(&self) -> Option<i32> {
        let code = match &self.spec.containers.first()?.command[..] {
            [exit, code] if exit == "exit" => code.parse().ok()?,
            _ => return None,
        };
        let policy = self.spec.restart_policy.as_str();
        (policy == "Never" || policy == "OnFailure" && code == 0).then_some(code)
    }
}

struct FakeKubelet {
    node: Arc<FakeNode>,
    pods: Informer<Pod>,
    informers: SharedInformerFactory,
    tasks: Tasks,
    own_node: Informer<NodeView>,
    /// The pod addresses in use, by the uid of the pod.
    addresses: Arc<Mutex<HashMap<String, IpAddr>>>,
}

/// Starts to follow the pods of a node.
pub(super) fn start(node: Arc<FakeNode>, informers: SharedInformerFactory, tasks: &Tasks) {
    let assigned = Selection {
        field_selector: format!("spec.nodeName={}", node.name),
        ..Selection::default()
    };
    let kubelet = FakeKubelet {
        own_node: informers.own_node(&node.name, tasks),
        node,
        pods: informers.get(known::pods(), assigned, tasks.token()),
        informers,
        tasks: tasks.clone(),
        addresses: Arc::default(),
    };
    let queue = WorkQueue::default();
    let (changed, addresses) = (queue.clone(), kubelet.addresses.clone());
    kubelet.pods.add_event_handler(move |event| {
        let Pod {
            metadata, status, ..
        } = &**event.object();
        if let kontiki_reconcile::InformerEvent::Deleted(_) = event {
            addresses.lock().remove(&metadata.uid);
        } else if let Some(address) = status.pod_ip.filter(|_| status.phase == "Running") {
            addresses.lock().insert(metadata.uid.clone(), address);
        }
        changed.add((metadata.namespace.clone(), metadata.name.clone()));
    });
    kontiki_reconcile::run(tasks, &queue, WORKERS, Arc::new(kubelet));
}

#[async_trait]
impl Reconciler<(String, String)> for FakeKubelet {
    fn name(&self) -> &'static str {
        "fake-kubelet"
    }

    async fn reconcile(&self, (namespace, name): &(String, String)) -> Result<Action, CallError> {
        self.pods.wait_for_sync().await;
        match self.pods.get(namespace, name) {
            Some(_) if self.pod_range().is_none() => Ok(Action::RequeueAfter(RANGE_POLL_INTERVAL)),
            Some(pod) => match self.advance(&pod).await {
                Err(e) if !e.is_not_found() => Err(e),
                _ => Ok(Action::AwaitChange),
            },
            None => Ok(Action::AwaitChange),
        }
    }
}

impl FakeKubelet {
    fn pod_range(&self) -> Option<IpNet> {
        self.own_node
            .get("", &self.node.name)?
            .spec
            .pod_cidr
            .parse()
            .ok()
    }

    async fn advance(&self, pod: &Pod) -> Result<(), CallError> {
        let metadata = &pod.metadata;
        match (pod.status.phase.as_str(), metadata.is_deleting()) {
            ("Succeeded" | "Failed", false) => Ok(()),
            ("Succeeded" | "Failed", true) => {
                let options = DeleteOptions {
                    grace_period_seconds: Some(0),
                    ..DeleteOptions::for_uid(&metadata.uid)
                };
                let (client, pods) = (&self.node.client, known::pods());
                client
                    .delete(pods, &metadata.namespace, &metadata.name, &options)
                    .await
            }
            (_, true) => {
                self.patch_status(pod, Some(EXIT_CODE_KILLED)).await?;
                self.record(pod, "Killing", |c| format!("Stopping container {}", c.name));
                Ok(())
            }
            ("Running", false) if pod.is_ready() && pod.exit_code().is_none() => Ok(()),
            ("Running", false) => self.patch_status(pod, pod.exit_code()).await,
            (_, false) => {
                self.set_up_volumes(pod).await?;
                self.patch_status(pod, None).await?;
                self.record(pod, "Pulled", |c| {
                    format!("Container image {:?} already present on machine", c.image)
                });
                self.record(pod, "Created", |c| format!("Created container: {}", c.name));
                self.record(pod, "Started", |c| format!("Started container {}", c.name));
                Ok(())
            }
        }
    }

    /// Requests the tokens of projected volumes, and watches their ConfigMaps.
    async fn set_up_volumes(&self, pod: &Pod) -> Result<(), CallError> {
        let metadata = &pod.metadata;
        let volumes = pod.spec.volumes.iter();
        for source in Vec::from_iter(volumes.flat_map(|v| &v.projected.sources)) {
            if let Some(config_map) = &source.config_map {
                let named = Selection {
                    namespace: metadata.namespace.clone(),
                    field_selector: format!("metadata.name={}", config_map.name),
                    ..Selection::default()
                };
                self.informers
                    .get::<OwnershipView>(known::configmaps(), named, self.tasks.token());
            }
            if source.service_account_token.is_some() {
                let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid});
                let request = json!({
                    "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
                    "spec": {"expirationSeconds": 3607, "boundObjectRef": bound},
                });
                let account = (&*metadata.namespace, &*pod.spec.service_account_name);
                self.node
                    .client
                    .create_subresource(known::serviceaccounts(), account, "token", &request)
                    .await?;
            }
        }
        Ok(())
    }

    /// Records an Event about each container.
    fn record(&self, pod: &Pod, reason: &str, message: impl Fn(&Container) -> String) {
        for container in &pod.spec.containers {
            let about = ObjectRef {
                field_path: format!("spec.containers{{{}}}", container.name),
                ..ObjectRef::new(known::pods(), &pod.metadata)
            };
            self.node.recorder.normal(about, reason, message(container));
        }
    }

    /// The address of a pod. One that has ended keeps it in its status, but releases it.
    fn address(&self, pod: &Pod, has_ended: bool) -> Option<IpAddr> {
        let (uid, mut addresses) = (&pod.metadata.uid, self.addresses.lock());
        if has_ended {
            return addresses.remove(uid).or(pod.status.pod_ip);
        } else if pod.spec.host_network {
            return Some(self.node.address);
        }
        let mut range = self.pod_range()?.hosts().skip(1);
        let free = || range.find(|address| !addresses.values().any(|used| used == address));
        let address = addresses.get(uid).copied().or_else(free)?;
        addresses.insert(uid.clone(), address);
        Some(address)
    }

    /// Reports that all containers run, or that they have exited with a code.
    async fn patch_status(&self, pod: &Pod, exit_code: Option<i32>) -> Result<(), CallError> {
        let metadata = &pod.metadata;
        let address = self.address(pod, exit_code.is_some());
        let preconditions =
            json!({"uid": metadata.uid, "resourceVersion": metadata.resource_version});
        let mut patch = json!({"metadata": preconditions});
        patch["status"] = status(pod, exit_code, address, self.node.address);
        let key = (metadata.namespace.as_str(), metadata.name.as_str());
        let client = &self.node.client;
        // Only a strategic merge keeps the conditions of others, such as `DisruptionTarget`.
        let mut conditions = pod.status.conditions.iter();
        let kind = if conditions.all(|c| OWN_CONDITIONS.contains(&c.r#type.as_str())) {
            PatchKind::Merge
        } else {
            PatchKind::Strategic
        };
        let written = client.patch(known::pods(), key, "status", kind, &patch);
        // The watch brings the same object, so the response is not decoded.
        written.await.map(drop)
    }
}

fn status(pod: &Pod, exit_code: Option<i32>, address: Option<IpAddr>, host: IpAddr) -> Value {
    let (metadata, is_running) = (&pod.metadata, exit_code.is_none());
    let now = time_text(Timestamp::now());
    let started_at = pod.status.start_time.as_ref().unwrap_or(&now);
    let condition = |kind: &str, is_true: bool, since: &str| {
        json!({
            "type": kind, "status": if is_true { "True" } else { "False" },
            "lastTransitionTime": since, "observedGeneration": metadata.generation,
        })
    };
    let containers = pod.spec.containers.iter().map(|c| {
        let state = match exit_code {
            None => json!({"running": {"startedAt": started_at}}),
            Some(code) => json!({"terminated": {
                "exitCode": code, "reason": if code == 0 { "Completed" } else { "Error" },
                "startedAt": started_at, "finishedAt": now,
            }}),
        };
        let mounts = c.volume_mounts.iter();
        let mounts = mounts.map(|m| json!({"name": m.name, "mountPath": m.mount_path}));
        json!({
            "name": c.name, "image": c.image, "imageID": format!("{}@sha256:{:064}", c.image, 0),
            "containerID": format!("fake://{}/{}", metadata.uid, c.name),
            "ready": is_running, "started": is_running, "restartCount": 0,
            "state": state, "lastState": {}, "resources": {},
            "volumeMounts": Vec::from_iter(mounts),
        })
    });
    json!({
        "phase": exit_code.map_or("Running", |code| if code == 0 { "Succeeded" } else { "Failed" }),
        "observedGeneration": metadata.generation,
        "startTime": started_at,
        "hostIP": host,
        "hostIPs": [{"ip": host}],
        "podIP": address,
        "podIPs": address.map(|ip| json!([{"ip": ip}])),
        "conditions": [
            condition("PodReadyToStartContainers", is_running, &now),
            condition("Initialized", true, started_at),
            condition("Ready", is_running, &now),
            condition("ContainersReady", is_running, &now),
            condition("PodScheduled", true, started_at),
        ],
        "containerStatuses": Vec::from_iter(containers),
    })
}

//! Takes the pods of a fake node through their phases, with the requests that the kubelet sends for
//! a pod that starts at once: its tokens, three Events for each container, and one status.
//!
//! Token requests and statuses are written as text, because building and dropping their trees would
//! be 5 % of a pod's cost. Only images and paths can have characters that JSON escapes.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join;
use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{ConditionStatus, PodConditionType, PodPhase, RestartPolicy};
use kontiki_api::object::time_text;
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_base::Tasks;
use kontiki_json::json;
use kontiki_reconcile::pod::job::PodConditionStatus;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    Action, CallError, DeleteOptions, Informer, ObjectRef, OwnershipView, PatchKind, Reconciler,
    Selection, SharedInformerFactory, Verb, WorkQueue,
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

/// The shared view lacks commands and mounts, and JSON trees would be too large for 5,000 nodes.
#[view(of = core_v1::Pod)]
struct Pod {
    metadata: ObjectMeta,
    spec: PodSpec,
    status: PodStatus,
}

kontiki_reconcile::impl_view!(Pod);

#[view(of = core_v1::PodSpec)]
struct PodSpec {
    containers: Vec<Container>,
    host_network: bool,
    restart_policy: OpenEnum<RestartPolicy>,
    service_account_name: String,
    volumes: Vec<Volume>,
}

#[view(of = core_v1::Container)]
struct Container {
    name: String,
    image: String,
    command: Vec<String>,
    volume_mounts: Vec<VolumeMount>,
}

#[view(of = core_v1::VolumeMount)]
struct VolumeMount {
    name: String,
    mount_path: String,
}

#[view(of = core_v1::Volume)]
struct Volume {
    projected: Projected,
}

#[view(of = core_v1::ProjectedVolumeSource)]
struct Projected {
    sources: Vec<Projection>,
}

#[view(of = core_v1::VolumeProjection)]
struct Projection {
    service_account_token: Option<IgnoredAny>,
    config_map: Option<ConfigMapProjection>,
}

#[view(of = core_v1::ConfigMapProjection)]
struct ConfigMapProjection {
    name: String,
}

#[view(of = core_v1::PodStatus)]
struct PodStatus {
    phase: OpenEnum<PodPhase>,
    start_time: Option<String>,
    conditions: Vec<PodConditionStatus>,
    #[serde(rename = "podIP")]
    pod_ip: Option<IpAddr>,
}

impl Pod {
    fn is_ready(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|c| {
            c.kind == PodConditionType::Ready.as_ref() && c.status == ConditionStatus::True
        })
    }

    /// The code with which a running pod ends: that of a first container with the command
    /// `exit CODE`, unless it would be restarted.
    fn exit_code(&self) -> Option<i32> {
        let code = match &self.spec.containers.first()?.command[..] {
            [exit, code] if exit == "exit" => code.parse().ok()?,
            _ => return None,
        };
        let policy = &self.spec.restart_policy;
        (*policy == RestartPolicy::Never || *policy == RestartPolicy::OnFailure && code == 0)
            .then_some(code)
    }
}

/// The watches of a node's ConfigMaps, by namespace and name, each with the uids of its pods.
type ConfigMapWatches = HashMap<(String, String), (Tasks, HashSet<String>)>;

struct FakeKubelet {
    node: Arc<FakeNode>,
    pods: Informer<Pod>,
    informers: SharedInformerFactory,
    config_maps: Arc<Mutex<ConfigMapWatches>>,
    tasks: Tasks,
    own_node: Informer<NodeView>,
    /// The pod addresses in use, by the uid of the pod.
    addresses: Arc<Mutex<HashMap<String, IpAddr>>>,
    /// The pods whose token requests have to be repeated, by namespace and name.
    failed_volumes: Mutex<HashSet<(String, String)>>,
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
        config_maps: Arc::default(),
        addresses: Arc::default(),
        failed_volumes: Mutex::default(),
    };
    let queue = WorkQueue::default();
    let (changed, addresses) = (queue.clone(), kubelet.addresses.clone());
    let config_maps = kubelet.config_maps.clone();
    kubelet.pods.add_event_handler(move |event| {
        let Pod {
            metadata, status, ..
        } = &**event.object();
        if let kontiki_reconcile::InformerEvent::Deleted(_) = event {
            addresses.lock().remove(&metadata.uid);
            config_maps.lock().retain(|_, (watch, pods)| {
                if pods.remove(&metadata.uid) && pods.is_empty() {
                    watch.token().cancel();
                }
                !pods.is_empty()
            });
        } else if let Some(address) = status.pod_ip.filter(|_| status.phase == PodPhase::Running) {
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

    async fn reconcile(&self, key: &(String, String)) -> Result<Action, CallError> {
        self.pods.wait_for_sync().await;
        let has_failed = self.failed_volumes.lock().remove(key);
        let Some(pod) = self.pods.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        if self.pod_range().is_none() {
            return Ok(Action::RequeueAfter(RANGE_POLL_INTERVAL));
        }
        let volumes = async {
            if pod.metadata.is_deleting() || !has_failed && pod.status.phase != PodPhase::Pending {
                return Ok(());
            }
            let result = self.set_up_volumes(&pod).await;
            if result.is_err() {
                self.failed_volumes.lock().insert(key.clone());
            }
            result
        };
        // No container needs the tokens, so their requests share a TLS record with the status.
        match join(volumes, self.advance(&pod)).await {
            (Err(e), _) | (_, Err(e)) if !e.is_not_found() => Err(e),
            _ => Ok(Action::AwaitChange),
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
        match (pod.status.phase.variant(), metadata.is_deleting()) {
            (Some(PodPhase::Succeeded | PodPhase::Failed), false) => Ok(()),
            (Some(PodPhase::Succeeded | PodPhase::Failed), true) => {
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
            (Some(PodPhase::Running), false) if pod.is_ready() && pod.exit_code().is_none() => {
                Ok(())
            }
            (Some(PodPhase::Running), false) => self.patch_status(pod, pod.exit_code()).await,
            (_, false) => {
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
                self.watch_config_map(metadata, &config_map.name);
            }
            if source.service_account_token.is_some() {
                let ObjectMeta { name, uid, .. } = metadata;
                let request = format!(
                    r#"{{"apiVersion":"authentication.k8s.io/v1","kind":"TokenRequest","spec":{{
"expirationSeconds":3607,
"boundObjectRef":{{"apiVersion":"v1","kind":"Pod","name":"{name}","uid":"{uid}"}}}}}}"#
                );
                let (namespace, account) = (&metadata.namespace, &pod.spec.service_account_name);
                let (client, accounts) = (&self.node.client, known::serviceaccounts());
                client
                    .call(
                        Verb::Create,
                        accounts,
                        namespace,
                        account,
                        "token",
                        request.into(),
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Watches a ConfigMap until its last pod on this node is gone.
    fn watch_config_map(&self, pod: &ObjectMeta, name: &str) {
        let mut watches = self.config_maps.lock();
        // The handler of a deletion that has come meanwhile has run already.
        let current = self.pods.get(&pod.namespace, &pod.name);
        if current.is_none_or(|current| current.metadata.uid != pod.uid) {
            return;
        }
        let key = (pod.namespace.clone(), name.to_owned());
        let (_, pods) = watches.entry(key).or_insert_with(|| {
            let named = Selection {
                namespace: pod.namespace.clone(),
                field_selector: format!("metadata.name={name}"),
                ..Selection::default()
            };
            let (tasks, api) = (self.tasks.child(), self.informers.api());
            Informer::<OwnershipView>::start(&tasks, api, known::configmaps(), named);
            (tasks, HashSet::new())
        });
        pods.insert(pod.uid.clone());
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
        let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
        let address = self.address(pod, exit_code.is_some());
        let patch = status_patch(pod, exit_code, address, self.node.address);
        // Only a strategic merge keeps the conditions of others, such as `DisruptionTarget`.
        let mut conditions = pod.status.conditions.iter();
        let kind = if conditions.all(|c| OWN_CONDITIONS.contains(&c.kind.as_str())) {
            PatchKind::Merge
        } else {
            PatchKind::Strategic
        };
        let (client, verb) = (&self.node.client, Verb::Patch(kind));
        // The response is not decoded: the watch brings the changed pod.
        let written = client.call(verb, known::pods(), namespace, name, "status", patch.into());
        written.await.map(drop)
    }
}

/// The patch of a pod's status, with the pod's uid and revision as preconditions.
fn status_patch(
    pod: &Pod,
    exit_code: Option<i32>,
    address: Option<IpAddr>,
    host: IpAddr,
) -> String {
    let ObjectMeta {
        uid,
        resource_version,
        generation,
        ..
    } = &pod.metadata;
    let now = time_text(Timestamp::now());
    let started_at = pod.status.start_time.as_ref().unwrap_or(&now);
    let is_running = exit_code.is_none();
    let conditions = OWN_CONDITIONS.map(|kind| {
        let (status, since) = match kind {
            "Initialized" | "PodScheduled" => ("True", started_at),
            _ if is_running => ("True", &now),
            _ => ("False", &now),
        };
        format!(
            r#"{{"type":"{kind}","status":"{status}","lastTransitionTime":"{since}",
"observedGeneration":{generation}}}"#
        )
    });
    let exited = |code: i32, reason: &str| {
        format!(
            r#""terminated":{{"exitCode":{code},"reason":"{reason}",
"startedAt":"{started_at}","finishedAt":"{now}"}}"#
        )
    };
    let (phase, state) = match exit_code {
        None => (
            "Running",
            format!(r#""running":{{"startedAt":"{started_at}"}}"#),
        ),
        Some(0) => ("Succeeded", exited(0, "Completed")),
        Some(code) => ("Failed", exited(code, "Error")),
    };
    let containers = pod.spec.containers.iter().map(|c| {
        let mounts = c.volume_mounts.iter().map(|m| {
            format!(
                r#"{{"name":"{}","mountPath":{}}}"#,
                m.name,
                json!(m.mount_path)
            )
        });
        let (name, mounts) = (&c.name, Vec::from_iter(mounts).join(","));
        let (image, image_id) = (
            json!(c.image),
            json!(format!("{}@sha256:{:064}", c.image, 0)),
        );
        format!(
            r#"{{"name":"{name}","image":{image},"imageID":{image_id},
"containerID":"fake://{uid}/{name}","ready":{is_running},"started":{is_running},"restartCount":0,
"state":{{{state}}},"lastState":{{}},"resources":{{}},"volumeMounts":[{mounts}]}}"#
        )
    });
    let addresses = match address {
        Some(ip) => format!(r#""podIP":"{ip}","podIPs":[{{"ip":"{ip}"}}]"#),
        None => r#""podIP":null,"podIPs":null"#.to_owned(),
    };
    let (conditions, containers) = (conditions.join(","), Vec::from_iter(containers).join(","));
    format!(
        r#"{{"metadata":{{"uid":"{uid}","resourceVersion":"{resource_version}"}},"status":{{
"phase":"{phase}","observedGeneration":{generation},"startTime":"{started_at}",
"hostIP":"{host}","hostIPs":[{{"ip":"{host}"}}],{addresses},
"conditions":[{conditions}],"containerStatuses":[{containers}]}}}}"#
    )
}

#[cfg(test)]
mod tests {
    use kontiki_json::Value;

    use super::*;

    #[test]
    fn status_patches_are_json_for_any_image_and_path() {
        let odd = "a\"b\\c\n";
        let mounts = json!([{"name": "v", "mountPath": odd}, {"name": "w", "mountPath": "/w"}]);
        let containers =
            json!([{"name": "a", "image": odd, "volumeMounts": mounts}, {"name": "b"}]);
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"containers": containers}});
        let pod: Pod = serde_json::from_str(&pod.to_string()).unwrap();
        let host = IpAddr::from([192, 0, 2, 1]);
        for (exit_code, address, phase) in [
            (None, Some(host), "Running"),
            (Some(0), None, "Succeeded"),
            (Some(1), Some(host), "Failed"),
        ] {
            let patch = status_patch(&pod, exit_code, address, host);
            let status = &serde_json::from_str::<Value>(&patch).unwrap()["status"];
            let container = &status["containerStatuses"][0];
            assert_eq!(status["phase"], json!(phase));
            assert_eq!(status["podIP"], json!(address));
            assert_eq!(container["image"], json!(odd));
            assert_eq!(container["volumeMounts"], mounts);
            assert_eq!(
                container["state"]["terminated"]["exitCode"],
                json!(exit_code)
            );
        }
    }
}

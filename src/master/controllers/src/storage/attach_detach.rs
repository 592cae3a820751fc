//! The attach-detach controller: creates VolumeAttachments for the CSI volumes that the pods of a
//! node use, and deletes them when the node has unmounted the volumes. It also writes
//! `status.volumesAttached` of Nodes.
//!
//! A volume is detached only after it has been removed from `status.volumesAttached`. That write
//! fails if the kubelet has reported in the meantime that it uses the volume, and the kubelet
//! mounts only listed volumes.

pub mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PodPhase;
use kontiki_api::model;
use kontiki_base::Clock;
use kontiki_reconcile::volume_indexes::{add_pvc_indexer, pods_using_pvc};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, EventType, Informer, InformerEvent, ObjectRef, Reconciler,
    WorkQueue, run,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::controller_utils::{add_node_indexer, pods_on_node};
use crate::monitored_resources::builtin_resource;
use crate::views::{
    CsiDriver, NodeView, PersistentVolume, PersistentVolumeClaim, Pod, VolumeAttachment,
};
use plan::{AttachmentPlan, DesiredVolume, NodeAttachment, PlanInput, plan, unique_volume_name};

const WORKERS: usize = 4;
const NAME: &str = "attachdetach-controller";
/// The index of VolumeAttachments by the name of their node.
const BY_NODE: &str = "node";
/// The index of VolumeAttachments by the name of their volume.
const BY_VOLUME: &str = "volume";

/// The controller's in-memory state for one node.
#[derive(Default)]
struct NodeState {
    /// The time since which no pod has needed each VolumeAttachment, by its name.
    unneeded_since: BTreeMap<String, Timestamp>,
    /// The last event about each volume that is not attached.
    last_warnings: BTreeMap<String, String>,
}

struct AttachDetachController {
    nodes: CachedClient<NodeView>,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    attachments: CachedClient<VolumeAttachment>,
    drivers: Informer<CsiDriver>,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
    node_states: Mutex<BTreeMap<String, NodeState>>,
    /// Held while a volume that only one node can use is attached, because the workers plan for
    /// several nodes at the same time.
    exclusive_attach: tokio::sync::Mutex<()>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    // The keys are node names.
    let queue: WorkQueue<String> = WorkQueue::default();
    let pods = context.informer::<Pod>(known::pods());
    add_node_indexer(&pods);
    add_pvc_indexer(&pods);
    let claims = context.informer::<PersistentVolumeClaim>(known::persistentvolumeclaims());
    let resource = builtin_resource("storage.k8s.io", "v1", "volumeattachments");
    let attachments = context.cached_client::<VolumeAttachment>(resource, NAME);
    attachments.add_indexer(BY_NODE, |a| vec![a.spec.node_name.clone()]);
    attachments.add_indexer(BY_VOLUME, |a| {
        let name = a.spec.source.persistent_volume_name.clone();
        name.into_iter().collect()
    });
    let controller = Arc::new(AttachDetachController {
        nodes: context.cached_client(known::nodes(), NAME),
        pods: pods.clone(),
        claims: claims.clone(),
        volumes: context.informer(known::persistentvolumes()),
        attachments: attachments.clone(),
        drivers: context.informer(builtin_resource("storage.k8s.io", "v1", "csidrivers")),
        recorder: context.recorder(NAME),
        clock: context.clock.clone(),
        node_states: Mutex::default(),
        exclusive_attach: tokio::sync::Mutex::default(),
    });
    let q = queue.clone();
    pods.add_event_handler(move |e| {
        let pod = e.object();
        if !pod.node_name.is_empty() && !pod.spec.pvcs.is_empty() {
            q.add(pod.node_name.clone());
        }
    });
    let (q, p) = (queue.clone(), pods.clone());
    claims.add_event_handler(move |e| {
        let m = &e.object().metadata;
        enqueue_nodes_of_pods(&q, &pods_using_pvc(&p, &m.namespace, &m.name));
    });
    let q = queue.clone();
    controller.nodes.add_event_handler(move |e| {
        let is_changed = match e {
            // Most Node updates are heartbeats.
            InformerEvent::Updated { old, new } => {
                old.status.volumes_in_use != new.status.volumes_in_use
                    || old.is_ready() != new.is_ready()
                    || old.spec.taints != new.spec.taints
            }
            InformerEvent::Added(_) | InformerEvent::Deleted(_) => true,
        };
        if is_changed {
            q.add(e.object().metadata.name.clone());
        }
    });
    let (q, c) = (queue.clone(), controller.clone());
    attachments.add_event_handler(move |e| {
        let attachment = e.object();
        q.add(attachment.spec.node_name.clone());
        if let (InformerEvent::Added(_) | InformerEvent::Deleted(_), Some(name)) =
            (e, &attachment.spec.source.persistent_volume_name)
        {
            // Another node may wait for the volume.
            let volume = c
                .volumes
                .get("", name)
                .filter(|v| !v.is_multi_attach_allowed());
            enqueue_nodes_of_pods(&q, &volume.map_or_default(|v| c.pods_using_volume(&v)));
        }
    });
    let (q, n) = (queue.clone(), controller.nodes.clone());
    controller.drivers.add_event_handler(move |_| {
        let nodes = n.list();
        nodes.iter().for_each(|n| q.add(n.metadata.name.clone()));
    });
    run(&context.tasks, &queue, WORKERS, controller);
}

fn enqueue_nodes_of_pods(queue: &WorkQueue<String>, pods: &[Arc<Pod>]) {
    let nodes = pods.iter().map(|p| &p.node_name);
    for node in nodes.filter(|n| !n.is_empty()) {
        queue.add(node.clone());
    }
}

/// The name of the attachment of a volume to a node, by which the kubelet finds it.
fn attachment_name(volume: &PersistentVolume, node: &str) -> String {
    let csi = volume.spec.csi.clone().unwrap_or_default();
    let digest = Sha256::digest(format!("{}{}{node}", csi.volume_handle, csi.driver));
    let hash = hex::encode(digest);
    format!("csi-{hash}")
}

#[async_trait]
impl Reconciler<String> for AttachDetachController {
    fn name(&self) -> &'static str {
        "attach-detach"
    }

    async fn reconcile(&self, node_name: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.nodes.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.volumes.wait_for_sync(),
            self.attachments.wait_for_sync(),
            self.drivers.wait_for_sync()
        );
        let node = self.nodes.get("", node_name);
        let desired = self.desired_volumes(node_name);
        let attachments = self.managed_attachments(node_name);
        let mut node_state = self
            .node_states
            .lock()
            .remove(node_name)
            .unwrap_or_default();
        let unneeded_since = std::mem::take(&mut node_state.unneeded_since);
        let now = self.clock.now();
        let plan = plan(&PlanInput {
            node: node.as_deref(),
            desired: &desired,
            attachments: &attachments,
            unneeded_since: &unneeded_since,
            now,
        });
        node_state.unneeded_since.clone_from(&plan.unneeded_since);
        self.record_attach_failures(&plan, &desired, &attachments, &mut node_state.last_warnings);
        if !node_state.unneeded_since.is_empty() || !node_state.last_warnings.is_empty() {
            self.node_states
                .lock()
                .insert(node_name.clone(), node_state);
        }
        self.execute(node_name, node.as_deref(), &plan, &desired)
            .await?;
        Ok(match plan.requeue_at {
            Some(at) => Action::RequeueAfter(at.duration_since(now).unsigned_abs()),
            None => Action::AwaitChange,
        })
    }
}

impl AttachDetachController {
    /// The pods that use a volume.
    fn pods_using_volume(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let claim = volume.spec.claim_ref.as_ref();
        let pods = claim.map(|c| pods_using_pvc(&self.pods, &c.namespace, &c.name));
        let mut pods = pods.unwrap_or_default();
        pods.retain(|p| !p.is_terminated());
        pods
    }

    /// The volumes that have to be attached for the pods of a node.
    fn desired_volumes(&self, node: &str) -> Vec<DesiredVolume> {
        let mut desired: BTreeMap<String, DesiredVolume> = BTreeMap::new();
        for pod in pods_on_node(&self.pods, node) {
            if pod.is_terminated() {
                continue;
            }
            let claims = pod.pvc_names();
            let claims = claims.filter_map(|c| self.claims.get(&pod.metadata.namespace, c));
            for claim in claims {
                let volume = self.volumes.get("", &claim.spec.volume_name);
                let is_bound = |v: &Arc<PersistentVolume>| {
                    let reference = v.spec.claim_ref.as_ref();
                    reference.is_some_and(|r| r.uid == claim.metadata.uid)
                };
                // If the driver no longer requires attachment, an existing one stays until the pod
                // has started: the kubelet may be waiting for it.
                let is_awaited = |v: &PersistentVolume| {
                    pod.phase == PodPhase::Pending
                        && self
                            .attachments
                            .get("", &attachment_name(v, node))
                            .is_some()
                };
                let is_needed = |v: &PersistentVolume| self.is_attachable(v) || is_awaited(v);
                let Some(volume) = volume.filter(|v| is_bound(v) && is_needed(v)) else {
                    continue;
                };
                let name = &volume.metadata.name;
                let is_attached_elsewhere = self.is_attached_elsewhere(name, node);
                let new = || DesiredVolume {
                    volume: volume.clone(),
                    pods: Vec::new(),
                    is_attached_elsewhere,
                };
                let entry = desired.entry(name.clone()).or_insert_with(new);
                entry.pods.push(pod.clone());
            }
        }
        desired.into_values().collect()
    }

    fn is_attached_elsewhere(&self, volume: &str, node: &str) -> bool {
        let attachments = self.attachments.by_index(BY_VOLUME, volume);
        attachments.iter().any(|a| a.spec.node_name != node)
    }

    fn is_attachable(&self, volume: &PersistentVolume) -> bool {
        volume.spec.csi.as_ref().is_some_and(|csi| {
            let driver = self.drivers.get("", &csi.driver);
            driver.is_none_or(|d| d.spec.attach_required != Some(false))
        })
    }

    /// The attachments of a node that this controller has created.
    fn managed_attachments(&self, node: &str) -> Vec<NodeAttachment> {
        let on_node = self.attachments.by_index(BY_NODE, node).into_iter();
        let managed = on_node.filter_map(|object| {
            let name = object.spec.source.persistent_volume_name.as_ref()?;
            let volume = self.volumes.get("", name)?;
            let is_own = object.metadata.name == attachment_name(&volume, node);
            is_own.then(|| NodeAttachment {
                unique_name: unique_volume_name(&volume),
                is_required: self.is_attachable(&volume),
                object,
            })
        });
        managed.collect()
    }

    async fn execute(
        &self,
        node_name: &str,
        node: Option<&NodeView>,
        plan: &AttachmentPlan<'_>,
        desired: &[DesiredVolume],
    ) -> Result<(), CallError> {
        if let Some(node) = node.filter(|n| n.status.volumes_attached != plan.volumes_attached) {
            let status = model!(core_v1::NodeStatus, {"volumesAttached": plan.volumes_attached});
            self.nodes.patch_status(node, &status).await?;
            let listed = &node.status.volumes_attached;
            let newly_attached: BTreeSet<&str> = plan
                .volumes_attached
                .iter()
                .filter(|a| !listed.contains(a))
                .map(|a| &*a.name)
                .collect();
            for desired_volume in desired {
                if newly_attached.contains(&*unique_volume_name(&desired_volume.volume)) {
                    let name = &desired_volume.volume.metadata.name;
                    let text = format!("AttachVolume.Attach succeeded for volume {name:?} ");
                    self.record_pod_events(
                        desired_volume,
                        EventType::Normal,
                        "SuccessfulAttachVolume",
                        &text,
                    );
                }
            }
        }
        for a in &plan.detach {
            let m = &a.object.metadata;
            tracing::info!(
                attachment = m.name,
                node = node_name,
                volume = a.unique_name,
                "detaching"
            );
            self.attachments.delete_if_same_uid(&a.object).await?;
        }
        for desired_volume in &plan.attach {
            let is_exclusive = !desired_volume.volume.is_multi_attach_allowed();
            let _guard = if is_exclusive {
                Some(self.exclusive_attach.lock().await)
            } else {
                None
            };
            if is_exclusive
                && self.is_attached_elsewhere(&desired_volume.volume.metadata.name, node_name)
            {
                continue;
            }
            let r = self.attachments.resource;
            let csi = desired_volume.volume.spec.csi.clone().unwrap_or_default();
            let object = model!(storage_v1::VolumeAttachment, {
                "apiVersion": r.api_version(), "kind": r.kind,
                "metadata": {"name": attachment_name(&desired_volume.volume, node_name)},
                "spec": {
                    "attacher": csi.driver, "nodeName": node_name,
                    "source": {"persistentVolumeName": desired_volume.volume.metadata.name},
                },
            });
            self.attachments.ensure("", &object).await?;
        }
        Ok(())
    }

    /// Records an event about each volume that cannot be attached, unless it would repeat the
    /// previous event.
    fn record_attach_failures(
        &self,
        plan: &AttachmentPlan<'_>,
        desired: &[DesiredVolume],
        attachments: &[NodeAttachment],
        last_warnings: &mut BTreeMap<String, String>,
    ) {
        let mut current = BTreeMap::new();
        for desired_volume in &plan.multi_attach_conflicts {
            let name = &desired_volume.volume.metadata.name;
            let users = self.pods_using_volume(&desired_volume.volume);
            let is_on_other_node = |p: &&Arc<Pod>| {
                desired_volume
                    .pods
                    .iter()
                    .all(|local| local.node_name != p.node_name)
            };
            let users: Vec<&str> = users
                .iter()
                .filter(|p| !p.node_name.is_empty())
                .filter(is_on_other_node)
                .map(|p| &*p.metadata.name)
                .collect();
            let why = if users.is_empty() {
                "Volume is already exclusively attached to one node and can't be attached to another".to_owned()
            } else {
                format!("Volume is already used by pod(s) {}", users.join(", "))
            };
            let text = format!("Multi-Attach error for volume {name:?} {why}");
            current.insert(name, (*desired_volume, text));
        }
        for desired_volume in desired {
            let name = &desired_volume.volume.metadata.name;
            let mut volume_attachments = attachments
                .iter()
                .filter(|a| a.object.spec.source.persistent_volume_name.as_ref() == Some(name));
            let error = volume_attachments.find_map(|a| a.object.status.attach_error.as_ref());
            if let Some(e) = error {
                let why = &e.message;
                let text = format!("AttachVolume.Attach failed for volume {name:?} : {why}");
                current.insert(name, (desired_volume, text));
            }
        }
        for (name, (desired_volume, text)) in &current {
            if last_warnings.get(*name) != Some(text) {
                self.record_pod_events(
                    desired_volume,
                    EventType::Warning,
                    "FailedAttachVolume",
                    text,
                );
            }
        }
        let texts = current
            .into_iter()
            .map(|(name, (_, text))| (name.clone(), text));
        *last_warnings = texts.collect();
    }

    fn record_pod_events(
        &self,
        desired_volume: &DesiredVolume,
        event_type: EventType,
        reason: &str,
        text: &str,
    ) {
        for pod in &desired_volume.pods {
            let pod_ref = ObjectRef::new(known::pods(), &pod.metadata);
            self.recorder.record(pod_ref, event_type, reason, text);
        }
    }
}

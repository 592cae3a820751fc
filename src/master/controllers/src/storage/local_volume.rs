//! The local volume controller: requests kubelets to copy the data source of a new local
//! PersistentVolume into its directory, and to remove the directory of a deleted volume. Requests
//! and results are Node annotations ([`kontiki_api::local_volumes`]). Patches Nodes and
//! PersistentVolumes. A *discard* is the removal of a directory.

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumeReclaimPolicy;
use kontiki_api::local_volumes::{COPY_SOURCE_ANNOTATION, CopyResult, VOLUME_NAME_PREFIX};
use kontiki_api::{ObjectMeta, model};
use kontiki_reconcile::volume_indexes::{add_local_volume_indexer, local_volumes_of};
use kontiki_reconcile::{Action, CallError, EventRecorder, ObjectRef, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::storage::local_volume_loss;
use crate::storage::local_volume_requests::{
    DirectoryRequests, DirectoryResults, directory_copy_request,
};
use crate::views::{NodeView, PersistentVolume};

const WORKERS: usize = 1;
const NAME: &str = "local-volume-controller";

struct LocalVolumeController {
    volumes: CachedClient<PersistentVolume>,
    nodes: CachedClient<NodeView>,
    recorder: EventRecorder,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let volumes = context.cached_client::<PersistentVolume>(known::persistentvolumes(), NAME);
    add_local_volume_indexer(&volumes);
    let nodes = context.cached_client::<NodeView>(known::nodes(), NAME);
    // The keys are node names.
    let queue = queue_of(&volumes, |v| v.provisioned_node().map(str::to_owned));
    let q = queue.clone();
    nodes.add_event_handler(move |e| q.add(e.object().metadata.name.clone()));
    let claims = context.cached_client(known::persistentvolumeclaims(), NAME);
    let recorder = context.recorder(NAME);
    local_volume_loss::start(context, &volumes, claims, &nodes, &recorder);
    let controller = LocalVolumeController {
        volumes,
        nodes,
        recorder,
    };
    context.run(&queue, WORKERS, controller);
}

/// The next step for a volume.
#[derive(Debug, PartialEq, Eq)]
enum VolumeStep<'a> {
    /// Request a copy of this directory. The second field is the error of the last attempt.
    Copy(&'a str, Option<&'a str>),
    /// The volume has its data: remove the annotation `COPY_SOURCE_ANNOTATION`, so that the volume
    /// can be bound.
    MarkCopied,
    RemoveDirectory,
    /// Remove the finalizer of the deleted volume.
    RemoveFinalizer,
}

/// Plans the next step for a volume. `results` is `None` if the node has left the cluster, so that
/// its directories are unreachable.
fn plan<'reported>(
    volume: &'reported PersistentVolume,
    results: Option<&'reported DirectoryResults>,
) -> Option<VolumeStep<'reported>> {
    let m = &volume.metadata;
    if m.is_deleting() {
        // Another finalizer means that the volume is still in use.
        if m.finalizers.len() > 1 {
            return None;
        }
        let is_retained =
            volume.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Retain;
        let is_done = is_retained
            || results.is_none_or(|reported| reported.removed_directories.contains(&m.name));
        return Some(if is_done {
            VolumeStep::RemoveFinalizer
        } else {
            VolumeStep::RemoveDirectory
        });
    }
    let source = m.annotations.get(COPY_SOURCE_ANNOTATION)?;
    Some(match results?.copy_results.get(&m.name) {
        Some(CopyResult::Done) => VolumeStep::MarkCopied,
        Some(CopyResult::Failed(why)) => VolumeStep::Copy(source, Some(why)),
        None => VolumeStep::Copy(source, None),
    })
}

#[async_trait]
impl Reconciler<String> for LocalVolumeController {
    fn name(&self) -> &'static str {
        "local-volume"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(self.volumes.wait_for_sync(), self.nodes.wait_for_sync());
        let node = self.nodes.get("", name);
        let results = node.as_deref().map(DirectoryResults::from_node);
        let mut requests = DirectoryRequests::default();
        for volume in local_volumes_of(&self.volumes, name) {
            let directory = volume.metadata.name.clone();
            let metadata = match plan(&volume, results.as_ref()) {
                None => continue,
                Some(VolumeStep::MarkCopied) => {
                    model!(meta_v1::ObjectMeta, {"annotations": {COPY_SOURCE_ANNOTATION: null}})
                }
                Some(VolumeStep::RemoveFinalizer) => {
                    model!(meta_v1::ObjectMeta, {"finalizers": null})
                }
                Some(VolumeStep::RemoveDirectory) => {
                    requests.directories_to_discard.insert(directory);
                    continue;
                }
                Some(VolumeStep::Copy(source, failure)) => {
                    if let Some(why) = failure {
                        self.record_copy_failure(&volume, why);
                    }
                    requests
                        .copies
                        .insert(directory, directory_copy_request(source, &self.volumes));
                    continue;
                }
            };
            let patch = model!(core_v1::PersistentVolume, { "metadata": metadata });
            self.volumes.patch(&volume, patch).await?;
        }
        if let Some(node) = node {
            requests
                .replace_on_node_for_prefix(&self.nodes, &node, VOLUME_NAME_PREFIX)
                .await?;
        }
        Ok(Action::AwaitChange)
    }
}

impl LocalVolumeController {
    /// Records an event for the claim of a volume whose data was not copied.
    fn record_copy_failure(&self, volume: &PersistentVolume, why: &str) {
        let Some(claim) = volume.spec.claim_ref.clone() else {
            return;
        };
        let claim = ObjectMeta {
            namespace: claim.namespace,
            name: claim.name,
            uid: claim.uid,
            ..ObjectMeta::default()
        };
        let claim_ref = ObjectRef::new(known::persistentvolumeclaims(), &claim);
        let text = format!("failed to provision volume: {why}");
        self.recorder.warning(claim_ref, "ProvisioningFailed", text);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_directory_of_a_deleted_volume_is_removed_unless_it_is_retained_or_used() {
        let results = DirectoryResults::default();
        for (policy, finalizers, results, want) in [
            (
                "Delete",
                &["own"][..],
                Some(&results),
                Some(VolumeStep::RemoveDirectory),
            ),
            ("Delete", &["own", "protection"], Some(&results), None),
            ("Delete", &["own"], None, Some(VolumeStep::RemoveFinalizer)),
            (
                "Retain",
                &["own"],
                Some(&results),
                Some(VolumeStep::RemoveFinalizer),
            ),
        ] {
            let volume = json!({"metadata": {"deletionTimestamp": "now", "finalizers": finalizers},
                "spec": {"persistentVolumeReclaimPolicy": policy}});
            let volume = kontiki_json::from_value(volume).expect("a volume");
            assert_eq!(plan(&volume, results), want, "{policy} {finalizers:?}");
        }
    }
}

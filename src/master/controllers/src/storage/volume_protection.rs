//! The protection controllers of PersistentVolumeClaims and PersistentVolumes: they remove the
//! protection finalizer from a deleted claim when no pod uses it, and from a deleted volume when it
//! is not bound.

use async_trait::async_trait;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumePhase;
use kontiki_reconcile::volume_indexes::{add_pvc_indexer, pods_using_pvc};
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, View, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::views::{PersistentVolume, PersistentVolumeClaim, Pod};
use crate::writes::remove_finalizers_patch;

const WORKERS: usize = 2;
const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

/// Removes the finalizer from deleted objects that are not used.
struct ProtectionController<V> {
    name: &'static str,
    finalizer: &'static str,
    objects: CachedClient<V>,
    pods: Informer<Pod>,
    is_used: fn(&V, &Informer<Pod>) -> bool,
}

/// Starts the controller for claims.
pub fn start_for_claims(context: &ControllerContext) {
    let pods = context.informer::<Pod>(known::pods());
    add_pvc_indexer(&pods);
    let claims: CachedClient<PersistentVolumeClaim> =
        context.cached_client(known::persistentvolumeclaims(), "pvc-protection-controller");
    super::unused_claims::start(context, claims.clone(), pods.clone());
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let q = queue.clone();
    pods.add_event_handler(move |e| {
        let pod = e.object();
        for claim in pod.pvc_names() {
            q.add((pod.metadata.namespace.clone(), claim.clone()));
        }
    });
    let controller = ProtectionController {
        name: "persistentvolumeclaim-protection",
        finalizer: CLAIM_FINALIZER,
        objects: claims,
        pods,
        is_used: |claim, pods| {
            let m = &claim.metadata;
            let users = pods_using_pvc(pods, &m.namespace, &m.name);
            users.iter().any(|pod| blocks_deletion(pod, m))
        },
    };
    controller.start(context, &queue);
}

/// Starts the controller for volumes.
pub fn start_for_volumes(context: &ControllerContext) {
    let controller = ProtectionController {
        name: "persistentvolume-protection",
        finalizer: VOLUME_FINALIZER,
        objects: context.cached_client::<PersistentVolume>(
            known::persistentvolumes(),
            "pv-protection-controller",
        ),
        pods: context.informer::<Pod>(known::pods()),
        is_used: |volume, _| volume.status.phase == PersistentVolumePhase::Bound,
    };
    controller.start(context, &WorkQueue::default());
}

/// Whether a pod that names a claim keeps it from being deleted (upstream's
/// `podUsesPVCForDeletion`).
fn blocks_deletion(pod: &Pod, claim: &ObjectMeta) -> bool {
    let m = &pod.metadata;
    // The kubelet sets the grace period to 0 when it has stopped the pod. In a foreground deletion
    // the pod then waits for the claims of its ephemeral volumes, so these claims must not wait for
    // the pod.
    let is_shut_down = m.is_deleting() && m.deletion_grace_period_seconds == Some(0);
    let is_owner = claim.controller().is_some_and(|o| o.uid == m.uid);
    let has_released_claim = is_shut_down && is_owner;
    // Unscheduled pods do not count, because the kubelet does not start a pod whose claim is being
    // deleted.
    !pod.node_name.is_empty() && !has_released_claim
}

fn is_deleting_with_finalizer(meta: &ObjectMeta, finalizer: &str) -> bool {
    meta.is_deleting() && meta.finalizers.iter().any(|f| f == finalizer)
}

impl<V: View> ProtectionController<V> {
    fn start(self, context: &ControllerContext, queue: &WorkQueue<ControllerKey>) {
        let (q, finalizer) = (queue.clone(), self.finalizer);
        self.objects.add_event_handler(move |e| {
            let m = e.object().metadata();
            if is_deleting_with_finalizer(m, finalizer) {
                q.add(key_of(m));
            }
        });
        context.run(queue, WORKERS, self);
    }
}

#[async_trait]
impl<V: View> Reconciler<ControllerKey> for ProtectionController<V> {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.objects.wait_for_sync(), self.pods.wait_for_sync());
        let Some(object) = self.objects.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let m = object.metadata();
        if !is_deleting_with_finalizer(m, self.finalizer) || (self.is_used)(&object, &self.pods) {
            return Ok(Action::AwaitChange);
        }
        // Waits until the pod informer is current, to prevent data loss: a pod that uses the object
        // may have been scheduled a moment ago.
        let revision = self.objects.client.api().request_watch_progress().await?;
        self.pods.wait_for_revision(revision).await;
        if !(self.is_used)(&object, &self.pods) {
            let patch = remove_finalizers_patch(m, &[self.finalizer]);
            self.objects.patch(&object, patch).await?;
        }
        Ok(Action::AwaitChange)
    }
}

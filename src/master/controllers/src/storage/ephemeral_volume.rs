//! The ephemeral volume controller: creates a PersistentVolumeClaim for each generic ephemeral
//! volume of a pod. The pod owns the claim.

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::core_v1::{self, PersistentVolumeClaimTemplate};
use kontiki_model::{Field, metadata};
use kontiki_reconcile::volume_indexes::{add_pvc_indexer, pods_using_pvc};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler, WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::views::{PersistentVolumeClaim, Pod};

const WORKERS: usize = 4;
const FIELD_MANAGER: &str = "ephemeral-volume-controller";

struct EphemeralVolumeController {
    pods: Informer<Pod>,
    claims: CachedClient<PersistentVolumeClaim>,
    recorder: EventRecorder,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let pods = context.informer::<Pod>(known::pods());
    add_pvc_indexer(&pods);
    let claims = context
        .cached_client::<PersistentVolumeClaim>(known::persistentvolumeclaims(), FIELD_MANAGER);
    let q = queue.clone();
    // The volumes of a pod do not change.
    pods.add_event_handler(move |e| {
        if let InformerEvent::Added(pod) = e
            && may_have_ephemeral_volume(pod)
        {
            q.add(key_of(&pod.metadata));
        }
    });
    let (q, p) = (queue.clone(), pods.clone());
    claims.add_event_handler(move |e| {
        if let InformerEvent::Deleted(claim) = e {
            let m = &claim.metadata;
            for pod in pods_using_pvc(&p, &m.namespace, &m.name) {
                q.add(key_of(&pod.metadata));
            }
        }
    });
    let controller = EphemeralVolumeController {
        pods,
        claims,
        recorder: context.recorder("ephemeral_volume"),
    };
    context.run(&queue, WORKERS, controller);
}

/// Whether a pod may have an ephemeral volume: the names of such claims begin with the name of the
/// pod.
fn may_have_ephemeral_volume(pod: &Pod) -> bool {
    let m = &pod.metadata;
    let has_pod_prefix = |claim: &String| {
        let rest = claim.strip_prefix(&m.name);
        rest.is_some_and(|rest| rest.starts_with('-'))
    };
    !m.is_deleting() && pod.pvc_names().any(has_pod_prefix)
}

/// The claim of a volume of a pod, as upstream's controller creates it.
fn new_claim(pod: &Pod, name: &str, template: Field<'_, PersistentVolumeClaimTemplate>) -> Value {
    let m = &pod.metadata;
    model!(core_v1::PersistentVolumeClaim, {
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": name, "namespace": m.namespace, "labels": template.metadata().labels().json(),
            "annotations": template.metadata().annotations().json(),
            "ownerReferences": [{
                "apiVersion": "v1", "kind": "Pod", "name": m.name, "uid": m.uid,
                "controller": true, "blockOwnerDeletion": true,
            }],
        },
        "spec": template.spec().json(),
    })
}

#[async_trait]
impl Reconciler<ControllerKey> for EphemeralVolumeController {
    fn name(&self) -> &'static str {
        "ephemeral-volume"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.pods.wait_for_sync(), self.claims.wait_for_sync());
        let Some(pod) = self.pods.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        if !may_have_ephemeral_volume(&pod) {
            return Ok(Action::AwaitChange);
        }
        // The informer does not keep the templates, which few pods have.
        let client = &self.claims.client;
        let object = client.get_opt::<Value>(known::pods(), &key.0, &key.1);
        let Some(object) = object.await? else {
            return Ok(Action::AwaitChange);
        };
        if metadata(&object).uid().get() != pod.metadata.uid {
            return Ok(Action::AwaitChange);
        }
        for volume in core_v1::Pod::of(&object).spec().volumes().iter() {
            let Some(template) = volume.ephemeral().volume_claim_template().present() else {
                continue;
            };
            let volume = volume.name().get();
            let name = format!("{}-{volume}", key.1);
            let report_failure = |why: &str| {
                let pod_ref = ObjectRef::new(known::pods(), &pod.metadata);
                let text = format!("ephemeral volume {volume}: {why}");
                self.recorder.warning(pod_ref, "FailedBinding", text);
            };
            if let Some(claim) = self.claims.get(&key.0, &name) {
                let owner = claim.metadata.controller();
                if owner.is_none_or(|o| o.uid != pod.metadata.uid) {
                    report_failure(&format!(
                        "PVC {0}/{name} was not created for pod {0}/{1} (pod is not owner)",
                        key.0, key.1
                    ));
                }
                continue;
            }
            let new = new_claim(&pod, &name, template);
            let created = self.claims.create(&key.0, &new).await;
            created.inspect_err(|e| report_failure(&format!("create PVC {name}: {e}")))?;
        }
        Ok(Action::AwaitChange)
    }
}

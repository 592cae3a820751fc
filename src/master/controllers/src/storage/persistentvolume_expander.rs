//! The PersistentVolume expander: starts the expansion of volumes that Kontiki provisions, which
//! the kubelet completes. Volumes of CSI drivers are expanded by the drivers' controllers.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::object::time_text;
use kontiki_api::{local_volumes, model};
use kontiki_base::Clock;
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, EventRecorder, ObjectRef, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of};
use crate::views::{PersistentVolume, PersistentVolumeClaim};

const WORKERS: usize = 1;
const FIELD_MANAGER: &str = "volume-expander";
const RESIZE_PENDING_CONDITION: &str = "FileSystemResizePending";

struct VolumeExpander {
    claims: CachedClient<PersistentVolumeClaim>,
    volumes: CachedClient<PersistentVolume>,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
}

/// Whether a claim requests more than its volume has.
fn needs_expansion(claim: &PersistentVolumeClaim) -> bool {
    claim.status.phase == PersistentVolumeClaimPhase::Bound
        && claim.requested_size() > claim.capacity()
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let claims = context
        .cached_client::<PersistentVolumeClaim>(known::persistentvolumeclaims(), FIELD_MANAGER);
    let queue = queue_of(&claims, |claim| {
        needs_expansion(claim).then(|| key_of(&claim.metadata))
    });
    let expander = VolumeExpander {
        claims,
        volumes: context.cached_client(known::persistentvolumes(), FIELD_MANAGER),
        recorder: context.recorder("volume_expand"),
        clock: context.clock.clone(),
    };
    context.run(&queue, WORKERS, expander);
}

#[async_trait]
impl Reconciler<ControllerKey> for VolumeExpander {
    fn name(&self) -> &'static str {
        "persistentvolume-expander"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.claims.wait_for_sync(), self.volumes.wait_for_sync());
        let claim = self.claims.get(&key.0, &key.1);
        let Some(claim) = claim.filter(|c| needs_expansion(c)) else {
            return Ok(Action::AwaitChange);
        };
        let Some(volume) = self.volumes.get("", &claim.spec.volume_name) else {
            return Ok(Action::AwaitChange);
        };
        let reference = volume.spec.claim_ref.as_ref();
        if reference.is_none_or(|r| r.uid != claim.metadata.uid) {
            return Ok(Action::AwaitChange);
        }
        let annotations = &volume.metadata.annotations;
        let provisioner = annotations.get("pv.kubernetes.io/provisioned-by");
        if provisioner.is_none_or(|p| p != local_volumes::PROVISIONER) {
            let claim_ref = ObjectRef::new(known::persistentvolumeclaims(), &claim.metadata);
            let text = "waiting for an external controller to expand this PVC";
            self.recorder.normal(claim_ref, "ExternalExpanding", text);
            return Ok(Action::AwaitChange);
        }
        let size = claim.spec.resources.requests.get("storage");
        if volume.capacity() < claim.requested_size() {
            let patch =
                model!(core_v1::PersistentVolume, {"spec": {"capacity": {"storage": size}}});
            self.volumes.patch(&volume, patch).await?;
        }
        let conditions = &claim.status.conditions;
        if kontiki_api::conditions::find(conditions, RESIZE_PENDING_CONDITION).is_some() {
            return Ok(Action::AwaitChange);
        }
        let pending = model!(core_v1::PersistentVolumeClaimCondition, {
            "type": RESIZE_PENDING_CONDITION, "status": "True",
            "lastTransitionTime": time_text(self.clock.now()),
            "message": "Waiting for user to (re-)start a pod to finish file system resize of volume on node.",
        });
        let conditions: Vec<&Value> = conditions.iter().chain([&pending]).collect();
        let status = model!(core_v1::PersistentVolumeClaimStatus, {
            "conditions": conditions,
            "allocatedResources": {"storage": size},
            "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        });
        self.claims.patch_status(&claim, &status).await?;
        Ok(Action::AwaitChange)
    }
}

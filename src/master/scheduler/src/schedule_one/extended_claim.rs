//! Creates the ResourceClaim for the extended resources of a pod, and deletes the claim of a failed
//! attempt. Also writes the pod's `status.extendedResourceClaimStatus`.
//!
//! Invariant: the status of a pod names the claim only while the claim exists.

use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_reconcile::devices::{ExtendedResourceClaimStatus, PodResourceClaim, ResourceClaim};
use kontiki_reconcile::{CallError, DeleteOptions};

use super::SchedulingLoop;
use super::bind_devices::BindDevicesError;
use crate::pod::Pod;

impl SchedulingLoop {
    /// Creates the claim that was planned for a pod, if there is one, and transfers the selected
    /// devices to it.
    pub(super) async fn create_extended_claim(
        &self,
        pod: &Pod,
    ) -> Result<Option<PodResourceClaim>, BindDevicesError> {
        let metadata = &pod.metadata;
        let Some(planned) = self
            .lock_state()
            .cache
            .devices
            .planned_extended_claims
            .remove(&metadata.uid)
        else {
            return Ok(None);
        };
        let new = planned.to_json(metadata);
        let created = self
            .client
            .create(known::resourceclaims(), &metadata.namespace, &new)
            .await?;
        self.resource_claims.cache_write_response(&created);
        let (name, uid) = (object::name(&created), object::uid(&created));
        {
            let devices = &mut self.lock_state().cache.devices;
            let exists = devices
                .claim(&metadata.namespace, name)
                .is_some_and(|c| c.metadata.uid == uid);
            // Until the claim was created, its assumed allocation was stored under the uid of the
            // pod.
            let Some(assumed) = devices.forget_assumed(&metadata.uid).filter(|_| exists) else {
                return Err(BindDevicesError::Unusable(format!(
                    "claim {name} got deleted in the meantime"
                )));
            };
            devices.assume_allocation(uid, assumed);
        }
        let status = ExtendedResourceClaimStatus {
            resource_claim_name: name.to_owned(),
            request_mappings: planned.mappings,
        };
        self.patch_extended_status(pod, Some(&status)).await?;
        Ok(Some(status.to_pod_resource_claim()))
    }

    async fn patch_extended_status(
        &self,
        pod: &Pod,
        status: Option<&ExtendedResourceClaimStatus>,
    ) -> Result<(), CallError> {
        let m = &pod.metadata;
        let patch = model!(core_v1::Pod, {
            "metadata": {"uid": m.uid},
            "status": {"extendedResourceClaimStatus": status},
        });
        self.patch_status(pod, &patch).await
    }

    /// Deletes the claim of an earlier attempt, which was for another node. The ResourceClaim
    /// controller removes its finalizer. Returns `false`, and keeps the claim, if it could not be
    /// deallocated.
    pub(super) async fn delete_extended_claim(
        &self,
        pod: &Pod,
        claim: &ResourceClaim,
    ) -> Result<bool, CallError> {
        if !self.release_claim(pod, claim).await? {
            return Ok(false);
        }
        self.patch_extended_status(pod, None).await?;
        let m = &claim.metadata;
        let options = DeleteOptions::for_uid(&m.uid);
        self.client
            .delete(known::resourceclaims(), &m.namespace, &m.name, &options)
            .await?;
        Ok(true)
    }
}

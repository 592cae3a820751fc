//! Delegates the provisioning of a PersistentVolumeClaim to an external provisioner, such as a CSI
//! driver, by annotating the claim.

use kontiki_api::model;
use kontiki_reconcile::{CallError, EventType};

use super::VolumeBinder;
use crate::views::PersistentVolumeClaim;

/// The annotations of a claim that name the provisioner of its volume.
const STORAGE_PROVISIONERS: [&str; 2] = [
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];

impl VolumeBinder {
    /// Requests a volume from an external provisioner by annotating the claim.
    pub(super) async fn request_external_provisioning(
        &self,
        claim: &PersistentVolumeClaim,
        provisioner: &str,
    ) -> Result<(), CallError> {
        let annotations = &claim.metadata.annotations;
        if !STORAGE_PROVISIONERS
            .iter()
            .all(|key| annotations.get(*key).is_some_and(|p| p == provisioner))
        {
            let annotations: kontiki_json::Map = STORAGE_PROVISIONERS
                .iter()
                .map(|key| ((*key).to_owned(), provisioner.into()))
                .collect();
            let patch =
                model!(core_v1::PersistentVolumeClaim, {"metadata": {"annotations": annotations}});
            self.claims.patch(claim, patch).await?;
        }
        let text = format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
        );
        self.record_claim_event(claim, EventType::Normal, "ExternalProvisioning", &text);
        Ok(())
    }
}

//! Creates PersistentVolumes on the disk of a node, for claims whose StorageClass names
//! [`local_volumes::PROVISIONER`].

use kontiki_api::core_v1::PersistentVolumeMode;
use kontiki_api::local_volumes;
use kontiki_api::model;
use kontiki_model::metadata_mut;
use kontiki_reconcile::volumes::SELECTED_NODE;
use kontiki_reconcile::volumes::{is_for_many_nodes, new_local_volume};
use kontiki_reconcile::{CallError, EventType};

use super::VolumeBinder;
use crate::views::{PersistentVolumeClaim, StorageClass};

/// Why no local volume can satisfy a claim.
fn unsupported_request(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = &claim.spec;
    if spec.volume_mode == PersistentVolumeMode::Block {
        Some("local volumes have a file system; they cannot be block devices")
    } else if spec.access_modes.iter().any(is_for_many_nodes) {
        Some("local volumes are on one node; accessModes can be ReadWriteOnce or ReadWriteOncePod")
    } else if spec.selector.is_some() {
        Some("claim.Spec.Selector is not supported for dynamic provisioning on local volumes")
    } else if !spec.volume_attributes_class_name.is_empty() {
        Some("local volumes have no attributes; volumeAttributesClassName must be empty")
    } else {
        None
    }
}

impl VolumeBinder {
    /// Whether a claim has a data source that is not usable yet.
    pub(super) fn waits_for_data_source(&self, claim: &PersistentVolumeClaim) -> bool {
        let class = self.classes.get("", claim.class());
        claim.source_to_copy().is_some()
            && claim.spec.volume_name.is_empty()
            && !claim
                .metadata
                .annotations
                .contains_key(local_volumes::DATA_SOURCE_NODE_ANNOTATION)
            && class.is_some_and(|c| c.provisioner == local_volumes::PROVISIONER)
    }

    /// Creates the volume of a claim on the node that the scheduler has selected. The volume is
    /// reserved for the claim.
    pub(super) async fn provision_local_volume(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<(), CallError> {
        let report_failure = |text: &str| {
            self.record_claim_event(claim, EventType::Warning, "ProvisioningFailed", text);
        };
        let spec = &claim.spec;
        if let Some(why) = unsupported_request(claim) {
            report_failure(why);
            return Ok(());
        }
        let source = match (claim.source_to_copy(), &spec.data_source) {
            // The source is a claim or a snapshot. It is returned only once the scheduler has
            // selected the node that has its data.
            (Some(source), _) => match self.locate_source(claim, source).await? {
                None if claim.selected_node().is_some() => return Ok(()),
                source => source,
            },
            (None, Some(_)) => {
                let text = "Assuming an external populator will provision the volume";
                self.record_claim_event(claim, EventType::Normal, "Provisioning", text);
                return Ok(());
            }
            (None, None) => None,
        };
        let Some(node) = claim.selected_node() else {
            if class.waits_for_first_consumer() {
                self.record_waiting_for_consumer(claim);
                return Ok(());
            }
            let name = &class.metadata.name;
            report_failure(&format!(
                "the storage class {name} has to have volumeBindingMode: WaitForFirstConsumer, as a local volume is created on the node of its pod"
            ));
            return Ok(());
        };
        let name = format!(
            "{}{}",
            local_volumes::VOLUME_NAME_PREFIX,
            claim.metadata.uid
        );
        let volume = self.nodes.get("", node);
        let volume = volume.and_then(|node| new_local_volume(&name, claim, class, &node.metadata));
        let Some(mut volume) = volume else {
            report_failure(&format!(
                "the node {node} has no directory for local volumes"
            ));
            // Removing the annotation makes the scheduler select another node.
            let patch = model!(core_v1::PersistentVolumeClaim, {
                "metadata": {"annotations": {SELECTED_NODE: null}},
            });
            return self.claims.patch(claim, patch).await;
        };
        if let Some(source) = source {
            metadata_mut(&mut volume)
                .annotations()
                .insert(local_volumes::COPY_SOURCE_ANNOTATION, source.directory);
        }
        match self.volumes.create("", &volume).await {
            Ok(_) => {
                // The watch event of the volume triggers the copy of its data, if any, and the
                // binding of the claim.
                let text = format!("Successfully provisioned volume {name}");
                self.record_claim_event(claim, EventType::Normal, "ProvisioningSucceeded", &text);
                Ok(())
            }
            Err(e) if e.is_already_exists() => Ok(()),
            Err(e) => {
                report_failure(&format!("failed to provision volume: {e}"));
                Err(e)
            }
        }
    }
}

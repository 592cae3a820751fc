//! Resolves the data source of a claim (another claim or a VolumeSnapshot) to the node and
//! directory that its new local volume is copied from, and annotates the claim with that node.

use kontiki_api::local_volumes::{DATA_SOURCE_NODE_ANNOTATION, PROVISIONER};
use kontiki_api::{Quantity, model};
use kontiki_reconcile::volumes::{DataSource, SELECTED_NODE};
use kontiki_reconcile::{CallError, EventType};

use super::VolumeBinder;
use crate::views::{
    PersistentVolumeClaim, VolumeSnapshot, VolumeSnapshotContent,
    node_and_directory_of_local_handle,
};

/// The location of a data source.
pub(super) struct LocalSource {
    node: String,
    pub(super) directory: String,
    size: Option<Quantity>,
}

/// A source, or why it cannot be used now.
type SourceResult = Result<LocalSource, String>;

impl VolumeBinder {
    /// Resolves the source of a claim and publishes its node for the scheduler. Returns the source
    /// once the scheduler has selected that node.
    pub(super) async fn locate_source(
        &self,
        claim: &PersistentVolumeClaim,
        source: &DataSource,
    ) -> Result<Option<LocalSource>, CallError> {
        let namespace = &claim.metadata.namespace;
        let found = if source.is_claim() {
            self.source_from_claim(namespace, &source.name)
        } else {
            match self.source_from_snapshot(namespace, &source.name).await {
                Err(e) if e.is_not_found() => Err("does not exist".to_owned()),
                found => found?,
            }
        };
        let found = found.and_then(|s| match s.size {
            Some(size) if claim.requested_size() < Some(size) => {
                Err(format!("has {size}, which is more than the claim requests"))
            }
            _ => Ok(s),
        });
        let found = found.inspect_err(|why| {
            let text = format!(
                "failed to provision volume: the {} {} {why}",
                source.kind, source.name
            );
            self.record_claim_event(claim, EventType::Warning, "ProvisioningFailed", &text);
        });
        let node = found.as_ref().ok().map(|s| s.node.as_str());
        let selected = claim.selected_node();
        let annotated = claim
            .metadata
            .annotations
            .get(DATA_SOURCE_NODE_ANNOTATION)
            .map(String::as_str);
        if annotated != node || (selected.is_some() && selected != node) {
            // Removing the selected node makes the scheduler place the pod again.
            let annotations = model!(Map<str>, {
                DATA_SOURCE_NODE_ANNOTATION: node,
                SELECTED_NODE: selected.filter(|_| selected == node),
            });
            let patch =
                model!(core_v1::PersistentVolumeClaim, {"metadata": {"annotations": annotations}});
            self.claims.patch(claim, patch).await?;
            return Ok(None);
        }
        Ok(found.ok().filter(|_| selected.is_some()))
    }

    fn source_from_claim(&self, namespace: &str, name: &str) -> SourceResult {
        let claim = self.claims.get(namespace, name).ok_or("does not exist")?;
        if claim.metadata.is_deleting() {
            return Err("is being deleted".to_owned());
        }
        let volume = claim.bound_volume().and_then(|v| self.volumes.get("", v));
        // A user can forge the annotations and the spec of a claim, so the volume has to refer to
        // the claim, too.
        let volume = volume
            .filter(|v| v.is_reserved_for(&claim))
            .ok_or("is not bound")?;
        let node = volume
            .provisioned_node()
            .ok_or_else(|| format!("was not provisioned by {PROVISIONER}"))?;
        Ok(LocalSource {
            node: node.to_owned(),
            directory: volume.metadata.name.clone(),
            size: volume.capacity(),
        })
    }

    async fn source_from_snapshot(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<SourceResult, CallError> {
        let client = &self.claims.client;
        let snapshot: VolumeSnapshot = client
            .get(VolumeSnapshot::resource(), namespace, name)
            .await?;
        if snapshot.status.ready_to_use != Some(true) {
            return Ok(Err("is not ready".to_owned()));
        }
        let (r, name) = (VolumeSnapshotContent::resource(), snapshot.content_name());
        let content: VolumeSnapshotContent = client.get(r, "", &name).await?;
        if snapshot.metadata.is_deleting() && content.metadata.is_deleting() {
            return Ok(Err("is being deleted".to_owned()));
        }
        // A local snapshot is a directory on a node, from the built-in provisioner. Its handle is
        // `NODE/DIRECTORY`.
        let is_usable = content.is_local() && content.is_bound_to(&snapshot);
        let handle = content
            .status
            .snapshot_handle
            .as_deref()
            .filter(|_| is_usable);
        let source =
            handle
                .and_then(node_and_directory_of_local_handle)
                .map(|(node, directory)| LocalSource {
                    node: node.to_owned(),
                    directory: directory.to_owned(),
                    size: content.status.restore_size.map(Quantity::from_bytes),
                });
        Ok(source.ok_or_else(|| format!("was not provisioned by {PROVISIONER}")))
    }
}

//! Expands a `ReadWriteMany` CSI volume on this node after another node has completed the expansion
//! in the claim's status, as upstream's `NodeExpander` does.

use kontiki_api::Quantity;
use kontiki_api::core_v1::PersistentVolumeAccessMode;

use super::expansion_error;
use crate::pod::view::Pod;
use crate::volumes::claims::{BoundClaim, storage_quantity};
use crate::volumes::{VolumeError, Volumes};

/// The resizer sets this annotation on a claim whose driver needs no call on nodes.
const NOT_REQUIRED_ANNOTATION: &str = "volume.kubernetes.io/node-expansion-not-required";

/// The size that the volume has to grow to from `size_on_node`; `None` if this node does not have
/// to expand it.
fn pending_size(bound: &BoundClaim, size_on_node: Quantity) -> Option<Quantity> {
    let BoundClaim { claim, volume } = bound;
    let size = storage_quantity(&volume.spec.capacity)?;
    let is_complete = storage_quantity(&claim.status.capacity)? >= size
        && !claim
            .status
            .allocated_resource_statuses
            .contains_key("storage");
    let is_shared = claim
        .spec
        .access_modes
        .iter()
        .any(|m| *m == PersistentVolumeAccessMode::ReadWriteMany);
    let is_required = !claim
        .metadata
        .annotations
        .contains_key(NOT_REQUIRED_ANNOTATION);
    (size > size_on_node && is_complete && is_shared && is_required).then_some(size)
}

impl Volumes {
    /// Calls the driver if the volume has grown since this node mounted or expanded it. The claim
    /// is not changed.
    pub(super) async fn expand_shared_volume(
        &self,
        pod: &Pod,
        bound: &BoundClaim,
        read_only: bool,
    ) -> Result<(), VolumeError> {
        let name = &bound.volume.metadata.name;
        let size_on_node = self.expanded_sizes.get(name);
        let size = size_on_node.and_then(|old| pending_size(bound, old));
        let (Some(size), Some(csi), false) = (size, bound.volume.csi_volume(false), read_only)
        else {
            return Ok(());
        };
        let expanded = self.csi.expand(pod, &csi, size.to_int_rounded_up()).await;
        // A refused expansion is reported once, and other errors are retried with the next periodic
        // refresh of the pod's volumes.
        let is_refused = matches!(&expanded, Err(VolumeError::Driver(e)) if expansion_error::is_expansion_refused(e));
        if expanded.is_ok() || is_refused {
            self.expanded_sizes.set(name, size);
        }
        if expanded? {
            self.report_expanded(pod, bound);
        }
        Ok(())
    }
}

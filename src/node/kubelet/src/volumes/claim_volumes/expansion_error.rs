//! Plans the status of a claim whose CSI driver has failed to expand the volume on the node, as
//! upstream's `NodeExpander` writes it. No I/O.

use jiff::Timestamp;
use kontiki_api::model;
use kontiki_api::object::time_text;
use kontiki_json::Value;
use kontiki_model::core_v1::{
    ClaimResourceStatus, PersistentVolumeClaimCondition,
    PersistentVolumeClaimConditionType as ConditionType, PersistentVolumeClaimStatus,
};
use tonic::Code;

use crate::volumes::claims::{BoundClaim, storage_quantity};
use crate::volumes::plugins::csi::DriverError;

const CONDITION: ConditionType = ConditionType::NodeResizeError;
/// The codes with which a driver refuses the new size.
const INFEASIBLE_CODES: [Code; 3] = [Code::InvalidArgument, Code::OutOfRange, Code::NotFound];

/// Whether the driver refuses the new size, or any expansion of a volume in use. Pods get the
/// volume in its old size then.
///
/// Upstream's kubelet fails the mount for a refused size. The resizer requests that size again at
/// once, so the pod would never start.
pub(super) fn is_expansion_refused(error: &DriverError) -> bool {
    matches!(error, DriverError::Failed { code, .. } if *code == Code::FailedPrecondition || INFEASIBLE_CODES.contains(code))
}

/// The merge patch for the claim's status; `None` if the driver may still succeed, or if the status
/// has the error already.
///
/// `NodeResizeInfeasible` makes the external resizer responsible for the expansion again.
pub(super) fn status_patch(
    bound: &BoundClaim,
    error: &DriverError,
    now: Timestamp,
) -> Option<Value> {
    let (DriverError::Failed { code, .. }, true) = (error, error.has_operation_certainly_ended())
    else {
        return None;
    };
    let (claim, status) = (&bound.claim, &bound.claim.status);
    // Old resizers write no state, and would never reset it.
    status.allocated_resource_statuses.get("storage")?;
    let has_new_request = storage_quantity(&claim.spec.resources.requests)
        .is_some_and(|request| Some(request) != storage_quantity(&bound.volume.spec.capacity));
    let is_infeasible = has_new_request || INFEASIBLE_CODES.contains(code);
    let message = format!("failed to expand pvc with {error}");
    let (earlier, mut conditions): (Vec<&Value>, Vec<&Value>) = status
        .conditions
        .iter()
        .partition(|c| PersistentVolumeClaimCondition::of(c).type_().is(CONDITION));
    if !is_infeasible
        && earlier
            .iter()
            .any(|c| PersistentVolumeClaimCondition::of(c).message().get() == message)
    {
        return None;
    }
    let condition = model!(core_v1::PersistentVolumeClaimCondition, {
        "type": CONDITION, "status": "True", "lastTransitionTime": time_text(now),
        "message": message,
    });
    conditions.push(&condition);
    let mut patch = model!(core_v1::PersistentVolumeClaimStatus, {"conditions": conditions});
    if is_infeasible {
        PersistentVolumeClaimStatus::of_mut(&mut patch)
            .allocated_resource_statuses()
            .insert(
                "storage",
                ClaimResourceStatus::NodeResizeInfeasible.as_ref(),
            );
    }
    Some(patch)
}

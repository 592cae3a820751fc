//! Plans the status of a claim whose CSI driver has failed to expand the volume on the node, as upstream's `NodeExpander` writes it. No I/O.

use jiff::Timestamp;
use kontiki_api::object::{text, time_text};
use serde_json::{Value, json};
use tonic::Code;

use crate::volumes::claims::{BoundClaim, storage};
use crate::volumes::csi::DriverError;

const CONDITION: &str = "NodeResizeError";

/// Whether the driver cannot expand the volume while it is in use. The volume can be mounted in its old size then.
pub(super) fn is_in_use(error: &DriverError) -> bool {
    matches!(error, DriverError::Failed { code, .. } if *code == Code::FailedPrecondition)
}

/// The merge patch for the claim's status; `None` if the driver may still succeed, or if the status has the error already.
///
/// `NodeResizeInfeasible` hands the expansion back to the resizer, and lets pods start with the old size meanwhile.
pub(super) fn status_patch(
    bound: &BoundClaim,
    error: &DriverError,
    now: Timestamp,
) -> Option<Value> {
    let (DriverError::Failed { code, .. }, true) = (error, error.is_final()) else {
        return None;
    };
    let (claim, status) = (&bound.claim, &bound.claim.status);
    // Old resizers write no state, and would never reset it.
    status.allocated_resource_statuses.get("storage")?;
    let has_new_request = storage(&claim.spec.resources.requests)
        .is_some_and(|request| Some(request) != storage(&bound.volume.spec.capacity));
    let is_infeasible = has_new_request
        || matches!(
            code,
            Code::InvalidArgument | Code::OutOfRange | Code::NotFound
        );
    let message = format!("failed to expand pvc with {error}");
    let (earlier, mut conditions): (Vec<&Value>, Vec<&Value>) = status
        .conditions
        .iter()
        .partition(|c| text(c, &["type"]) == CONDITION);
    if !is_infeasible && earlier.iter().any(|c| text(c, &["message"]) == message) {
        return None;
    }
    let condition = json!({"type": CONDITION, "status": "True", "lastTransitionTime": time_text(now), "message": message});
    conditions.push(&condition);
    let mut patch = json!({"conditions": conditions});
    if is_infeasible {
        patch["allocatedResourceStatuses"] = json!({"storage": "NodeResizeInfeasible"});
    }
    Some(patch)
}

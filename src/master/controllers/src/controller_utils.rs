//! Shared code of the workload controllers, as in upstream's `pkg/controller`.
//!
//! Each workload controller has its own `plan`, and executes it with these parts:
//! [`plan_ownership`] and [`ControllerRefManager`] decide which objects belong to a workload,
//! [`PodControl`] creates and deletes its pods and keeps it from counting a pod that it has just
//! deleted, and [`sort_for_deletion`] decides which pods are deleted first.

mod active_pods;
mod controller_ref_manager;
mod draining_pods;
mod hash;
mod int_or_percent;
mod own_writes;
mod pod_control;
mod pod_index;
// Limits how often a workload with many pods is reconciled.
mod reconcile_throttle;
mod revision_history;
mod selector_index;
pub(crate) mod workload_conditions;

pub(crate) use active_pods::sort_for_deletion;
pub(crate) use controller_ref_manager::{
    ControllerRefManager, Owner, enqueue_controllers, enqueue_owners_on_change, plan_ownership,
};
pub(crate) use draining_pods::{
    DrainingPods, add_drain_indexer, draining_nodes, has_drain_annotation,
};
pub(crate) use hash::name_suffix_hash;
pub(crate) use int_or_percent::{Rounding, scaled_value};
pub(crate) use own_writes::OwnWrites;
pub(crate) use pod_control::{PodControl, pod_from_template, slow_start_batch};
pub(crate) use pod_index::{
    add_controller_indexer, add_node_indexer, add_pod_indexers, controlled_by, orphan_pods,
    pods_on_node,
};
pub(crate) use reconcile_throttle::ReconcileThrottle;
pub(crate) use revision_history::RevisionHistory;
pub(crate) use selector_index::{add_selector_indexer, possibly_selecting};

/// The maximum number of pods that one reconciliation of a ReplicaSet creates or deletes, or one of
/// a StatefulSet creates (upstream's `BurstReplicas`).
pub(crate) const BURST_REPLICAS: usize = 500;

/// Converts a count to the API's integer type.
pub(crate) fn to_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

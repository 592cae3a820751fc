//! The plugin `NodeName`: a pod with `spec.nodeName` fits only on that node.

use super::{Plugin, Rejection};
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// Rejects nodes whose name differs from the pod's `spec.nodeName`. Preemption cannot resolve this rejection.
pub fn filter(pod: &Pod, node: &SchedulerNode) -> Result<(), Rejection> {
    if pod.node_name.is_empty() || pod.node_name == node.metadata.name {
        return Ok(());
    }
    Err(Rejection::unresolvable(
        Plugin::NodeName,
        "node(s) didn't match the requested node name",
    ))
}

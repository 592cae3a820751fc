//! The order in which pods are deleted when a workload is scaled down (upstream's
//! `ActivePodsWithRanks`).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;

use kontiki_api::core_v1::PodPhase;

use crate::views::Pod;

/// Sorts active pods in the order of deletion.
///
/// The criteria are, in this order: not assigned to a node, pending, not ready, a low
/// `pod-deletion-cost`, many pods of the workload on the same node, ready for a short time, many
/// restarts, created recently. `related` are pods of other ReplicaSets of the same owner, which
/// count for the number of pods on a node.
pub(crate) fn sort_for_deletion(pods: &mut [Arc<Pod>], related: &[Arc<Pod>], now: Timestamp) {
    let mut pods_on_node: HashMap<String, usize> = HashMap::new();
    let related = related.iter().filter(|p| p.is_active());
    for pod in pods.iter().chain(related) {
        *pods_on_node.entry(pod.node_name.clone()).or_default() += 1;
    }
    let rank = |p: &Pod| pods_on_node.get(&p.node_name).copied().unwrap_or(0);
    let phase = |p: &Pod| match p.phase.or(PodPhase::Pending).variant() {
        Some(PodPhase::Pending) => 0,
        Some(PodPhase::Unknown) => 1,
        _ => 2,
    };
    // Times are compared by their order of magnitude. Otherwise a scale-down after a zone-by-zone
    // rollout would always delete the pods of the last zone.
    let magnitude = |t: Option<Timestamp>| {
        let age_seconds = t.map_or(0, |t| (now.as_second() - t.as_second()).max(0));
        let log = u64::try_from(age_seconds).unwrap_or(0).checked_ilog2();
        log.map_or(0, |log| log + 1)
    };
    let created_at = |p: &Pod| {
        let text = p.metadata.creation_timestamp.as_deref();
        text.and_then(|t| t.parse().ok())
    };
    pods.sort_by_cached_key(|p| {
        (
            !p.node_name.is_empty(),
            phase(p),
            p.ready,
            p.deletion_cost,
            Reverse(rank(p)),
            magnitude(p.ready_since.filter(|_| p.ready)),
            Reverse(p.highest_restart_count),
            magnitude(created_at(p)),
            p.metadata.uid.clone(),
        )
    });
}

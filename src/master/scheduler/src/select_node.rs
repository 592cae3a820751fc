//! Selects a node for a pod by filtering and scoring the nodes of the cache. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::cache::{NodeInfo, SchedulerCache};
use crate::plugins::{CycleState, NodeRejection, Plugin, Profile, node_affinity};
use crate::pod::Pod;

/// With fewer nodes than this, all nodes are filtered (upstream's `minFeasibleNodesToFind`).
const FEASIBLE_NODES_MIN: usize = 100;
/// The percentage of feasible nodes to find in a small cluster. It falls with the number of nodes.
const FEASIBLE_PERCENT_MAX: usize = 50;
/// The percentage falls by one for this many nodes.
const NODES_PER_PERCENT: usize = 125;
/// The lowest percentage (upstream's `minFeasibleNodesPercentageToFind`).
const FEASIBLE_PERCENT_MIN: usize = 5;

/// Upstream's plugin for ResourceClaims runs before preemption. For pods without such claims it
/// adds this to the message.
pub(crate) const NO_CLAIMS_TO_DEALLOCATE: &str = "no new claims to deallocate";
/// The text that upstream adds if the pod was rejected before the plugin for ResourceClaims ran.
const CYCLE_STATE_NOT_FOUND: &str = "not found";

/// Why a pod fits on no node (upstream's `FitError`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FitError {
    /// The number of existing nodes.
    pub node_count: usize,
    /// The rejection of the pod itself, before any node was filtered.
    pub pod_rejection: Option<NodeRejection>,
    /// The rejections of nodes, by the node's index in the cache.
    pub rejections: Vec<(usize, NodeRejection)>,
}

impl FitError {
    /// The plugins that rejected nodes.
    pub fn plugins(&self) -> BTreeSet<Plugin> {
        let node_rejections = self.rejections.iter().map(|(_, r)| r);
        let mut plugins: BTreeSet<Plugin> = node_rejections
            .chain(&self.pod_rejection)
            .map(|r| r.plugin)
            .collect();
        if self.rejections.len() < self.node_count && self.pod_rejection.is_none() {
            plugins.insert(Plugin::NodeAffinity);
        }
        plugins
    }

    /// Upstream's message for the event and the condition. `deallocation` is the message about the
    /// deallocation of ResourceClaims, and `preemption` that of the preemption, or empty.
    pub fn message(&self, deallocation: &str, preemption: &str) -> String {
        if self.node_count == 0 {
            return "no nodes available to schedule pods".into();
        }
        if let Some(r) = &self.pod_rejection {
            let reasons: Vec<&str> = r.reasons.iter().collect();
            let (nodes, reason) = (self.node_count, reasons.join(", "));
            let rest = match r.plugin {
                Plugin::DynamicResources => deallocation,
                _ => CYCLE_STATE_NOT_FOUND,
            };
            return format!("0/{nodes} nodes are available: {reason}. {rest}");
        }
        let excluded = "node(s) didn't satisfy plugin(s) [NodeAffinity]";
        let excluded = std::iter::repeat_n(excluded, self.node_count - self.rejections.len());
        let reasons = self.rejections.iter().flat_map(|(_, r)| r.reasons.iter());
        let mut text = count_reasons(self.node_count, reasons.chain(excluded));
        if !preemption.is_empty() {
            text.push(' ');
            text.push_str(deallocation);
            text.push_str(", preemption: ");
            text.push_str(preemption);
        }
        text
    }
}

/// Summarizes rejections, as in `0/3 nodes are available: 1 Insufficient cpu, 2 Too many pods.`
pub fn count_reasons<'a>(nodes: usize, reasons: impl Iterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for r in reasons {
        *counts.entry(r).or_default() += 1;
    }
    let mut parts: Vec<String> = counts
        .into_iter()
        .map(|(reason, n)| format!("{n} {reason}"))
        .collect();
    parts.sort();
    format!("0/{nodes} nodes are available: {}.", parts.join(", "))
}

/// The start of the next search for a node. Each search continues where the previous search
/// stopped, so that all nodes get pods.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeSearchCursor {
    /// The position of the next node to filter.
    next_start_index: usize,
    /// Rotates between nodes with the same score.
    tie_breaker: usize,
}

/// Selects the node with the highest score.
///
/// # Errors
/// The pod fits on no node.
pub fn schedule_pod(
    pod: &Pod,
    cache: &SchedulerCache,
    profile: &Profile,
    search: &mut NodeSearchCursor,
) -> Result<String, FitError> {
    let order = cache.node_indices_in_search_order();
    let mut error = FitError {
        node_count: order.len(),
        pod_rejection: None,
        rejections: Vec::new(),
    };
    if order.is_empty() {
        return Err(error);
    }
    let state = match CycleState::new(pod, cache, profile) {
        Ok(state) => state,
        Err(r) => {
            error.pod_rejection = Some(r);
            return Err(error);
        }
    };
    // The victims on the nominated node may be gone by now.
    if let Some(info) = cache.node(&pod.nominated_node_name)
        && state.filter_with_nominated(info).is_ok()
    {
        return Ok(info.name.clone());
    }
    let named =
        node_affinity::node_names(pod).filter(|_| profile.filters.contains(&Plugin::NodeAffinity));
    let named: Option<Vec<usize>> = named.map(|names| {
        let existing = names.into_iter().filter_map(|n| cache.node(n));
        // The cache also has entries without a Node object, for pods that are assigned to a missing
        // node.
        let existing = existing.filter(|i| i.node.is_some());
        existing.map(|i| i.index).collect()
    });
    let nodes = named.as_deref().unwrap_or(&order);
    let limit = feasible_nodes_to_find(nodes.len(), profile.percentage_of_nodes_to_score);
    let mut feasible: Vec<&NodeInfo> = Vec::with_capacity(limit);
    let (before_start, from_start) = nodes.split_at(search.next_start_index % nodes.len().max(1));
    // The reasons for rejecting these nodes are only computed if no node fits.
    let mut skipped = Vec::new();
    for index in from_start.iter().chain(before_start) {
        if !state.passes_spread_and_pod_affinity(*index) {
            skipped.push(*index);
            continue;
        }
        let info = cache.node_at(*index);
        match state.filter_with_nominated(info) {
            Ok(()) => feasible.push(info),
            Err(r) => error.rejections.push((*index, r)),
        }
        if feasible.len() >= limit {
            break;
        }
    }
    let searched = feasible.len() + error.rejections.len() + skipped.len();
    search.next_start_index = (search.next_start_index + searched) % order.len();
    // A device selector that failed on one of the filtered nodes rejects the pod itself.
    if let Some(failure) = state.pod_rejection() {
        (error.pod_rejection, error.rejections) = (Some(failure), Vec::new());
        return Err(error);
    }
    match feasible[..] {
        [] => {
            let rejection = |i| Some((i, state.filter_with_nominated(cache.node_at(i)).err()?));
            let rejections = skipped.into_iter().filter_map(rejection);
            error.rejections.extend(rejections);
            Err(error)
        }
        [only] => Ok(only.name.clone()),
        _ => {
            let scores = state.score(&feasible);
            let highest = scores.iter().max();
            let scored = feasible.iter().zip(&scores);
            let best: Vec<_> = scored.filter(|(_, s)| Some(*s) == highest).collect();
            search.tie_breaker = search.tie_breaker.wrapping_add(1);
            let (info, _) = best[search.tie_breaker % best.len()];
            Ok(info.name.clone())
        }
    }
}

fn feasible_nodes_to_find(nodes: usize, percentage: usize) -> usize {
    if nodes < FEASIBLE_NODES_MIN {
        return nodes;
    }
    let adaptive = FEASIBLE_PERCENT_MAX.saturating_sub(nodes / NODES_PER_PERCENT);
    let percent = match percentage {
        0 => adaptive.max(FEASIBLE_PERCENT_MIN),
        given => given,
    };
    (nodes * percent / 100).max(FEASIBLE_NODES_MIN)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::plugins::testing::{cache_with, node, pod};

    fn schedule(
        pod: &Pod,
        cache: &SchedulerCache,
        search: &mut NodeSearchCursor,
    ) -> Result<String, FitError> {
        schedule_pod(pod, cache, &Profile::default(), search)
    }

    fn requesting(name: &str, cpu: &str) -> Pod {
        pod(
            name,
            &json!({}),
            &json!({"containers": [{"resources": {"requests": {"cpu": cpu}}}]}),
        )
    }

    #[test]
    fn the_message_counts_reasons_as_upstream() {
        let tainted = json!({"taints": [{"key": "k", "effect": "NoSchedule"}]});
        let nodes = [("a", &tainted), ("b", &tainted), ("c", &json!({}))];
        let nodes = nodes.map(|(n, spec)| node(n, &json!({}), spec));
        let (c, mut search) = (
            cache_with(nodes.into(), vec![]),
            NodeSearchCursor::default(),
        );
        let e =
            schedule(&requesting("p", "100"), &c, &mut search).expect_err("the pod is too large");
        assert_eq!(
            e.message(NO_CLAIMS_TO_DEALLOCATE, ""),
            "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) had untolerated taint(s)."
        );
        let end = "taint(s). no new claims to deallocate, preemption: x";
        assert!(e.message(NO_CLAIMS_TO_DEALLOCATE, "x").ends_with(end));
        assert_eq!(
            e.plugins(),
            [Plugin::TaintToleration, Plugin::NodeResourcesFit].into()
        );
        let claiming = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "d"}}]});
        let claiming = pod("p", &json!({}), &claiming);
        let e = schedule(&claiming, &c, &mut search).expect_err("the claim does not exist");
        let want = "0/3 nodes are available: persistentvolumeclaim \"d\" not found. not found";
        assert_eq!(e.message(NO_CLAIMS_TO_DEALLOCATE, ""), want);
        let c = SchedulerCache::default();
        let e = schedule(&requesting("p", "1"), &c, &mut search).expect_err("no nodes");
        assert_eq!(
            e.message(NO_CLAIMS_TO_DEALLOCATE, ""),
            "no nodes available to schedule pods"
        );
    }

    #[test]
    fn only_the_nodes_that_the_affinity_names_are_filtered() {
        let nodes = ["a", "b", "c"].map(|n| node(n, &json!({}), &json!({})));
        let c = cache_with(nodes.into(), vec![(requesting("x", "4"), "b")]);
        let on = |name: &str, cpu: &str| {
            let field = json!({"key": "metadata.name", "operator": "In", "values": [name]});
            let terms = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
            let affinity =
                json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
            let container = json!({"resources": {"requests": {"cpu": cpu}}});
            pod(
                "p",
                &json!({}),
                &json!({"affinity": affinity, "containers": [container]}),
            )
        };
        let mut search = NodeSearchCursor::default();
        assert_eq!(schedule(&on("c", "1"), &c, &mut search), Ok("c".into()));
        let e = schedule(&on("b", "1"), &c, &mut search).expect_err("b is full");
        assert_eq!(
            e.message(NO_CLAIMS_TO_DEALLOCATE, ""),
            "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) didn't satisfy plugin(s) [NodeAffinity]."
        );
        assert!(schedule(&on("gone", "1"), &c, &mut search).is_err());
    }

    #[test]
    fn the_node_with_most_free_resources_wins_and_equal_nodes_rotate() {
        let nodes = || {
            ["a", "b", "c"]
                .map(|n| node(n, &json!({}), &json!({})))
                .into()
        };
        let c = cache_with(
            nodes(),
            vec![(requesting("x", "2"), "a"), (requesting("y", "1"), "b")],
        );
        let mut search = NodeSearchCursor::default();
        for _ in 0..5 {
            assert_eq!(
                schedule(&requesting("p", "1"), &c, &mut search),
                Ok("c".into())
            );
        }
        let c = cache_with(nodes(), vec![]);
        let seen: BTreeSet<_> = (0..9)
            .filter_map(|_| schedule(&requesting("p", "1"), &c, &mut search).ok())
            .collect();
        assert_eq!(seen.len(), 3);
    }

    #[test]
    fn not_all_nodes_of_a_large_cluster_are_scored() {
        assert_eq!(
            [99, 100, 1000, 5000, 10_000].map(|n| feasible_nodes_to_find(n, 0)),
            [99, 100, 420, 500, 500]
        );
        assert_eq!(feasible_nodes_to_find(1000, 30), 300);
    }
}

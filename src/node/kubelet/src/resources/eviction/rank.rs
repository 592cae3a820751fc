//! Ranks pods for eviction. No I/O.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::config::threshold::StarvedResource;
use crate::pod::view::Pod;

/// A pod that can be evicted.
#[derive(Clone, Debug)]
pub struct EvictionCandidate {
    /// The pod.
    pub pod: Arc<Pod>,
    /// The pod's usage of the starved resource, if known.
    pub usage: Option<i64>,
    /// The pod's request for the resource.
    pub request: i64,
}

/// Sorts pods in eviction order: pods whose usage exceeds their request first, then by priority,
/// then by the excess. Requests are ignored for PIDs.
pub fn rank(resource: StarvedResource, candidates: &mut [EvictionCandidate]) {
    candidates.sort_by_key(|c| {
        let usage = c.usage.unwrap_or(0);
        let exceeds = resource != StarvedResource::Pids && usage > c.request;
        (
            Reverse(c.usage.is_none()),
            Reverse(exceeds),
            c.pod.spec.priority.unwrap_or(0),
            Reverse(usage.saturating_sub(c.request)),
        )
    });
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn candidate(name: &str, priority: i64, usage: Option<i64>, request: i64) -> EvictionCandidate {
        let pod = json!({"metadata": {"name": name}, "spec": {"priority": priority}});
        EvictionCandidate {
            pod: Arc::new(kontiki_json::from_value(pod).expect("a pod")),
            usage,
            request,
        }
    }

    fn order(resource: StarvedResource) -> Vec<String> {
        let mut all = [
            candidate("modest", 0, Some(10), 20),
            candidate("greedy", 0, Some(30), 20),
            candidate("greedier", 0, Some(90), 50),
            candidate("important", 10, Some(900), 20),
            candidate("unknown", 100, None, 0),
        ];
        rank(resource, &mut all);
        all.iter().map(|c| c.pod.metadata.name.clone()).collect()
    }

    #[test]
    fn pods_that_exceed_their_requests_go_first_then_those_of_low_priority() {
        let by_memory = ["unknown", "greedier", "greedy", "important", "modest"];
        assert_eq!(order(StarvedResource::Memory), by_memory);
        let by_pids = ["unknown", "greedier", "greedy", "modest", "important"];
        assert_eq!(order(StarvedResource::Pids), by_pids);
    }
}

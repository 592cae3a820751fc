//! The plugin `NodeResourcesBalancedAllocation`: prefers nodes on which the pod brings the used
//! fractions of CPU and memory closer together.

use super::SCORE_MAX;
use crate::cache::NodeInfo;
use crate::node::SchedulerNode;
use crate::pod::Pod;
use crate::resources::Resources;

/// Scores a node from 50, if the pod makes the fractions less balanced, to 100. A pod without
/// requests scores 0.
pub fn score(pod: &Pod, node: &SchedulerNode, info: &NodeInfo) -> i64 {
    let (request, used) = (&pod.spec.request, &info.requested);
    if request.milli_cpu == 0 && request.memory_bytes == 0 {
        return 0;
    }
    let with_pod = balance(
        used.milli_cpu + request.milli_cpu,
        used.memory_bytes + request.memory_bytes,
        &node.allocatable,
    );
    let without_pod = balance(used.milli_cpu, used.memory_bytes, &node.allocatable);
    SCORE_MAX / 2 + (SCORE_MAX / 2 + with_pod - without_pod) / 2
}

/// [`SCORE_MAX`] for equal shares of CPU and memory, and half of it for the greatest difference.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "utilization fractions do not need full precision"
)]
fn balance(milli_cpu: i64, memory_bytes: i64, allocatable: &Resources) -> i64 {
    if allocatable.milli_cpu == 0 || allocatable.memory_bytes == 0 {
        return SCORE_MAX;
    }
    let share = |used: i64, allocatable: i64| (used as f64 / allocatable as f64).min(1.0);
    let cpu = share(milli_cpu, allocatable.milli_cpu);
    let memory = share(memory_bytes, allocatable.memory_bytes);
    // The standard deviation of two values is half of their difference.
    let deviation = (cpu - memory).abs() / 2.0;
    ((1.0 - deviation) * SCORE_MAX as f64) as i64
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::super::testing::{node, node_without_pods, pod};
    use super::*;

    #[test]
    fn a_pod_that_balances_the_use_has_a_higher_score() {
        // The node has 4 CPUs and 8 GiB of memory. `node` and `pod` take a name, labels and a spec.
        let (n, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
        let requesting = |cpu: &str, memory: &str| {
            pod(
                "p",
                &json!({}),
                &json!({"containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}]}),
            )
        };
        assert_eq!(score(&requesting("2", "4Gi"), &n, &info), 75);
        assert_eq!(score(&requesting("4", "0"), &n, &info), 50);
        assert_eq!(score(&requesting("0", "0"), &n, &info), 0);
        info.add(std::sync::Arc::new(requesting("4", "0")));
        assert_eq!(score(&requesting("0", "8Gi"), &n, &info), 100);
    }
}

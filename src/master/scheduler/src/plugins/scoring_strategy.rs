//! [`ScoringStrategy`]: computes the `NodeResourcesFit` score of a node from the utilization of its
//! resources.

use super::SCORE_MAX;
use crate::cache::NodeInfo;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// The highest score of a shape point, as upstream.
const SHAPE_SCORE_MAX: i64 = 10;

/// The function from the utilization of a resource to its score.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StrategyKind {
    /// Lower utilization scores higher, so that pods are spread.
    #[default]
    LeastAllocated,
    /// Higher utilization scores higher, so that pods are packed onto few nodes.
    MostAllocated,
    /// The score is interpolated between these points.
    RequestedToCapacityRatio(Vec<ShapePoint>),
}

/// The score at a percentage of use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShapePoint {
    /// From 0 to 100.
    pub percent_used: i64,
    /// From 0 to 10.
    pub score: i64,
}

/// How `NodeResourcesFit` scores nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoringStrategy {
    /// The scoring function.
    pub kind: StrategyKind,
    /// The resources that score, with their weights.
    pub resources: Vec<(String, i64)>,
}

impl Default for ScoringStrategy {
    fn default() -> Self {
        ScoringStrategy {
            kind: StrategyKind::default(),
            resources: vec![("cpu".into(), 1), ("memory".into(), 1)],
        }
    }
}

impl ScoringStrategy {
    /// The score of a node with the pod on it. Resources that the node does not have are left out.
    pub fn score(&self, pod: &Pod, node: &SchedulerNode, info: &NodeInfo) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for (name, weight) in &self.resources {
            let (allocatable, used) = amounts(name, pod, node, info);
            if allocatable <= 0 {
                continue;
            }
            let score = self.kind.score(used, allocatable);
            // As in upstream, `RequestedToCapacityRatio` leaves resources with the score 0 out of
            // the average.
            if score > 0 || !matches!(self.kind, StrategyKind::RequestedToCapacityRatio(_)) {
                sum += score * weight;
                weights += weight;
            }
        }
        match self.kind {
            _ if weights == 0 => 0,
            StrategyKind::RequestedToCapacityRatio(_) => (2 * sum + weights) / (2 * weights),
            _ => sum / weights,
        }
    }
}

/// How much of a resource the node has, and how much is used with the pod on it. In the `non_zero_`
/// sums, a container without a request counts with a default, as in upstream.
fn amounts(name: &str, pod: &Pod, node: &SchedulerNode, info: &NodeInfo) -> (i64, i64) {
    let (allocatable, used, wanted) = (&node.allocatable, &info.requested, &pod.spec.request);
    match name {
        "cpu" => (
            allocatable.milli_cpu,
            info.non_zero_milli_cpu + pod.spec.non_zero_milli_cpu,
        ),
        "memory" => (
            allocatable.memory_bytes,
            info.non_zero_memory_bytes + pod.spec.non_zero_memory_bytes,
        ),
        "ephemeral-storage" => (
            allocatable.ephemeral_storage_bytes,
            used.ephemeral_storage_bytes + wanted.ephemeral_storage_bytes,
        ),
        // Other resources only score for pods that request them.
        _ => match (allocatable.extended.get(name), wanted.extended.get(name)) {
            (Some(allocatable), Some(wanted)) if *wanted > 0 => (
                *allocatable,
                used.extended.get(name).copied().unwrap_or(0) + wanted,
            ),
            _ => (0, 0),
        },
    }
}

impl StrategyKind {
    fn score(&self, used: i64, allocatable: i64) -> i64 {
        match self {
            StrategyKind::LeastAllocated => (allocatable - used).max(0) * SCORE_MAX / allocatable,
            StrategyKind::MostAllocated => used.min(allocatable) * SCORE_MAX / allocatable,
            StrategyKind::RequestedToCapacityRatio(shape) => {
                interpolate(shape, used.min(allocatable) * 100 / allocatable)
            }
        }
    }
}

/// The score at a percentage, between the two nearest points of the shape.
fn interpolate(shape: &[ShapePoint], percent: i64) -> i64 {
    let score = |p: &ShapePoint| p.score * (SCORE_MAX / SHAPE_SCORE_MAX);
    let next = shape.iter().position(|p| percent <= p.percent_used);
    match next {
        None => shape.last().map_or(0, score),
        Some(0) => score(&shape[0]),
        Some(i) => {
            let (from, to) = (&shape[i - 1], &shape[i]);
            let rise = (score(to) - score(from)) * (percent - from.percent_used);
            score(from) + rise / (to.percent_used - from.percent_used)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::json;

    use super::super::testing::{node, node_without_pods, pod};
    use super::*;

    #[test]
    fn strategies_score_free_or_used_resources() {
        // 4 CPUs and 8 GiB of memory. The JSON arguments of `node` and `pod` are the labels and the
        // spec.
        let (n, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
        let requesting = |cpu: &str, memory: &str| {
            let requests = json!({"cpu": cpu, "memory": memory, "x.io/gpu": "1"});
            let container = json!({"resources": {"requests": requests}});
            pod("p", &json!({}), &json!({"containers": [container]}))
        };
        info.add(Arc::new(requesting("1", "2Gi")));
        let score = |kind: StrategyKind, resources: &[(&str, i64)]| {
            let resources = resources
                .iter()
                .map(|(name, weight)| ((*name).to_owned(), *weight));
            let strategy = ScoringStrategy {
                kind,
                resources: resources.collect(),
            };
            // With the pod, half of the CPU and three quarters of the memory are used.
            strategy.score(&requesting("1", "4Gi"), &n, &info)
        };
        let both = [("cpu", 1), ("memory", 1), ("x.io/gpu", 5)];
        assert_eq!(
            score(StrategyKind::LeastAllocated, &both),
            37,
            "there is no GPU"
        );
        assert_eq!(score(StrategyKind::MostAllocated, &both), 62);
        assert_eq!(
            score(StrategyKind::MostAllocated, &[("cpu", 1), ("memory", 3)]),
            68
        );
        let point = |(percent_used, score)| ShapePoint {
            percent_used,
            score,
        };
        let shape = |points: [(i64, i64); 2]| {
            StrategyKind::RequestedToCapacityRatio(points.map(point).into())
        };
        assert_eq!(
            score(shape([(0, 0), (100, 10)]), &both),
            63,
            "it is rounded"
        );
        assert_eq!(
            score(shape([(50, 0), (100, 10)]), &both),
            50,
            "a resource with the score 0 is left out of the average"
        );
        assert_eq!(score(shape([(60, 8), (70, 2)]), &[("cpu", 1)]), 80);
    }
}

//! Computes the CPU and memory usage of nodes and pods from two kubelet samples, by the rules of
//! metrics-server. No I/O.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::NodeSample;
use super::samples::{PodKey, Sample};

/// The container ages at which usage can be computed since the container's start, instead of
/// between two samples.
const FRESH_CONTAINER_MS: RangeInclusive<i64> = 10_000..=60_000;

/// The samples of all nodes by name.
pub(super) type Samples = HashMap<Box<str>, NodeSample>;

/// The usage of a node or container between two samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct UsageMeasurement {
    pub(super) measured_ms: i64,
    pub(super) window_ms: i64,
    /// The CPU usage in cores.
    pub(super) cpu_cores: f64,
    pub(super) memory_bytes: f64,
}

type ContainerUsages = Vec<(Arc<str>, UsageMeasurement)>;

/// The usage of all nodes and pods.
#[derive(Debug, Default)]
pub(super) struct ClusterUsage {
    pub(super) nodes: HashMap<Box<str>, UsageMeasurement>,
    /// The containers of each pod, by the node that reports them. A node may name any pod.
    pub(super) pods: HashMap<(Box<str>, PodKey), ContainerUsages>,
}

/// The usage between two samples; `None` if they are not comparable, as after a counter reset.
fn between(first: &Sample, last: &Sample) -> Option<UsageMeasurement> {
    let window_ms = last.measured_ms - first.measured_ms;
    let has_restarted = last.started_ms > first.measured_ms || last.cpu_seconds < first.cpu_seconds;
    if window_ms <= 0 || has_restarted {
        return None;
    }
    let seconds = window_ms as f64 / 1000.0;
    Some(UsageMeasurement {
        measured_ms: last.measured_ms,
        window_ms,
        cpu_cores: (last.cpu_seconds - first.cpu_seconds) / seconds,
        memory_bytes: last.memory_bytes,
    })
}

/// The usage of a container, since its start if the first sample is older.
fn container_usage(first: Option<&Sample>, last: &Sample) -> Option<UsageMeasurement> {
    if let Some(usage) = first.and_then(|first| between(first, last)) {
        return Some(usage);
    }
    let is_fresh = last.started_ms != 0
        && FRESH_CONTAINER_MS.contains(&(last.measured_ms - last.started_ms))
        && first.is_none_or(|first| first.measured_ms < last.started_ms);
    let start = Sample {
        started_ms: last.started_ms,
        measured_ms: last.started_ms,
        ..Sample::default()
    };
    is_fresh.then(|| between(&start, last)).flatten()
}

impl ClusterUsage {
    /// The usage between two samples of all nodes. Pods are omitted if any of their containers has
    /// no usage.
    pub(super) fn between(first: &Samples, last: &Samples) -> ClusterUsage {
        let mut usage = ClusterUsage::default();
        for (name, last) in last {
            let Some(first) = first.get(name) else {
                continue;
            };
            let node = first.node.zip(last.node);
            if let Some(node) = node.and_then(|(first, last)| between(&first, &last)) {
                usage.nodes.insert(name.clone(), node);
            }
            for (pod, containers) in &last.pods {
                let before = first.pods.get(pod).map_or(&[][..], Vec::as_slice);
                let containers = containers.iter().map(|(name, last)| {
                    let first = before.iter().find(|(n, _)| n == name).map(|(_, s)| s);
                    Some((name.clone(), container_usage(first, last)?))
                });
                if let Some(containers) = containers.collect() {
                    usage.pods.insert((name.clone(), pod.clone()), containers);
                }
            }
        }
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(started_s: i64, measured_s: i64, cpu_seconds: f64) -> Sample {
        Sample {
            started_ms: started_s * 1000,
            measured_ms: measured_s * 1000,
            cpu_seconds,
            memory_bytes: 10.0,
        }
    }

    fn node(cpu: f64, at: i64, containers: &[(&str, Sample)]) -> Samples {
        let containers = containers.iter().map(|(n, s)| (Arc::from(*n), *s));
        let sample = NodeSample {
            node: Some(sample(0, at, cpu)),
            pods: [(("n".into(), "p".into()), containers.collect())].into(),
        };
        [("node".into(), sample)].into()
    }

    #[test]
    fn usage_is_the_difference_of_two_samples() {
        let first = node(10.0, 100, &[("a", sample(50, 100, 1.0))]);
        let last = node(25.0, 110, &[("a", sample(50, 110, 6.0))]);
        let usage = ClusterUsage::between(&first, &last);
        assert_eq!(usage.nodes["node"].cpu_cores, 1.5);
        let containers = &usage.pods[&("node".into(), ("n".into(), "p".into()))];
        let expected = UsageMeasurement {
            measured_ms: 110_000,
            window_ms: 10_000,
            cpu_cores: 0.5,
            memory_bytes: 10.0,
        };
        assert_eq!(containers[..], [("a".into(), expected)]);
        assert!(
            ClusterUsage::between(&last, &last).nodes.is_empty(),
            "no new sample"
        );
        assert!(
            ClusterUsage::between(&Samples::new(), &last)
                .pods
                .is_empty()
        );
    }

    #[test]
    fn new_containers_are_measured_from_their_start() {
        let first = sample(0, 100, 50.0);
        let cpu =
            |first, last: Sample| container_usage(first, &last).map(|u| (u.window_ms, u.cpu_cores));
        assert_eq!(
            cpu(Some(&first), sample(105, 125, 10.0)),
            Some((20_000, 0.5))
        );
        assert_eq!(cpu(None, sample(105, 125, 10.0)), Some((20_000, 0.5)));
        assert_eq!(
            cpu(None, sample(105, 110, 5.0)),
            None,
            "the container started less than 10 s ago"
        );
        assert_eq!(
            cpu(None, sample(0, 110, 5.0)),
            None,
            "its start is not known"
        );
        assert_eq!(
            cpu(Some(&first), sample(0, 100, 50.0)),
            None,
            "the same sample"
        );
    }
}

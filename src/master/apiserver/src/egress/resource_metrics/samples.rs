//! Parses a kubelet's `/metrics/resource` response: the CPU and memory of the node and its
//! containers in Prometheus' text format. No I/O.

use std::collections::HashMap;
use std::sync::Arc;

/// Pods with more containers are left out, as the containers of a pod are searched linearly.
const CONTAINERS_MAX: usize = 256;

/// The CPU and memory values of a node or container at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// When the node or container was started, in milliseconds since 1970; 0 if the kubelet does
    /// not report it.
    pub(super) started_ms: i64,
    pub(super) measured_ms: i64,
    /// The CPU time since the start.
    pub(super) cpu_seconds: f64,
    pub(super) memory_bytes: f64,
}

impl Sample {
    /// Whether the kubelet has measured everything. Right after the start of a container it may not
    /// have.
    fn is_complete(&self) -> bool {
        self.measured_ms != 0 && self.cpu_seconds > 0.0 && self.memory_bytes > 0.0
    }
}

/// The namespace and name of a pod.
pub(super) type PodKey = (Arc<str>, Arc<str>);

/// The statistics of a node.
#[derive(Debug, Default)]
pub(super) struct NodeSample {
    /// `None` if the kubelet has not measured everything.
    pub(super) node: Option<Sample>,
    /// The containers of each pod by name. Pods with a container that is not measured yet are left
    /// out.
    pub(super) pods: HashMap<PodKey, Vec<(Arc<str>, Sample)>>,
}

/// A line such as `name{label="value"} 1.5 1700000000000`.
struct SampleLine<'a> {
    name: &'a str,
    labels: &'a str,
    value: f64,
    measured_ms: Option<i64>,
}

fn parse_line(line: &str) -> Option<SampleLine<'_>> {
    // Label values are Kubernetes names, which contain neither braces nor escapes.
    let (name, labels, rest) = match line.split_once('{') {
        Some((name, rest)) => {
            let (labels, rest) = rest.split_once('}')?;
            (name, labels, rest)
        }
        None => {
            let (name, rest) = line.split_once(' ')?;
            (name, "", rest)
        }
    };
    let mut numbers = rest.split_whitespace();
    let value: f64 = numbers.next()?.parse().ok()?;
    Some(SampleLine {
        name,
        labels,
        value: Some(value).filter(|v| v.is_finite())?,
        measured_ms: numbers.next().and_then(|n| n.parse().ok()),
    })
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim() == name)?;
    value.strip_prefix('"')?.strip_suffix('"')
}

impl NodeSample {
    /// Reads the text of a kubelet. Lines without a time were measured at `now_ms`; unknown lines
    /// are skipped.
    pub(super) fn parse(text: &str, now_ms: i64) -> NodeSample {
        let mut node = Sample::default();
        let mut pods: HashMap<PodKey, Vec<(Arc<str>, Sample)>> = HashMap::new();
        for line in text.lines().filter(|l| !l.starts_with('#')) {
            let Some(line) = parse_line(line) else {
                continue;
            };
            let (sample, metric) = if let Some(metric) = line.name.strip_prefix("node_") {
                (&mut node, metric)
            } else if let Some(metric) = line.name.strip_prefix("container_") {
                let label_value = |name| label(line.labels, name).map(Arc::<str>::from);
                let (Some(namespace), Some(pod), Some(container)) = (
                    label_value("namespace"),
                    label_value("pod"),
                    label_value("container"),
                ) else {
                    continue;
                };
                let containers = pods.entry((namespace, pod)).or_default();
                if containers.len() > CONTAINERS_MAX {
                    continue;
                }
                let known = containers.iter().position(|(name, _)| *name == container);
                let index = known.unwrap_or_else(|| {
                    containers.push((container, Sample::default()));
                    containers.len() - 1
                });
                (&mut containers[index].1, metric)
            } else {
                continue;
            };
            match metric {
                "cpu_usage_seconds_total" => {
                    sample.cpu_seconds = line.value;
                    sample.measured_ms = line.measured_ms.unwrap_or(now_ms);
                }
                "memory_working_set_bytes" => sample.memory_bytes = line.value,
                "start_time_seconds" => sample.started_ms = millis(line.value),
                _ => {}
            }
        }
        pods.retain(|_, containers| {
            containers.len() <= CONTAINERS_MAX && containers.iter().all(|(_, s)| s.is_complete())
        });
        NodeSample {
            node: Some(node).filter(Sample::is_complete),
            pods,
        }
    }
}

fn millis(seconds: f64) -> i64 {
    (seconds * 1000.0) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_read_by_container() {
        let text = r#"# HELP node_cpu_usage_seconds_total [STABLE] Cumulative cpu time
# TYPE node_cpu_usage_seconds_total counter
node_cpu_usage_seconds_total 12.5 1700000000000
node_memory_working_set_bytes 1e+06 1700000000000
container_cpu_usage_seconds_total{container="a",namespace="n",pod="p"} 1.5 1700000000500
container_memory_working_set_bytes{container="a",namespace="n",pod="p"} 4096 1700000000500
container_start_time_seconds{container="a",namespace="n",pod="p"} 1.7e+09
container_cpu_usage_seconds_total{container="new",namespace="n",pod="q"} 0 1700000000500
container_swap_usage_bytes{container="a",namespace="n",pod="p"} 0
scrape_error 0
{ broken"#;
        let sample = NodeSample::parse(text, 5);
        let node = sample.node.expect("it is complete");
        assert_eq!((node.cpu_seconds, node.memory_bytes), (12.5, 1e6));
        assert_eq!(sample.pods.len(), 1, "q is not measured yet");
        let expected = Sample {
            started_ms: 1_700_000_000_000,
            measured_ms: 1_700_000_000_500,
            cpu_seconds: 1.5,
            memory_bytes: 4096.0,
        };
        let pod = &sample.pods[&("n".into(), "p".into())];
        assert_eq!(pod[..], [("a".into(), expected)]);

        assert!(NodeSample::parse("", 5).node.is_none());
        let now = "node_cpu_usage_seconds_total 1\nnode_memory_working_set_bytes 1";
        let now = NodeSample::parse(now, 5).node.expect("it is complete");
        assert_eq!(now.measured_ms, 5);
    }
}

//! The Prometheus metrics of probes, which the kubelet serves at `/metrics/probes`.

use std::time::Duration;

use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::metrics::DEFAULT_BUCKETS;
use crate::pod::view::Pod;

const KINDS: [&str; 3] = ["Liveness", "Readiness", "Startup"];
const SUCCESSFUL: &str = "successful";
const FAILED: &str = "failed";

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ProbeResultLabels {
    probe_type: &'static str,
    result: &'static str,
    container: String,
    pod: String,
    namespace: String,
    pod_uid: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ProbeDurationLabels {
    probe_type: &'static str,
    container: String,
    pod: String,
    namespace: String,
}

/// The metrics of all probes. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ProbeMetrics {
    /// A registry that holds only the probe metrics.
    pub(crate) registry: Metrics,
    results: Family<ProbeResultLabels, Counter>,
    durations: Family<ProbeDurationLabels, Histogram>,
}

impl Default for ProbeMetrics {
    fn default() -> Self {
        let registry = Metrics::default();
        let histogram = || Histogram::new(DEFAULT_BUCKETS);
        ProbeMetrics {
            results: registry.register(
                "prober_probe",
                "Cumulative number of a liveness, readiness or startup probe for a container by result.",
                Family::default(),
            ),
            durations: registry.register(
                "prober_probe_duration_seconds",
                "Duration in seconds for a probe response.",
                Family::new_with_constructor(histogram),
            ),
            registry,
        }
    }
}

fn result_labels(
    pod: &Pod,
    container: &str,
    probe_type: &'static str,
    result: &'static str,
) -> ProbeResultLabels {
    ProbeResultLabels {
        probe_type,
        result,
        container: container.to_owned(),
        pod: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
        pod_uid: pod.metadata.uid.clone(),
    }
}

fn duration_labels(pod: &Pod, container: &str, probe_type: &'static str) -> ProbeDurationLabels {
    ProbeDurationLabels {
        probe_type,
        container: container.to_owned(),
        pod: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
    }
}

impl ProbeMetrics {
    /// Counts an execution of a probe.
    pub(super) fn record(
        &self,
        pod: &Pod,
        container: &str,
        kind: &'static str,
        is_success: bool,
        elapsed: Duration,
    ) {
        let result = if is_success { SUCCESSFUL } else { FAILED };
        let labels = result_labels(pod, container, kind, result);
        self.results.get_or_create(&labels).inc();
        if is_success {
            let labels = duration_labels(pod, container, kind);
            let durations = self.durations.get_or_create(&labels);
            durations.observe(elapsed.as_secs_f64());
        }
    }

    /// Removes the metrics of a finished pod.
    pub(super) fn forget(&self, pod: &Pod) {
        for c in pod.all_containers() {
            for kind in KINDS {
                for result in [SUCCESSFUL, FAILED] {
                    let labels = result_labels(pod, &c.name, kind, result);
                    self.results.remove(&labels);
                }
                self.durations.remove(&duration_labels(pod, &c.name, kind));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn results_are_counted_until_the_pod_is_gone() {
        let metadata = json!({"name": "p", "namespace": "n", "uid": "u"});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "c"}]}});
        let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
        let metrics = ProbeMetrics::default();
        for is_success in [true, false, false] {
            metrics.record(&pod, "c", "Liveness", is_success, Duration::ZERO);
        }
        let text = metrics.registry.encode();
        let want = "prober_probe_total{probe_type=\"Liveness\",result=\"failed\",container=\"c\",pod=\"p\",namespace=\"n\",pod_uid=\"u\"} 2";
        assert!(text.contains(want), "{text}");
        assert!(text.contains("prober_probe_duration_seconds_count{"));
        metrics.forget(&pod);
        assert!(!metrics.registry.encode().contains("pod=\"p\""));
    }
}

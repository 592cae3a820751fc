//! The kubelet's Prometheus metrics.

use std::time::Duration;

use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The default buckets of Prometheus' Go client, in seconds.
pub(crate) const DEFAULT_BUCKETS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];
const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0,
    300.0, 360.0, 480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

/// A set of one label: its name and its value.
type OneLabel = [(&'static str, &'static str); 1];

/// The label with the reason for a removal.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ReasonLabel {
    /// The reason, as one word.
    pub reason: &'static str,
}

/// The signal that a pod was evicted for.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct SignalLabel {
    /// The name of the signal in the configuration, or the name of a local storage limit.
    pub eviction_signal: &'static str,
}

/// The labels of a container that has exited.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct TerminationLabels {
    /// `container`, `init_container` or `ephemeral_container`.
    pub container_type: &'static str,
    /// The exit code.
    pub exit_code: i32,
    /// The runtime's reason, as in `OOMKilled`.
    pub reason: String,
}

/// Durations by the label `operation_type`.
#[derive(Clone, Debug)]
pub struct OperationDurations(Family<OneLabel, Histogram>);

impl OperationDurations {
    fn register(metrics: &Metrics, name: &str, help: &str, histogram: fn() -> Histogram) -> Self {
        OperationDurations(metrics.register(name, help, Family::new_with_constructor(histogram)))
    }

    pub(crate) fn observe(&self, operation: &'static str, duration: Duration) {
        let histogram = self.0.get_or_create(&[("operation_type", operation)]);
        histogram.observe(duration.as_secs_f64());
    }
}

/// The metrics of calls to the container runtime.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeMetrics {
    calls: Family<OneLabel, Counter>,
    errors: Family<OneLabel, Counter>,
    durations: OperationDurations,
}

impl RuntimeMetrics {
    pub(crate) fn new(metrics: &Metrics) -> RuntimeMetrics {
        RuntimeMetrics {
            calls: metrics.register(
                "kubelet_runtime_operations",
                "Calls to the container runtime.",
                Family::default(),
            ),
            errors: metrics.register(
                "kubelet_runtime_operations_errors",
                "Failed calls to the container runtime.",
                Family::default(),
            ),
            durations: OperationDurations::register(
                metrics,
                "kubelet_runtime_operations_duration_seconds",
                "Duration of calls to the container runtime.",
                || Histogram::new(exponential_buckets(0.005, 2.5, 14)),
            ),
        }
    }

    pub(crate) fn observe(&self, operation: &'static str, duration: Duration, has_failed: bool) {
        let labels = [("operation_type", operation)];
        self.calls.get_or_create(&labels).inc();
        // The series starts at 0, because `rate` does not see the first value of a series.
        self.errors.get_or_create(&labels).inc_by(has_failed.into());
        self.durations.observe(operation, duration);
    }
}

/// Registers `kubelet_node_name`, by which alerts and dashboards find the node of a target.
pub(crate) fn register_node_name(metrics: &Metrics, node: &str) {
    let names: Family<[(&str, String); 1], Gauge> = metrics.register(
        "kubelet_node_name",
        "The node's name; always 1.",
        Family::default(),
    );
    names.get_or_create(&[("node", node.to_owned())]).set(1);
}

/// The metrics, under upstream's names.
#[derive(Clone, Debug)]
pub struct KubeletMetrics {
    /// The runtime's containers, by the label `container_state`.
    pub running_containers: Family<OneLabel, Gauge>,
    /// Ready sandboxes.
    pub running_pods: Gauge,
    /// Started containers.
    pub started_containers: Counter,
    /// Failed starts of containers.
    pub started_containers_errors: Counter,
    /// Started sandboxes.
    pub started_pods: Counter,
    /// Failed starts of sandboxes.
    pub started_pods_errors: Counter,
    /// Started sandboxes that have a user namespace.
    pub started_user_namespaced_pods: Counter,
    /// Failed starts of sandboxes and containers that have a user namespace. Mounts with mapped IDs
    /// fail only with the container.
    pub started_user_namespaced_pods_errors: Counter,
    /// Durations of PLEG relists, which list all sandboxes and containers of the runtime.
    pub relist_seconds: Histogram,
    /// Durations of sandbox starts.
    pub sandbox_seconds: Histogram,
    /// The times between the starts of PLEG relists.
    pub relist_interval_seconds: Histogram,
    /// When the last successful relist ended, in seconds since the epoch.
    pub relist_last_seen: Gauge,
    /// The times from the kubelet's first sight of a pod until it runs.
    pub pod_start_seconds: Histogram,
    /// Durations of the operations that pod workers start.
    pub pod_operations: OperationDurations,
    /// Durations of changes to cgroups.
    pub cgroup_operations: OperationDurations,
    /// Containers that have exited.
    pub terminated_containers: Family<TerminationLabels, Counter>,
    /// 1 while a static pod manifest is invalid or cannot be read.
    pub config_error: Gauge,
    /// Evicted pods. It is a gauge, because OpenMetrics would add `_total` to a counter, and
    /// upstream's name lacks it.
    pub evictions: Family<SignalLabel, Gauge>,
    /// Images that were removed because no pod used them.
    pub removed_images: Family<ReasonLabel, Counter>,
}

impl KubeletMetrics {
    /// Creates and registers the metrics.
    pub fn new(metrics: &Metrics) -> KubeletMetrics {
        let seconds = || Histogram::new(DEFAULT_BUCKETS);
        let counter = |name, help| -> Counter { metrics.register(name, help, Counter::default()) };
        let gauge = |name, help| -> Gauge { metrics.register(name, help, Gauge::default()) };
        let histogram = |name, help| metrics.register(name, help, seconds());
        KubeletMetrics {
            running_containers: metrics.register(
                "kubelet_running_containers",
                "Containers by state.",
                Family::default(),
            ),
            running_pods: gauge("kubelet_running_pods", "Ready pod sandboxes."),
            started_containers: counter("kubelet_started_containers", "Containers started."),
            started_containers_errors: counter(
                "kubelet_started_containers_errors",
                "Failed starts of containers.",
            ),
            started_pods: counter("kubelet_started_pods", "Pod sandboxes started."),
            started_pods_errors: counter(
                "kubelet_started_pods_errors",
                "Failed starts of pod sandboxes.",
            ),
            started_user_namespaced_pods: counter(
                "kubelet_started_user_namespaced_pods",
                "Pod sandboxes with a user namespace started.",
            ),
            started_user_namespaced_pods_errors: counter(
                "kubelet_started_user_namespaced_pods_errors",
                "Failed starts of sandboxes and containers with a user namespace.",
            ),
            relist_seconds: histogram(
                "kubelet_pleg_relist_duration_seconds",
                "Duration of relisting pods in PLEG.",
            ),
            sandbox_seconds: histogram(
                "kubelet_run_podsandbox_duration_seconds",
                "Duration of sandbox starts.",
            ),
            relist_interval_seconds: histogram(
                "kubelet_pleg_relist_interval_seconds",
                "Interval between relists in PLEG.",
            ),
            relist_last_seen: gauge(
                "kubelet_pleg_last_seen_seconds",
                "Time of the last successful relist in PLEG.",
            ),
            pod_start_seconds: metrics.register(
                "kubelet_pod_start_duration_seconds",
                "Duration from the kubelet first seeing a pod until the pod runs.",
                Histogram::new(POD_START_BUCKETS),
            ),
            pod_operations: OperationDurations::register(
                metrics,
                "kubelet_pod_worker_duration_seconds",
                "Duration of the operations of pod workers.",
                seconds,
            ),
            cgroup_operations: OperationDurations::register(
                metrics,
                "kubelet_cgroup_manager_duration_seconds",
                "Duration of changes to cgroups.",
                seconds,
            ),
            terminated_containers: metrics.register(
                "kubelet_terminated_containers",
                "Containers that have exited.",
                Family::default(),
            ),
            config_error: gauge(
                "kubelet_node_config_error",
                "1 while a static pod manifest is invalid or cannot be read.",
            ),
            evictions: metrics.register(
                "kubelet_evictions",
                "Pods evicted, by eviction signal.",
                Family::default(),
            ),
            removed_images: metrics.register(
                "kubelet_image_garbage_collected",
                "Unused images removed.",
                Family::default(),
            ),
        }
    }
}

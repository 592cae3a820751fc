//! The kubelet's Prometheus metrics.

use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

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
    /// Running containers.
    pub running_containers: Gauge,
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
    /// Evicted pods.
    pub evictions: Family<SignalLabel, Counter>,
    /// Images that were removed because no pod used them.
    pub removed_images: Family<ReasonLabel, Counter>,
}

impl KubeletMetrics {
    /// Creates and registers the metrics.
    pub fn new(metrics: &Metrics) -> KubeletMetrics {
        let seconds = || Histogram::new(exponential_buckets(0.001, 2.0, 16));
        KubeletMetrics {
            running_containers: metrics.register(
                "kubelet_running_containers",
                "Running containers.",
                Gauge::default(),
            ),
            running_pods: metrics.register(
                "kubelet_running_pods",
                "Ready pod sandboxes.",
                Gauge::default(),
            ),
            started_containers: metrics.register(
                "kubelet_started_containers",
                "Containers started.",
                Counter::default(),
            ),
            started_containers_errors: metrics.register(
                "kubelet_started_containers_errors",
                "Failed starts of containers.",
                Counter::default(),
            ),
            started_pods: metrics.register(
                "kubelet_started_pods",
                "Pod sandboxes started.",
                Counter::default(),
            ),
            started_pods_errors: metrics.register(
                "kubelet_started_pods_errors",
                "Failed starts of pod sandboxes.",
                Counter::default(),
            ),
            started_user_namespaced_pods: metrics.register(
                "kubelet_started_user_namespaced_pods",
                "Pod sandboxes with a user namespace started.",
                Counter::default(),
            ),
            started_user_namespaced_pods_errors: metrics.register(
                "kubelet_started_user_namespaced_pods_errors",
                "Failed starts of sandboxes and containers with a user namespace.",
                Counter::default(),
            ),
            relist_seconds: metrics.register(
                "kubelet_pleg_relist_duration_seconds",
                "Duration of relisting pods in PLEG.",
                seconds(),
            ),
            sandbox_seconds: metrics.register(
                "kubelet_run_podsandbox_duration_seconds",
                "Duration of sandbox starts.",
                seconds(),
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

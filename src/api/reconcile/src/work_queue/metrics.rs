//! The Prometheus metrics of work queues, with the names of client-go.

use kontiki_base::Metrics;
use kontiki_cost::Lazy;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

type QueueMetricLabels = [(&'static str, &'static str); 1];

/// The constructor of histograms with client-go's buckets, from 10 ns to 10 s.
#[derive(Clone)]
struct QueueDurationBuckets;

impl MetricConstructor<Histogram> for QueueDurationBuckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(1e-8, 10.0, 10))
    }
}

/// The metrics are global, because the components that own queues have no metrics registry.
struct Families {
    depth: Family<QueueMetricLabels, Gauge>,
    adds: Family<QueueMetricLabels, Counter>,
    retries: Family<QueueMetricLabels, Counter>,
    queue_duration: Family<QueueMetricLabels, Histogram, QueueDurationBuckets>,
    work_duration: Family<QueueMetricLabels, Histogram, QueueDurationBuckets>,
}

static FAMILIES: Lazy<Families> = Lazy::new(|| Families {
    depth: Family::default(),
    adds: Family::default(),
    retries: Family::default(),
    queue_duration: Family::new_with_constructor(QueueDurationBuckets),
    work_duration: Family::new_with_constructor(QueueDurationBuckets),
});

/// Registers the metrics `workqueue_*`.
pub(crate) fn register(metrics: &Metrics) {
    let families = &FAMILIES;
    metrics.register(
        "workqueue_depth",
        "Keys that wait in a work queue",
        families.depth.clone(),
    );
    metrics.register(
        "workqueue_adds",
        "Keys that were added to a work queue",
        families.adds.clone(),
    );
    metrics.register(
        "workqueue_retries",
        "Keys that were added to a work queue again after an error",
        families.retries.clone(),
    );
    metrics.register(
        "workqueue_queue_duration_seconds",
        "Time that keys wait in a work queue",
        families.queue_duration.clone(),
    );
    metrics.register(
        "workqueue_work_duration_seconds",
        "Time that the reconciliation of a key takes",
        families.work_duration.clone(),
    );
}

/// The metrics of one queue.
pub(super) struct QueueMetrics {
    pub(super) depth: Gauge,
    pub(super) adds: Counter,
    pub(super) retries: Counter,
    pub(super) queue_duration: Histogram,
    pub(super) work_duration: Histogram,
}

impl QueueMetrics {
    /// The metrics of the queue with this name. A later queue of the same name continues them.
    pub(super) fn for_queue(name: &'static str) -> QueueMetrics {
        let (families, labels) = (&FAMILIES, [("name", name)]);
        QueueMetrics {
            depth: families.depth.get_or_create(&labels).clone(),
            adds: families.adds.get_or_create(&labels).clone(),
            retries: families.retries.get_or_create(&labels).clone(),
            queue_duration: families.queue_duration.get_or_create(&labels).clone(),
            work_duration: families.work_duration.get_or_create(&labels).clone(),
        }
    }
}

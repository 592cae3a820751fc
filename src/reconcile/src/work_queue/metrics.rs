//! The Prometheus metrics of work queues, with the names of client-go.

use std::sync::LazyLock;

use kontiki_base::Metrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

type Labels = [(&'static str, &'static str); 1];

/// The constructor of histograms with client-go's buckets, from 10 ns to 10 s.
#[derive(Clone)]
struct Durations;

impl MetricConstructor<Histogram> for Durations {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(1e-8, 10.0, 10))
    }
}

/// The metrics are global, because the components that own queues have no metrics registry.
struct Families {
    depth: Family<Labels, Gauge>,
    adds: Family<Labels, Counter>,
    retries: Family<Labels, Counter>,
    queue_duration: Family<Labels, Histogram, Durations>,
    work_duration: Family<Labels, Histogram, Durations>,
}

static FAMILIES: LazyLock<Families> = LazyLock::new(|| Families {
    depth: Family::default(),
    adds: Family::default(),
    retries: Family::default(),
    queue_duration: Family::new_with_constructor(Durations),
    work_duration: Family::new_with_constructor(Durations),
});

/// Registers the metrics `workqueue_*`.
pub(crate) fn register(m: &Metrics) {
    let all = &FAMILIES;
    m.register(
        "workqueue_depth",
        "Keys that wait in a work queue",
        all.depth.clone(),
    );
    m.register(
        "workqueue_adds",
        "Keys that were added to a work queue",
        all.adds.clone(),
    );
    m.register(
        "workqueue_retries",
        "Keys that were added to a work queue again after an error",
        all.retries.clone(),
    );
    m.register(
        "workqueue_queue_duration_seconds",
        "Time that keys wait in a work queue",
        all.queue_duration.clone(),
    );
    m.register(
        "workqueue_work_duration_seconds",
        "Time that the reconciliation of a key takes",
        all.work_duration.clone(),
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
        let (all, labels) = (&FAMILIES, [("name", name)]);
        QueueMetrics {
            depth: all.depth.get_or_create(&labels).clone(),
            adds: all.adds.get_or_create(&labels).clone(),
            retries: all.retries.get_or_create(&labels).clone(),
            queue_duration: all.queue_duration.get_or_create(&labels).clone(),
            work_duration: all.work_duration.get_or_create(&labels).clone(),
        }
    }
}

//! [`AtomicHistogram`]: a lock-free Prometheus histogram for hot paths such as watch events, and
//! upstream's bucket bounds. No I/O.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

const MS: u64 = 1_000_000;

/// The upper bounds of the buckets of a histogram.
#[derive(Debug)]
pub(crate) struct Buckets {
    /// In nanoseconds, or in the unit of the metric.
    bounds: &'static [u64],
    /// The divisor that converts a bound to the unit of the metric.
    unit: f64,
}

impl Buckets {
    const fn seconds(bounds: &'static [u64]) -> Buckets {
        let unit = 1e9;
        Buckets { bounds, unit }
    }

    const fn integers(bounds: &'static [u64]) -> Buckets {
        let unit = 1.0;
        Buckets { bounds, unit }
    }
}

const REQUEST_BOUNDS: &[u64] = &[
    5 * MS,
    25 * MS,
    50 * MS,
    100 * MS,
    200 * MS,
    400 * MS,
    600 * MS,
    800 * MS,
    1000 * MS,
    1250 * MS,
    1500 * MS,
    2000 * MS,
    3000 * MS,
    4000 * MS,
    5000 * MS,
    6000 * MS,
    8000 * MS,
    10_000 * MS,
    15_000 * MS,
    20_000 * MS,
    30_000 * MS,
    45_000 * MS,
    60_000 * MS,
];
/// Durations of requests, and of transactions of the store.
pub(super) static REQUEST_DURATION_BUCKETS: Buckets = Buckets::seconds(REQUEST_BOUNDS);
/// Durations of requests without the time for webhooks.
pub(super) static SLI_DURATION_BUCKETS: Buckets = Buckets::seconds(REQUEST_BOUNDS.split_at(2).1);
/// Durations of admission plugins.
pub(super) static ADMISSION_DURATION_BUCKETS: Buckets =
    Buckets::seconds(&[5 * MS, 25 * MS, 100 * MS, 500 * MS, 1000 * MS, 2500 * MS]);
/// Durations of calls of webhooks.
pub(super) static WEBHOOK_DURATION_BUCKETS: Buckets = Buckets::seconds(&[
    5 * MS,
    25 * MS,
    100 * MS,
    500 * MS,
    1000 * MS,
    2500 * MS,
    10_000 * MS,
    25_000 * MS,
]);
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// The remaining lifetimes of client certificates.
pub(super) static CERTIFICATE_LIFETIME_BUCKETS: Buckets = Buckets::integers(&[
    0,
    HOUR / 2,
    HOUR,
    2 * HOUR,
    6 * HOUR,
    12 * HOUR,
    DAY,
    2 * DAY,
    4 * DAY,
    7 * DAY,
    30 * DAY,
    90 * DAY,
    180 * DAY,
    360 * DAY,
]);
/// Sizes of responses.
pub(super) static RESPONSE_SIZE_BUCKETS: Buckets = Buckets::integers(&[
    1000,
    10_000,
    100_000,
    1_000_000,
    10_000_000,
    100_000_000,
    1_000_000_000,
]);
/// Sizes of watch events.
pub(super) static WATCH_EVENT_SIZE_BUCKETS: Buckets = Buckets::integers(&[
    1 << 10,
    2 << 10,
    4 << 10,
    8 << 10,
    16 << 10,
    32 << 10,
    64 << 10,
    128 << 10,
]);

/// A histogram. Clones share the same counts.
#[derive(Clone, Debug)]
pub(crate) struct AtomicHistogram(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    buckets: &'static Buckets,
    /// The count of each bucket; the last one is for values above all bounds.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl AtomicHistogram {
    pub(super) fn new(buckets: &'static Buckets) -> AtomicHistogram {
        let counts = (0..=buckets.bounds.len()).map(|_| AtomicU64::new(0));
        AtomicHistogram(Arc::new(Counts {
            buckets,
            counts: counts.collect(),
            sum: AtomicU64::new(0),
        }))
    }

    /// Records a duration.
    pub(crate) fn observe(&self, duration: Duration) {
        self.observe_integer(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Records a whole number in the unit of the bounds.
    pub(crate) fn observe_integer(&self, value: u64) {
        let bounds = self.0.buckets.bounds;
        let bucket = bounds.iter().position(|b| value <= *b);
        let bucket = bucket.unwrap_or(bounds.len());
        self.0.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.0.sum.fetch_add(value, Ordering::Relaxed);
    }
}

impl TypedMetric for AtomicHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for AtomicHistogram {
    #[allow(
        clippy::cast_precision_loss,
        reason = "metrics are floating-point numbers"
    )]
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Counts {
            buckets,
            counts,
            sum,
        } = &*self.0;
        let bounds = buckets.bounds.iter().map(|b| *b as f64 / buckets.unit);
        let bounds = bounds.chain([f64::INFINITY]);
        let counts = counts.iter().map(|c| c.load(Ordering::Relaxed));
        let bucket_counts: Vec<(f64, u64)> = bounds.zip(counts).collect();
        let count = bucket_counts.iter().map(|(_, count)| count).sum();
        let sum = sum.load(Ordering::Relaxed) as f64 / buckets.unit;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &bucket_counts, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::Metrics;

    use super::*;

    #[test]
    fn values_count_in_the_first_bucket_that_holds_them() {
        let all = Metrics::default();
        let durations = all.register(
            "d",
            "Durations",
            AtomicHistogram::new(&ADMISSION_DURATION_BUCKETS),
        );
        for ms in [5, 6, 25, 3000] {
            durations.observe(Duration::from_millis(ms));
        }
        let text = all.encode();
        for line in [
            "d_sum 3.036",
            "d_count 4",
            "d_bucket{le=\"0.005\"} 1",
            "d_bucket{le=\"0.025\"} 3",
            "d_bucket{le=\"2.5\"} 3",
            "d_bucket{le=\"+Inf\"} 4",
        ] {
            assert!(text.contains(&format!("\n{line}\n")), "{line}: {text}");
        }
    }
}

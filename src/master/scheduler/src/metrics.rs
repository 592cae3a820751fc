//! The Prometheus metrics of the scheduler, with upstream's names.

use std::time::Duration;

use kontiki_base::Metrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::scheduling_queue::{AttemptHistory, PendingPodCounts};

/// Pods with more attempts share the label `15+`.
const ATTEMPTS_LABEL_MAX: u32 = 14;

type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;
/// The result, and the name of the profile.
type AttemptLabels = [(&'static str, String); 2];

#[derive(Clone, Debug)]
pub(crate) struct SchedulerMetrics {
    attempts: Family<AttemptLabels, Counter>,
    attempt_seconds: Histograms<AttemptLabels>,
    algorithm_seconds: Histogram,
    pod_seconds: Histograms<[(&'static str, String); 1]>,
    pending_pods: Family<[(&'static str, &'static str); 1], Gauge>,
}

fn attempt_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 15))
}

/// Up to 87 minutes, because a pod may wait for room.
fn pod_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.01, 2.0, 20))
}

impl SchedulerMetrics {
    pub(crate) fn register(metrics: &Metrics) -> SchedulerMetrics {
        SchedulerMetrics {
            attempts: metrics.register(
                "scheduler_schedule_attempts",
                "Attempts to schedule pods, by result.",
                Family::default(),
            ),
            attempt_seconds: metrics.register(
                "scheduler_scheduling_attempt_duration_seconds",
                "Time from the start of the scheduling attempt to the response to the binding.",
                Histograms::new_with_constructor(attempt_histogram),
            ),
            algorithm_seconds: metrics.register(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Time to select a node, or the victims of a preemption.",
                attempt_histogram(),
            ),
            pod_seconds: metrics.register(
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Time from a pod's entry into the queue to its binding, by number of attempts.",
                Histograms::new_with_constructor(pod_histogram),
            ),
            pending_pods: metrics.register(
                "scheduler_pending_pods",
                "Pods without a node, by queue.",
                Family::default(),
            ),
        }
    }

    /// `profile` is the name of a configured profile.
    pub(crate) fn record_attempt(&self, result: &str, profile: &str, took: Duration) {
        let labels = [("result", result.into()), ("profile", profile.into())];
        self.attempts.get_or_create(&labels).inc();
        let seconds = self.attempt_seconds.get_or_create(&labels);
        seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn record_algorithm(&self, took: Duration) {
        self.algorithm_seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn record_bound_pod(&self, history: AttemptHistory) {
        let attempts = match history.attempts {
            count @ ..=ATTEMPTS_LABEL_MAX => count.to_string(),
            _ => format!("{}+", ATTEMPTS_LABEL_MAX + 1),
        };
        let seconds = self.pod_seconds.get_or_create(&[("attempts", attempts)]);
        seconds.observe(history.queued_at.elapsed().as_secs_f64());
    }

    pub(crate) fn set_pending_pods(&self, counts: PendingPodCounts) {
        for (queue, n) in [
            ("active", counts.active),
            ("backoff", counts.backoff),
            ("unschedulable", counts.unschedulable),
        ] {
            self.pending_pods
                .get_or_create(&[("queue", queue)])
                .set(i64::try_from(n).unwrap_or(i64::MAX));
        }
    }
}

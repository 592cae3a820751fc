//! The Prometheus metrics of admission: durations and rejections per plugin, phase and webhook. No
//! I/O.
//!
//! A phase, which upstream's metrics call a *step*, is the run of all mutating or of all validating
//! plugins.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::histogram::{ADMISSION_DURATION_BUCKETS, AtomicHistogram, WEBHOOK_DURATION_BUCKETS};
use super::{HistogramConstructor, PodSecurityMetrics, histogram_family};
use crate::admission::phase::AdmissionPhase;

/// Higher status codes are recorded as this value, so that a webhook cannot create unlimited time
/// series.
const CODE_MAX: u16 = 600;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StepLabels {
    r#type: &'static str,
    operation: &'static str,
    rejected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PluginLabels {
    name: &'static str,
    #[prometheus(flatten)]
    step: StepLabels,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WebhookLabels {
    name: String,
    #[prometheus(flatten)]
    step: StepLabels,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WebhookRequestLabels {
    #[prometheus(flatten)]
    webhook: WebhookLabels,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RejectionLabels {
    name: String,
    r#type: &'static str,
    operation: &'static str,
    error_type: &'static str,
    rejection_code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailOpenLabels {
    name: String,
    r#type: &'static str,
}

/// The metrics of webhooks and of Pod Security, and the metric families that
/// [`AdmissionStepMetrics`] records into.
#[derive(Clone)]
pub(crate) struct AdmissionMetrics {
    plugins: Family<PluginLabels, AtomicHistogram, HistogramConstructor>,
    steps: Family<StepLabels, AtomicHistogram, HistogramConstructor>,
    durations: Family<WebhookLabels, AtomicHistogram, HistogramConstructor>,
    requests: Family<WebhookRequestLabels, Counter>,
    /// Gauges, because OpenMetrics would add `_total` to a counter, and upstream's names lack it.
    rejections: Family<RejectionLabels, Gauge>,
    failed_open: Family<FailOpenLabels, Gauge>,
    pub(crate) pod_security: PodSecurityMetrics,
}

/// A finished call of a webhook.
pub(crate) struct WebhookObservation<'a> {
    pub(crate) name: &'a str,
    pub(crate) phase: AdmissionPhase,
    pub(crate) operation: &'static str,
    pub(crate) is_rejected: bool,
    /// Upstream's `error_type`; empty without an error.
    pub(crate) error_type: &'static str,
    /// The status code of the response; 0 if there is none.
    pub(crate) code: u16,
    pub(crate) duration: Duration,
}

impl AdmissionMetrics {
    pub(crate) fn new(registry: &Metrics) -> AdmissionMetrics {
        AdmissionMetrics {
            pod_security: PodSecurityMetrics::new(registry),
            plugins: registry.register(
                "apiserver_admission_controller_admission_duration_seconds",
                "Time that an admission plugin takes",
                histogram_family(&ADMISSION_DURATION_BUCKETS),
            ),
            steps: registry.register(
                "apiserver_admission_step_admission_duration_seconds",
                "Time that all admission plugins take",
                histogram_family(&ADMISSION_DURATION_BUCKETS),
            ),
            durations: registry.register(
                "apiserver_admission_webhook_admission_duration_seconds",
                "Time that a call of a webhook takes",
                histogram_family(&WEBHOOK_DURATION_BUCKETS),
            ),
            requests: registry.register(
                "apiserver_admission_webhook_request",
                "Calls of webhooks",
                Family::default(),
            ),
            rejections: registry.register(
                "apiserver_admission_webhook_rejection_count",
                "Requests that were refused by a webhook, or because it could not be called",
                Family::default(),
            ),
            failed_open: registry.register(
                "apiserver_admission_webhook_fail_open_count",
                "Requests that were admitted although a webhook call failed (fail open)",
                Family::default(),
            ),
        }
    }

    /// Records a call.
    pub(crate) fn observe(&self, observation: &WebhookObservation<'_>) {
        let name = observation.name.to_owned();
        let kind = match observation.phase {
            AdmissionPhase::Mutating => "admit",
            AdmissionPhase::Validating => "validating",
        };
        let (operation, code) = (observation.operation, observation.code.min(CODE_MAX));
        let step = StepLabels {
            r#type: kind,
            operation,
            rejected: observation.is_rejected,
        };
        let webhook = WebhookLabels { name, step };
        self.durations
            .get_or_create(&webhook)
            .observe(observation.duration);
        let name = webhook.name.clone();
        let request = WebhookRequestLabels { webhook, code };
        self.requests.get_or_create(&request).inc();
        if observation.is_rejected {
            let rejection = RejectionLabels {
                name,
                r#type: kind,
                operation,
                error_type: observation.error_type,
                rejection_code: code,
            };
            self.rejections.get_or_create(&rejection).inc();
        } else if !observation.error_type.is_empty() {
            let skipped = FailOpenLabels { name, r#type: kind };
            self.failed_open.get_or_create(&skipped).inc();
        }
    }
}

/// The operations, for the indices of [`AdmissionStepMetrics`].
const OPERATIONS: [&str; 4] = ["CREATE", "UPDATE", "DELETE", "CONNECT"];

/// The durations of plugins. The histograms are looked up once only, as every write records several
/// of them.
pub(crate) struct AdmissionStepMetrics {
    metrics: AdmissionMetrics,
    /// One row per plugin and a last row for the whole chain, each indexed by phase, operation and
    /// result.
    histograms: Box<[[OnceLock<AtomicHistogram>; 4 * OPERATIONS.len()]]>,
}

/// Measures the plugins of a phase, one after the other.
pub(crate) struct StepTimer<'a> {
    metrics: &'a AdmissionStepMetrics,
    phase: &'static str,
    operation: &'static str,
    /// The index in a row of [`AdmissionStepMetrics`] for this phase and operation, if the request
    /// is not rejected.
    index: usize,
    started: Instant,
    last_plugin_end: Instant,
}

impl AdmissionStepMetrics {
    pub(crate) fn new(metrics: &AdmissionMetrics, plugins: usize) -> AdmissionStepMetrics {
        let rows = (0..=plugins).map(|_| std::array::from_fn(|_| OnceLock::new()));
        AdmissionStepMetrics {
            metrics: metrics.clone(),
            histograms: rows.collect(),
        }
    }

    /// Starts a phase.
    pub(crate) fn start(&self, phase: AdmissionPhase, operation: &'static str) -> StepTimer<'_> {
        let now = Instant::now();
        let position = OPERATIONS.iter().position(|o| *o == operation);
        let position = position.expect("the operation is known");
        let (phase_label, phase_index) = match phase {
            AdmissionPhase::Mutating => ("admit", 1),
            AdmissionPhase::Validating => ("validate", 0),
        };
        StepTimer {
            metrics: self,
            phase: phase_label,
            operation,
            index: (phase_index * OPERATIONS.len() + position) * 2,
            started: now,
            last_plugin_end: now,
        }
    }
}

impl StepTimer<'_> {
    fn labels(&self, is_rejected: bool) -> StepLabels {
        StepLabels {
            r#type: self.phase,
            operation: self.operation,
            rejected: is_rejected,
        }
    }

    /// Records the plugin that has just ended.
    pub(crate) fn record_plugin(&mut self, index: usize, name: &'static str, is_rejected: bool) {
        let now = Instant::now();
        let histogram = self.metrics.histograms[index][self.index + usize::from(is_rejected)]
            .get_or_init(|| {
                let step = self.labels(is_rejected);
                let plugins = &self.metrics.metrics.plugins;
                plugins.get_or_create_owned(&PluginLabels { name, step })
            });
        histogram.observe(now - self.last_plugin_end);
        self.last_plugin_end = now;
    }

    /// Records the phase.
    pub(crate) fn record_phase(&self, is_rejected: bool) {
        let chain_row = self
            .metrics
            .histograms
            .last()
            .expect("the last entry is for all plugins");
        let histogram = chain_row[self.index + usize::from(is_rejected)].get_or_init(|| {
            let steps = &self.metrics.metrics.steps;
            steps.get_or_create_owned(&self.labels(is_rejected))
        });
        histogram.observe(self.last_plugin_end - self.started);
    }
}

//! Records the Prometheus metrics of finished requests: counts, durations and response sizes. No
//! I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kontiki_base::Metrics;
use kontiki_cost::RwLock;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use super::histogram::{
    AtomicHistogram, REQUEST_DURATION_BUCKETS, RESPONSE_SIZE_BUCKETS, SLI_DURATION_BUCKETS,
};
use super::labels::{ApiRequestLabels, pointer_key};
use super::{HistogramConstructor, histogram_family};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ApiDurationLabels {
    #[prometheus(flatten)]
    request: ApiRequestLabels,
    dry_run: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CountLabels {
    #[prometheus(flatten)]
    request: ApiRequestLabels,
    dry_run: &'static str,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabels {
    #[prometheus(flatten)]
    request: ApiRequestLabels,
    code: u16,
}

/// A finished request.
pub(crate) struct RequestObservation {
    pub(crate) labels: ApiRequestLabels,
    pub(crate) dry_run: &'static str,
    pub(crate) code: StatusCode,
    pub(crate) duration: Duration,
    /// The time spent waiting for webhooks and in flow control queues, which the service level
    /// metric excludes.
    pub(crate) wait_time: Duration,
    /// The size of the response, if it is known.
    pub(crate) response_bytes: Option<u64>,
    /// Whether this server has ended the request to protect itself.
    pub(crate) is_terminated_by_server: bool,
}

/// The memory addresses of the label strings, and the status code.
type SeriesKey = [usize; 8];

#[derive(Clone)]
pub(super) struct RequestMetrics {
    counts: Family<CountLabels, Counter>,
    durations: Family<ApiDurationLabels, AtomicHistogram, HistogramConstructor>,
    sli_durations: Family<ApiRequestLabels, AtomicHistogram, HistogramConstructor>,
    sizes: Family<ApiRequestLabels, AtomicHistogram, HistogramConstructor>,
    terminations: Family<CodeLabels, Counter>,
    /// The series used so far. Comparing the addresses of the labels is ten times faster than
    /// hashing their text.
    series_cache: Arc<RwLock<BTreeMap<SeriesKey, RequestSeries>>>,
}

/// The metrics of requests with the same labels.
struct RequestSeries {
    count: Counter,
    /// `None` for watches and streams, whose duration is up to their clients.
    duration: Option<AtomicHistogram>,
    /// `None` for dry runs.
    sli_duration: Option<AtomicHistogram>,
    /// `None` for writes.
    size: Option<AtomicHistogram>,
}

impl RequestSeries {
    fn record(&self, observation: &RequestObservation) {
        self.count.inc();
        if let Some(duration) = &self.duration {
            duration.observe(observation.duration);
        }
        if let Some(service_level) = &self.sli_duration {
            service_level.observe(observation.duration.saturating_sub(observation.wait_time));
        }
        if let (Some(size), Some(bytes)) = (&self.size, observation.response_bytes) {
            size.observe_integer(bytes);
        }
    }
}

impl RequestMetrics {
    pub(super) fn new(registry: &Metrics) -> RequestMetrics {
        RequestMetrics {
            counts: registry.register("apiserver_request", "Requests", Family::default()),
            durations: registry.register(
                "apiserver_request_duration_seconds",
                "Request latency, from the request headers to the response headers",
                histogram_family(&REQUEST_DURATION_BUCKETS),
            ),
            sli_durations: registry.register(
                "apiserver_request_sli_duration_seconds",
                "Request latency, excluding webhook calls and priority and fairness queues",
                histogram_family(&SLI_DURATION_BUCKETS),
            ),
            sizes: registry.register(
                "apiserver_response_sizes",
                "Sizes of the responses to reads, in bytes",
                histogram_family(&RESPONSE_SIZE_BUCKETS),
            ),
            terminations: registry.register(
                "apiserver_request_terminations",
                "Requests that were refused or ended to protect the server",
                Family::default(),
            ),
            series_cache: Arc::default(),
        }
    }

    pub(super) fn observe(&self, observation: &RequestObservation) {
        let [verb, group, version, resource, subresource, scope] =
            observation.labels.pointer_keys();
        let (dry_run, code) = (
            pointer_key(observation.dry_run),
            usize::from(observation.code.as_u16()),
        );
        let key = [
            resource,
            verb,
            subresource,
            scope,
            code,
            group,
            version,
            dry_run,
        ];
        if observation.is_terminated_by_server {
            let (request, code) = (observation.labels, observation.code.as_u16());
            let ended = CodeLabels { request, code };
            self.terminations.get_or_create(&ended).inc();
        }
        if let Some(series) = self.series_cache.read().get(&key) {
            series.record(observation);
            return;
        }
        let series = self.series(observation);
        series.record(observation);
        self.series_cache.write().insert(key, series);
    }

    fn series(&self, observation: &RequestObservation) -> RequestSeries {
        let (request, dry_run, code) = (
            observation.labels,
            observation.dry_run,
            observation.code.as_u16(),
        );
        let count = CountLabels {
            request,
            dry_run,
            code,
        };
        let is_short = !request.is_long_running();
        let duration = is_short.then(|| {
            let labels = ApiDurationLabels { request, dry_run };
            self.durations.get_or_create_owned(&labels)
        });
        let counts_for_sli = is_short && dry_run.is_empty();
        let is_read = matches!(request.verb, "GET" | "LIST");
        RequestSeries {
            count: self.counts.get_or_create_owned(&count),
            duration,
            sli_duration: counts_for_sli.then(|| self.sli_durations.get_or_create_owned(&request)),
            size: is_read.then(|| self.sizes.get_or_create_owned(&request)),
        }
    }
}

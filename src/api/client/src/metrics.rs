//! Prometheus metrics of the requests to masters, with the names of client-go.

use std::borrow::Cow;
use std::fmt::{self, Write};
use std::time::Duration;

use http::{Method, StatusCode};
use kontiki_base::Metrics;
use kontiki_cost::Lazy;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::histogram::Histogram;

/// client-go's buckets, in seconds.
const BUCKETS: [f64; 12] = [
    0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0,
];

/// The label `host` of the requests of a master's components to their own API server.
const IN_PROCESS_HOST: &str = "in-process";

/// The status code; `None` if there was no response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CodeLabel(Option<StatusCode>);

impl EncodeLabelValue for CodeLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        encoder.write_str(self.0.as_ref().map_or("<error>", StatusCode::as_str))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct MethodLabel(Method);

impl EncodeLabelValue for MethodLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        encoder.write_str(self.0.as_str())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClientRequestLabels {
    code: CodeLabel,
    host: Cow<'static, str>,
    method: MethodLabel,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClientDurationLabels {
    host: Cow<'static, str>,
    verb: MethodLabel,
}

/// The constructor of duration histograms.
#[derive(Clone)]
struct RequestDurationBuckets;

impl MetricConstructor<Histogram> for RequestDurationBuckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(BUCKETS)
    }
}

/// The metrics are global, because a process may have several clients.
static REQUESTS: Lazy<Family<ClientRequestLabels, Counter>> = Lazy::new(Family::default);
static DURATIONS: Lazy<Family<ClientDurationLabels, Histogram, RequestDurationBuckets>> =
    Lazy::new(|| Family::new_with_constructor(RequestDurationBuckets));

/// Registers the metrics `rest_client_*`.
pub fn register_metrics(registry: &Metrics) {
    registry.register(
        "rest_client_requests",
        "Requests to masters, by status code, method and host",
        REQUESTS.clone(),
    );
    registry.register(
        "rest_client_request_duration_seconds",
        "Time until the response of a master begins, by verb and host",
        DURATIONS.clone(),
    );
}

/// Counts a request. A request without a response has no status code.
pub(crate) fn observe(
    host: &http::Uri,
    method: &Method,
    code: Option<StatusCode>,
    duration: Duration,
) {
    let host = host.authority().map_or("", |a| a.as_str()).to_owned();
    record(host.into(), method, code, duration);
}

/// Counts a request of a master's component to the API server of its own process. It does not
/// allocate.
pub fn observe_in_process_request(method: &Method, code: Option<StatusCode>, duration: Duration) {
    record(IN_PROCESS_HOST.into(), method, code, duration);
}

fn record(host: Cow<'static, str>, method: &Method, code: Option<StatusCode>, duration: Duration) {
    let durations = ClientDurationLabels {
        host,
        verb: MethodLabel(method.clone()),
    };
    DURATIONS
        .get_or_create(&durations)
        .observe(duration.as_secs_f64());
    let requests = ClientRequestLabels {
        code: CodeLabel(code),
        host: durations.host,
        method: durations.verb,
    };
    REQUESTS.get_or_create(&requests).inc();
}

//! Records the proxy's request metrics per source (an Ingress or a Gateway API route), and writes
//! the access log.

use std::collections::{HashMap, VecDeque};
use std::io::{BufWriter, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::HeaderMap;
use http::header::{REFERER, USER_AGENT};
use kontiki_base::Metrics;
use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use serde::Serialize;

use super::limits::ACCESS_LOG_QUEUED_LINES_MAX;
use super::traffic::RecentTraffic;
use super::uptime::uptime_ms;
use crate::observations::{LATENCY_BOUNDS_MS, Observations, ObservedResponse, UnmatchedRequest};

/// The status that is recorded when a client disconnects before the response, as in nginx.
const CLIENT_CLOSED_REQUEST: u16 = 499;
/// The source label of requests that match no route.
const NO_ROUTE: &str = "none";
/// So many sources have metrics of their backends; further ones share [`OTHER_SOURCES`].
const BACKEND_METRICS_MAX: usize = 1000;
const OTHER_SOURCES: &str = "other";
/// So many requests without a route are remembered; a further one replaces the oldest.
const UNMATCHED_MAX: usize = 32;
/// Longer hosts and paths are remembered only in part.
const UNMATCHED_CHARS_MAX: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GatewayRequestLabels {
    source: String,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GatewayBackendLabels {
    source: String,
}

/// The metrics of the proxy.
#[derive(Debug)]
pub(crate) struct GatewayStats {
    pub(crate) metrics: Metrics,
    pub(crate) connections: Gauge,
    requests: Family<GatewayRequestLabels, Counter>,
    duration_seconds: Histogram,
    backend_seconds: Family<GatewayBackendLabels, Histogram>,
    connect_failures: Family<GatewayBackendLabels, Counter>,
    /// The sources that have series of their own in those two.
    backend_metrics_count: Mutex<usize>,
    dropped_log_lines: Counter,
    log: Option<SyncSender<String>>,
    sources: Mutex<HashMap<String, Arc<RouteObjectStats>>>,
    no_route: Arc<RouteObjectStats>,
    /// Host, path and time.
    unmatched: Mutex<VecDeque<(String, String, Instant)>>,
    started: Instant,
}

/// The counters of an Ingress or a route.
#[derive(Debug)]
pub(crate) struct RouteObjectStats {
    name: String,
    by_code: RwLock<Vec<StatusStats>>,
    /// Set by its first request to a backend.
    backends: OnceLock<Box<BackendStats>>,
}

impl RouteObjectStats {
    /// The namespace of the object.
    pub(crate) fn namespace(&self) -> Option<&str> {
        Some(self.name.split_once(' ')?.1.split_once('/')?.0)
    }
}

/// The counters of the backends of a source.
#[derive(Debug)]
struct BackendStats {
    /// `None` if the series are shared.
    own_labels: Option<GatewayBackendLabels>,
    seconds: Histogram,
    connect_failures: Counter,
    traffic: Mutex<RecentTraffic>,
    unreachable_endpoint: Mutex<Option<SocketAddr>>,
}

/// The responses with one status code.
#[derive(Debug)]
struct StatusStats {
    code: u16,
    counter: Counter,
    /// The end of the last one, since the start of the proxy.
    last_ms: AtomicU64,
    /// As in [`ObservedResponse`].
    own_error: Mutex<Option<String>>,
}

impl RouteObjectStats {
    fn new(name: &str) -> Arc<RouteObjectStats> {
        Arc::new(RouteObjectStats {
            name: name.to_owned(),
            by_code: RwLock::default(),
            backends: OnceLock::new(),
        })
    }
}

impl GatewayStats {
    /// With a writer, every request is logged to it.
    pub(crate) fn new(log: Option<Box<dyn Write + Send>>) -> GatewayStats {
        let metrics = Metrics::default();
        let seconds = Histogram::new(exponential_buckets(0.0005, 2.0, 18));
        GatewayStats {
            connections: metrics.register(
                "kontiki_gateway_connections",
                "Open connections of clients.",
                Gauge::default(),
            ),
            requests: metrics.register(
                "kontiki_gateway_requests",
                "Requests by their route and the status of the response.",
                Family::default(),
            ),
            duration_seconds: metrics.register(
                "kontiki_gateway_request_duration_seconds",
                "Time from the headers of a request to the end of its response.",
                seconds,
            ),
            backend_seconds: metrics.register(
                "kontiki_gateway_backend_duration_seconds",
                "Time from the end of a request to the headers of its backend's response, by route.",
                Family::new_with_constructor(|| {
                    Histogram::new(LATENCY_BOUNDS_MS.map(|ms| ms as f64 / 1000.0))
                }),
            ),
            connect_failures: metrics.register(
                "kontiki_gateway_backend_connect_failures",
                "Failed connections to endpoints, by route.",
                Family::default(),
            ),
            backend_metrics_count: Mutex::default(),
            dropped_log_lines: metrics.register(
                "kontiki_gateway_access_log_lost",
                "Requests that were not logged, because the log was not read in time.",
                Counter::default(),
            ),
            log: log.and_then(start_log),
            sources: Mutex::default(),
            no_route: RouteObjectStats::new(NO_ROUTE),
            unmatched: Mutex::default(),
            started: Instant::now(),
            metrics,
        }
    }

    /// The counters of a source.
    pub(crate) fn for_route_object(&self, name: &str) -> Arc<RouteObjectStats> {
        let mut sources = self.sources.lock();
        if let Some(source) = sources.get(name) {
            return source.clone();
        }
        sources
            .entry(name.to_owned())
            .or_insert_with(|| RouteObjectStats::new(name))
            .clone()
    }

    /// Removes the counters of sources without routes.
    pub(crate) fn remove_unused(&self) {
        self.sources.lock().retain(|_, source| {
            let is_used = Arc::strong_count(source) > 1;
            if !is_used {
                for status in &*source.by_code.read() {
                    self.requests.remove(&self.labels(source, status.code));
                }
                if let Some(labels) = source.backends.get().and_then(|b| b.own_labels.as_ref()) {
                    self.backend_seconds.remove(labels);
                    self.connect_failures.remove(labels);
                    *self.backend_metrics_count.lock() -= 1;
                }
            }
            is_used
        });
    }

    fn labels(&self, source: &RouteObjectStats, code: u16) -> GatewayRequestLabels {
        GatewayRequestLabels {
            source: source.name.clone(),
            code,
        }
    }

    fn backends<'a>(&self, source: &'a RouteObjectStats) -> &'a BackendStats {
        source.backends.get_or_init(|| {
            let mut count = self.backend_metrics_count.lock();
            let has_own = *count < BACKEND_METRICS_MAX;
            *count += usize::from(has_own);
            let labels = GatewayBackendLabels {
                source: if has_own { &source.name } else { OTHER_SOURCES }.to_owned(),
            };
            let seconds = self.backend_seconds.get_or_create(&labels).clone();
            let connect_failures = self.connect_failures.get_or_create(&labels).clone();
            Box::new(BackendStats {
                own_labels: has_own.then_some(labels),
                seconds,
                connect_failures,
                traffic: Mutex::default(),
                unreachable_endpoint: Mutex::default(),
            })
        })
    }

    pub(crate) fn count_connect_failure(&self, source: &RouteObjectStats, endpoint: SocketAddr) {
        let backends = self.backends(source);
        backends.connect_failures.inc();
        *backends.unreachable_endpoint.lock() = Some(endpoint);
        let now_ms = self.since_start_ms(Instant::now());
        backends.traffic.lock().count_connect_failure(now_ms);
    }

    fn since_start_ms(&self, time: Instant) -> u64 {
        milliseconds(time.duration_since(self.started))
    }

    fn count_request(
        &self,
        source: &RouteObjectStats,
        code: u16,
        own_error: Option<String>,
        end: Instant,
    ) {
        let record = |status: &StatusStats, own_error| {
            status.counter.inc();
            status
                .last_ms
                .store(self.since_start_ms(end), Ordering::Relaxed);
            if code >= http::StatusCode::BAD_REQUEST.as_u16() {
                *status.own_error.lock() = own_error;
            }
        };
        if let Some(status) = source.by_code.read().iter().find(|s| s.code == code) {
            return record(status, own_error);
        }
        let status = StatusStats {
            code,
            counter: self
                .requests
                .get_or_create(&self.labels(source, code))
                .clone(),
            last_ms: AtomicU64::default(),
            own_error: Mutex::default(),
        };
        record(&status, own_error);
        let mut by_code = source.by_code.write();
        if by_code.iter().all(|s| s.code != code) {
            by_code.push(status);
        }
    }

    /// Remembers a request that has matched no route.
    pub(crate) fn record_unmatched(&self, host: &str, path: &str) {
        let [host, path] =
            [host, path].map(|text| text.chars().take(UNMATCHED_CHARS_MAX).collect());
        let mut all = self.unmatched.lock();
        all.truncate(UNMATCHED_MAX - 1);
        all.push_front((host, path, Instant::now()));
    }

    /// What was seen of a source.
    pub(crate) fn observations(&self, source: &str) -> Observations {
        let now_ms = self.since_start_ms(Instant::now());
        let mut seen = Observations::default();
        let source = self.sources.lock().get(source).cloned();
        if let Some(source) = source {
            if let Some(backends) = source.backends.get() {
                seen.traffic = backends.traffic.lock().slots(now_ms);
                seen.unreachable_endpoint = *backends.unreachable_endpoint.lock();
            }
            seen.responses
                .extend(source.by_code.read().iter().map(|status| ObservedResponse {
                    status: status.code,
                    age_ms: now_ms.saturating_sub(status.last_ms.load(Ordering::Relaxed)),
                    own_error: status.own_error.lock().clone(),
                }));
        }
        seen.unmatched
            .extend(
                self.unmatched
                    .lock()
                    .iter()
                    .map(|(host, path, time)| UnmatchedRequest {
                        host: host.clone(),
                        path: path.clone(),
                        age_ms: milliseconds(time.elapsed()),
                    }),
            );
        seen
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Starts the thread that writes the access log.
fn start_log(writer: Box<dyn Write + Send>) -> Option<SyncSender<String>> {
    let (lines, queue) = sync_channel(ACCESS_LOG_QUEUED_LINES_MAX);
    let thread = std::thread::Builder::new().name("access-log".into());
    let started = thread.spawn(move || write_log(&queue, writer));
    started
        .inspect_err(|error| tracing::error!(%error, "the access log does not start"))
        .ok()?;
    Some(lines)
}

fn write_log(queue: &Receiver<String>, writer: Box<dyn Write + Send>) {
    let mut writer = BufWriter::new(writer);
    while let Ok(first) = queue.recv() {
        let mut lines = std::iter::once(first).chain(queue.try_iter());
        let written = lines.try_for_each(|line| writer.write_all(line.as_bytes()));
        if let Err(error) = written.and_then(|()| writer.flush()) {
            tracing::warn!(%error, "the access log cannot be written");
            return;
        }
    }
}

/// A line of the access log.
#[derive(Debug, Default, Serialize)]
struct LogLine {
    time: String,
    client: Option<IpAddr>,
    method: String,
    host: String,
    path: String,
    protocol: String,
    status: u16,
    bytes_sent: u64,
    duration_ms: f64,
    source: String,
    endpoint: Option<SocketAddr>,
    request_id: Option<String>,
    user_agent: Option<String>,
    referer: Option<String>,
}

/// Tracks a request from its headers to the end of its response. The request is counted and logged
/// on drop.
#[derive(Debug)]
pub(crate) struct RequestRecord {
    stats: Arc<GatewayStats>,
    /// `None` until the request has matched a route.
    source: Option<Arc<RouteObjectStats>>,
    started: Instant,
    /// While a backend has the request: since when, and the time of the last chunk of a body that
    /// the client is still sending.
    backend_wait: Option<(Instant, Option<Arc<AtomicU64>>)>,
    status: u16,
    /// Why the proxy has answered by itself, if it has.
    own_error: Option<String>,
    bytes_sent: u64,
    log_line: Option<Box<LogLine>>,
}

impl RequestRecord {
    pub(crate) fn new(
        stats: &Arc<GatewayStats>,
        client: IpAddr,
        request: &http::request::Parts,
    ) -> RequestRecord {
        let text = |headers: &HeaderMap, name| {
            headers
                .get(name)
                .map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned())
        };
        let line = stats.log.as_ref().map(|_| {
            Box::new(LogLine {
                time: jiff::Timestamp::now().to_string(),
                client: Some(client),
                method: request.method.to_string(),
                path: request
                    .uri
                    .path_and_query()
                    .map_or_default(ToString::to_string),
                protocol: format!("{:?}", request.version),
                user_agent: text(&request.headers, USER_AGENT),
                referer: text(&request.headers, REFERER),
                ..LogLine::default()
            })
        });
        RequestRecord {
            stats: stats.clone(),
            source: None,
            started: Instant::now(),
            backend_wait: None,
            status: CLIENT_CLOSED_REQUEST,
            own_error: None,
            bytes_sent: 0,
            log_line: line,
        }
    }

    pub(crate) fn set_host(&mut self, host: &http::HeaderValue) {
        if let Some(line) = &mut self.log_line {
            host.to_str().unwrap_or_default().clone_into(&mut line.host);
        }
    }

    pub(crate) fn set_object_stats(&mut self, source: &Arc<RouteObjectStats>) {
        self.source = Some(source.clone());
    }

    pub(crate) fn set_request_id(&mut self, id: &http::HeaderValue) {
        if let Some(line) = &mut self.log_line {
            line.request_id = Some(String::from_utf8_lossy(id.as_bytes()).into_owned());
        }
    }

    pub(crate) fn set_endpoint(&mut self, endpoint: SocketAddr) {
        if let Some(line) = &mut self.log_line {
            line.endpoint = Some(endpoint);
        }
    }

    pub(crate) fn begin_backend_wait(&mut self, last_chunk_ms: Option<Arc<AtomicU64>>) {
        self.backend_wait = Some((Instant::now(), last_chunk_ms));
    }

    /// A long response, or a slow upload, does not count as the latency of the backend.
    fn end_backend_wait(&mut self) {
        let (Some((since, last_chunk_ms)), Some(source)) = (self.backend_wait.take(), &self.source)
        else {
            return;
        };
        let now = Instant::now();
        let since_last_chunk = last_chunk_ms.map_or(Duration::MAX, |last| {
            Duration::from_millis(uptime_ms().saturating_sub(last.load(Ordering::Relaxed)))
        });
        let latency = (now - since).min(since_last_chunk);
        let backends = self.stats.backends(source);
        backends.seconds.observe(latency.as_secs_f64());
        let is_error = self.status >= http::StatusCode::INTERNAL_SERVER_ERROR.as_u16();
        let now_ms = self.stats.since_start_ms(now);
        backends
            .traffic
            .lock()
            .count_request(now_ms, latency, is_error);
    }

    pub(crate) fn set_status(&mut self, status: http::StatusCode) {
        self.status = status.as_u16();
        self.end_backend_wait();
    }

    /// Records that the proxy answers by itself. The first reason stays.
    pub(crate) fn set_own_error(&mut self, reason: &str) {
        self.own_error.get_or_insert_with(|| reason.to_owned());
    }

    pub(crate) fn add_bytes(&mut self, count: usize) {
        self.bytes_sent += count as u64;
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        self.end_backend_wait();
        let elapsed = self.started.elapsed();
        let source = self.source.as_ref().unwrap_or(&self.stats.no_route);
        let end = self.started + elapsed;
        self.stats
            .count_request(source, self.status, self.own_error.take(), end);
        self.stats.duration_seconds.observe(elapsed.as_secs_f64());
        let (Some(mut line), Some(log)) = (self.log_line.take(), &self.stats.log) else {
            return;
        };
        line.status = self.status;
        line.bytes_sent = self.bytes_sent;
        line.duration_ms = elapsed.as_micros() as f64 / 1000.0;
        line.source.clone_from(&source.name);
        let text = serde_json::to_string(&line).map(|text| text + "\n");
        if text.is_ok_and(|text| log.try_send(text).is_err()) {
            self.stats.dropped_log_lines.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_backends_are_bounded_and_go_with_their_routes() {
        let stats = GatewayStats::new(None);
        let fail = |index: usize| {
            let source = stats.for_route_object(&format!("Ingress n/{index}"));
            stats.count_connect_failure(&source, ([192, 0, 2, 1], 80).into());
            source
        };
        let series = || {
            let text = stats.metrics.encode();
            let prefix = "kontiki_gateway_backend_connect_failures_total";
            Vec::from_iter(
                text.lines()
                    .filter_map(|l| l.strip_prefix(prefix))
                    .map(str::to_owned),
            )
        };
        let sources = Vec::from_iter((0..BACKEND_METRICS_MAX + 3).map(fail));
        assert_eq!(series().len(), BACKEND_METRICS_MAX + 1);
        drop(sources);
        stats.remove_unused();
        assert_eq!(series(), [r#"{source="other"} 3"#]);
        fail(0);
        assert!(series().contains(&r#"{source="Ingress n/0"} 1"#.to_owned()));
    }
}

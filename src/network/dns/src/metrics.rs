//! The DNS server's Prometheus metrics. They have the names, labels and buckets of CoreDNS, so that
//! existing dashboards and alerts work. As in CoreDNS, "denial" is a negative answer, and "do" is
//! the DNSSEC OK flag of a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::cache::{CachedAnswerCounts, is_negative_answer};

/// The value of CoreDNS's label `server` in every cluster.
const SERVER: &str = "dns://:53";
/// The value of the label `proxy_name`: CoreDNS's plugin that forwards.
const PROXY: &str = "forward";
/// The labels of the cache's metrics.
const CACHE: CacheLabels = CacheLabels { server: SERVER };
/// The zone of invalid requests.
const DROPPED: &str = "dropped";

type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;

/// The transport protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DnsTransport {
    Udp,
    Tcp,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DnsRequestLabels {
    server: &'static str,
    zone: Arc<str>,
    proto: &'static str,
    family: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    server: &'static str,
    zone: Arc<str>,
    rcode: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ZoneLabels {
    server: &'static str,
    zone: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SizeLabels {
    server: &'static str,
    zone: Arc<str>,
    proto: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheLabels {
    server: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheTypeLabels {
    server: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProxyLabels {
    proxy_name: &'static str,
    to: String,
    rcode: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HealthLabels {
    proxy_name: &'static str,
    to: String,
}

/// The metrics of the server, its cache and its forwarding.
#[derive(Clone, Debug)]
pub(crate) struct DnsMetrics {
    requests: Family<DnsRequestLabels, Counter>,
    dnssec_ok_requests: Family<ZoneLabels, Counter>,
    durations: Histograms<ZoneLabels>,
    request_sizes: Histograms<SizeLabels>,
    response_sizes: Histograms<SizeLabels>,
    responses: Family<ResponseLabels, Counter>,
    cache_entries: Family<CacheTypeLabels, Gauge>,
    cache_requests: Family<CacheLabels, Counter>,
    cache_hits: Family<CacheTypeLabels, Counter>,
    cache_misses: Family<CacheLabels, Counter>,
    cache_prefetch: Family<CacheLabels, Counter>,
    cache_served_stale: Family<CacheLabels, Counter>,
    cache_evictions: Family<CacheLabels, Counter>,
    proxy_durations: Histograms<ProxyLabels>,
    health_failures: Family<HealthLabels, Counter>,
    no_healthy_upstream: Counter,
    rejects: Counter,
}

/// A request and its answer, as the metrics count them.
#[derive(Debug)]
pub(crate) struct RequestStats {
    /// The zone of the answer; `None` for an invalid request.
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) record_type: Option<RecordType>,
    pub(crate) dnssec_ok: bool,
    pub(crate) transport: DnsTransport,
    pub(crate) is_ipv4: bool,
    pub(crate) request_bytes: usize,
    pub(crate) response_bytes: usize,
    pub(crate) code: ResponseCode,
    pub(crate) started: Instant,
}

fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.000_25, 2.0, 16))
}

fn sizes() -> Histogram {
    let bounds = [0, 100, 200, 300, 400, 511, 1023, 2047, 4095, 8291];
    let large = [16_000, 32_000, 48_000, 64_000];
    Histogram::new(bounds.into_iter().chain(large).map(f64::from))
}

fn histograms<L: Clone + std::hash::Hash + Eq>(make: fn() -> Histogram) -> Histograms<L> {
    Family::new_with_constructor(make)
}

impl DnsMetrics {
    pub(crate) fn new(registry: &Metrics) -> DnsMetrics {
        let cache = |name: &str, help: &str| {
            registry.register(&format!("coredns_cache_{name}"), help, Family::default())
        };
        let metrics = DnsMetrics {
            requests: registry.register(
                "coredns_dns_requests",
                "Requests by zone, protocol, address family and type.",
                Family::default(),
            ),
            dnssec_ok_requests: registry.register(
                "coredns_dns_do_requests",
                "Requests for DNSSEC signatures.",
                Family::default(),
            ),
            durations: registry.register(
                "coredns_dns_request_duration_seconds",
                "Time from a request to its answer.",
                histograms(durations),
            ),
            request_sizes: registry.register(
                "coredns_dns_request_size_bytes",
                "Size of requests.",
                histograms(sizes),
            ),
            response_sizes: registry.register(
                "coredns_dns_response_size_bytes",
                "Size of answers.",
                histograms(sizes),
            ),
            responses: registry.register(
                "coredns_dns_responses",
                "Answers by zone and code.",
                Family::default(),
            ),
            cache_entries: registry.register(
                "coredns_cache_entries",
                "Cached answers of other resolvers.",
                Family::default(),
            ),
            cache_hits: registry.register(
                "coredns_cache_hits",
                "Lookups that found an answer in the cache.",
                Family::default(),
            ),
            cache_requests: cache("requests", "Lookups in the cache."),
            cache_misses: cache("misses", "Lookups that found no answer in the cache."),
            cache_prefetch: cache("prefetch", "Answers refreshed before they expired."),
            cache_served_stale: cache("served_stale", "Requests answered with expired answers."),
            cache_evictions: cache("evictions", "Answers evicted for lack of space."),
            proxy_durations: registry.register(
                "coredns_proxy_request_duration_seconds",
                "Response time of other resolvers, by resolver and code.",
                histograms(durations),
            ),
            health_failures: registry.register(
                "coredns_proxy_healthcheck_failures",
                "Failed health checks of other resolvers.",
                Family::default(),
            ),
            no_healthy_upstream: registry.register(
                "coredns_forward_healthcheck_broken",
                "Queries while no resolver was healthy.",
                Counter::default(),
            ),
            rejects: registry.register(
                "coredns_forward_max_concurrent_rejects",
                "Queries refused because too many were in flight.",
                Counter::default(),
            ),
        };
        // Dashboards show an unused cache as empty, not as missing.
        for labels in [false, true].map(cache_type) {
            drop(metrics.cache_entries.get_or_create(&labels));
            drop(metrics.cache_hits.get_or_create(&labels));
        }
        metrics
    }

    /// Counts a request and its answer.
    pub(crate) fn record_request(&self, stats: &RequestStats) {
        let server = SERVER;
        let zone = stats.zone.clone().unwrap_or_else(|| DROPPED.into());
        let proto = match stats.transport {
            DnsTransport::Udp => "udp",
            DnsTransport::Tcp => "tcp",
        };
        let zone_labels = ZoneLabels {
            server,
            zone: zone.clone(),
        };
        if stats.dnssec_ok {
            self.dnssec_ok_requests.get_or_create(&zone_labels).inc();
        }
        let elapsed = stats.started.elapsed().as_secs_f64();
        self.durations.get_or_create(&zone_labels).observe(elapsed);
        let size_labels = SizeLabels {
            server,
            zone: zone.clone(),
            proto,
        };
        let sizes = [
            (&self.request_sizes, stats.request_bytes),
            (&self.response_sizes, stats.response_bytes),
        ];
        for (histogram, bytes) in sizes {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            histogram.get_or_create(&size_labels).observe(bytes.into());
        }
        let labels = DnsRequestLabels {
            server,
            zone: zone.clone(),
            proto,
            family: if stats.is_ipv4 { "1" } else { "2" },
            r#type: stats.record_type.map_or("other", type_name),
        };
        self.requests.get_or_create(&labels).inc();
        let rcode = code_name(stats.code);
        let labels = ResponseLabels {
            server,
            zone,
            rcode,
        };
        self.responses.get_or_create(&labels).inc();
    }

    /// Counts a lookup in the cache and its result.
    pub(crate) fn count_cache_lookup(&self, found: Option<&Message>) {
        self.cache_requests.get_or_create(&CACHE).inc();
        match found {
            Some(message) => {
                let labels = cache_type(is_negative_answer(message));
                self.cache_hits.get_or_create(&labels).inc();
            }
            None => {
                self.cache_misses.get_or_create(&CACHE).inc();
            }
        }
    }

    /// Sets the total and the negative number of cached answers, and counts evictions.
    pub(crate) fn record_cache_size(&self, counts: CachedAnswerCounts, evicted: usize) {
        let CachedAnswerCounts { total, negative } = counts;
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        for (is_negative_answer, n) in [(false, total - negative), (true, negative)] {
            let gauge = self
                .cache_entries
                .get_or_create(&cache_type(is_negative_answer));
            gauge.set(count(n));
        }
        if evicted > 0 {
            let counter = self.cache_evictions.get_or_create(&CACHE);
            counter.inc_by(evicted as u64);
        }
    }

    pub(crate) fn count_prefetch(&self) {
        self.cache_prefetch.get_or_create(&CACHE).inc();
    }

    pub(crate) fn count_stale_answer(&self) {
        self.cache_served_stale.get_or_create(&CACHE).inc();
    }

    /// Counts the answer of another resolver.
    pub(crate) fn record_upstream_response(
        &self,
        to: SocketAddr,
        code: ResponseCode,
        elapsed: Duration,
    ) {
        let labels = ProxyLabels {
            proxy_name: PROXY,
            to: to.to_string(),
            rcode: code_name(code),
        };
        let histogram = self.proxy_durations.get_or_create(&labels);
        histogram.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn count_failed_health_check(&self, to: SocketAddr) {
        let labels = HealthLabels {
            proxy_name: PROXY,
            to: to.to_string(),
        };
        self.health_failures.get_or_create(&labels).inc();
    }

    pub(crate) fn count_no_healthy_upstream(&self) {
        self.no_healthy_upstream.inc();
    }

    pub(crate) fn count_rejected_query(&self) {
        self.rejects.inc();
    }
}

fn cache_type(is_negative_answer: bool) -> CacheTypeLabels {
    CacheTypeLabels {
        server: SERVER,
        r#type: if is_negative_answer {
            "denial"
        } else {
            "success"
        },
    }
}

/// The metric label of a record type. Only common types have their own label.
fn type_name(kind: RecordType) -> &'static str {
    match kind {
        RecordType::A => "A",
        RecordType::AAAA => "AAAA",
        RecordType::ANY => "ANY",
        RecordType::CNAME => "CNAME",
        RecordType::DNSKEY => "DNSKEY",
        RecordType::DS => "DS",
        RecordType::HTTPS => "HTTPS",
        RecordType::MX => "MX",
        RecordType::NS => "NS",
        RecordType::PTR => "PTR",
        RecordType::SOA => "SOA",
        RecordType::SRV => "SRV",
        RecordType::SVCB => "SVCB",
        RecordType::TXT => "TXT",
        _ => "other",
    }
}

fn code_name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::BADVERS => "BADVERS",
        _ => "other",
    }
}

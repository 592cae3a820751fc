//! The Prometheus metrics of the API server, with upstream's names, labels and buckets, so that
//! alert rules and dashboards for kube-apiserver work. No I/O.
//!
//! Entry point: [`ServerMetrics`]. Clients cannot create arbitrary time series: labels are names of
//! served kinds, or come from a fixed set.

use std::sync::atomic::AtomicI64;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::Resource;
use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;

use crate::version;

mod admission;
mod exposition;
mod histogram;
mod labels;
mod pod_security;
mod requests;

pub(crate) use admission::{AdmissionMetrics, AdmissionStepMetrics, WebhookObservation};
pub(crate) use exposition::encode_for_accept_header;
use histogram::{
    AtomicHistogram, Buckets, CERTIFICATE_LIFETIME_BUCKETS, REQUEST_DURATION_BUCKETS,
    WATCH_EVENT_SIZE_BUCKETS,
};
pub(crate) use labels::{ApiRequestLabels, dry_run_label};
pub(crate) use pod_security::{PodSecurityDecision, PodSecurityMetrics, PodSecurityRequest};
use requests::RequestMetrics;
pub(crate) use requests::RequestObservation;

/// The name and the value of a metric's only label.
pub(crate) type SingleLabel<V = &'static str> = [(&'static str, V); 1];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VersionLabels {
    group: &'static str,
    version: &'static str,
    resource: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceLabels {
    group: &'static str,
    resource: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TransactionLabels {
    operation: &'static str,
    group: &'static str,
    resource: &'static str,
}

/// The constructor for the histograms of a metric family.
#[derive(Clone, Copy, Debug)]
struct HistogramConstructor(&'static Buckets);

impl MetricConstructor<AtomicHistogram> for HistogramConstructor {
    fn new_metric(&self) -> AtomicHistogram {
        AtomicHistogram::new(self.0)
    }
}

fn histogram_family<L: Clone + std::hash::Hash + Eq>(
    buckets: &'static Buckets,
) -> Family<L, AtomicHistogram, HistogramConstructor> {
    Family::new_with_constructor(HistogramConstructor(buckets))
}

/// The server's metrics. Clones share the same values.
#[derive(Clone)]
pub(crate) struct ServerMetrics {
    requests: RequestMetrics,
    long_running: Family<ApiRequestLabels, Gauge>,
    /// The requests in flight: reads and writes.
    in_flight: [Gauge; 2],
    watches: Gauge,
    watch_events: Family<VersionLabels, Counter>,
    watch_event_sizes: Family<VersionLabels, AtomicHistogram, HistogramConstructor>,
    /// Failed and successful authentications. They are gauges, because OpenMetrics would add
    /// `_total` to a counter, and upstream's name lacks it.
    authentications: [Gauge; 2],
    /// Denied and allowed requests.
    authorizations: [Counter; 2],
    certificates: AtomicHistogram,
    transactions: Family<TransactionLabels, AtomicHistogram, HistogramConstructor>,
    objects: Family<ResourceLabels, Gauge>,
    stored_objects: Family<SingleLabel<String>, Gauge>,
    pub(crate) webhooks: AdmissionMetrics,
    pub(crate) registry: Metrics,
}

impl ServerMetrics {
    pub(crate) fn new(registry: &Metrics, build: kontiki_base::BuildInfo) -> ServerMetrics {
        version::register_build_info(registry, build);
        let authentications: Family<SingleLabel, Gauge> = registry.register(
            "authentication_attempts",
            "Authenticated requests by result",
            Family::default(),
        );
        let authorizations: Family<SingleLabel, Counter> = registry.register(
            "authorization_attempts",
            "Authorized requests by result",
            Family::default(),
        );
        let in_flight: Family<SingleLabel, Gauge> = registry.register(
            "apiserver_current_inflight_requests",
            "Requests being served",
            Family::default(),
        );
        ServerMetrics {
            requests: RequestMetrics::new(registry),
            long_running: registry.register(
                "apiserver_longrunning_requests",
                "Watches, and connections to pods and nodes, that are being served",
                Family::default(),
            ),
            in_flight: ["readOnly", "mutating"]
                .map(|kind| in_flight.get_or_create_owned(&[("request_kind", kind)])),
            watches: registry.register(
                "apiserver_registered_watchers",
                "Watches being served",
                Gauge::default(),
            ),
            watch_events: registry.register(
                "apiserver_watch_events",
                "Events that watches have sent",
                Family::default(),
            ),
            watch_event_sizes: registry.register(
                "apiserver_watch_events_sizes",
                "Sizes of the events that watches have sent, in bytes",
                histogram_family(&WATCH_EVENT_SIZE_BUCKETS),
            ),
            authentications: ["failure", "success"]
                .map(|r| authentications.get_or_create_owned(&[("result", r)])),
            authorizations: ["no-opinion", "allowed"]
                .map(|r| authorizations.get_or_create_owned(&[("result", r)])),
            certificates: registry.register(
                "apiserver_client_certificate_expiration_seconds",
                "Time until the client certificate of a request expires",
                AtomicHistogram::new(&CERTIFICATE_LIFETIME_BUCKETS),
            ),
            transactions: registry.register(
                "etcd_request_duration_seconds",
                "Time that a transaction of the store takes",
                histogram_family(&REQUEST_DURATION_BUCKETS),
            ),
            objects: registry.register(
                "apiserver_resource_objects",
                "Stored objects",
                Family::default(),
            ),
            stored_objects: registry.register(
                "apiserver_storage_objects",
                "Number of stored objects, labeled by resource.group",
                Family::default(),
            ),
            webhooks: AdmissionMetrics::new(registry),
            registry: registry.clone(),
        }
    }

    /// Records a finished request.
    pub(crate) fn observe(&self, observation: &RequestObservation) {
        self.requests.observe(observation);
    }

    /// Records whether a credential was valid.
    pub(crate) fn record_authentication(&self, is_valid: bool) {
        self.authentications[usize::from(is_valid)].inc();
    }

    /// Records a request with a client certificate that expires at this time.
    pub(crate) fn record_client_certificate(&self, not_after: Timestamp) {
        let seconds = not_after.duration_since(Timestamp::now()).as_secs();
        self.certificates
            .observe_integer(u64::try_from(seconds).unwrap_or(0));
    }

    /// Records the decision of the authorizer.
    pub(crate) fn record_authorization(&self, is_allowed: bool) {
        self.authorizations[usize::from(is_allowed)].inc();
    }

    /// Records a transaction of the store.
    pub(crate) fn record_transaction(
        &self,
        operation: &'static str,
        resource: &Resource,
        duration: Duration,
    ) {
        let labels = TransactionLabels {
            operation,
            group: resource.group,
            resource: resource.plural,
        };
        self.transactions.get_or_create(&labels).observe(duration);
    }

    /// The metrics of the events of a watch.
    pub(crate) fn track_watch(&self, resource: &Resource) -> WatchMetrics {
        let labels = VersionLabels {
            group: resource.group,
            version: resource.version,
            resource: resource.plural,
        };
        WatchMetrics {
            events: self.watch_events.get_or_create_owned(&labels),
            sizes: self.watch_event_sizes.get_or_create_owned(&labels),
            _watching: GaugeGuard::new(self.watches.clone()),
        }
    }

    /// Sets how many objects each resource has, for a scrape.
    pub(crate) fn set_object_counts(
        &self,
        counts: impl Iterator<Item = (&'static Resource, usize)>,
    ) {
        // Removes the series of kinds whose CustomResourceDefinition was deleted.
        self.objects.clear();
        self.stored_objects.clear();
        for (r, count) in counts {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            let labels = ResourceLabels {
                group: r.group,
                resource: r.plural,
            };
            self.objects.get_or_create(&labels).set(count);
            let labels = [("resource", r.group_resource())];
            self.stored_objects.get_or_create(&labels).set(count);
        }
    }

    /// Counts a watch or stream while it is served.
    pub(crate) fn long_running(&self, labels: &ApiRequestLabels) -> GaugeGuard {
        GaugeGuard::new(self.long_running.get_or_create_owned(labels))
    }

    pub(crate) fn track_inflight(&self, mutating: bool) -> GaugeGuard {
        GaugeGuard::new(self.in_flight[usize::from(mutating)].clone())
    }
}

/// The metrics of the events of one watch. The watch counts as served while they exist.
pub(crate) struct WatchMetrics {
    events: Counter,
    sizes: AtomicHistogram,
    _watching: GaugeGuard,
}

impl WatchMetrics {
    /// Records an event that is sent.
    pub(crate) fn record_event(&self, bytes: usize) {
        self.events.inc();
        self.sizes.observe_integer(bytes as u64);
    }
}

/// Increments a gauge for as long as it exists.
pub(crate) struct GaugeGuard(Gauge<i64, AtomicI64>);

impl GaugeGuard {
    fn new(g: Gauge<i64, AtomicI64>) -> GaugeGuard {
        g.inc();
        GaugeGuard(g)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

//! The Prometheus metrics of the availability of APIServices, with the names of kube-aggregator.

use std::collections::{BTreeSet, HashMap};

use kontiki_base::Metrics;
use kontiki_cost::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

/// The series of an APIService are removed with it.
#[derive(Default)]
pub(crate) struct AvailabilityMetrics {
    is_unavailable: Family<[(&'static str, String); 1], Gauge>,
    /// A gauge, because OpenMetrics would give a counter the family name of `is_unavailable`.
    outages: Family<[(&'static str, String); 2], Gauge>,
    /// The reasons that have a series in `outages`, by APIService.
    reasons: Mutex<HashMap<String, BTreeSet<&'static str>>>,
}

fn outage_labels(name: &str, reason: &str) -> [(&'static str, String); 2] {
    [("name", name.to_owned()), ("reason", reason.to_owned())]
}

impl AvailabilityMetrics {
    pub(crate) fn register(&self, metrics: &Metrics) {
        metrics.register(
            "aggregator_unavailable_apiservice",
            "Whether an APIService is unavailable",
            self.is_unavailable.clone(),
        );
        metrics.register(
            "aggregator_unavailable_apiservice_total",
            "How often this master has marked an APIService as unavailable, by reason",
            self.outages.clone(),
        );
    }

    pub(super) fn set_available(&self, name: &str, is_available: bool) {
        let labels = [("name", name.to_owned())];
        let gauge = self.is_unavailable.get_or_create(&labels);
        gauge.set(i64::from(!is_available));
    }

    /// Counts a change from available to unavailable.
    pub(crate) fn count_outage(&self, name: &str, reason: &'static str) {
        let mut reasons = self.reasons.lock();
        reasons.entry(name.to_owned()).or_default().insert(reason);
        let labels = outage_labels(name, reason);
        self.outages.get_or_create(&labels).inc();
    }

    pub(super) fn remove(&self, name: &str) {
        self.is_unavailable.remove(&[("name", name.to_owned())]);
        for reason in self.reasons.lock().remove(name).unwrap_or_default() {
            self.outages.remove(&outage_labels(name, reason));
        }
    }
}

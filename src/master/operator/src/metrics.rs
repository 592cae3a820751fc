//! Exports the status of the ClusterConfig and of the Machines, while this master leads.

use kontiki_api::core_v1::ConditionStatus;
use kontiki_base::Metrics;
use kontiki_cluster::ClusterStatus;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::machines::KnownMachine;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// Its series end when it is dropped.
pub(crate) struct ClusterMetrics {
    conditions: Gauges,
    machines: Gauges,
    expirations: Gauges,
}

impl ClusterMetrics {
    pub(crate) fn new(metrics: &Metrics) -> ClusterMetrics {
        let register = |name, help| metrics.register(name, help, Gauges::default());
        ClusterMetrics {
            conditions: register(
                "kontiki_cluster_condition",
                "Whether a condition of the ClusterConfig is true",
            ),
            machines: register("kontiki_machine_ready", "Whether a machine works"),
            expirations: register(
                "kontiki_certificate_expiration_timestamp_seconds",
                "When the CA, or the first certificate of a machine, expires, in seconds since 1970",
            ),
        }
    }

    fn clear(&self) {
        [&self.conditions, &self.machines, &self.expirations]
            .into_iter()
            .for_each(Gauges::clear);
    }

    pub(crate) fn export(&self, status: &ClusterStatus, machines: &[KnownMachine]) {
        self.clear();
        let set = |gauges: &Gauges, labels, value| _ = gauges.get_or_create(&labels).set(value);
        for c in &status.conditions {
            let labels = vec![("type", c.kind.clone()), ("reason", c.reason.clone())];
            set(
                &self.conditions,
                labels,
                (c.status == ConditionStatus::True).into(),
            );
        }
        let labels = vec![("certificate", "ca".into())];
        set(&self.expirations, labels, status.ca.not_after.as_second());
        for machine in machines.iter().filter(|m| m.takes_part()) {
            let label = ("machine", machine.name.clone());
            let is_ready = machine.problem().is_none();
            set(&self.machines, vec![label.clone()], is_ready.into());
            let certificates = machine.observed().into_iter().flat_map(|o| &o.certificates);
            if let Some(first) = certificates.map(|c| c.certificate.not_after).min() {
                let labels = vec![("certificate", "own".into()), label];
                set(&self.expirations, labels, first.as_second());
            }
        }
    }
}

impl Drop for ClusterMetrics {
    fn drop(&mut self) {
        self.clear();
    }
}

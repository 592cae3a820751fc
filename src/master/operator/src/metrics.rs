//! Exports the status of the ClusterConfig and of the Machines, while this master leads.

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
            set(
                &self.conditions,
                vec![("type", c.kind.clone()), ("reason", c.reason.clone())],
                (c.status == "True").into(),
            );
        }
        set(
            &self.expirations,
            vec![("certificate", "ca".into())],
            status.ca.not_after.as_second(),
        );
        for machine in machines.iter().filter(|m| m.takes_part()) {
            let label = ("machine", machine.name.clone());
            set(
                &self.machines,
                vec![label.clone()],
                machine.problem().is_none().into(),
            );
            if let Some(first) = machine.observed().and_then(|o| {
                o.certificates
                    .iter()
                    .min_by_key(|c| c.certificate.not_after)
            }) {
                set(
                    &self.expirations,
                    vec![("certificate", "own".into()), label],
                    first.certificate.not_after.as_second(),
                );
            }
        }
    }
}

impl Drop for ClusterMetrics {
    fn drop(&mut self) {
        self.clear();
    }
}

//! Exports the status of the ClusterConfig, the Machines and the volumes, while this master leads.

use kontiki_api::core_v1::ConditionStatus;
use kontiki_base::Metrics;
use kontiki_cluster::ClusterStatus;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::machines::KnownMachine;
use crate::volume_coverage::{Coverage, VolumeCoverage};
use crate::volumes::VolumeFacts;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// Its series end when it is dropped.
pub(crate) struct ClusterMetrics {
    conditions: Gauges,
    machines: Gauges,
    expirations: Gauges,
    volume_counts: Gauges,
    backed_up: Gauges,
    backup_times: Gauges,
    standby_times: Gauges,
    standby_intervals: Gauges,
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
            volume_counts: register(
                "kontiki_local_volumes",
                "Number of local volumes, by the state of their backups",
            ),
            backed_up: register(
                "kontiki_volume_backed_up",
                "Whether a volume that is due a backup has a recent one outside of its node",
            ),
            backup_times: register(
                "kontiki_volume_backup_timestamp_seconds",
                "The moment that the last good backup of a volume shows, in seconds since 1970",
            ),
            standby_times: register(
                "kontiki_volume_standby_timestamp_seconds",
                "The moment that the standby of a volume shows, in seconds since 1970; 0 without one",
            ),
            standby_intervals: register(
                "kontiki_volume_standby_interval_seconds",
                "The time that the class of a volume sets between the updates of its standby",
            ),
        }
    }

    fn clear_volumes(&self) {
        [
            &self.volume_counts,
            &self.backed_up,
            &self.backup_times,
            &self.standby_times,
            &self.standby_intervals,
        ]
        .into_iter()
        .for_each(Gauges::clear);
    }

    pub(crate) fn export_volumes(&self, facts: &VolumeFacts, coverage: &VolumeCoverage<'_>) {
        self.clear_volumes();
        for state in Coverage::LABELS {
            let count = coverage.count(state).try_into().unwrap_or(i64::MAX);
            self.volume_counts
                .get_or_create(&vec![("backup", state.into())])
                .set(count);
        }
        for (claim, volume) in &facts.local {
            // Prometheus would rename a label `namespace` that its target has too.
            let labels = vec![("claim", claim.clone())];
            let set = |gauges: &Gauges, value| _ = gauges.get_or_create(&labels).set(value);
            match coverage.0.get(&**claim) {
                Some(Coverage::Recent) => set(&self.backed_up, 1),
                Some(Coverage::Missing(_)) => set(&self.backed_up, 0),
                _ => {}
            }
            if let Some(backup) = &volume.copies.backup {
                set(&self.backup_times, backup.time.as_second());
            }
            if let Some(interval) = volume.standby_interval {
                let time = volume.copies.standby.as_ref().and_then(|s| s.time);
                set(&self.standby_times, time.unwrap_or_default().as_second());
                set(&self.standby_intervals, interval.as_secs().cast_signed());
            }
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
        self.clear_volumes();
    }
}

//! Copies the state of the store into metrics named `kontiki_store_…`.

use std::sync::atomic::AtomicU64;

use kontiki_base::Metrics;
use kontiki_raft::{Leadership, MemberRole, MemberStatus, StoreMetrics};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::problems::member_problem;

type MemberGauges = Family<[(&'static str, String); 1], Gauge<u64, AtomicU64>>;

/// The registry, which returns the same metric for each use of a name.
pub(crate) struct Exporter(Metrics);

impl Exporter {
    pub(crate) fn new(metrics: &Metrics, store: &StoreMetrics) -> Exporter {
        let (fsync, batches) = (store.fsync_seconds.clone(), store.txns_per_entry.clone());
        metrics.register(
            "kontiki_store_fsync_duration_seconds",
            "Time of each fsync of the log",
            fsync,
        );
        metrics.register(
            "kontiki_store_proposals_per_entry",
            "Transactions in each Raft entry",
            batches,
        );
        Exporter(metrics.clone())
    }

    pub(crate) fn export_store(&self, store: &StoreMetrics, leadership: Leadership, is_full: bool) {
        for (name, help, value) in [
            (
                "has_leader",
                "Whether this master knows a leader",
                u64::from(leadership.leader.is_some()),
            ),
            (
                "is_leader",
                "Whether this master leads",
                leadership.is_leader.into(),
            ),
            ("term", "The Raft term", leadership.term),
            (
                "revision",
                "The newest applied revision",
                store.applied_revision,
            ),
            (
                "compacted_revision",
                "The oldest revision with history",
                store.compacted_revision,
            ),
            ("log_entries", "Entries in the Raft log", store.log_entries),
            (
                "size_bytes",
                "The size of all keys and values",
                store.state_bytes,
            ),
            (
                "quota_bytes",
                "The size at which growth is refused",
                store.quota_bytes,
            ),
            (
                "memory_bytes",
                "The memory that objects, indexes and connections take",
                store.memory_bytes,
            ),
            (
                "memory_quota_bytes",
                "The memory at which growth is refused",
                store.memory_quota_bytes,
            ),
            (
                "disk_free_bytes",
                "Free space of the store's file system",
                store.disk_free_bytes,
            ),
            ("is_full", "Whether growth is refused", is_full.into()),
        ] {
            self.0
                .register(&full_name(name), help, Gauge::<u64, AtomicU64>::default())
                .set(value);
        }
        let (name, help) = (
            "timeout_extension_seconds",
            "What slow machines add to the election timeout",
        );
        let extension = self
            .0
            .register(&full_name(name), help, Gauge::<f64, AtomicU64>::default());
        extension.set(store.timeout_extension.as_secs_f64());
        for (name, help, total) in [
            (
                "leader_changes",
                "Leaders that this master has known",
                store.leader_changes_total,
            ),
            (
                "proposals",
                "Transactions, refused ones included",
                store.txns_total,
            ),
            (
                "proposals_overloaded",
                "Transactions refused for a full queue",
                store.overloaded_total,
            ),
            (
                "log_written_bytes",
                "Bytes written to the Raft log",
                store.log_bytes_total,
            ),
            (
                "hash_checks",
                "Comparisons of the state with another master's",
                store.hash_checks_total,
            ),
            (
                "hash_mismatches",
                "Comparisons that found a difference",
                store.hash_mismatches_total,
            ),
            (
                "scrubs",
                "Finished checks of the whole database",
                store.scrubs_total,
            ),
        ] {
            let counter = self
                .0
                .register(&full_name(name), help, Counter::<u64>::default());
            counter.inc_by(total.saturating_sub(counter.get()));
        }
    }

    /// Exports the members as the leader sees them. Without a leader there are none.
    pub(crate) fn export_members(&self, members: &[MemberStatus]) {
        let export = |name, help, value: fn(&MemberStatus) -> Option<u64>| {
            let gauges = self
                .0
                .register(&full_name(name), help, MemberGauges::default());
            gauges.clear();
            for (member, value) in members.iter().filter_map(|m| Some((m, value(m)?))) {
                gauges
                    .get_or_create(&[("member", member.member.name.clone())])
                    .set(value);
            }
        };
        export(
            "member_healthy",
            "Whether a master answers, and has no problem",
            |m| Some(member_problem(m).is_none().into()),
        );
        export("member_is_voter", "Whether a master votes", |m| {
            Some((m.role == MemberRole::Voter).into())
        });
        export(
            "member_lag_entries",
            "Log entries that a master has not confirmed",
            |m| m.lag,
        );
    }
}

fn full_name(name: &str) -> String {
    format!("kontiki_store_{name}")
}

//! The store's counters and histograms, which callers export as Prometheus metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Upper bounds of the buckets for the duration of an fsync, in seconds.
const FSYNC_SECONDS_BUCKETS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 2.5, 10.0,
];

/// The store's metrics. Totals count from the start of the process. The histograms are shared
/// handles and keep counting.
#[derive(Debug, Clone)]
pub struct StoreMetrics {
    /// The newest revision applied on this master.
    pub applied_revision: u64,
    /// The newest compacted revision.
    pub compacted_revision: u64,
    /// Raft entries in the log.
    pub log_entries: u64,
    /// Bytes written to the log.
    pub log_bytes_total: u64,
    /// Transactions, refused ones included.
    pub txns_total: u64,
    /// Transactions that were refused because the queue was full.
    pub overloaded_total: u64,
    /// Keys whose time to live has ended.
    pub expired_total: u64,
    /// The size of all current keys and values.
    pub state_bytes: u64,
    /// The size at which the state may not grow any more.
    pub quota_bytes: u64,
    /// The memory that the state takes in this process.
    pub memory_bytes: u64,
    /// The memory at which the state may not grow any more.
    pub memory_quota_bytes: u64,
    /// The free space of the store's file system.
    pub disk_free_bytes: u64,
    /// Leaders that this member has known.
    pub leader_changes_total: u64,
    /// Comparisons of this member's state with that of another.
    pub hash_checks_total: u64,
    /// Comparisons that found a difference.
    pub hash_mismatches_total: u64,
    /// Scrubs that have ended.
    pub scrubs_total: u64,
    /// What this member adds to its time-outs, because machines are slow.
    pub timeout_extension: Duration,
    /// Transactions in each Raft entry.
    pub txns_per_entry: Histogram,
    /// The duration of each fsync of the log.
    pub fsync_seconds: Histogram,
}

impl Default for StoreMetrics {
    fn default() -> StoreMetrics {
        let Counters {
            txns_per_entry: batch_txns,
            fsync_seconds,
            ..
        } = Counters::default();
        StoreMetrics {
            applied_revision: 0,
            compacted_revision: 0,
            log_entries: 0,
            log_bytes_total: 0,
            txns_total: 0,
            overloaded_total: 0,
            expired_total: 0,
            state_bytes: 0,
            quota_bytes: 0,
            memory_bytes: 0,
            memory_quota_bytes: u64::MAX,
            disk_free_bytes: 0,
            leader_changes_total: 0,
            hash_checks_total: 0,
            hash_mismatches_total: 0,
            scrubs_total: 0,
            timeout_extension: Duration::ZERO,
            txns_per_entry: batch_txns,
            fsync_seconds,
        }
    }
}

/// The live counters of the replicated store.
pub(crate) struct Counters {
    pub(crate) txns: AtomicU64,
    pub(crate) overloaded: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) hash_checks: AtomicU64,
    pub(crate) hash_mismatches: AtomicU64,
    pub(crate) scrubs: AtomicU64,
    pub(crate) txns_per_entry: Histogram,
    pub(crate) fsync_seconds: Histogram,
}

impl Default for Counters {
    fn default() -> Counters {
        Counters {
            txns: AtomicU64::new(0),
            overloaded: AtomicU64::new(0),
            log_bytes: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
            hash_checks: AtomicU64::new(0),
            hash_mismatches: AtomicU64::new(0),
            scrubs: AtomicU64::new(0),
            txns_per_entry: Histogram::new(exponential_buckets(1.0, 2.0, 10)),
            fsync_seconds: Histogram::new(FSYNC_SECONDS_BUCKETS),
        }
    }
}

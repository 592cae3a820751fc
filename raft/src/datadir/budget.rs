//! [`DiskBudget`] divides a file system among the parts of the store, and [`WritePacer`] limits the
//! writes to one that is nearly full.
//!
//! RocksDB frees space only by writing new files first, and writes files when it opens. So on a
//! small disk the parts together stay near a half of it.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{LOG_BYTES_DURING_SNAPSHOT_MAX, QUEUE_KIB_MAX, QUEUE_WAIT_MAX, TXN_BYTES_MAX};

const MIB: u64 = 1024 * 1024;
/// Transactions up to this size, such as those of leases, do not wait for larger ones.
const SMALL_TXN_BYTES_MAX: usize = 4096;
/// In each second, small and large transactions may each write this part of the free space.
const PACE_DIVISOR: u64 = 128;
const PACE_BYTES_PER_SECOND_MIN: u64 = 64 * 1024;
const PACE_BYTES_PER_SECOND_MAX: u64 = 2 * MIB;
/// With less free space, writes at full speed fill a disk before compactions can free any.
pub(crate) const PACED_FREE_BYTES_MAX: u64 = 512 * MIB;
/// As [`PACE_DIVISOR`], for such a disk that is not full yet.
const EARLY_PACE_DIVISOR: u64 = 48;
/// The writes of this time pass at once.
const PACE_BURST: Duration = Duration::from_secs(1);

/// The limits that follow from the size of the store's file system.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskBudget {
    total_bytes: u64,
}

impl DiskBudget {
    /// A size of 0 is unknown, and limits nothing.
    pub(crate) fn new(total_bytes: u64) -> DiskBudget {
        let total_bytes = if total_bytes == 0 {
            u64::MAX
        } else {
            total_bytes
        };
        DiskBudget { total_bytes }
    }

    /// The highest quota: between an eighth of a small disk and a quarter of a large one.
    pub(crate) fn state_bytes(self) -> u64 {
        (self.total_bytes / 4)
            .saturating_sub(32 * MIB)
            .max(self.total_bytes / 8)
    }

    /// A compaction interval ends early when so much was applied in it. The history holds two.
    pub(crate) fn compaction_interval_bytes(self) -> u64 {
        self.total_bytes / 16
    }

    /// The largest Raft log.
    pub(crate) fn log_bytes(self) -> u64 {
        self.total_bytes / 16
    }

    /// The largest Raft log while a snapshot is sent.
    pub(crate) fn log_bytes_during_snapshot(self) -> u64 {
        LOG_BYTES_DURING_SNAPSHOT_MAX.min(self.total_bytes / 8)
    }

    /// RocksDB's write-ahead log is cut at this size. Opening after a crash reads that much, and
    /// writes it to table files.
    pub(crate) fn wal_bytes(self) -> u64 {
        (self.total_bytes / 16).min(32 * MIB)
    }

    /// Files in level 0 that start a compaction. More of them mean fewer compactions, but more
    /// deleted rows on the disk, and more files for each read (past a Bloom filter).
    pub(crate) fn level_zero_files(self) -> i32 {
        (self.total_bytes / (96 * MIB)).clamp(3, 10) as i32
    }

    /// The size of the write queue, whose contents are written even if the disk is full by then.
    pub(crate) fn queue_kib(self) -> usize {
        let kib = usize::try_from(self.total_bytes / 32 / 1024).unwrap_or(usize::MAX);
        kib.clamp(TXN_BYTES_MAX / 1024, QUEUE_KIB_MAX)
    }
}

/// Slows writes down to a rate at which their space is reclaimed. Refusing growth is not enough: a
/// write that replaces a value also adds to the log and the history.
#[derive(Debug, Default)]
pub(crate) struct WritePacer {
    small_due: Option<Instant>,
    large_due: Option<Instant>,
}

impl WritePacer {
    /// How long a transaction has to wait; `None` if it is refused.
    pub(crate) fn admit(
        &mut self,
        bytes: usize,
        free_bytes: u64,
        is_full: bool,
        now: Instant,
    ) -> Option<Duration> {
        let due = if bytes <= SMALL_TXN_BYTES_MAX {
            &mut self.small_due
        } else {
            &mut self.large_due
        };
        let backlog = due.unwrap_or(now).saturating_duration_since(now);
        if backlog > QUEUE_WAIT_MAX {
            return None;
        }
        let rate = if is_full {
            (free_bytes / PACE_DIVISOR).clamp(PACE_BYTES_PER_SECOND_MIN, PACE_BYTES_PER_SECOND_MAX)
        } else {
            (free_bytes / EARLY_PACE_DIVISOR).max(PACE_BYTES_PER_SECOND_MIN)
        };
        *due = Some(now + backlog + Duration::from_micros(bytes as u64 * 1_000_000 / rate));
        Some(backlog.saturating_sub(PACE_BURST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LOG_BYTES_MAX;

    #[test]
    fn the_parts_leave_room_to_rewrite_the_state() {
        for total in [200, 260, 500, 1000, 4000, 100_000].map(|mib| mib * MIB) {
            let budget = DiskBudget::new(total);
            // Three column families have files of 4 MiB.
            let used = budget.state_bytes()
                + 2 * budget.compaction_interval_bytes()
                + budget.log_bytes().min(LOG_BYTES_MAX)
                + budget.wal_bytes()
                + budget.level_zero_files() as u64 * 3 * 4 * MIB;
            assert!(used + budget.state_bytes() < total / 8 * 7, "{total}");
        }
    }

    #[test]
    fn large_writes_wait_and_are_refused_while_small_ones_pass() {
        let mut pacer = WritePacer::default();
        let now = Instant::now();
        let mut wait_seconds =
            |bytes, at| pacer.admit(bytes, 64 * MIB, true, at).map(|d| d.as_secs());
        let waits = [1 << 20; 4].map(|bytes| wait_seconds(bytes, now));
        assert_eq!(waits, [Some(0), Some(1), Some(3), None]);
        assert_eq!(wait_seconds(600, now), Some(0));
        assert_eq!(wait_seconds(1 << 20, now + Duration::from_secs(6)), Some(0));
    }
}

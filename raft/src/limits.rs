//! The limits and timeouts of the store, and the check of a transaction against them.

use std::collections::HashSet;
use std::time::Duration;

pub use crate::types::PAGE_BYTES_MAX;
use crate::{Op, StoreError, Txn};

/// Bytes of a key.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Bytes of a value.
pub const VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Operations in a transaction.
pub const TXN_OPS_MAX: usize = 1024;
/// Preconditions in a transaction.
pub const TXN_PRECONDITIONS_MAX: usize = 1024;
/// Bytes of all keys and values in a transaction.
pub const TXN_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The longest time to live.
pub const TTL_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The highest value of [`StoreConfig::election_timeout_max`](crate::StoreConfig).
pub const ELECTION_TIMEOUT_LIMIT: Duration = Duration::from_secs(30);

/// Transactions in a Raft entry.
pub(crate) const BATCH_TXNS_MAX: usize = 512;
/// Bytes of the transactions in a Raft entry. A single transaction may be bigger.
pub(crate) const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Transactions that wait to be proposed. With more of them, writers wait for [`QUEUE_WAIT_MAX`].
pub(crate) const QUEUE_TXNS_MAX: usize = 4096;
/// KiB of transactions that are queued or being replicated. With more of them, writers wait too.
pub(crate) const QUEUE_KIB_MAX: usize = 64 * 1024;
/// How long a writer waits for the queue before it gets [`StoreError::Overloaded`].
pub(crate) const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Raft entries that are replicated concurrently. Meanwhile later transactions gather in the queue
/// and share the next entry.
pub(crate) const ENTRIES_IN_FLIGHT_MAX: usize = 2;
/// Writes that wait for the log thread. With more of them, Raft waits.
pub(crate) const LOG_QUEUE_MAX: usize = 64;
/// The log of a sole member is purged at this size.
pub(crate) const LOG_BYTES_SINGLE_MEMBER_MAX: u64 = 16 * 1024 * 1024;
/// The log is purged at this size, even if a member still needs it: that one gets a snapshot.
/// Opening a store reads at most about this much log.
pub(crate) const LOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The log is purged at this size while the disk is full.
pub(crate) const LOG_BYTES_ON_FULL_DISK_MAX: u64 = 8 * 1024 * 1024;
/// The log size limit while a snapshot is sent. It is higher because the receiver needs the entries
/// after the snapshot.
pub(crate) const LOG_BYTES_DURING_SNAPSHOT_MAX: u64 = 1024 * 1024 * 1024;
/// How long entries that all members have stay in the log.
pub(crate) const LOG_RETENTION_TIME: Duration = Duration::from_secs(5 * 60);
/// Entries that stay in the log when it is purged by age. Members that lag behind by fewer entries
/// never need a snapshot.
pub(crate) const LOG_ENTRIES_KEPT: u64 = 1024;
/// Entries that stay in the log when it is purged by size.
pub(crate) const LOG_ENTRIES_KEPT_MIN: u64 = 16;
/// A member that has been silent for longer does not keep the others from purging the log by age.
pub(crate) const LOG_RETENTION_SILENCE_MAX: Duration = Duration::from_secs(10);
/// The log is purged in extents (runs of entries) that are closed at about this size or age.
pub(crate) const LOG_EXTENT_BYTES: u64 = 4 * 1024 * 1024;
pub(crate) const LOG_EXTENT_AGE_MAX: Duration = Duration::from_secs(60);
/// Bytes of applied entries that are cached for other members.
pub(crate) const LOG_CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes of entries that are sent or applied at a time. A single entry may be bigger.
pub(crate) const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// How long the log is kept for a member that installs a received snapshot.
pub(crate) const SNAPSHOT_INSTALL_TIME_MAX: Duration = Duration::from_secs(30);
/// Bytes of a snapshot chunk.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 512 * 1024;
/// The rate at which a snapshot is sent. It leaves disk time for the log.
pub(crate) const SNAPSHOT_BYTES_PER_SECOND: u64 = 96 * 1024 * 1024;
/// Bytes of a received snapshot that are written before an fsync.
pub(crate) const SNAPSHOT_SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Files of a snapshot. RocksDB creates files of 64 MB.
pub(crate) const SNAPSHOT_FILES_MAX: usize = 65_536;
/// Bytes in one database batch while a long log is applied.
pub(crate) const APPLY_BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A larger batch is written and given to the observers on another thread than Raft's.
pub(crate) const APPLY_INLINE_BYTES_MAX: usize = 256 * 1024;
/// Linearizable reads that wait for the next read index. With more of them, readers wait.
pub(crate) const READS_WAITING_MAX: usize = 4096;
/// How long a write or read waits for a leader.
pub(crate) const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a request waits for a leader after an earlier one timed out: during a long outage
/// requests fail fast.
pub(crate) const LEADER_WAIT_DURING_OUTAGE_MAX: Duration = Duration::from_millis(500);
/// The time between two searches for the leader.
pub(crate) const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// How long a write may take after the queue. Afterwards its outcome is unknown.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader may take to confirm a read.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a member may take to write log entries and to confirm them.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long connecting to a member may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// The time between two attempts of Raft to reach a member.
pub(crate) const PEER_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// An idle connection is pinged after this time.
pub(crate) const PEER_PING_AFTER: Duration = Duration::from_millis(500);
/// How long the answer to a ping may take.
pub(crate) const PEER_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes of a message between members: the entries of an append, or a forwarded batch.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 48 * 1024 * 1024;
/// How long the answer to a ping may take on the connection of a snapshot, where the ping waits
/// behind a whole window of data.
pub(crate) const SNAPSHOT_PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the transfer of a snapshot may stand still. It has no limit as a whole.
pub(crate) const SNAPSHOT_STALL_MAX: Duration = Duration::from_mins(2);
/// How long the receiver of a whole snapshot may take to verify and install it.
pub(crate) const SNAPSHOT_RESPONSE_TIMEOUT: Duration = Duration::from_mins(30);
/// The maximum number of voters. More would make every write wait for more disks without benefit.
pub(crate) const VOTERS_MAX: usize = 5;
/// A learner that lags behind by at most this many entries may become a voter.
pub(crate) const PROMOTION_LAG_ENTRIES_MAX: u64 = 256;
/// The time between two checks of the members by the leader.
pub(crate) const MEMBERS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long an invited machine may take to join.
pub(crate) const INVITATION_TTL: Duration = Duration::from_secs(3600);
/// A member is unhealthy after this time without an answer.
pub(crate) const MEMBER_UNHEALTHY_AFTER: Duration = Duration::from_secs(2);
/// A caught-up learner replaces a voter after this time without an answer.
pub(crate) const VOTER_REPLACE_AFTER: Duration = Duration::from_secs(60);
/// How long committing a membership change may take.
pub(crate) const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two attempts of a member to announce its new address.
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two attempts to join a cluster.
pub(crate) const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader that stops tries to transfer the leadership.
pub(crate) const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Rows of history that are read for a page of changes.
pub(crate) const HISTORY_PAGE_ROWS_MAX: usize = 256;
/// Rows of history that one step of the garbage collection removes.
pub(crate) const GC_ROWS_MAX: usize = 512;
/// Keys that expire with one entry.
pub(crate) const EXPIRE_KEYS_MAX: u32 = 1024;
/// The shortest time between two entries that expire keys.
pub(crate) const EXPIRE_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// The bytes of the queue that a transaction occupies.
pub(crate) fn txn_bytes(txn: &Txn) -> usize {
    /// The overhead of an operation or precondition.
    const ITEM_BYTES: usize = 32;
    let ops: usize = txn
        .ops
        .iter()
        .map(|op| {
            ITEM_BYTES
                + match op {
                    Op::Put { key, value, .. } => key.len() + value.len(),
                    Op::Delete { key } => key.len(),
                }
        })
        .sum();
    let preconditions: usize = txn
        .preconditions
        .iter()
        .map(|condition| ITEM_BYTES + condition.key().len())
        .sum();
    ops + preconditions
}

/// Checks a transaction, and returns its bytes.
pub(crate) fn check_txn(txn: &Txn) -> Result<usize, StoreError> {
    if txn.ops.len() > TXN_OPS_MAX {
        return Err(StoreError::invalid(format!(
            "a transaction of {} operations: at most {TXN_OPS_MAX}",
            txn.ops.len()
        )));
    }
    if txn.preconditions.len() > TXN_PRECONDITIONS_MAX {
        return Err(StoreError::invalid(format!(
            "a transaction of {} preconditions: at most {TXN_PRECONDITIONS_MAX}",
            txn.preconditions.len()
        )));
    }
    for condition in &txn.preconditions {
        check_key(condition.key())?;
    }
    for op in &txn.ops {
        check_key(op.key())?;
        if let Op::Put { value, ttl, .. } = op {
            if value.len() > VALUE_BYTES_MAX {
                return Err(StoreError::invalid(format!(
                    "a value of {} bytes: at most {VALUE_BYTES_MAX}",
                    value.len()
                )));
            }
            if let Some(ttl) = ttl
                && *ttl > TTL_MAX
            {
                return Err(StoreError::invalid(format!(
                    "a time to live of {} s: at most {} s",
                    ttl.as_secs(),
                    TTL_MAX.as_secs()
                )));
            }
        }
    }
    if txn.ops.len() > 1 {
        let mut seen = HashSet::with_capacity(txn.ops.len());
        if let Some(op) = txn.ops.iter().find(|op| !seen.insert(op.key())) {
            return Err(StoreError::invalid(format!(
                "a transaction that writes the key {:?} twice",
                String::from_utf8_lossy(op.key())
            )));
        }
    }
    let bytes = txn_bytes(txn);
    if bytes > TXN_BYTES_MAX {
        return Err(StoreError::invalid(format!(
            "a transaction of {bytes} bytes: at most {TXN_BYTES_MAX}"
        )));
    }
    Ok(bytes)
}

fn check_key(key: &[u8]) -> Result<(), StoreError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(StoreError::invalid(format!(
            "a key of {} bytes: from 1 to {KEY_BYTES_MAX}",
            key.len()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(key: &'static str, value: usize) -> Op {
        Op::Put {
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from(vec![0; value]),
            ttl: None,
        }
    }

    fn txn(ops: Vec<Op>) -> Txn {
        Txn {
            preconditions: Vec::new(),
            ops,
        }
    }

    #[test]
    fn valid_transactions_are_accepted_and_measured() {
        assert_eq!(check_txn(&txn(vec![put("a", 10)])).unwrap(), 43);
        assert!(check_txn(&txn(vec![put("a", VALUE_BYTES_MAX)])).is_ok());
    }

    #[test]
    fn invalid_transactions_are_refused() {
        let many = (0..=TXN_OPS_MAX)
            .map(|n| Op::Delete {
                key: Bytes::from(n.to_string()),
            })
            .collect();
        for bad in [
            txn(vec![put("", 1)]),
            txn(vec![put("a", VALUE_BYTES_MAX + 1)]),
            txn(vec![put("a", 1), put("a", 2)]),
            txn(vec![put("a", VALUE_BYTES_MAX), put("b", VALUE_BYTES_MAX)]),
            txn(many),
            txn(vec![Op::Put {
                key: Bytes::from_static(b"a"),
                value: Bytes::new(),
                ttl: Some(TTL_MAX * 2),
            }]),
            txn(vec![Op::Delete {
                key: Bytes::from(vec![1; KEY_BYTES_MAX + 1]),
            }]),
        ] {
            let error = check_txn(&bad).expect_err("a limit is exceeded");
            assert!(matches!(error, StoreError::Invalid { .. }), "{error}");
        }
    }
}

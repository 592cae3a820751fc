//! The applied state in the database: reads current records, tracks revisions, and batches the
//! writes of applied transactions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::summary::StateSummary;
use super::{ColumnFamily, Db, DbView, ReadView, RowIterator, WriteBatch, keys};
use crate::codec;
use crate::consensus::type_config::{LogId, SnapshotMeta, StoredMembership};
use crate::error::corruption_error;
use crate::limits::{APPLY_BATCH_BYTES_MAX, EXPIRE_KEYS_MAX};
use crate::storage::record::Record;
use crate::transaction::{Effect, StateView};
use crate::{Revision, StoreError};

/// The applied log position, with the values that every replica derives from the same entries. It
/// is written in the same batch as the state, encoded by `codec`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct AppliedState {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) progress: StoreProgress,
}

impl AppliedState {
    /// The applied position as openraft's snapshot metadata.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.membership.clone(),
        }
    }
}

/// The store's revisions and clock.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StoreProgress {
    /// The newest revision.
    pub(crate) revision: Revision,
    /// The newest compacted revision.
    pub(crate) compacted: Revision,
    /// The latest timestamp of an applied entry. It never decreases.
    pub(crate) time_ms: u64,
}

/// One change in the history. Its values are in other column families.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeRow {
    pub(crate) key: Bytes,
    /// Whether the key holds a value after the change.
    pub(crate) put: bool,
}

/// The state's database, with frequently read revisions cached in memory.
pub(crate) struct StoredState {
    pub(crate) db: Arc<Db>,
    /// The newest compacted revision, as the last applied entry left it.
    compacted_revision: AtomicU64,
    /// History is removed from the database up to this revision.
    garbage_collected_revision: AtomicU64,
    /// Held while history is removed, and while the database is replaced.
    pub(super) gc_lock: Mutex<()>,
}

impl StoredState {
    pub(crate) fn new(db: Arc<Db>, compacted: Revision) -> Result<StoredState, StoreError> {
        let collected: Option<Revision> = db
            .get_meta(keys::META_GARBAGE_COLLECTED_REVISION)
            .map_err(|error| {
                StoreError::storage("reading the garbage-collected revision", error)
            })?;
        Ok(StoredState {
            db,
            compacted_revision: AtomicU64::new(compacted.0),
            garbage_collected_revision: AtomicU64::new(collected.unwrap_or_default().0),
            gc_lock: Mutex::new(()),
        })
    }

    /// Replaces the database by another one with these revisions. Only
    /// [`StoredState::collect_garbage`] may write meanwhile.
    pub(crate) fn replace(&self, other: Db, compacted: Revision, collected: Revision) {
        let _collecting = self.gc_lock.lock();
        self.set_compacted_revision(compacted);
        self.set_garbage_collected_revision(collected);
        self.db.replace(other);
    }

    pub(crate) fn compacted_revision(&self) -> Revision {
        Revision(self.compacted_revision.load(Ordering::Acquire))
    }

    /// Publishes a compaction. From then on its history may be removed.
    pub(crate) fn set_compacted_revision(&self, compacted: Revision) {
        self.compacted_revision
            .store(compacted.0, Ordering::Release);
    }

    pub(crate) fn garbage_collected_revision(&self) -> Revision {
        Revision(self.garbage_collected_revision.load(Ordering::Acquire))
    }

    pub(super) fn set_garbage_collected_revision(&self, collected: Revision) {
        self.garbage_collected_revision
            .store(collected.0, Ordering::Release);
    }

    /// The current record of a key: one point lookup.
    pub(crate) fn current_record(&self, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.db
            .get(ColumnFamily::Current, key, decode_record)
            .map_err(|error| StoreError::storage("reading a key", error))?
            .transpose()
    }

    /// The earliest end of a time to live, if any key has one.
    pub(crate) fn earliest_expiry_ms(&self) -> Result<Option<u64>, StoreError> {
        Ok(self
            .expired_keys(u64::MAX, 1)?
            .first()
            .map(|(deadline, _)| *deadline))
    }

    /// How many keys one entry may expire at `now_ms`. All their values are in memory meanwhile.
    pub(crate) fn expiry_batch_len(&self, now_ms: u64) -> Result<u32, StoreError> {
        let mut bytes = 0;
        for (count, (_, key)) in (1..).zip(self.expired_keys(now_ms, EXPIRE_KEYS_MAX as usize)?) {
            let length = self.db.get(ColumnFamily::Current, &key, <[u8]>::len);
            let length = length.map_err(|error| StoreError::storage("reading a key", error))?;
            bytes += length.unwrap_or(0);
            if bytes >= APPLY_BATCH_BYTES_MAX {
                return Ok(count);
            }
        }
        Ok(EXPIRE_KEYS_MAX)
    }

    /// The keys whose time to live ends at `now_ms` or before, earliest first, as
    /// `(expiry time in milliseconds, key)`.
    pub(crate) fn expired_keys(
        &self,
        now_ms: u64,
        keys_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        // Pinning keeps this database open for the iterator, even if it is replaced meanwhile. The
        // rows have no upper bound.
        let db = self.db.pin_current_database();
        let mut rows = db.rows(ColumnFamily::Ttl, None);
        rows.seek_to_first();
        let mut expired = Vec::new();
        while let Some(row) = rows.key().filter(|_| expired.len() < keys_max) {
            let (deadline_ms, key) = keys::split_ttl(row)
                .ok_or_else(|| corruption_error("a deadline", &"it is too short"))?;
            if deadline_ms > now_ms {
                break;
            }
            expired.push((deadline_ms, Bytes::copy_from_slice(key)));
            rows.next();
        }
        rows.status()
            .map_err(|error| StoreError::storage("reading deadlines", error))?;
        Ok(expired)
    }
}

pub(crate) fn decode_record(bytes: &[u8]) -> Result<Record, StoreError> {
    codec::decode(bytes).map_err(|error| corruption_error("a record", &error))
}

/// The revisions and the clock of the state in a view.
pub(super) fn read_progress(view: &DbView<'_>) -> Result<StoreProgress, StoreError> {
    let decode = codec::decode::<AppliedState>;
    let applied = view
        .get(ColumnFamily::Meta, keys::META_APPLIED, decode)
        .map_err(|error| StoreError::storage("reading the revision", error))?
        .transpose()
        .map_err(|error| corruption_error("the applied state", &error))?;
    Ok(applied.unwrap_or_default().progress)
}

/// Effects of transactions that are not written yet.
pub(crate) struct PendingWrites {
    batch: WriteBatch,
    /// Every key that was read or written since the last write, with its current record. Its order
    /// never matters.
    records: HashMap<Bytes, Option<Record>>,
    /// The buffer that all encodings share.
    scratch: Vec<u8>,
    /// The earliest expiry time of the keys in the batch.
    earliest_expiry_ms: Option<u64>,
    /// The summary of the state with these writes.
    summary: StateSummary,
}

/// The state with the pending writes applied.
pub(crate) struct PendingView<'a> {
    state: &'a StoredState,
    pending: &'a mut PendingWrites,
}

impl StateView for PendingView<'_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, StoreError> {
        if let Some(record) = self.pending.records.get(key) {
            return Ok(record.clone());
        }
        let record = self.state.current_record(key)?;
        self.pending.records.insert(key.clone(), record.clone());
        Ok(record)
    }
}

impl PendingWrites {
    /// No writes yet, for the state that has this summary.
    pub(crate) fn new(state: &StoredState, summary: StateSummary) -> PendingWrites {
        PendingWrites {
            summary,
            batch: state.db.batch(),
            records: HashMap::new(),
            scratch: Vec::new(),
            earliest_expiry_ms: None,
        }
    }

    pub(crate) fn view<'a>(&'a mut self, state: &'a StoredState) -> PendingView<'a> {
        PendingView {
            state,
            pending: self,
        }
    }

    pub(crate) fn summary(&self) -> StateSummary {
        self.summary
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batch.bytes()
    }

    /// Adds the effects of one transaction.
    pub(crate) fn add(&mut self, revision: Revision, effects: Vec<Effect>) {
        for (position, effect) in effects.into_iter().enumerate() {
            let Effect { key, old, new } = effect;
            if let Some(old) = &old {
                self.encode_to_scratch(old);
                self.summary.remove(&key, &self.scratch);
                // `Undo` keeps the previous record of a key under the revision that overwrote it,
                // for reads of the history.
                let undo = keys::undo(&key, revision);
                self.batch.put(ColumnFamily::Undo, undo, &self.scratch);
                if old.expires_at_ms != 0 {
                    self.batch
                        .delete(ColumnFamily::Ttl, keys::ttl(old.expires_at_ms, &key));
                }
            }
            match &new {
                Some(new) => {
                    self.encode_to_scratch(new);
                    self.summary.add(&key, &self.scratch);
                    self.batch.put(ColumnFamily::Current, &key, &self.scratch);
                    if new.expires_at_ms != 0 {
                        self.batch
                            .put(ColumnFamily::Ttl, keys::ttl(new.expires_at_ms, &key), b"");
                        let first = self.earliest_expiry_ms.unwrap_or(u64::MAX);
                        self.earliest_expiry_ms = Some(first.min(new.expires_at_ms));
                    }
                }
                None => self.batch.delete(ColumnFamily::Current, &key),
            }
            let change = ChangeRow {
                key: key.clone(),
                put: new.is_some(),
            };
            let position = u32::try_from(position).expect("a transaction has few operations");
            self.encode_to_scratch(&change);
            self.batch.put(
                ColumnFamily::Changes,
                keys::change(revision, position),
                &self.scratch,
            );
            self.records.insert(key, new);
        }
    }

    /// Takes all effects, as a batch that also has the new applied position, with the earliest
    /// expiry time among them. The batch must be written before the state is read again.
    pub(crate) fn take(
        &mut self,
        state: &StoredState,
        applied: &AppliedState,
    ) -> (WriteBatch, Option<u64>) {
        self.encode_to_scratch(&(applied.progress.revision, self.summary));
        self.batch
            .put(ColumnFamily::Meta, keys::META_SUMMARY, &self.scratch);
        self.encode_to_scratch(applied);
        self.batch
            .put(ColumnFamily::Meta, keys::META_APPLIED, &self.scratch);
        self.records.clear();
        let batch = std::mem::replace(&mut self.batch, state.db.batch());
        (batch, self.earliest_expiry_ms.take())
    }

    fn encode_to_scratch(&mut self, value: &impl Serialize) {
        self.scratch.clear();
        codec::encode_into(&mut self.scratch, value);
    }
}

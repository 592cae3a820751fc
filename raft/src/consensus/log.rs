//! The Raft log in the database, with a cache of its newest entries.
//!
//! Appended entries are readable from the cache immediately. They stay cached until they are
//! durable and applied, so that applying does not read them from the database. In a cluster with
//! several members more entries stay cached, for replication.
//!
//! Each member purges its own log, by size and by age ([`Retention`]), in *extents*: runs of
//! consecutive entries.

mod extents;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::extents::Extents;
pub(crate) use self::extents::Retention;
use super::findings::LogEnd;
use super::log_thread::{Completion, LogJob, LogOperation, LogSync, LogThread};
use super::store_core::StoreCore;
use crate::codec;
use crate::consensus::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::limits::{APPEND_BYTES_MAX, LOG_CACHE_BYTES_MAX, LOG_EXTENT_BYTES};
use crate::platform;
use crate::snapshot::ReceivedSnapshot;
use crate::storage::state::AppliedState;
use crate::storage::{ColumnFamily, Db, RowIterator, WriteBatch, keys};

/// The log. Clones are the same log.
#[derive(Clone)]
pub(crate) struct RaftLog(Arc<LogInner>);

struct LogInner {
    core: Arc<StoreCore>,
    thread: LogThread,
    index: Mutex<LogIndex>,
    /// Entries up to this index are in the database.
    durable_index: Arc<AtomicU64>,
    /// Notified when a snapshot was installed, or failed to be.
    snapshot_installed: Notify,
}

/// The in-memory metadata of the log.
struct LogIndex {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    /// The last entry whose effects are in the state.
    applied_index: u64,
    cache: EntryCache,
    extents: Extents,
    /// The log is considered for purging when it has become bigger than this.
    purge_check_bytes: u64,
    /// Whether installing a snapshot has failed.
    snapshot_install_failed: bool,
}

/// The newest entries, without gaps, up to the last. Each is paired with its encoded size in bytes.
#[derive(Default)]
struct EntryCache {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl EntryCache {
    fn push(&mut self, entry: Entry, bytes: usize) {
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
    }

    fn first_index(&self) -> Option<u64> {
        Some(self.entries.front()?.0.log_id.index)
    }

    /// Evicts entries up to an index, until the remaining entries take at most `bytes_kept`.
    fn evict_upto(&mut self, index: u64, bytes_kept: usize) {
        while self.bytes > bytes_kept && self.first_index().is_some_and(|first| first <= index) {
            if let Some((_, bytes)) = self.entries.pop_front() {
                self.bytes -= bytes;
            }
        }
    }

    fn truncate(&mut self, first_removed: u64) {
        while self
            .entries
            .back()
            .is_some_and(|(entry, _)| entry.log_id.index >= first_removed)
        {
            if let Some((_, bytes)) = self.entries.pop_back() {
                self.bytes -= bytes;
            }
        }
    }

    /// Returns the entries `start..end`, up to about `bytes_max`. `start` must be in the cache.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> Vec<Entry> {
        let first = self.first_index().unwrap_or(u64::MAX);
        let skip = usize::try_from(start.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut bytes_read = 0;
        self.entries
            .iter()
            .skip(skip)
            .take_while(|(entry, bytes)| {
                let fits = bytes_read < bytes_max && entry.log_id.index < end;
                bytes_read += bytes;
                fits
            })
            .map(|(entry, _)| entry.clone())
            .collect()
    }
}

impl RaftLog {
    /// Opens the log in the database, and checks that it has no gap.
    pub(crate) fn open(core: Arc<StoreCore>, fsync: bool) -> io::Result<RaftLog> {
        let db = &core.state.db;
        let purged: Option<LogId> = db.get_meta(keys::META_PURGED)?;
        let vote: Option<Vote> = db.get_meta(keys::META_VOTE)?;
        let extents = scan_entries(db, purged.as_ref())?;
        let last = extents.last().or(purged);
        let thread = LogThread::start(Arc::clone(&core), fsync)?;
        Ok(RaftLog(Arc::new(LogInner {
            core,
            thread,
            index: Mutex::new(LogIndex {
                purged,
                last,
                vote,
                applied_index: 0,
                cache: EntryCache::default(),
                extents,
                purge_check_bytes: 0,
                snapshot_install_failed: false,
            }),
            durable_index: Arc::new(AtomicU64::new(last.map_or(0, |last| last.index))),
            snapshot_installed: Notify::new(),
        })))
    }

    /// The last entry and the term of the vote.
    pub(crate) fn end(&self) -> LogEnd {
        let state = self.0.index.lock();
        LogEnd {
            term: state.vote.map_or(0, |vote| vote.leader_id.term),
            last: state.last,
        }
    }

    /// Syncs the number of synced writes shortly after it has changed. Runs until dropped.
    pub(super) async fn persist_sync_count(&self) {
        self.0.thread.persist_sync_count().await;
    }

    /// How many entries the log has.
    pub(crate) fn len(&self) -> u64 {
        let state = self.0.index.lock();
        let last = state.last.map_or(0, |id| id.index + 1);
        let first = state.purged.map_or(0, |id| id.index + 1);
        last.saturating_sub(first)
    }

    /// Records that entries are applied, and evicts cached entries that are no longer needed;
    /// `has_other_members` says whether other members may need them. Returns true if the log
    /// exceeds `bytes_max` and should be considered for purging.
    pub(crate) fn set_applied(&self, index: u64, has_other_members: bool, bytes_max: u64) -> bool {
        let mut state = self.0.index.lock();
        state.applied_index = state.applied_index.max(index);
        let bytes_kept = if has_other_members {
            LOG_CACHE_BYTES_MAX
        } else {
            0
        };
        // With other members an entry can be committed before it is written here.
        let durable = self.0.durable_index.load(Ordering::Acquire);
        state.cache.evict_upto(index.min(durable), bytes_kept);
        let bytes = state.extents.bytes();
        let purge = bytes > bytes_max.max(state.purge_check_bytes);
        if purge {
            state.purge_check_bytes =
                bytes + platform::byte_limit_scaled_in_simulation(LOG_EXTENT_BYTES);
        }
        purge
    }

    /// The entry up to which the log may be purged now, if any.
    pub(crate) fn purge_point(&self, mut retention: Retention) -> Option<LogId> {
        let mut state = self.0.index.lock();
        retention.applied_index = retention.applied_index.min(state.applied_index);
        let upto = state.extents.purge_point(&retention, Instant::now());
        state.purge_check_bytes =
            state.extents.bytes() + platform::byte_limit_scaled_in_simulation(LOG_EXTENT_BYTES);
        upto
    }

    /// How long until a part of the log is old enough to be purged.
    pub(crate) fn next_purge_in(&self) -> Option<Duration> {
        self.0.index.lock().extents.next_purge_in(Instant::now())
    }

    /// Replaces the state by a received one, between two writes of the log.
    pub(crate) async fn install_snapshot(
        &self,
        received: ReceivedSnapshot,
    ) -> io::Result<AppliedState> {
        let last = received.last();
        let (applied, outcome) = oneshot::channel();
        let core = Arc::clone(&self.0.core);
        let install = move || {
            let installed = received.install(&core.state)?;
            // The receiver may have been dropped with the store.
            drop(applied.send(installed));
            Ok(())
        };
        let work = LogOperation::Exclusive(Box::new(install));
        let installed = match self.run_on_log_thread(work).await {
            Ok(()) => outcome.await.map_err(io::Error::other),
            Err(error) => Err(error),
        };
        {
            let mut state = self.0.index.lock();
            match &installed {
                Ok(_) => state.set_purged(last),
                Err(_) => state.snapshot_install_failed = true,
            }
            self.0.durable_index.fetch_max(last.index, Ordering::AcqRel);
        }
        self.0.snapshot_installed.notify_waiters();
        installed
    }

    /// Returns when the log reaches `index`. Raft may append after a snapshot that is still being
    /// installed.
    async fn wait_contiguous(&self, index: u64) -> io::Result<()> {
        loop {
            let installed = self.0.snapshot_installed.notified();
            {
                let state = self.0.index.lock();
                if state.snapshot_install_failed {
                    return Err(io::Error::other("a snapshot could not be installed"));
                }
                if state.last.map_or(0, |last| last.index + 1) >= index {
                    return Ok(());
                }
            }
            installed.await;
        }
    }

    /// Queues a write on the log thread and waits for its completion.
    async fn write(
        &self,
        sync: LogSync,
        add: impl FnOnce(&mut WriteBatch) + Send + 'static,
    ) -> io::Result<()> {
        self.run_on_log_thread(LogOperation::Write {
            add: Box::new(add),
            sync,
        })
        .await
    }

    async fn run_on_log_thread(&self, work: LogOperation) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        self.0.thread.send(LogJob {
            operation: work,
            completion: Completion::Caller(done),
        })?;
        written
            .await
            .map_err(|_| io::Error::other("the log thread has ended"))?
    }

    /// Returns the entries `start..end` that the log has: at least one, and up to about
    /// `bytes_max`.
    fn entries(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut start = start;
        loop {
            let stored_end = {
                let state = self.0.index.lock();
                let first = state.cache.first_index().unwrap_or(u64::MAX);
                if start >= first {
                    return Ok(state.cache.read(start, end, bytes_max));
                }
                end.min(first)
            };
            let (mut entries, bytes) = self.read_from_db(start, stored_end, bytes_max)?;
            if bytes >= bytes_max || stored_end >= end {
                return Ok(entries);
            }
            if entries.is_empty() {
                // These entries are purged.
                start = stored_end;
                continue;
            }
            let state = self.0.index.lock();
            // The next entries may have been evicted meanwhile. Then the next call reads them.
            if state.cache.first_index() == Some(stored_end) {
                entries.append(&mut state.cache.read(stored_end, end, bytes_max - bytes));
            }
            return Ok(entries);
        }
    }

    /// Reads the entries `start..end` from the database, and returns them with their size in bytes.
    fn read_from_db(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<(Vec<Entry>, usize)> {
        let db = self.0.core.state.db.pin_current_database();
        let mut rows = db.rows(ColumnFamily::Log, Some(keys::log(end).to_vec()));
        rows.seek(keys::log(start));
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(value) = rows.value().filter(|_| bytes < bytes_max) {
            bytes += value.len();
            entries.push(codec::decode(value).map_err(invalid_data)?);
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        Ok((entries, bytes))
    }
}

impl LogIndex {
    /// Records that the entries up to `purged` are removed.
    fn set_purged(&mut self, purged: LogId) {
        self.cache.evict_upto(purged.index, 0);
        self.extents.purge(purged.index);
        if self.purged.is_none_or(|before| before.index < purged.index) {
            self.purged = Some(purged);
        }
        if self.last.is_none_or(|last| last.index < purged.index) {
            self.last = Some(purged);
        }
    }
}

/// Scans the log. A missing entry between the first and the last is an error.
fn scan_entries(db: &Db, purged: Option<&LogId>) -> io::Result<Extents> {
    let mut expected = purged.map_or(0, |id| id.index + 1);
    let now = Instant::now();
    let mut extents = Extents::default();
    let db = db.pin_current_database();
    let mut rows = db.rows(ColumnFamily::Log, None);
    // Purged entries may still exist if the database has not compacted them.
    rows.seek(keys::log(expected));
    let (mut entries, mut bytes) = (0, 0);
    let mut last: Option<Vec<u8>> = None;
    while let Some((key, value)) = rows.item() {
        let index = keys::log_index(key)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a log key is malformed"))?;
        if index != expected {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the log lacks entry {expected}: the next one is {index}"),
            ));
        }
        expected += 1;
        entries += 1;
        bytes += value.len() as u64;
        // An extent is a run of entries that is purged as a unit. Only its last entry is decoded.
        if bytes >= platform::byte_limit_scaled_in_simulation(LOG_EXTENT_BYTES) {
            let entry: Entry = codec::decode(value).map_err(invalid_data)?;
            extents.push_existing(entry.log_id, entries, bytes, now);
            (entries, bytes) = (0, 0);
        }
        let last = last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(value);
        rows.next();
    }
    rows.status().map_err(io::Error::other)?;
    if let Some(last) = last.filter(|_| entries > 0) {
        let entry: Entry = codec::decode(&last).map_err(invalid_data)?;
        extents.push_existing(entry.log_id, entries, bytes, now);
    }
    Ok(extents)
}

fn invalid_data(error: codec::CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The first index of a range, and the one after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut start, end) = bounds(&range);
        let mut entries = Vec::new();
        while start < end {
            let mut more = self.entries(start, end, usize::MAX)?;
            let Some(last) = more.last() else {
                break;
            };
            start = last.log_id.index + 1;
            entries.append(&mut more);
        }
        Ok(entries)
    }

    /// The entries of one append to another member.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(start, end, APPEND_BYTES_MAX)
    }

    /// Streams the entries to apply in chunks, so that a long log need not fit into memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        stream::try_unfold((self.clone(), start), move |(log, start)| async move {
            if start >= end {
                return Ok(None);
            }
            let entries = log.entries(start, end, APPEND_BYTES_MAX)?;
            let Some(last) = entries.last() else {
                return Ok(None);
            };
            let next = last.log_id.index + 1;
            let entries = stream::iter(entries.into_iter().map(Ok::<_, io::Error>));
            Ok::<_, io::Error>(Some((entries, (log, next))))
        })
        .try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.index.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.0.index.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let row = codec::encode(vote);
        self.0.core.timing.begin_saving_vote();
        self.write(LogSync::Required, move |batch| {
            batch.put(ColumnFamily::Meta, keys::META_VOTE, row);
        })
        .await?;
        self.0.core.timing.end_saving_vote();
        self.0.index.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let upto = last.log_id.index;
        self.wait_contiguous(first.log_id.index).await?;
        let mut rows = Vec::with_capacity(entries.len());
        {
            let mut state = self.0.index.lock();
            let now = Instant::now();
            for entry in entries {
                let row = codec::encode(&entry);
                let id = entry.log_id;
                state.last = Some(id);
                state.extents.append(id, row.len() as u64, now);
                state.cache.push(entry, row.len());
                rows.push((id.index, row));
            }
        }
        self.0.thread.send(LogJob {
            operation: LogOperation::Write {
                add: Box::new(move |batch| {
                    for (index, row) in rows {
                        batch.put(ColumnFamily::Log, keys::log(index), row);
                    }
                }),
                sync: LogSync::Required,
            },
            completion: Completion::Appended {
                callback,
                last_index: upto,
                durable_index: Arc::clone(&self.0.durable_index),
            },
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let first_removed = last.map_or(0, |id| id.index + 1);
        {
            let mut state = self.0.index.lock();
            state.cache.truncate(first_removed);
            state.extents.truncate_after(last);
            state.last = last;
        }
        self.write(LogSync::Required, move |batch| {
            batch.delete_range(
                ColumnFamily::Log,
                keys::log(first_removed),
                keys::log(u64::MAX),
            );
        })
        .await?;
        // The entries that will replace the truncated ones are not durable yet.
        let kept = last.map_or(0, |last| last.index);
        self.0.durable_index.fetch_min(kept, Ordering::AcqRel);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        fail_point!("purge-before-write");
        self.0.index.lock().set_purged(upto);
        // If a crash loses this write, the entries are purged again later.
        self.write(LogSync::NotRequired, move |batch| {
            batch.delete_range(ColumnFamily::Log, keys::log(0), keys::log(upto.index + 1));
            batch.put(ColumnFamily::Meta, keys::META_PURGED, codec::encode(&upto));
        })
        .await
    }
}

//! A store in memory, for tests of programs that use a store. The conformance checks compare it
//! with the replicated store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::watch;

use crate::limits::{self, HISTORY_PAGE_ROWS_MAX};
use crate::observers::{History, Observer, ObserverRegistration, Observers, ScanCallback};
use crate::platform::now_ms;
use crate::storage::record::Record;
use crate::transaction::{self, Effect, StateView, evaluate};
use crate::{
    ChangePage, KeyValue, Leadership, Range, RangePage, Revision, Store, StoreChange, StoreError,
    StoreMetrics, Txn, TxnOutcome,
};

/// Creates an empty store in memory.
pub fn memory() -> MemoryStore {
    let inner = Arc::new(MemoryInner::default());
    let thread = std::thread::Builder::new()
        .name("memory-expiry".to_owned())
        .spawn({
            let inner = Arc::clone(&inner);
            move || inner.expire_until_closed()
        })
        .expect("the system can start threads");
    MemoryStore {
        inner,
        expiry_thread: Mutex::new(Some(thread)),
        leadership: watch::Sender::new(Leadership {
            term: 1,
            leader: Some(1),
            is_leader: true,
        }),
    }
}

/// A [`Store`] in memory.
pub struct MemoryStore {
    inner: Arc<MemoryInner>,
    expiry_thread: Mutex<Option<JoinHandle<()>>>,
    /// This store always leads.
    leadership: watch::Sender<Leadership>,
}

#[derive(Default)]
struct MemoryInner {
    /// Locked during a write, so that changes are published in revision order.
    writer: Mutex<WriterState>,
    state: RwLock<MemoryState>,
    observers: Arc<Observers>,
    txns_total: AtomicU64,
    expired_total: AtomicU64,
    wake_expiry_thread: Condvar,
}

#[derive(Default)]
struct WriterState {
    closed: bool,
}

#[derive(Default)]
struct MemoryState {
    revision: Revision,
    compacted: Revision,
    /// The versions of each key, oldest first; `None` is a deletion.
    keys: BTreeMap<Bytes, Vec<(Revision, Option<Record>)>>,
    changes: BTreeMap<Revision, Vec<Arc<StoreChange>>>,
    expiry_index: BTreeSet<(u64, Bytes)>,
}

impl StateView for &MemoryState {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, StoreError> {
        Ok(self.record_at(key, self.revision))
    }
}

impl MemoryState {
    fn record_at(&self, key: &[u8], at: Revision) -> Option<Record> {
        version_at(self.keys.get(key)?, at)
    }

    fn readable_revision(&self, at: Option<Revision>) -> Result<Revision, StoreError> {
        let at = at.unwrap_or(self.revision);
        StoreError::check_readable(at, self.revision, self.compacted)?;
        Ok(at)
    }

    fn records<'a>(
        &'a self,
        range: &'a Range,
        at: Revision,
    ) -> impl Iterator<Item = KeyValue> + 'a {
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let keys = (!range.is_empty()).then(|| {
            self.keys
                .range::<Bytes, _>((Bound::Included(&range.start), end))
        });
        keys.into_iter()
            .flatten()
            .filter_map(move |(key, versions)| {
                version_at(versions, at).map(|record| record.into_key_value(key.clone()))
            })
    }

    fn write(&mut self, effects: Vec<Effect>) -> Vec<Arc<StoreChange>> {
        if effects.is_empty() {
            return Vec::new();
        }
        let revision = self.revision.next();
        self.revision = revision;
        let changes: Vec<Arc<StoreChange>> = effects
            .iter()
            .map(|effect| Arc::new(effect.to_change(revision)))
            .collect();
        for effect in effects {
            if let Some(old) = effect.old.filter(|old| old.expires_at_ms != 0) {
                self.expiry_index
                    .remove(&(old.expires_at_ms, effect.key.clone()));
            }
            if let Some(new) = effect.new.as_ref().filter(|new| new.expires_at_ms != 0) {
                self.expiry_index
                    .insert((new.expires_at_ms, effect.key.clone()));
            }
            self.keys
                .entry(effect.key)
                .or_default()
                .push((revision, effect.new));
        }
        self.changes.insert(revision, changes.clone());
        changes
    }

    fn compact(&mut self, to: Revision) {
        self.compacted = to;
        self.changes = self.changes.split_off(&to.next());
        self.keys.retain(|_, versions| {
            let kept_from = versions.partition_point(|(revision, _)| *revision <= to);
            // The newest version up to `to` is the state at `to`. If that is a deletion, nothing
            // has to be kept.
            let newest = kept_from.saturating_sub(1);
            let first = if versions
                .get(newest)
                .is_some_and(|(_, record)| record.is_none())
            {
                kept_from
            } else {
                newest
            };
            versions.drain(..first);
            !versions.is_empty()
        });
    }
}

fn version_at(versions: &[(Revision, Option<Record>)], at: Revision) -> Option<Record> {
    let upto = versions.partition_point(|(revision, _)| *revision <= at);
    versions.get(upto.checked_sub(1)?)?.1.clone()
}

impl MemoryInner {
    fn expire_until_closed(&self) {
        let mut writer = self.writer.lock();
        while !writer.closed {
            let now_ms = now_ms();
            let first = self.state.read().expiry_index.first().cloned();
            match first {
                Some((at_ms, key)) if at_ms <= now_ms => {
                    let mut state = self.state.write();
                    let effect = transaction::expire(&mut &*state, &key, now_ms)
                        .expect("reading memory does not fail");
                    let changes = state.write(effect.into_iter().collect());
                    let revision = state.revision;
                    drop(state);
                    self.expired_total.fetch_add(1, Ordering::Relaxed);
                    self.observers.publish(&changes, revision);
                }
                Some((at_ms, _)) => {
                    let wait = Duration::from_millis(at_ms - now_ms);
                    self.wake_expiry_thread.wait_for(&mut writer, wait);
                }
                None => self.wake_expiry_thread.wait(&mut writer),
            }
        }
    }
}

impl History for MemoryInner {
    fn scan(&self, range: &Range, scan: &mut ScanCallback<'_>) -> Result<(), StoreError> {
        let state = self.state.read();
        let kvs = state.records(range, state.revision);
        // The callback takes the state as a list of parts, which it may read in parallel. This
        // store passes a single part.
        scan(vec![Box::new(kvs)], state.revision);
        Ok(())
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
        rows_max: usize,
    ) -> Result<ChangePage, StoreError> {
        let state = self.state.read();
        if from <= state.compacted {
            return Err(StoreError::Compacted {
                requested: from,
                compacted: state.compacted,
            });
        }
        state.readable_revision(Some(to))?;
        let mut changes = Vec::new();
        let mut next = from;
        let mut rows = 0;
        for (revision, txn) in state.changes.range(from..=to) {
            changes.extend(
                txn.iter()
                    .filter(|change| range.contains(&change.key))
                    .cloned(),
            );
            next = revision.next();
            rows += txn.len();
            if rows >= rows_max {
                return Ok(ChangePage { changes, next });
            }
        }
        Ok(ChangePage {
            changes,
            next: next.max(to.next()),
        })
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        limits::check_txn(&txn)?;
        let writer = self.inner.writer.lock();
        if writer.closed {
            return Err(StoreError::Closed);
        }
        self.inner.txns_total.fetch_add(1, Ordering::Relaxed);
        let mut state = self.inner.state.write();
        let (outcome, effects) = evaluate(&mut &*state, &txn, state.revision, now_ms())?;
        let changes = state.write(effects);
        let revision = state.revision;
        drop(state);
        self.inner.observers.publish(&changes, revision);
        self.inner.wake_expiry_thread.notify_one();
        Ok(outcome)
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        if self.inner.writer.lock().closed {
            return Err(StoreError::Closed);
        }
        Ok(self.applied_revision())
    }

    fn applied_revision(&self) -> Revision {
        self.inner.observers.published_revision()
    }

    fn compacted_revision(&self) -> Revision {
        self.inner.state.read().compacted
    }

    fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        let state = self.inner.state.read();
        let at = state.readable_revision(at)?;
        Ok(transaction::key_value(key, state.record_at(key, at)))
    }

    fn range(
        &self,
        range: Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        let state = self.inner.state.read();
        let revision = state.readable_revision(at)?;
        let mut page = RangePage::new(revision);
        let _ = (state.records(&range, revision)).try_for_each(page.filler(limit));
        Ok(page)
    }

    fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError> {
        let state = self.inner.state.read();
        Ok(state.records(range, state.readable_revision(at)?).count() as u64)
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
    ) -> Result<ChangePage, StoreError> {
        History::changes(self.inner.as_ref(), range, from, to, HISTORY_PAGE_ROWS_MAX)
    }

    fn observe(
        &self,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError> {
        let history = self.inner.as_ref();
        self.inner.observers.register(history, range, observer)
    }

    async fn compact(&self, to: Revision) -> Result<(), StoreError> {
        let writer = self.inner.writer.lock();
        if writer.closed {
            return Err(StoreError::Closed);
        }
        let mut state = self.inner.state.write();
        if to > state.revision {
            return Err(StoreError::FutureRevision {
                requested: to,
                current: state.revision,
            });
        }
        if to > state.compacted {
            state.compact(to);
        }
        Ok(())
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn metrics(&self) -> StoreMetrics {
        StoreMetrics {
            applied_revision: self.applied_revision().0,
            compacted_revision: self.compacted_revision().0,
            txns_total: self.inner.txns_total.load(Ordering::Relaxed),
            expired_total: self.inner.expired_total.load(Ordering::Relaxed),
            ..StoreMetrics::default()
        }
    }

    async fn shutdown(&self) {
        self.close();
    }
}

impl MemoryStore {
    fn close(&self) {
        self.inner.writer.lock().closed = true;
        self.inner.observers.close();
        self.inner.wake_expiry_thread.notify_all();
        let thread = self.expiry_thread.lock().take();
        if let Some(thread) = thread
            && let Err(panic) = thread.join()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        self.inner.writer.lock().closed = true;
        self.inner.observers.close();
        self.inner.wake_expiry_thread.notify_all();
    }
}

//! The history: the changes that people and tools have made, with the objects before.
//!
//! Entry point: [`History`]. It gives the API server the operation that adds an [`Entry`] to the
//! transaction of a change, finds entries through an index in memory, and on the leader removes
//! those that are too old or exceed its share of the store.
//!
//! Invariants: recording adds no precondition and cannot fail. Where a change is missing before its
//! time is over, a *gap* says so.

pub mod diff;
mod entry;
mod index;
mod trim;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_base::{Clock, Tasks, run_cpu_bound};
use kontiki_cost::Mutex;
use kontiki_raft::limits::TTL_MAX;
use kontiki_raft::{Op, Precondition, Range, Revision, Store, StoreError, StoreMetrics, Txn};
use tokio::sync::watch;

use crate::{keys, records};
pub use entry::{Entry, EntryId, Header};
use index::Index;
pub use index::{Filter, Found, Scope};

/// The history gets at most this part of the store's quota.
const QUOTA_DIVISOR: u64 = 16;
/// It bounds the memory of the index.
const ENTRIES_MAX: usize = 120_000;
/// The times between two checks of the limits, with and without new entries.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Expired entries are removed together, once the oldest is overdue by this time.
const EXPIRY_DELAY: Duration = Duration::from_mins(10);
/// Operations in one transaction.
const BATCH_OPS: usize = 512;

/// The history of a cluster, as one master sees it.
pub struct History {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    retention: watch::Receiver<Duration>,
    index: Arc<Index>,
    /// The user whose writes outpace the removal of entries. They are recorded only as gaps.
    paused_user: Mutex<Option<Arc<str>>>,
}

impl std::fmt::Debug for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("History").finish_non_exhaustive()
    }
}

/// The bytes that the history may have. It gives way long before objects are refused.
fn bytes_max(store: &StoreMetrics, own_bytes: u64) -> u64 {
    let other_bytes = store.state_bytes.saturating_sub(own_bytes);
    match store.quota_bytes {
        0 => u64::MAX / 4,
        quota => (quota / QUOTA_DIVISOR).min((quota / 4 * 3).saturating_sub(other_bytes)),
    }
}

fn gap_key(namespace: &str, user: &str) -> Bytes {
    format!("{}{namespace}/{user}", keys::HISTORY_GAPS).into()
}

fn parse_time(value: &[u8]) -> Option<Timestamp> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

impl History {
    /// A history that keeps changes for the time in `retention`; zero keeps none. It finds nothing
    /// until [`History::start`] is called.
    pub fn new(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        retention: watch::Receiver<Duration>,
    ) -> Arc<History> {
        Arc::new(History {
            store,
            clock,
            retention,
            index: Arc::default(),
            paused_user: Mutex::default(),
        })
    }

    /// Loads the index in the background, and keeps the history within its limits.
    pub fn start(self: &Arc<Self>, tasks: &Tasks) {
        let history = self.clone();
        tasks.spawn_until_cancelled("history", async move {
            let mut registration = None;
            let mut retention = history.retention.clone();
            loop {
                if registration.is_none() {
                    let (all, index) = (Range::prefix(keys::HISTORY), history.index.clone());
                    let observed = run_cpu_bound(|| history.store.observe(all, index));
                    let log =
                        |error: &StoreError| tracing::warn!(%error, "cannot read the history");
                    registration = observed.inspect_err(log).ok();
                }
                if registration.is_some()
                    && let Err(error) = history.maintain().await
                {
                    tracing::warn!(%error, "cannot remove old changes from the history");
                }
                tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                tokio::select! {
                    () = history.index.grown() => {}
                    Ok(()) = retention.changed() => {}
                    () = tokio::time::sleep(CHECK_INTERVAL_MAX) => {}
                }
            }
        });
    }

    fn retention(&self) -> Duration {
        TTL_MAX.min(*self.retention.borrow())
    }

    /// Whether changes are recorded.
    pub fn is_on(&self) -> bool {
        !self.retention().is_zero()
    }

    fn expired_until(&self) -> Timestamp {
        let time = self.clock.now().checked_sub(self.retention());
        time.unwrap_or(Timestamp::MIN)
    }

    /// Whether the store is beyond its quota only by entries, which the leader is about to remove.
    pub fn fills_store(&self) -> bool {
        let store = self.store.metrics();
        let other_bytes = store.state_bytes.saturating_sub(self.index.size().bytes);
        (other_bytes + 1..=store.state_bytes).contains(&store.quota_bytes)
    }

    /// The operation that records a change. `before` is the JSON of the object in parts, and
    /// `after` that of an updated one.
    pub fn record(
        &self,
        header: Header<'_>,
        (before, after): (&[&[u8]], &[u8]),
        is_encrypted: bool,
    ) -> Op {
        let now = self.clock.now();
        let is_paused = self.paused_user.lock().as_deref() == Some(&header.user);
        if is_paused || self.store.growth_refusal().is_some() {
            return self.gap(header.scope_namespace(), &header.user, now);
        }
        Op::Put {
            key: EntryId::new(now, is_encrypted).key(),
            value: entry::encode(header, before, after),
            ttl: None,
        }
    }

    fn gap(&self, namespace: &str, user: &str, until: Timestamp) -> Op {
        Op::Put {
            key: gap_key(namespace, user),
            value: until.to_string().into(),
            ttl: Some(self.retention()),
        }
    }

    /// Waits until the index has all committed changes.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn sync(&self) -> Result<(), StoreError> {
        self.index.loaded().await;
        self.store.read_index().await.map(drop)
    }

    /// The wanted scopes that have entries. Writes wait for `is_wanted`.
    pub fn scopes(&self, is_wanted: impl Fn(&Scope) -> bool) -> Vec<Arc<Scope>> {
        self.index.scopes(is_wanted)
    }

    /// The newest entries that may match. Names are compared only by their hashes.
    pub fn find(&self, filter: &Filter<'_>, limit: usize) -> Vec<Found> {
        let since = filter.since.max(Some(self.expired_until()));
        self.index.find(&Filter { since, ..*filter }, limit)
    }

    /// `None` if the entry has been removed, or cannot be decrypted.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn read(&self, id: EntryId) -> Result<Option<Entry>, StoreError> {
        let stored = self.store.get(&id.key(), None)?;
        Ok(stored.and_then(|stored| Entry::decode(&stored.value)))
    }

    /// Removes the objects from an entry. Its header stays.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn erase(&self, id: EntryId, entry: &Entry) -> Result<(), StoreError> {
        let mut txn = records::put(id.key(), entry.erased());
        txn.preconditions = vec![Precondition::Exists { key: id.key() }];
        self.store.txn(txn).await.map(drop)
    }

    /// The time after which no change in a namespace (`None`: anywhere) by a user (empty: any) is
    /// missing. `None` if no history is kept.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn complete_since(
        &self,
        namespace: Option<&str>,
        user: &str,
    ) -> Result<Option<Timestamp>, StoreError> {
        if !self.is_on() {
            return Ok(None);
        }
        let start = self.store.get(keys::HISTORY_START, None)?;
        let start = start.and_then(|start| parse_time(&start.value));
        let prefix = namespace.map_or(keys::HISTORY_GAPS.into(), |name| gap_key(name, ""));
        let gaps = self.store.range(Range::prefix(prefix), None, 0)?.kvs;
        let suffix = format!("/{user}");
        let is_of_user = |key: &[u8]| user.is_empty() || key.ends_with(suffix.as_bytes());
        let gaps = gaps.iter().filter(|gap| is_of_user(&gap.key));
        let limits = [start.unwrap_or(self.clock.now()), self.expired_until()];
        let times = gaps.filter_map(|gap| parse_time(&gap.value));
        Ok(times.chain(limits).max())
    }

    async fn maintain(&self) -> Result<(), StoreError> {
        let size = self.index.size();
        let bytes_max = bytes_max(&self.store.metrics(), size.bytes);
        let is_overrun = size.bytes > 2 * bytes_max || size.entries > ENTRIES_MAX / 4 * 5;
        let paused_user = is_overrun.then(|| self.index.largest_user()).flatten();
        *self.paused_user.lock() = paused_user;
        if !self.store.leadership().borrow().is_leader {
            return Ok(());
        }
        self.mark_start().await?;
        let expired_until = match self.is_on() {
            true => self.expired_until(),
            false => Timestamp::MAX,
        };
        let overdue = (expired_until.checked_sub(EXPIRY_DELAY)).unwrap_or(Timestamp::MIN);
        let is_too_large = size.bytes > bytes_max || size.entries > ENTRIES_MAX;
        if !is_too_large && size.oldest.is_none_or(|oldest| oldest > overdue) {
            return Ok(());
        }
        // The margin makes removals rare.
        let limits = match is_too_large {
            true => (bytes_max / 10 * 9, ENTRIES_MAX / 10 * 9),
            false => (bytes_max, ENTRIES_MAX),
        };
        let removed =
            run_cpu_bound(|| trim::select_removals(&self.index.all(), expired_until, limits));
        for ops in self.gaps_of(&removed, expired_until)?.chunks(BATCH_OPS) {
            self.write(ops.to_vec()).await?;
        }
        for entries in removed.chunks(BATCH_OPS) {
            let delete = |found: &Found| Op::Delete {
                key: found.id.key(),
            };
            self.write(entries.iter().map(delete).collect()).await?;
        }
        Ok(())
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), StoreError> {
        let preconditions = Vec::new();
        self.store.txn(Txn { preconditions, ops }).await.map(drop)
    }

    /// Records since when the history is on.
    async fn mark_start(&self) -> Result<(), StoreError> {
        let key = Bytes::from_static(keys::HISTORY_START);
        match (self.store.get(&key, None)?, self.is_on()) {
            (None, true) => {
                let now = self.clock.now().to_string().into();
                let txn = records::put_if_unchanged(key, Revision::ZERO, now);
                self.store.txn(txn).await.map(drop)
            }
            (Some(_), false) => self.write(vec![Op::Delete { key }]).await,
            _ => Ok(()),
        }
    }

    /// The gaps that the removal of entries leaves. A namespace that is gone without a trace gets
    /// none, so that their number is bounded.
    fn gaps_of(&self, removed: &[Found], expired_until: Timestamp) -> Result<Vec<Op>, StoreError> {
        let mut newest = BTreeMap::new();
        for found in removed.iter().filter(|f| f.id.time() > expired_until) {
            let until = newest.entry((&*found.scope.namespace, &*found.author.user));
            let until = until.or_insert(found.id.time());
            *until = found.id.time().max(*until);
        }
        let ids = BTreeSet::from_iter(removed.iter().map(|found| found.id));
        let remaining = self.index.namespaces_without(&ids);
        let namespaces = keys::resource_prefix("", "namespaces");
        let mut ops = Vec::new();
        for ((namespace, user), until) in newest {
            let is_known = namespace.is_empty()
                || remaining.contains(namespace)
                || (self
                    .store
                    .get(&keys::object(&namespaces, "", namespace), None)?)
                .is_some();
            let marked = self.store.get(&gap_key(namespace, user), None)?;
            if is_known && marked.and_then(|gap| parse_time(&gap.value)) < Some(until) {
                ops.push(self.gap(namespace, user, until));
            }
        }
        Ok(ops)
    }
}

#[cfg(test)]
mod tests;

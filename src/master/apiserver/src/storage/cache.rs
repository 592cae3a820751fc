//! The in-memory watch cache of one resource: its objects, their recent events and the watchers.
//!
//! The store's observer updates it in the thread that applies writes, before the response is sent,
//! so clients read their own writes. Readers take a snapshot (a vector of shared entries) under a
//! short read lock. An event is encoded once for all watchers, and [`watchers`] are indexed by
//! their selectors. The object key is `NAMESPACE/NAME`, or `NAME` if the object is cluster-scoped.
//! Custom resources are cached in a *form*: one version at one revision of their
//! CustomResourceDefinition (see [`FormId`]).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_cost::RwLock;
use kontiki_raft::{KeyValue, StoreChange};
use kontiki_storage::keys;
use kontiki_storage::stored::ServedJson;
use tokio::sync::mpsc;

mod by_node;
mod entry;
mod event;
mod filter;
// The callbacks for state that is derived from a cache, such as the RBAC index.
mod follower;
mod memory;
mod reduction;
// Measures the bytes of cached objects, from which flow control estimates the cost of a list.
mod size;

mod watchers;

use by_node::NodeIndex;
use entry::EntryFormat;
pub(crate) use entry::forms::{ConversionClaim, FormId};
pub(crate) use entry::{Entry, Reconvert, not_encodable};
pub(crate) use event::{CacheEvent, EventKind, FrameEncoding, WatcherEvent};
use filter::WatchScope;
pub(crate) use filter::{CacheFilter, ResourceScope};
pub(crate) use follower::CacheFollower;
pub(crate) use memory::{BodyError, CacheMemory};
pub(crate) use reduction::Reduction;
use watchers::Watchers;

use kontiki_registry::SharedStrategy;

/// Events that are kept for watches from an earlier revision; older revisions are answered
/// with 410.
pub(crate) const RECENT_EVENTS_MAX: usize = 4096;
/// Bytes of objects that the kept events may hold; beyond it the oldest are dropped first.
const RECENT_EVENT_BYTES_MAX: usize = 16 << 20;
/// The same while the events of all resources exceed their share of the memory.
const RECENT_EVENT_BYTES_MIN: usize = 128 << 10;
/// Events that are queued for one watcher. The watch ends when its queue is full, and the client
/// starts a new one, or lists again. The more objects such a list would have, the longer the queue.
pub(crate) const WATCHER_QUEUE_EVENTS_MIN: usize = 1024;
const WATCHER_QUEUE_EVENTS_MAX: usize = 32_768;
/// A queue grows beyond its least length only while its events would fit into this size.
const WATCHER_QUEUE_BYTES_MAX: usize = 128 << 20;
/// The length of queues while the events have twice their share, although the histories are short.
const WATCHER_QUEUE_EVENTS_WITHOUT_ROOM: usize = 128;
/// The nodes whose last dropped event is remembered. At the limit all are forgotten.
const NODES_WITH_DROPPED_EVENTS_MAX: usize = 32_768;

/// A snapshot of a resource.
pub(crate) struct Snapshot {
    /// The objects in key order.
    pub(crate) entries: Vec<Arc<Entry>>,
    /// The newest revision that changed the resource.
    pub(crate) revision: u64,
}

/// A registered watcher.
pub(crate) struct Subscription {
    /// The events from before the registration, in order.
    pub(crate) backlog: Vec<WatcherEvent>,
    /// The events after the registration. The queue closes when the watcher falls behind or the
    /// cache is reloaded.
    pub(crate) queue: mpsc::Receiver<WatcherEvent>,
    /// The revision at which it was registered.
    pub(crate) revision: u64,
    /// Removes the watcher when it is dropped.
    pub(crate) _guard: WatcherGuard,
}

/// Where a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchStart {
    /// With the current objects, as `ADDED` events.
    InitialState,
    /// After this revision.
    After(u64),
}

/// The cache of one resource.
pub(crate) struct Cache {
    prefix: String,
    memory: Arc<CacheMemory>,
    entry_format: RwLock<EntryFormat>,
    followers: Vec<Box<dyn CacheFollower>>,
    inner: RwLock<CacheContents>,
}

#[derive(Default)]
struct CacheContents {
    /// Whether the cache has been loaded before.
    loaded: bool,
    entries: BTreeMap<Box<str>, Arc<Entry>>,
    by_node: NodeIndex,
    revision: u64,
    /// The recent events, oldest first, for watches from an earlier revision.
    recent_events: VecDeque<Arc<CacheEvent>>,
    recent_event_bytes: usize,
    /// The cache has all events after this revision: that of the newest dropped event, or of the
    /// last reload.
    history_starts_after: u64,
    /// The revision of the newest dropped event about each node's objects.
    last_dropped_by_node: HashMap<Box<str>, u64>,
    /// Nothing is known about the events up to this revision, such as that of the last reload.
    unknown_until: u64,
    /// Whether older events were offered since the last reload, and did not fit.
    is_history_full: bool,
    watchers: Watchers,
}

impl Cache {
    pub(crate) fn new(
        prefix: String,
        strategy: SharedStrategy,
        memory: &Arc<CacheMemory>,
    ) -> Cache {
        Cache {
            entry_format: RwLock::new(EntryFormat::new(&prefix, strategy, None, memory)),
            prefix,
            memory: memory.clone(),
            followers: Vec::new(),
            inner: RwLock::default(),
        }
    }

    /// Creates an empty cache for custom resources whose event history starts after this revision.
    pub(crate) fn with_history_after(
        prefix: String,
        strategy: SharedStrategy,
        revision: u64,
        memory: &Arc<CacheMemory>,
    ) -> Cache {
        let mut cache = Cache::new(prefix, strategy.clone(), memory);
        cache.set_form(strategy, FormId::STORED_AT_UNKNOWN_REVISION);
        let inner = cache.inner.get_mut();
        inner.revision = revision;
        inner.forget_history_until(revision);
        cache
    }

    /// Attaches a [`CacheFollower`] that is notified of every change.
    pub(crate) fn with_follower(mut self, follower: Option<Box<dyn CacheFollower>>) -> Cache {
        self.followers.extend(follower);
        self
    }

    /// The prefix of the resource's keys.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The number of objects.
    pub(crate) fn count(&self) -> usize {
        self.inner.read().entries.len()
    }

    /// Decodes a stored value. Values that cannot be read are logged and left out.
    pub(crate) fn decode_entry(
        &self,
        object_key: &str,
        stored: &[u8],
        revision: u64,
    ) -> Option<Entry> {
        let format = self.entry_format.read();
        let decode = |served| {
            Entry::new(
                object_key,
                revision,
                served,
                (&format, format.form_of_stored()),
            )
        };
        ServedJson::new(stored, revision)
            .map_err(Into::into)
            .and_then(decode)
            .map_err(|e| tracing::error!(prefix = self.prefix, place = object_key, error = %e, "an object in the store cannot be read"))
            .ok()
    }

    /// The entry of a value from the store's state or history. An entry of the same revision is
    /// reused.
    pub(crate) fn cached_or_decoded_entry(
        &self,
        object_key: &str,
        kv: &KeyValue,
    ) -> Option<Arc<Entry>> {
        let cached = self.inner.read().entries.get(object_key).cloned();
        cached
            .filter(|e| e.revision == kv.mod_revision.0)
            .or_else(|| {
                self.decode_entry(object_key, &kv.value, kv.mod_revision.0)
                    .map(Arc::new)
            })
    }

    /// Replaces all objects by the state at a revision.
    ///
    /// A cache that was loaded before has missed the events in between: its watches end, and new
    /// ones from before this revision are answered with 410, so that their clients list again.
    pub(crate) fn load(&self, entries: BTreeMap<Box<str>, Arc<Entry>>, revision: u64) {
        let newest = entries.values().map(|e| e.revision).max().unwrap_or(0);
        let by_node = NodeIndex::new(entries.values(), revision);
        for f in &self.followers {
            f.on_reload(&mut entries.values().map(|e| &**e));
        }
        let mut inner = self.inner.write();
        let is_first_load = !std::mem::replace(&mut inner.loaded, true);
        inner.revision = if is_first_load { newest } else { revision };
        inner.forget_history_until(revision);
        inner.recent_event_bytes = 0;
        let old_state = (
            std::mem::replace(&mut inner.entries, entries),
            std::mem::replace(&mut inner.by_node, by_node),
            std::mem::take(&mut inner.recent_events),
        );
        let ended = inner.watchers.end_all();
        drop(inner);
        if !is_first_load {
            tracing::info!(
                prefix = self.prefix,
                revision,
                ended,
                "the watch cache was reloaded, and its watches have ended"
            );
        }
        // Freeing all objects is slow, so it happens after the lock is released.
        drop(old_state);
    }

    /// Applies a changed CustomResourceDefinition: new entries get this form. Existing entries are
    /// converted on demand. All watches end, so that their clients restart them. Called in the
    /// thread that applies writes.
    pub(crate) fn set_form(&self, strategy: SharedStrategy, form: FormId) {
        *self.entry_format.write() =
            EntryFormat::new(&self.prefix, strategy, Some(form), &self.memory);
        let mut inner = self.inner.write();
        inner.recent_events.clear();
        inner.recent_event_bytes = 0;
        let newest = inner.history_starts_after.max(inner.revision);
        inner.forget_history_until(newest);
        inner.watchers.end_all();
    }

    /// Builds the event for a change from the store's history, which reaches further back than this
    /// cache's.
    pub(crate) fn event_from_history(&self, change: &StoreChange) -> Option<Arc<CacheEvent>> {
        let (_, object_key) = keys::split(&change.key)?;
        let revision = change.revision.0;
        let old = change
            .previous
            .as_ref()
            .and_then(|kv| self.decode_entry(object_key, &kv.value, kv.mod_revision.0))
            .map(Arc::new);
        let event = match &change.value {
            Some(stored) => {
                let format = self.entry_format.read();
                let format = (&*format, format.form_of_stored());
                CacheEvent::for_write(object_key, stored, revision, old, format).ok()?
            }
            None => CacheEvent::for_deletion(old?, revision),
        };
        Some(Arc::new(event))
    }

    /// The revision after which this cache has all events.
    pub(crate) fn history_starts_after(&self) -> u64 {
        self.inner.read().history_starts_after
    }

    /// Whether [`Cache::prepend_history`] may succeed.
    pub(crate) fn has_room_for_history(&self) -> bool {
        !self.inner.read().is_history_full
    }

    /// Extends the history with all events after the revision `after`, up to and including `until`.
    /// Returns `None` if they do not fit, if one is `None`, or if the history no longer starts
    /// after `until`.
    pub(crate) fn prepend_history(
        &self,
        after: u64,
        until: u64,
        history: impl IntoIterator<Item = Option<Arc<CacheEvent>>>,
    ) -> Option<()> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        for event in history {
            let event = event?;
            bytes += event.estimated_bytes();
            events.push(event);
            if bytes > self.recent_event_bytes_max() {
                self.inner.write().is_history_full = true;
                return None;
            }
        }
        let mut inner = self.inner.write();
        inner.is_history_full |= inner.recent_events.len() + events.len() > RECENT_EVENTS_MAX
            || inner.recent_event_bytes + bytes > RECENT_EVENT_BYTES_MAX;
        if inner.is_history_full || inner.history_starts_after != until {
            return None;
        }
        for event in events.into_iter().rev() {
            // A load knows only the revisions of objects, and not those of deletions.
            inner.revision = inner.revision.max(event.revision);
            inner.recent_events.push_front(event);
        }
        inner.recent_event_bytes += bytes;
        inner.history_starts_after = after;
        inner.unknown_until = inner.unknown_until.min(after);
        Some(())
    }

    fn recent_event_bytes_max(&self) -> usize {
        match self.memory.process.events.has_room() {
            true => RECENT_EVENT_BYTES_MAX,
            false => RECENT_EVENT_BYTES_MIN,
        }
    }

    /// Drops the events up to a revision.
    pub(crate) fn compact(&self, revision: u64) {
        let mut inner = self.inner.write();
        for _ in 0..inner
            .recent_events
            .partition_point(|e| e.revision <= revision)
        {
            inner.drop_oldest_event();
        }
    }

    /// Whether there are neither objects nor events.
    pub(crate) fn is_empty(&self) -> bool {
        let inner = self.inner.read();
        inner.entries.is_empty() && inner.recent_events.is_empty()
    }

    /// Applies a change and sends it to the watchers.
    pub(crate) fn apply(&self, object_key: &str, change: &StoreChange) {
        let revision = change.revision.0;
        let old = self.inner.read().entries.get(object_key).cloned();
        let event = match &change.value {
            Some(stored) => {
                let format = self.entry_format.read();
                let format = (&*format, format.form);
                match CacheEvent::for_write(object_key, stored, revision, old, format) {
                    Ok(e) => e,
                    Err(e) => {
                        tracing::error!(prefix = self.prefix, place = object_key, error = %e, "an object in the store cannot be read");
                        return;
                    }
                }
            }
            None => match old {
                Some(old) => CacheEvent::for_deletion(old, revision),
                None => return,
            },
        };
        let event = Arc::new(event);
        for f in &self.followers {
            f.on_change(object_key, event.new.as_deref());
        }
        let mut inner = self.inner.write();
        inner
            .by_node
            .update(event.old.as_ref(), event.new.as_ref(), revision);
        match &event.new {
            Some(new) => drop(inner.entries.insert(object_key.into(), new.clone())),
            None => drop(inner.entries.remove(object_key)),
        }
        inner.revision = revision;
        let fitting = WATCHER_QUEUE_BYTES_MAX / event.estimated_bytes();
        let share = &self.memory.process.events;
        let queued_max = match share.used() / 2 > share.limit() {
            true => WATCHER_QUEUE_EVENTS_WITHOUT_ROOM,
            false => (inner.entries.len().min(fitting)).max(WATCHER_QUEUE_EVENTS_MIN),
        };
        inner.watchers.dispatch(&event, queued_max);
        inner.recent_event_bytes += event.estimated_bytes();
        inner.recent_events.push_back(event);
        while inner.recent_events.len() > RECENT_EVENTS_MAX
            || (inner.recent_event_bytes > self.recent_event_bytes_max()
                && inner.recent_events.len() > 1)
        {
            inner.drop_oldest_event();
        }
    }

    /// The object of this name.
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        let inner = self.inner.read();
        if namespace.is_empty() {
            inner.entries.get(name).cloned()
        } else {
            inner
                .entries
                .get(keys::namespaced_name(namespace, name).as_str())
                .cloned()
        }
    }

    /// The objects that are bound to a node, in no order.
    pub(crate) fn on_node(&self, node: &str) -> Vec<Arc<Entry>> {
        self.inner.read().by_node.get(node).to_vec()
    }

    /// The objects that match, in key order.
    pub(crate) fn snapshot(&self, filter: &CacheFilter) -> Snapshot {
        let inner = self.inner.read();
        Snapshot {
            entries: inner.matching_entries(filter),
            revision: inner.revision,
        }
    }

    /// The number of watchers.
    #[cfg(test)]
    fn watcher_count(&self) -> usize {
        self.inner.read().watchers.len()
    }

    /// Registers a watcher. `current_revision` is a revision up to which the cache is known to be
    /// complete.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        filter: CacheFilter,
        start: WatchStart,
        current_revision: u64,
    ) -> Result<Subscription, ApiError> {
        let mut inner = self.inner.write();
        let revision = inner.revision.max(current_revision);
        let backlog = match start {
            WatchStart::InitialState => inner
                .matching_entries(&filter)
                .into_iter()
                .map(WatcherEvent::for_initial_state)
                .collect(),
            WatchStart::After(after) if inner.may_lack_events(&filter, after) => {
                let oldest = inner.history_starts_after;
                return Err(ApiError::expired(format!(
                    "too old resource version: {after} ({oldest})"
                )));
            }
            WatchStart::After(after) if inner.is_unchanged_after(&filter, after) => Vec::new(),
            WatchStart::After(after) => {
                let from = inner.recent_events.partition_point(|e| e.revision <= after);
                inner
                    .recent_events
                    .range(from..)
                    .filter_map(|e| filter.event_for_watcher(e))
                    .collect()
            }
        };
        let (sender, queue) = mpsc::channel(WATCHER_QUEUE_EVENTS_MAX);
        let id = inner.watchers.add(filter, sender);
        drop(inner);
        let guard = WatcherGuard {
            cache: self.clone(),
            id,
        };
        Ok(Subscription {
            backlog,
            queue,
            revision,
            _guard: guard,
        })
    }
}

impl CacheContents {
    fn forget_history_until(&mut self, revision: u64) {
        (self.history_starts_after, self.unknown_until) = (revision, revision);
        self.is_history_full = false;
        self.last_dropped_by_node.clear();
    }

    /// Whether a watch may need an event after a revision that is no longer kept. Kubelets watch
    /// single objects and the pods of one node. These rarely change, so after the loss of a master
    /// they resume without a list, however busy the rest of the cluster was.
    fn may_lack_events(&self, filter: &CacheFilter, after: u64) -> bool {
        if after >= self.history_starts_after {
            return false;
        }
        after < self.unknown_until
            || match filter.index_scope() {
                WatchScope::Object(key) => {
                    self.entries.get(&key).is_none_or(|e| e.revision > after)
                }
                WatchScope::Node(node) => self
                    .last_dropped_by_node
                    .get(&node)
                    .is_some_and(|r| *r > after),
                WatchScope::All | WatchScope::Namespace(_) => true,
            }
    }

    /// Whether it is known without a look at the events that none after a revision matches. Every
    /// node renews its watches every few minutes, and writes wait for each scan of the events.
    fn is_unchanged_after(&self, filter: &CacheFilter, after: u64) -> bool {
        match filter.index_scope() {
            WatchScope::Object(key) => self.entries.get(&key).is_some_and(|e| e.revision <= after),
            WatchScope::Node(node) => self.by_node.last_change(&node) <= after,
            WatchScope::All | WatchScope::Namespace(_) => false,
        }
    }

    fn matching_entries(&self, filter: &CacheFilter) -> Vec<Arc<Entry>> {
        let matches = |e: &Arc<Entry>| filter.matches(e);
        if let Some(object_key) = filter.single_object_key() {
            return self
                .entries
                .get(object_key.as_str())
                .cloned()
                .filter(matches)
                .into_iter()
                .collect();
        }
        if let WatchScope::Node(node) = filter.index_scope() {
            let on_node = self.by_node.get(&node).iter().filter(|e| matches(e));
            let mut found: Vec<_> = on_node.cloned().collect();
            found.sort_by_cached_key(|e| keys::namespaced_name(&e.namespace, &e.name));
            return found;
        }
        let prefix = keys::namespaced_name(filter.namespace(), "");
        let in_namespace = self.entries_with_key_prefix(&prefix);
        in_namespace.filter(|e| matches(e)).cloned().collect()
    }

    fn entries_with_key_prefix(&self, prefix: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(object_key, _)| object_key.starts_with(prefix))
            .map(|(_, entry)| entry)
    }

    fn drop_oldest_event(&mut self) {
        if let Some(oldest) = self.recent_events.pop_front() {
            self.recent_event_bytes -= oldest.estimated_bytes();
            self.history_starts_after = oldest.revision;
            let objects = oldest.old.iter().chain(&oldest.new);
            for node in objects.filter_map(|e| e.field("spec.nodeName")) {
                self.last_dropped_by_node
                    .insert(node.into(), oldest.revision);
            }
            if self.last_dropped_by_node.len() > NODES_WITH_DROPPED_EVENTS_MAX {
                self.forget_history_until(oldest.revision);
            }
        }
    }
}

/// Removes its watcher when it is dropped.
pub(crate) struct WatcherGuard {
    cache: Arc<Cache>,
    id: u64,
}

impl Drop for WatcherGuard {
    fn drop(&mut self) {
        self.cache.inner.write().watchers.remove(self.id);
    }
}

#[cfg(test)]
mod tests;

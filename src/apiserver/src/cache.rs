//! The in-memory watch cache of one resource: its objects, their recent events and the watchers.
//!
//! The store's observer updates it in the thread that applies writes, before the response is sent, so clients read their own writes.
//! Readers take a snapshot (a vector of shared entries) under a short read lock. An event is encoded once for all watchers, and
//! [`watchers`] are indexed by their selectors. The object key is `NAMESPACE/NAME`, or `NAME` if the object is cluster-scoped.
//! Custom resources are cached in a *form*: one version at one revision of their CustomResourceDefinition (see [`FormId`]).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_raft::{Change, KeyValue};
use parking_lot::RwLock;
use tokio::sync::mpsc;

mod by_node;
mod entry;
mod event;
mod filter;
mod follower;
mod form_memory;
mod forms;
mod size;
mod unmanaged;
mod watchers;

use by_node::NodeIndex;
pub(crate) use entry::Entry;
pub(crate) use event::{Delivery, Event, EventKind};
pub(crate) use filter::Filter;
use filter::Scope;
pub(crate) use follower::CacheFollower;
pub(crate) use form_memory::ConversionMemoryBudget;
pub(crate) use forms::{FormClaim, FormId};
use watchers::Watchers;

use crate::keys;
use kontiki_registry::SharedStrategy;

/// Events that are kept for watches from an earlier revision; older revisions are answered with 410.
pub(crate) const RING_EVENTS_MAX: usize = 4096;
/// Bytes of objects that the kept events may hold; beyond it the oldest are dropped first.
pub(crate) const RING_BYTES_MAX: usize = 16 << 20;
/// Events that are queued for one watcher. The watch ends when its queue is full, and the client starts a new one.
pub(crate) const WATCHER_QUEUE_EVENTS_MAX: usize = 1024;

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
    pub(crate) backlog: Vec<Delivery>,
    /// The events after the registration. The queue closes when the watcher falls behind or the cache is reloaded.
    pub(crate) queue: mpsc::Receiver<Delivery>,
    /// The revision at which it was registered.
    pub(crate) revision: u64,
    /// Removes the watcher when it is dropped.
    pub(crate) _guard: WatcherGuard,
}

/// Where a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchStart {
    /// With the current objects, as `ADDED` events.
    State,
    /// After this revision.
    After(u64),
}

/// The cache of one resource.
pub(crate) struct Cache {
    prefix: String,
    shape: RwLock<Shape>,
    follower: Option<Box<dyn CacheFollower>>,
    inner: RwLock<Inner>,
}

/// The strategy and form with which new entries are built. For custom resources they change with the CustomResourceDefinition.
struct Shape {
    strategy: SharedStrategy,
    /// The form in which custom resources are written; `None` for built-in kinds.
    form: Option<FormId>,
}

struct Inner {
    /// Whether the cache has been loaded before.
    loaded: bool,
    entries: BTreeMap<Box<str>, Arc<Entry>>,
    by_node: NodeIndex,
    revision: u64,
    /// The recent events, oldest first, for watches from an earlier revision.
    ring: VecDeque<Arc<Event>>,
    ring_bytes: usize,
    /// The cache has all events after this revision: that of the newest dropped event, or of the last reload.
    ring_after: u64,
    watchers: Watchers,
}

impl Cache {
    pub(crate) fn new(prefix: String, strategy: SharedStrategy) -> Cache {
        let inner = Inner {
            loaded: false,
            entries: BTreeMap::new(),
            by_node: NodeIndex::default(),
            revision: 0,
            ring: VecDeque::new(),
            ring_bytes: 0,
            ring_after: 0,
            watchers: Watchers::default(),
        };
        Cache {
            prefix,
            shape: RwLock::new(Shape {
                strategy,
                form: None,
            }),
            follower: None,
            inner: RwLock::new(inner),
        }
    }

    /// Creates an empty cache for custom resources whose event history starts after this revision.
    pub(crate) fn with_history_after(
        prefix: String,
        strategy: SharedStrategy,
        revision: u64,
    ) -> Cache {
        let mut cache = Cache::new(prefix, strategy);
        cache.shape.get_mut().form = Some(FormId::STORED);
        let inner = cache.inner.get_mut();
        (inner.revision, inner.ring_after) = (revision, revision);
        cache
    }

    /// Attaches a [`CacheFollower`] that is notified of every change.
    pub(crate) fn with_follower(mut self, follower: Option<Box<dyn CacheFollower>>) -> Cache {
        self.follower = follower;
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
    pub(crate) fn entry(&self, place: &str, stored: &[u8], revision: u64) -> Option<Entry> {
        let shape = self.shape.read();
        let form = shape.form.map(|_| FormId::STORED);
        Entry::new(place, stored, revision, &*shape.strategy, form)
            .map_err(|e| tracing::error!(prefix = self.prefix, place, error = %e, "an object in the store cannot be read"))
            .ok()
    }

    /// The entry of a value from the store's state or history. An entry of the same revision is reused.
    pub(crate) fn loaded_entry(&self, place: &str, kv: &KeyValue) -> Option<Arc<Entry>> {
        let cached = self.inner.read().entries.get(place).cloned();
        cached
            .filter(|e| e.revision == kv.mod_revision.0)
            .or_else(|| {
                self.entry(place, &kv.value, kv.mod_revision.0)
                    .map(Arc::new)
            })
    }

    /// Replaces all objects by the state at a revision.
    ///
    /// A cache that was loaded before has missed the events in between: its watches end, and new ones from before this
    /// revision are answered with 410, so that their clients list again.
    pub(crate) fn load(&self, entries: BTreeMap<Box<str>, Arc<Entry>>, revision: u64) {
        let newest = entries.values().map(|e| e.revision).max().unwrap_or(0);
        let by_node = NodeIndex::new(entries.values());
        if let Some(f) = &self.follower {
            f.replaced(&mut entries.values().map(|e| &**e));
        }
        let mut inner = self.inner.write();
        let is_first_load = !std::mem::replace(&mut inner.loaded, true);
        inner.revision = if is_first_load { newest } else { revision };
        inner.ring_after = revision;
        inner.ring_bytes = 0;
        let old_state = (
            std::mem::replace(&mut inner.entries, entries),
            std::mem::replace(&mut inner.by_node, by_node),
            std::mem::take(&mut inner.ring),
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

    /// Applies a changed CustomResourceDefinition: new entries get this form. Existing entries are converted on demand. All watches end, so
    /// that their clients restart them. Called in the thread that applies writes.
    pub(crate) fn set_form(&self, strategy: SharedStrategy, form: FormId) {
        *self.shape.write() = Shape {
            strategy,
            form: Some(form),
        };
        let mut inner = self.inner.write();
        inner.ring.clear();
        inner.ring_bytes = 0;
        inner.ring_after = inner.ring_after.max(inner.revision);
        inner.watchers.end_all();
    }

    /// Builds the event for a change from the store's history, which reaches further back than this cache's.
    pub(crate) fn replayed(&self, change: &Change) -> Option<Arc<Event>> {
        let (_, place) = keys::split(&change.key)?;
        let revision = change.revision.0;
        let old = change
            .previous
            .as_ref()
            .and_then(|kv| self.entry(place, &kv.value, kv.mod_revision.0))
            .map(Arc::new);
        let event = match &change.value {
            Some(stored) => {
                let kind = if old.is_some() {
                    EventKind::Modified
                } else {
                    EventKind::Added
                };
                let shape = self.shape.read();
                let form = shape.form.map(|_| FormId::STORED);
                let shape = (&*shape.strategy, form);
                Event::for_write(kind, place, stored, revision, old, shape).ok()?
            }
            None => Event::for_deletion(old?, revision),
        };
        Some(Arc::new(event))
    }

    /// The revision after which this cache has all events.
    pub(crate) fn history_starts_after(&self) -> u64 {
        self.inner.read().ring_after
    }

    /// Applies a change and sends it to the watchers.
    pub(crate) fn apply(&self, place: &str, change: &Change) {
        let revision = change.revision.0;
        let old = self.inner.read().entries.get(place).cloned();
        let event = match &change.value {
            Some(stored) => {
                let kind = if old.is_some() {
                    EventKind::Modified
                } else {
                    EventKind::Added
                };
                let shape = self.shape.read();
                let shape = (&*shape.strategy, shape.form);
                match Event::for_write(kind, place, stored, revision, old, shape) {
                    Ok(e) => e,
                    Err(e) => {
                        tracing::error!(prefix = self.prefix, place, error = %e, "an object in the store cannot be read");
                        return;
                    }
                }
            }
            None => match old {
                Some(old) => Event::for_deletion(old, revision),
                None => return,
            },
        };
        let event = Arc::new(event);
        if let Some(f) = &self.follower {
            f.changed(place, event.new.as_deref());
        }
        let mut inner = self.inner.write();
        inner.by_node.change(event.old.as_ref(), event.new.as_ref());
        match &event.new {
            Some(new) => drop(inner.entries.insert(place.into(), new.clone())),
            None => drop(inner.entries.remove(place)),
        }
        inner.revision = revision;
        inner.watchers.dispatch(&event);
        inner.push_event(event);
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
    pub(crate) fn snapshot(&self, filter: &Filter) -> Snapshot {
        let inner = self.inner.read();
        Snapshot {
            entries: inner.matching(filter),
            revision: inner.revision,
        }
    }

    /// The number of objects.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.inner.read().entries.len()
    }

    /// The number of watchers.
    #[cfg(test)]
    fn watchers(&self) -> usize {
        self.inner.read().watchers.len()
    }

    /// Registers a watcher. `current_revision` is a revision up to which the cache is known to be complete.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        filter: Filter,
        start: WatchStart,
        now: u64,
    ) -> Result<Subscription, ApiError> {
        let mut inner = self.inner.write();
        let revision = inner.revision.max(now);
        let backlog = match start {
            WatchStart::State => inner
                .matching(&filter)
                .into_iter()
                .map(Delivery::for_state)
                .collect(),
            WatchStart::After(after) if after < inner.ring_after => {
                let oldest = inner.ring_after;
                return Err(ApiError::expired(format!(
                    "too old resource version: {after} ({oldest})"
                )));
            }
            WatchStart::After(after) => {
                let from = inner.ring.partition_point(|e| e.revision <= after);
                inner
                    .ring
                    .range(from..)
                    .filter_map(|e| filter.delivery(e))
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

impl Inner {
    fn matching(&self, filter: &Filter) -> Vec<Arc<Entry>> {
        let matches = |e: &Arc<Entry>| filter.matches(e);
        if let Some(place) = filter.place() {
            return self
                .entries
                .get(place.as_str())
                .cloned()
                .filter(matches)
                .into_iter()
                .collect();
        }
        if let Scope::Node(node) = filter.scope() {
            let on_node = self.by_node.get(&node).iter().filter(|e| matches(e));
            let mut found: Vec<_> = on_node.cloned().collect();
            found.sort_by_cached_key(|e| keys::namespaced_name(&e.namespace, &e.name));
            return found;
        }
        if filter.namespace().is_empty() {
            return self
                .entries
                .values()
                .filter(|e| matches(e))
                .cloned()
                .collect();
        }
        let prefix = format!("{}/", filter.namespace());
        self.entries
            .range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded))
            .take_while(|(place, _)| place.starts_with(&prefix))
            .filter(|(_, e)| matches(e))
            .map(|(_, e)| e.clone())
            .collect()
    }

    fn push_event(&mut self, event: Arc<Event>) {
        self.ring_bytes += event.weight();
        self.ring.push_back(event);
        while self.ring.len() > RING_EVENTS_MAX
            || (self.ring_bytes > RING_BYTES_MAX && self.ring.len() > 1)
        {
            let evicted = self
                .ring
                .pop_front()
                .expect("a limit is exceeded, so there are events");
            self.ring_bytes -= evicted.weight();
            self.ring_after = evicted.revision;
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

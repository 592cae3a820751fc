//! [`Informer`]: a cache of a resource's objects, kept current by list and watch (client-go's
//! `SharedIndexInformer`).

mod index;
mod reflector;
mod sync_state;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::{ObjectMeta, Resource};
use kontiki_base::{CancellationToken, Tasks};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;

use self::index::Index;
use self::sync_state::SyncState;
use crate::api::Api;

/// The fields of an object that a component reads. Deserialization skips all others.
pub trait View: DeserializeOwned + Send + Sync + 'static {
    /// See [`ListParams::is_ownership_only`](crate::ListParams::is_ownership_only).
    const IS_OWNERSHIP_ONLY: bool = false;

    /// The object's metadata. The garbage collector relies on its owners and finalizers.
    fn metadata(&self) -> &ObjectMeta;
}

/// Implements [`View`] for structs that have the field `metadata`.
#[macro_export]
macro_rules! impl_view {
    ($($name:ty),* $(,)?) => {
        $(impl $crate::View for $name {
            fn metadata(&self) -> &::kontiki_api::ObjectMeta {
                &self.metadata
            }
        })*
    };
}

/// Selects the objects of an informer.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Selection {
    /// The namespace; empty for all.
    pub namespace: String,
    /// Label selector in text form; empty for all.
    pub label_selector: String,
    /// Field selector in text form; empty for all.
    pub field_selector: String,
    /// Treats a resource that the server does not serve as empty. Objects that were listed before
    /// stay in the cache, because they may still exist in another version.
    pub tolerate_unserved: bool,
    /// See [`ListParams::is_reduced`](crate::ListParams::is_reduced).
    pub is_reduced: bool,
}

impl Selection {
    /// All objects, or none if the server does not serve the resource.
    pub fn tolerating_unserved() -> Selection {
        Selection {
            tolerate_unserved: true,
            ..Selection::default()
        }
    }
}

/// A change of an object in the cache.
#[derive(Clone, Debug)]
pub enum InformerEvent<V> {
    /// The object was added.
    Added(Arc<V>),
    /// The object was changed. Both states have the same uid: unlike client-go, the informer
    /// delivers `Deleted` and `Added` if a relist or a write shows another object of the same name.
    Updated {
        /// The previous state.
        old: Arc<V>,
        /// The new state.
        new: Arc<V>,
    },
    /// The object was deleted; its last known state.
    Deleted(Arc<V>),
}

impl<V> InformerEvent<V> {
    /// The current state, or the last one of a deleted object.
    pub fn object(&self) -> &Arc<V> {
        match self {
            InformerEvent::Added(v)
            | InformerEvent::Updated { new: v, .. }
            | InformerEvent::Deleted(v) => v,
        }
    }

    /// Whether the event changes a part of the object. The part of an object that does not exist is
    /// `T::default()`.
    pub fn changes<'a, T: PartialEq + Default>(&'a self, part: impl Fn(&'a V) -> T) -> bool {
        match self {
            InformerEvent::Updated { old, new } => part(old) != part(new),
            InformerEvent::Added(v) | InformerEvent::Deleted(v) => part(v) != T::default(),
        }
    }
}

type Handler<V> = Box<dyn Fn(&InformerEvent<V>) + Send + Sync>;
type IndexFn<V> = Box<dyn Fn(&V) -> Vec<String> + Send + Sync>;
/// Objects by namespace and name.
type ObjectsByName<V> = BTreeMap<(String, String), Arc<V>>;

/// An event handler, and the token that cancels it.
struct RegisteredHandler<V> {
    handler: Arc<Handler<V>>,
    handlers_until: Option<CancellationToken>,
}

impl<V> RegisteredHandler<V> {
    fn is_cancelled(&self) -> bool {
        self.handlers_until
            .as_ref()
            .is_some_and(CancellationToken::is_cancelled)
    }
}

struct SharedInformerState<V> {
    objects: RwLock<ObjectsByName<V>>,
    handlers: Mutex<Vec<RegisteredHandler<V>>>,
    indexes: RwLock<HashMap<&'static str, (IndexFn<V>, Index)>>,
    sync: SyncState,
    /// Held while a change is applied and delivered, so that handlers see the changes of an object
    /// in order.
    delivery_lock: Mutex<()>,
}

/// A cache of a resource's objects, with indexes and event handlers. Clones share the same cache.
/// The token is set by [`Informer::handlers_until`].
pub struct Informer<V>(Arc<SharedInformerState<V>>, Option<CancellationToken>);

impl<V> Clone for Informer<V> {
    fn clone(&self) -> Self {
        Informer(self.0.clone(), self.1.clone())
    }
}

impl<V: View> Default for Informer<V> {
    fn default() -> Self {
        let inner = SharedInformerState {
            objects: RwLock::default(),
            handlers: Mutex::default(),
            indexes: RwLock::default(),
            sync: SyncState::default(),
            delivery_lock: Mutex::default(),
        };
        Informer(Arc::new(inner), None)
    }
}

impl<V: View> Informer<V> {
    /// Starts an informer. To receive the first events, add handlers and indexers before: create
    /// the informer with [`Informer::default`], and start it with [`Informer::run`].
    pub fn start(
        tasks: &Tasks,
        api: &Arc<dyn Api>,
        resource: &'static Resource,
        selection: Selection,
    ) -> Informer<V> {
        let informer = Informer::default();
        informer.run(tasks, api, resource, selection);
        informer
    }

    /// Returns a handle to this informer. Handlers that are added through the handle are called
    /// until the token is cancelled.
    #[must_use]
    pub fn handlers_until(&self, token: &CancellationToken) -> Informer<V> {
        Informer(self.0.clone(), Some(token.clone()))
    }

    /// Removes handlers whose token is cancelled.
    pub fn remove_cancelled_event_handlers(&self) {
        self.0.handlers.lock().retain(|h| !h.is_cancelled());
    }

    /// Calls `handler` for every change, in order. It is called from the task that watches the
    /// resource and must not block; most handlers add a key to a work queue. For existing objects
    /// it is called with `Added` before this function returns.
    pub fn add_event_handler(&self, handler: impl Fn(&InformerEvent<V>) + Send + Sync + 'static) {
        self.register(Box::new(handler), || self.list());
    }

    /// As [`Informer::add_event_handler`], but only for later changes. It spares a new leader a
    /// pass over all objects.
    pub fn add_change_handler(&self, handler: impl Fn(&InformerEvent<V>) + Send + Sync + 'static) {
        self.register(Box::new(handler), Vec::new);
    }

    fn register(&self, handler: Handler<V>, existing: impl FnOnce() -> Vec<Arc<V>>) {
        let new = RegisteredHandler {
            handler: Arc::new(handler),
            handlers_until: self.1.clone(),
        };
        let _delivery = self.0.delivery_lock.lock();
        self.remove_cancelled_event_handlers();
        if new.is_cancelled() {
            return;
        }
        for v in existing() {
            (new.handler)(&InformerEvent::Added(v));
        }
        self.0.handlers.lock().push(new);
    }

    /// Adds an index for [`Informer::by_index`]. `values` returns the values that an object is
    /// found by. An existing index of the same name is kept.
    pub fn add_indexer(
        &self,
        name: &'static str,
        values: impl Fn(&V) -> Vec<String> + Send + Sync + 'static,
    ) {
        let _delivery = self.0.delivery_lock.lock();
        if self.0.indexes.read().contains_key(name) {
            return;
        }
        let objects = self.0.objects.read();
        let mut keys = Index::default();
        for (k, v) in objects.iter() {
            for value in values(v) {
                keys.add(value, k);
            }
        }
        self.0
            .indexes
            .write()
            .insert(name, (Box::new(values), keys));
    }

    /// Waits until the first list is in the cache.
    pub fn wait_for_sync(&self) -> impl Future<Output = ()> + Send {
        self.0.sync.wait_for_sync()
    }

    /// Waits until the cache has every change up to a revision, and the handlers were called for
    /// it.
    pub fn wait_for_revision(&self, revision: u64) -> impl Future<Output = ()> + Send {
        self.0.sync.wait_for_revision(revision)
    }

    /// As [`Informer::wait_for_revision`], but gives up when the informer has delivered nothing for
    /// `limit`, and returns false. Earlier calls count, so a resource that cannot be listed, such
    /// as one with a dead conversion webhook, costs the time only once.
    pub fn wait_for_revision_at_most(
        &self,
        revision: u64,
        limit: Duration,
    ) -> impl Future<Output = bool> + Send {
        self.0.sync.wait_for_revision_at_most(revision, limit)
    }

    /// Whether the first list is in the cache.
    pub fn has_synced(&self) -> bool {
        *self.0.sync.synced.borrow()
    }

    /// The object with this name. The namespace of a cluster-scoped object is empty.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<V>> {
        self.0
            .objects
            .read()
            .get(&(namespace.to_owned(), name.to_owned()))
            .cloned()
    }

    /// All objects, by namespace and name.
    pub fn list(&self) -> Vec<Arc<V>> {
        self.0.objects.read().values().cloned().collect()
    }

    /// The objects of a namespace, by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<V>> {
        let start = (namespace.to_owned(), String::new());
        self.0
            .objects
            .read()
            .range(start..)
            .take_while(|((ns, _), _)| ns == namespace)
            .map(|(_, v)| v.clone())
            .collect()
    }

    /// The objects with this value in an index.
    ///
    /// # Panics
    /// The index does not exist.
    pub fn by_index(&self, index: &'static str, value: &str) -> Vec<Arc<V>> {
        let objects = self.0.objects.read();
        let indexes = self.0.indexes.read();
        let (_, keys) = indexes
            .get(index)
            .unwrap_or_else(|| panic!("the cache has no index {index}"));
        let found = keys.get(value).filter_map(|k| objects.get(k).cloned());
        found.collect()
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.0.objects.read().len()
    }

    /// Whether there are no objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Applies the response of a write to the cache, so that the writer can read it without waiting
    /// for the watch. A response that is older than the cache, or is a `Status`, is ignored.
    pub fn cache_write_response(&self, response: &kontiki_json::Value) {
        let Ok(view) = V::deserialize(response) else {
            return;
        };
        let revision = revision_of(view.metadata());
        let key = cache_key(view.metadata());
        let _delivery = self.0.delivery_lock.lock();
        {
            let mut progress = self.0.sync.progress.lock();
            if revision <= progress.observed_revision {
                return;
            }
            let current = self
                .0
                .objects
                .read()
                .get(&key)
                .map_or(0, |o| revision_of(o.metadata()));
            if revision <= current {
                return;
            }
            progress.own_writes.insert(key, revision);
        }
        self.insert_locked(view);
    }

    fn apply_watch_event(&self, view: V) {
        let _delivery = self.0.delivery_lock.lock();
        let (metadata, revision) = (view.metadata(), revision_of(view.metadata()));
        let key = cache_key(metadata);
        let current = self.get(&metadata.namespace, &metadata.name);
        let is_cached =
            current.is_some_and(|o| revision > 0 && revision_of(o.metadata()) == revision);
        if !self.0.sync.is_outdated(&key, revision) && !is_cached {
            self.insert_locked(view);
        }
    }

    fn apply_watch_deletion(&self, key: &(String, String), revision: u64) {
        let _delivery = self.0.delivery_lock.lock();
        if !self.0.sync.is_outdated(key, revision) {
            self.remove_locked(&key.0, &key.1);
        }
    }

    /// Adds or replaces an object, as a watch event does.
    pub fn insert(&self, view: V) {
        let _delivery = self.0.delivery_lock.lock();
        self.insert_locked(view);
    }

    fn insert_locked(&self, view: V) {
        let key = cache_key(view.metadata());
        let new = Arc::new(view);
        let old = {
            let mut objects = self.0.objects.write();
            let old = objects.insert(key.clone(), new.clone());
            self.reindex(&key, old.as_deref(), Some(&new));
            old
        };
        match old {
            Some(old) if old.metadata().uid == new.metadata().uid => {
                self.notify_handlers(&InformerEvent::Updated { old, new });
            }
            Some(old) => {
                self.notify_handlers(&InformerEvent::Deleted(old));
                self.notify_handlers(&InformerEvent::Added(new));
            }
            None => self.notify_handlers(&InformerEvent::Added(new)),
        }
    }

    /// Removes an object, as a watch event does.
    pub fn remove(&self, namespace: &str, name: &str) {
        let _delivery = self.0.delivery_lock.lock();
        self.remove_locked(namespace, name);
    }

    fn remove_locked(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let old = {
            let mut objects = self.0.objects.write();
            let old = objects.remove(&key);
            self.reindex(&key, old.as_deref(), None);
            old
        };
        if let Some(old) = old {
            self.notify_handlers(&InformerEvent::Deleted(old));
        }
    }

    fn reindex(&self, key: &(String, String), old: Option<&V>, new: Option<&V>) {
        for (values, keys) in self.0.indexes.write().values_mut() {
            let [old, new] = [old, new].map(|v| v.map_or_default(&*values));
            // Most updates change only the status.
            if old == new {
                continue;
            }
            for value in old {
                keys.remove(&value, key);
            }
            for value in new {
                keys.add(value, key);
            }
        }
    }

    fn notify_handlers(&self, event: &InformerEvent<V>) {
        let handlers: Vec<_> = {
            let registered = self.0.handlers.lock();
            let active = registered.iter().filter(|h| !h.is_cancelled());
            active.map(|h| h.handler.clone()).collect()
        };
        for h in handlers {
            h(event);
        }
    }
}

fn cache_key(metadata: &ObjectMeta) -> (String, String) {
    (metadata.namespace.clone(), metadata.name.clone())
}

/// The resourceVersion as a number; 0 if the object has none.
fn revision_of(m: &ObjectMeta) -> u64 {
    m.resource_version.parse().unwrap_or(0)
}

#[cfg(test)]
mod tests;

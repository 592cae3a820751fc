//! The watchers of a resource, indexed by namespace, name or node, so that an event is not matched
//! against all of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_storage::keys;
use tokio::sync::mpsc;

use super::event::{CacheEvent, WatcherEvent};
use super::filter::{CacheFilter, WatchScope};

/// Watchers by their ids. Thousands of nodes watch the same resource, and can leave at once.
type WatcherSet = BTreeMap<u64, Watcher>;

struct Watcher {
    filter: CacheFilter,
    queue: mpsc::Sender<WatcherEvent>,
}

#[derive(Default)]
pub(super) struct Watchers {
    next_id: u64,
    scopes: HashMap<u64, WatchScope>,
    unindexed: WatcherSet,
    /// Unindexed watchers of the reduced form. Most events concern none of them.
    reduced: WatcherSet,
    by_namespace: HashMap<Box<str>, WatcherSet>,
    /// Watchers of a single object, by `NAMESPACE/NAME` or, if it is cluster-scoped, `NAME`.
    by_object_key: HashMap<Box<str>, WatcherSet>,
    by_node: HashMap<Box<str>, WatcherSet>,
}

impl Watchers {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.scopes.len()
    }

    pub(super) fn add(&mut self, filter: CacheFilter, queue: mpsc::Sender<WatcherEvent>) -> u64 {
        self.next_id += 1;
        let id = self.next_id;
        let scope = filter.index_scope();
        let set = match &scope {
            WatchScope::All if filter.reduction.is_some() => &mut self.reduced,
            WatchScope::All => &mut self.unindexed,
            WatchScope::Namespace(k) => self.by_namespace.entry(k.clone()).or_default(),
            WatchScope::Object(k) => self.by_object_key.entry(k.clone()).or_default(),
            WatchScope::Node(k) => self.by_node.entry(k.clone()).or_default(),
        };
        set.insert(id, Watcher { filter, queue });
        self.scopes.insert(id, scope);
        id
    }

    pub(super) fn remove(&mut self, id: u64) {
        let drop_from = |map: &mut HashMap<Box<str>, WatcherSet>, key: Box<str>| {
            if let Some(list) = map.get_mut(&key) {
                list.remove(&id);
                if list.is_empty() {
                    map.remove(&key);
                }
            }
        };
        match self.scopes.remove(&id) {
            Some(WatchScope::All) => drop((self.unindexed.remove(&id), self.reduced.remove(&id))),
            Some(WatchScope::Namespace(k)) => drop_from(&mut self.by_namespace, k),
            Some(WatchScope::Object(k)) => drop_from(&mut self.by_object_key, k),
            Some(WatchScope::Node(k)) => drop_from(&mut self.by_node, k),
            None => {}
        }
    }

    /// Removes all watchers and returns their number. They still receive the events that are
    /// already queued.
    pub(super) fn end_all(&mut self) -> usize {
        let ended = self.scopes.len();
        *self = Watchers {
            next_id: self.next_id,
            ..Watchers::default()
        };
        ended
    }

    /// Queues the event for each watcher that selects it, unless `queued_max` events wait there.
    pub(super) fn dispatch(&mut self, event: &Arc<CacheEvent>, queued_max: usize) {
        let Some(object) = event.new.as_ref().or(event.old.as_ref()) else {
            return;
        };
        send_to_matching_watchers(&mut self.unindexed, event, queued_max);
        let reduction = self.reduced.values().find_map(|w| w.filter.reduction);
        if reduction.is_some_and(|reduction| event.changes_reduced_form(reduction)) {
            send_to_matching_watchers(&mut self.reduced, event, queued_max);
        }
        if let Some(list) = self.by_namespace.get_mut(&object.namespace) {
            send_to_matching_watchers(list, event, queued_max);
        }
        if !self.by_object_key.is_empty()
            && let Some(list) = self
                .by_object_key
                .get_mut(keys::namespaced_name(&object.namespace, &object.name).as_str())
        {
            send_to_matching_watchers(list, event, queued_max);
        }
        if !self.by_node.is_empty() {
            let node = |e: &Option<Arc<super::Entry>>| {
                e.as_ref()
                    .and_then(|e| e.field("spec.nodeName"))
                    .map(str::to_owned)
            };
            let (new, old) = (node(&event.new), node(&event.old));
            for name in new
                .iter()
                .chain(old.iter().filter(|o| Some(*o) != new.as_ref()))
            {
                if let Some(list) = self.by_node.get_mut(name.as_str()) {
                    send_to_matching_watchers(list, event, queued_max);
                }
            }
        }
    }
}

/// Watchers with a full queue are removed: their streams end, and the clients resume from their
/// last resourceVersion.
fn send_to_matching_watchers(list: &mut WatcherSet, event: &Arc<CacheEvent>, queued_max: usize) {
    list.retain(|id, w| {
        let Some(delivery) = w.filter.event_for_watcher(event) else {
            return true;
        };
        let queued = w.queue.max_capacity() - w.queue.capacity();
        let is_kept = queued < queued_max && w.queue.try_send(delivery).is_ok();
        if !is_kept {
            tracing::debug!(watcher = id, queued, "closing a watch");
        }
        is_kept
    });
}

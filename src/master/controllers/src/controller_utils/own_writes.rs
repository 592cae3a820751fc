//! [`OwnWrites`]: spares a controller the reconciliation that each of its own writes would cause.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_json::Value;
use kontiki_reconcile::{InformerEvent, View, WorkQueue};
use parking_lot::Mutex;

use crate::context::ControllerKey;

/// Holds back the events for a key while its objects are written. An informer delivers the event
/// of a write before a `CachedClient` returns from it.
#[derive(Clone)]
pub(crate) struct OwnWrites {
    queue: WorkQueue<ControllerKey>,
    /// The `resourceVersion`s of the events.
    held: Arc<Mutex<HashMap<ControllerKey, Vec<String>>>>,
}

/// The writes for one key. When they end, the key is queued if there were other events.
pub(crate) struct Writes<'a> {
    owner: &'a OwnWrites,
    key: &'a ControllerKey,
}

impl OwnWrites {
    pub(crate) fn new(queue: &WorkQueue<ControllerKey>) -> OwnWrites {
        let (queue, held) = (queue.clone(), Arc::default());
        OwnWrites { queue, held }
    }

    /// Queues the key of a changed object, unless the change may be the controller's own.
    pub(crate) fn observe<V: View>(&self, key: ControllerKey, event: &InformerEvent<V>) {
        let is_deletion = matches!(event, InformerEvent::Deleted(_));
        match self.held.lock().get_mut(&key).filter(|_| !is_deletion) {
            Some(held) => held.push(event.object().metadata().resource_version.clone()),
            None => self.queue.add(key),
        }
    }

    pub(crate) fn begin<'a>(&'a self, key: &'a ControllerKey) -> Writes<'a> {
        self.held.lock().insert(key.clone(), Vec::new());
        Writes { owner: self, key }
    }
}

impl Writes<'_> {
    /// Takes the response of a write, if it has one.
    pub(crate) fn record(&self, written: Option<&Value>) {
        if let Some(written) = written
            && let Some(held) = self.owner.held.lock().get_mut(self.key)
        {
            let own = kontiki_model::metadata(written).resource_version().get();
            held.retain(|version| version != own);
        }
    }
}

impl Drop for Writes<'_> {
    fn drop(&mut self) {
        let others = self.owner.held.lock().remove(self.key);
        if others.is_some_and(|others| !others.is_empty()) {
            self.owner.queue.add(self.key.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::views::Endpoints;

    #[tokio::test]
    async fn only_the_events_of_other_writers_queue_the_key() {
        let (queue, key) = (WorkQueue::default(), ("n".to_owned(), "web".to_owned()));
        let own_writes = OwnWrites::new(&queue);
        let object = |version| json!({"metadata": {"resourceVersion": version}});
        for (versions, queued) in [(&["1"][..], 0), (&["1", "2"], 1)] {
            let writes = own_writes.begin(&key);
            for version in versions {
                let view: Endpoints = kontiki_json::from_value(object(*version)).expect("valid");
                own_writes.observe(key.clone(), &InformerEvent::Added(Arc::new(view)));
            }
            writes.record(Some(&object("1")));
            drop(writes);
            assert_eq!(queue.len(), queued);
        }
    }
}

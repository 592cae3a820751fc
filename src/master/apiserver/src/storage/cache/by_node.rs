//! An in-memory index of cached objects by `spec.nodeName`. It keeps pod lists of kubelets cheap;
//! all kubelets list at once after a master restarts.

use std::collections::HashMap;
use std::sync::Arc;

use super::Entry;

const FIELD: &str = "spec.nodeName";

#[derive(Default)]
pub(super) struct NodeIndex {
    /// The objects of each node that has some, and the revision of their last change.
    nodes: HashMap<Box<str>, (Vec<Arc<Entry>>, u64)>,
    /// No other node has had an object after this revision.
    others_empty_after: u64,
}

impl NodeIndex {
    /// The index of the state at a revision.
    pub(super) fn new<'a>(all: impl Iterator<Item = &'a Arc<Entry>>, revision: u64) -> NodeIndex {
        let mut index = NodeIndex {
            nodes: HashMap::new(),
            others_empty_after: revision,
        };
        all.for_each(|e| index.update(None, Some(e), revision));
        index
    }

    /// Applies a change of one object.
    pub(super) fn update(
        &mut self,
        old: Option<&Arc<Entry>>,
        new: Option<&Arc<Entry>>,
        revision: u64,
    ) {
        let node = |e: &Arc<Entry>| e.field(FIELD).filter(|n| !n.is_empty()).map(Box::from);
        if let Some(old) = old
            && let Some(node) = node(old)
            && let Some((list, last_change)) = self.nodes.get_mut(&node)
        {
            list.retain(|e| !Arc::ptr_eq(e, old));
            *last_change = revision;
            if list.is_empty() {
                self.nodes.remove(&node);
                self.others_empty_after = revision;
            }
        }
        if let Some(new) = new
            && let Some(node) = node(new)
        {
            let (list, last_change) = self.nodes.entry(node).or_default();
            list.push(new.clone());
            *last_change = revision;
        }
    }

    /// The objects of one node, in no order.
    pub(super) fn get(&self, node: &str) -> &[Arc<Entry>] {
        self.nodes.get(node).map_or(&[], |(list, _)| list)
    }

    /// A revision after which no object of a node has changed.
    pub(super) fn last_change(&self, node: &str) -> u64 {
        self.nodes
            .get(node)
            .map_or(self.others_empty_after, |(_, revision)| *revision)
    }
}

//! [`DrainingPods`]: the pods that are replaced before a drain evicts them, as their Nodes list
//! them. The pods themselves are not changed, so nothing is left to undo when a drain is cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_reconcile::drain::{DrainStatus, PodDrainState, REQUEST_ANNOTATION, STATUS_ANNOTATION};
use kontiki_reconcile::{Informer, InformerEvent};

use crate::context::ControllerContext;
use crate::views::{NodeView, Pod};

/// The index of the Nodes with an annotation of a drain. Its only value is the empty string.
const DRAINING: &str = "draining";

/// Whether a Node has an annotation of a drain, even of one that has ended.
pub(crate) fn has_drain_annotation(node: &NodeView) -> bool {
    let annotations = &node.metadata.annotations;
    annotations.contains_key(REQUEST_ANNOTATION) || annotations.contains_key(STATUS_ANNOTATION)
}

/// Adds the index that [`draining_nodes`] reads.
pub(crate) fn add_drain_indexer(nodes: &Informer<NodeView>) {
    nodes.add_indexer(DRAINING, |node| {
        Vec::from_iter(has_drain_annotation(node).then(String::new))
    });
}

/// The Nodes for which [`has_drain_annotation`] is true.
pub(crate) fn draining_nodes(nodes: &Informer<NodeView>) -> Vec<Arc<NodeView>> {
    nodes.by_index(DRAINING, "")
}

/// Reads the states of pods from the Nodes.
pub(crate) struct DrainingPods(Informer<NodeView>);

impl DrainingPods {
    /// Calls `on_change` for each pod whose state changes.
    pub(crate) fn watch(
        context: &ControllerContext,
        on_change: impl Fn(&Pod) + Send + Sync + 'static,
    ) -> DrainingPods {
        let nodes = context.informer::<NodeView>(known::nodes());
        let pods = context.informer::<Pod>(known::pods());
        add_drain_indexer(&nodes);
        nodes.add_change_handler(move |event| {
            let (old, new) = match event {
                InformerEvent::Updated { old, new } => (states(old), states(new)),
                _ => (states(event.object()), BTreeMap::new()),
            };
            let changed = old.keys().chain(new.keys());
            for key in changed.filter(|key| old.get(*key) != new.get(*key)) {
                let (namespace, name) = key.split_once('/').unwrap_or_default();
                if let Some(pod) = pods.get(namespace, name) {
                    on_change(&pod);
                }
            }
        });
        DrainingPods(nodes)
    }

    pub(crate) async fn wait_for_sync(&self) {
        self.0.wait_for_sync().await;
    }

    /// The uids of those pods whose state is wanted. A Node speaks only for its own pods.
    pub(crate) fn select(
        &self,
        pods: &[Arc<Pod>],
        is_wanted: fn(PodDrainState) -> bool,
    ) -> BTreeSet<String> {
        let mut selected = BTreeSet::new();
        for node in draining_nodes(&self.0) {
            let on_node = pods.iter().filter(|p| p.node_name == node.metadata.name);
            let mut on_node = on_node.peekable();
            let states = on_node.peek().map_or_default(|_| states(&node));
            let has_state = |p: &&Arc<Pod>| {
                let state = states.get(&p.metadata.key());
                state.is_some_and(|state| is_wanted(*state))
            };
            selected.extend(on_node.filter(has_state).map(|p| p.metadata.uid.clone()));
        }
        selected
    }

    /// Marks those of a Service's pods as terminating whose replacement is available.
    pub(crate) fn mark_withdrawn(&self, pods: &mut [Arc<Pod>]) {
        let withdrawn = self.select(pods, PodDrainState::is_withdrawn);
        for pod in pods {
            if withdrawn.contains(&pod.metadata.uid) && !pod.metadata.is_deleting() {
                // No endpoint shows the time.
                let time = jiff::Timestamp::UNIX_EPOCH.to_string();
                Arc::make_mut(pod).metadata.deletion_timestamp = Some(time);
            }
        }
    }
}

fn states(node: &NodeView) -> BTreeMap<String, PodDrainState> {
    DrainStatus::of(node).map_or_default(|status| status.pods)
}

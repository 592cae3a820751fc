//! Informer indexes of objects by controller, and of pods by node.

use std::sync::Arc;

use kontiki_reconcile::{Informer, View};

use crate::views::Pod;

/// Objects by the uid of their controller.
const BY_CONTROLLER: &str = "controller";
/// Pods without a controller, by namespace.
const ORPHANS: &str = "orphans";
/// Pods by the name of their node.
const BY_NODE: &str = "node";

/// Adds the indexes that [`controlled_by`] and [`orphan_pods`] read.
pub(crate) fn add_pod_indexers(pods: &Informer<Pod>) {
    add_controller_indexer(pods);
    pods.add_indexer(ORPHANS, |p| match p.metadata.controller() {
        None => vec![p.metadata.namespace.clone()],
        Some(_) => Vec::new(),
    });
}

/// Adds the index that [`controlled_by`] reads.
pub(crate) fn add_controller_indexer<V: View>(objects: &Informer<V>) {
    objects.add_indexer(BY_CONTROLLER, |object| {
        Vec::from_iter(object.metadata().controller().map(|o| o.uid.clone()))
    });
}

/// The objects whose controller has this uid.
pub(crate) fn controlled_by<V: View>(objects: &Informer<V>, uid: &str) -> Vec<Arc<V>> {
    objects.by_index(BY_CONTROLLER, uid)
}

/// The pods of a namespace that have no controller.
pub(crate) fn orphan_pods(pods: &Informer<Pod>, namespace: &str) -> Vec<Arc<Pod>> {
    pods.by_index(ORPHANS, namespace)
}

/// Adds the index that [`pods_on_node`] reads.
pub(crate) fn add_node_indexer(pods: &Informer<Pod>) {
    pods.add_indexer(BY_NODE, |p| {
        let node = Some(p.node_name.clone()).filter(|n| !n.is_empty());
        node.into_iter().collect()
    });
}

/// The pods that are assigned to a node.
pub(crate) fn pods_on_node(pods: &Informer<Pod>, node: &str) -> Vec<Arc<Pod>> {
    pods.by_index(BY_NODE, node)
}

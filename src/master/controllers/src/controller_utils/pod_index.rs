//! Informer indexes of pods by controller, node and PersistentVolumeClaim.

use std::sync::Arc;

use kontiki_reconcile::Informer;

use crate::views::Pod;

/// Pods by the uid of their controller.
const BY_CONTROLLER: &str = "controller";
/// Pods without a controller, by namespace.
const ORPHANS: &str = "orphans";
/// Pods by the name of their node.
const BY_NODE: &str = "node";
/// Pods by the namespaces and names of their claims.
const BY_CLAIM: &str = "claim";

/// Adds the indexes that [`pods_controlled_by`] and [`orphan_pods`] read.
pub(crate) fn add_pod_indexers(pods: &Informer<Pod>) {
    pods.add_indexer(BY_CONTROLLER, |p| {
        let controller = p.metadata.controller();
        controller.map(|o| o.uid.clone()).into_iter().collect()
    });
    pods.add_indexer(ORPHANS, |p| match p.metadata.controller() {
        None => vec![p.metadata.namespace.clone()],
        Some(_) => Vec::new(),
    });
}

/// The pods whose controller has this uid.
pub(crate) fn pods_controlled_by(pods: &Informer<Pod>, uid: &str) -> Vec<Arc<Pod>> {
    pods.by_index(BY_CONTROLLER, uid)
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

/// Adds the index that [`pods_using_pvc`] reads.
pub(crate) fn add_pvc_indexer(pods: &Informer<Pod>) {
    pods.add_indexer(BY_CLAIM, |p| {
        let claims = p.pvc_names();
        claims
            .map(|c| claim_key(&p.metadata.namespace, c))
            .collect()
    });
}

/// The pods that use a claim.
pub(crate) fn pods_using_pvc(pods: &Informer<Pod>, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
    pods.by_index(BY_CLAIM, &claim_key(namespace, claim))
}

fn claim_key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

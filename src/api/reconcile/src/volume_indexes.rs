//! Informer indexes of pods by PersistentVolumeClaim, and of local volumes by node.

use std::sync::Arc;

use crate::informer::Informer;
use crate::pod::Pod;
use crate::volumes::PersistentVolume;

/// Pods by the namespaces and names of their claims.
const BY_CLAIM: &str = "claim";
/// Volumes by [`PersistentVolume::provisioned_node`].
const BY_NODE: &str = "local-volume-node";

/// Adds the index that [`pods_using_pvc`] reads.
pub fn add_pvc_indexer(pods: &Informer<Pod>) {
    pods.add_indexer(BY_CLAIM, |p| {
        let claims = p.pvc_names();
        claims
            .map(|c| claim_key(&p.metadata.namespace, c))
            .collect()
    });
}

/// The pods that use a claim.
pub fn pods_using_pvc(pods: &Informer<Pod>, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
    pods.by_index(BY_CLAIM, &claim_key(namespace, claim))
}

fn claim_key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// Adds the index that [`local_volumes_of`] reads.
pub fn add_local_volume_indexer(volumes: &Informer<PersistentVolume>) {
    volumes.add_indexer(BY_NODE, |v| {
        Vec::from_iter(v.provisioned_node().map(str::to_owned))
    });
}

/// The volumes that were provisioned on a node.
pub fn local_volumes_of(
    volumes: &Informer<PersistentVolume>,
    node: &str,
) -> Vec<Arc<PersistentVolume>> {
    volumes.by_index(BY_NODE, node)
}

//! Binds the PersistentVolumeClaims of a pod before the pod itself (upstream's `PreBind` of the
//! plugin `VolumeBinding`). Writes `claimRef` of volumes and the selected-node annotation of
//! claims.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::model;
use kontiki_model::metadata_mut;
use kontiki_reconcile::volumes::{
    BOUND_BY_CONTROLLER, PersistentVolume, PersistentVolumeClaim, SELECTED_NODE,
};
use kontiki_reconcile::{CallError, PatchKind};
use tokio::time::{Instant, timeout_at};

use super::SchedulingLoop;
use crate::cache::SchedulerCache;
use crate::cache_update::CacheUpdate;
use crate::plugins::Plugin;
use crate::plugins::volume_binding::{can_provision, volumes_to_bind};
use crate::pod::Pod;
use crate::volumes::PodPvc;

/// How long a pod waits for its volumes on a node (upstream's `bindTimeoutSeconds`).
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// The claims of a pod cannot be bound for the selected node.
#[derive(Debug, thiserror::Error)]
pub(super) enum BindVolumesError {
    #[error("cannot select a node for a claim")]
    Call(#[from] CallError),
    #[error("the pod or one of its claims was deleted")]
    PodOrClaimDeleted,
    #[error("no volume can be provisioned on the node")]
    NodeRejected,
    #[error("the node cannot access the volume of a claim")]
    VolumeUnreachable,
    #[error("the claims were not bound in time")]
    Timeout,
}

/// Reserves the existing volumes that the unbound claims of a pod get on its node.
pub(super) fn reserve_volumes(pod: &Pod, node: &str, cache: &mut SchedulerCache) {
    let node = cache.node(node).and_then(|i| i.node.clone());
    let Some(node) = node.filter(|_| !pod.spec.pvcs.is_empty()) else {
        return;
    };
    for (volume, claim) in volumes_to_bind(pod, &node, &cache.storage) {
        cache.storage.reserve(&volume, &claim);
    }
}

impl SchedulingLoop {
    /// Writes the reserved volume or else the selected node for each unbound claim of the pod, and
    /// waits until all of them are bound.
    pub(super) async fn bind_volumes(&self, pod: &Pod, node: &str) -> Result<(), BindVolumesError> {
        if pod.spec.pvcs.is_empty() {
            return Ok(());
        }
        let mut changes = self.volumes_or_devices_changed.subscribe();
        let deadline = Instant::now() + BIND_TIMEOUT;
        // The names of the volumes that claims get, by the uid of the claim.
        let mut reserved: HashMap<String, String> = HashMap::new();
        for claim in self.unbound_claims(pod)? {
            if claim.bound_volume().is_some() {
                continue;
            }
            let (volume, unwritten) = self.reserved_volume(&claim);
            if let Some(volume) = unwritten {
                self.write_reservation(&volume, &claim).await?;
            }
            if let Some(volume) = volume {
                let name = volume.metadata.name.clone();
                reserved.insert(claim.metadata.uid.clone(), name);
            } else if claim.selected_node().is_none() {
                // A node that was selected for another pod of the claim is not replaced: its volume
                // may exist already.
                if self.has_volume_binding_filter(pod) {
                    self.check_provisioning(&claim, node)?;
                }
                self.write_selected_node(&claim, node).await?;
            }
        }
        loop {
            let unbound = self.unbound_claims(pod)?;
            if unbound.is_empty() {
                return Ok(());
            }
            let is_rejected = |c: &Arc<PersistentVolumeClaim>| {
                let waits = match reserved.get(&c.metadata.uid) {
                    Some(volume) => self.is_reserved(volume, c),
                    None => c.selected_node() == Some(node),
                };
                c.bound_volume().is_none() && !waits
            };
            if unbound.iter().any(is_rejected) {
                return Err(BindVolumesError::NodeRejected);
            }
            let changed = timeout_at(deadline, changes.changed()).await;
            changed.map_err(|_| BindVolumesError::Timeout)?.ok();
        }
    }

    /// The volume that is reserved for a claim and, if the reservation is not written yet, the
    /// volume without it.
    fn reserved_volume(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> (Option<Arc<PersistentVolume>>, Option<Arc<PersistentVolume>>) {
        let s = self.lock_state();
        let volumes = s.cache.storage.candidate_volumes(claim);
        let reserved = volumes.into_iter().find(|v| v.is_reserved_for(claim));
        (
            reserved,
            s.cache.storage.unwritten_reservation(claim).cloned(),
        )
    }

    /// Fails if no volume can be provisioned for a claim on the node. This happens when a change of
    /// its reserved volume has cancelled the reservation. The selected-node annotation would then
    /// prevent the claim from being bound to any existing volume.
    fn check_provisioning(
        &self,
        claim: &PersistentVolumeClaim,
        node: &str,
    ) -> Result<(), BindVolumesError> {
        let state = self.lock_state();
        let node = state.cache.node(node).and_then(|i| i.node.as_ref());
        if node.is_some_and(|n| can_provision(claim, n, &state.cache.storage)) {
            Ok(())
        } else {
            Err(BindVolumesError::NodeRejected)
        }
    }

    /// Whether the pod's profile has the filter `VolumeBinding`. Without it, a node that is
    /// rejected here would be selected again.
    fn has_volume_binding_filter(&self, pod: &Pod) -> bool {
        self.profile(pod)
            .is_some_and(|p| p.filters.contains(&Plugin::VolumeBinding))
    }

    fn is_reserved(&self, volume: &str, claim: &PersistentVolumeClaim) -> bool {
        let s = self.lock_state();
        let volume = s.cache.storage.volume(volume);
        volume.is_some_and(|v| v.is_reserved_for(claim))
    }

    /// Writes the claim reference of a reserved volume. The PersistentVolume binder then completes
    /// the binding.
    async fn write_reservation(
        &self,
        volume: &PersistentVolume,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), CallError> {
        let (volume_meta, claim_meta) = (&volume.metadata, &claim.metadata);
        let reference = model!(core_v1::ObjectReference, {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim_meta.namespace,
            "name": claim_meta.name, "uid": claim_meta.uid,
            "resourceVersion": claim_meta.resource_version,
        });
        let mut patch = model!(core_v1::PersistentVolume, {
            "metadata": {"uid": volume_meta.uid, "resourceVersion": volume_meta.resource_version},
            "spec": {"claimRef": reference},
        });
        if volume.spec.claim_ref.is_none() {
            metadata_mut(&mut patch)
                .annotations()
                .insert(BOUND_BY_CONTROLLER, "yes");
        }
        let (r, at) = (known::persistentvolumes(), ("", &*volume_meta.name));
        let written = self.client.patch(r, at, "", PatchKind::Merge, &patch);
        if let Ok(written) = kontiki_json::from_value::<PersistentVolume>(written.await?) {
            let mut s = self.lock_state();
            let storage = &mut s.cache.storage;
            // The informer may have shown the volume already.
            if storage.unwritten_reservation(claim).is_some() {
                storage.set_volume(&Arc::new(written), CacheUpdate::Store);
            }
        }
        Ok(())
    }

    /// Selects the node on which a volume is provisioned for a claim.
    async fn write_selected_node(
        &self,
        claim: &PersistentVolumeClaim,
        node: &str,
    ) -> Result<(), CallError> {
        let metadata = &claim.metadata;
        let patch = model!(core_v1::PersistentVolumeClaim, {
            "metadata": {
                "uid": metadata.uid, "resourceVersion": metadata.resource_version,
                "annotations": {SELECTED_NODE: node},
            },
        });
        let (r, at) = (
            known::persistentvolumeclaims(),
            (&*metadata.namespace, &*metadata.name),
        );
        let written = self.client.patch(r, at, "", PatchKind::Merge, &patch);
        if let Ok(claim) = kontiki_json::from_value::<PersistentVolumeClaim>(written.await?) {
            // The informer may show the claim without the annotation for a moment.
            let mut s = self.lock_state();
            let storage = &mut s.cache.storage;
            let current = storage.claim(&metadata.namespace, &metadata.name);
            if current.is_some_and(|c| c.metadata.resource_version == metadata.resource_version) {
                storage.set_claim(&Arc::new(claim), CacheUpdate::Store);
            }
        }
        Ok(())
    }

    /// The claims that have no volume, or whose status is not `Bound` yet. The kubelet does not
    /// mount such claims. Fails if the node affinity of a bound volume excludes the node of the
    /// pod.
    fn unbound_claims(
        &self,
        pod: &Pod,
    ) -> Result<Vec<Arc<PersistentVolumeClaim>>, BindVolumesError> {
        let state = self.lock_state();
        let info = state.cache.node_of(&pod.metadata.uid);
        let node = info
            .ok_or(BindVolumesError::PodOrClaimDeleted)?
            .node
            .as_ref();
        let claim = |c: &PodPvc| {
            let found = state.cache.storage.claim(&pod.metadata.namespace, &c.name);
            found.cloned()
        };
        let claims: Option<Vec<Arc<PersistentVolumeClaim>>> =
            pod.spec.pvcs.iter().map(claim).collect();
        let mut claims = claims.ok_or(BindVolumesError::PodOrClaimDeleted)?;
        let volume_of = |c: &PersistentVolumeClaim| state.cache.storage.volume(c.bound_volume()?);
        if let Some(node) = node.filter(|_| self.has_volume_binding_filter(pod)) {
            let mut volumes = claims.iter().filter_map(|c| volume_of(c));
            if volumes.any(|v| !v.is_usable_on(&node.metadata)) {
                return Err(BindVolumesError::VolumeUnreachable);
            }
        }
        claims.retain(|c| {
            volume_of(c).is_none() || c.status.phase == PersistentVolumeClaimPhase::Pending
        });
        Ok(claims)
    }
}

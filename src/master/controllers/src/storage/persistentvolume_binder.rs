//! The PersistentVolume binder: binds PersistentVolumeClaims to PersistentVolumes, provisions
//! volumes on the disks of nodes, and releases and deletes volumes. Writes both kinds and their
//! status.

mod external_provisioner;
mod local_provisioner;
// Finds the node and directory from which a new local volume is copied, for a claim with a data
// source.
mod local_source;
mod matching;
mod reclaim;

use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NO_PROVISIONER;
use kontiki_api::{local_volumes, model};
use kontiki_model::core_v1::{
    PersistentVolumeClaimPhase, PersistentVolumeClaimStatus, PersistentVolumePhase,
    PersistentVolumeReclaimPolicy,
};
use kontiki_model::metadata_mut;
use kontiki_reconcile::volumes::{BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONED_BY};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, EventType, Informer, InformerEvent, NO_SUBRESOURCE,
    ObjectRef, Reconciler, WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::views::{
    NodeView, PartialObjectMetadata, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use matching::{default_class, find_volume, named_volume_refusal};

/// One worker, so that no volume is chosen for two claims.
const WORKERS: usize = 1;
const NAME: &str = "persistentvolume-controller";
/// How often a claim that waits for its data source is reconciled.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct VolumeBinder {
    claims: CachedClient<PersistentVolumeClaim>,
    volumes: CachedClient<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<NodeView>,
    recorder: EventRecorder,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let claims =
        context.cached_client::<PersistentVolumeClaim>(known::persistentvolumeclaims(), NAME);
    let volumes = context.cached_client::<PersistentVolume>(known::persistentvolumes(), NAME);
    let classes = context.informer::<StorageClass>(known::storageclasses());
    // The key of a claim is its namespace and name; the key of a volume has an empty namespace.
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let (q, v) = (queue.clone(), volumes.clone());
    claims.add_event_handler(move |e| {
        let claim = e.object();
        q.add(key_of(&claim.metadata));
        let volume = &claim.spec.volume_name;
        if !volume.is_empty() {
            q.add((String::new(), volume.clone()));
        }
        if matches!(e, InformerEvent::Deleted(_)) {
            let (m, all) = (&claim.metadata, v.list());
            let reserved = all.iter().filter(|v| {
                let claim = v.spec.claim_ref.as_ref();
                claim.is_some_and(|r| r.namespace == m.namespace && r.name == m.name)
            });
            reserved.for_each(|v| q.add(key_of(&v.metadata)));
        }
    });
    let enqueue_waiting = |queue: &WorkQueue<ControllerKey>,
                           claims: &Informer<PersistentVolumeClaim>,
                           class: &str| {
        let claims = claims.list();
        let waiting = claims
            .iter()
            .filter(|c| c.spec.volume_name.is_empty() && c.class() == class);
        waiting.for_each(|c| queue.add(key_of(&c.metadata)));
    };
    let (q, c) = (queue.clone(), claims.clone());
    volumes.add_event_handler(move |e| {
        let volume = e.object();
        q.add((String::new(), volume.metadata.name.clone()));
        if let Some(claim) = &volume.spec.claim_ref {
            q.add((claim.namespace.clone(), claim.name.clone()));
        } else {
            enqueue_waiting(&q, &c, volume.class());
        }
    });
    let (q, c) = (queue.clone(), claims.clone());
    classes.add_event_handler(move |e| {
        // Claims without a class may get a new default class.
        for class in [&*e.object().metadata.name, ""] {
            enqueue_waiting(&q, &c, class);
        }
    });
    let binder = VolumeBinder {
        claims,
        volumes,
        classes,
        nodes: context.informer(known::nodes()),
        recorder: context.recorder(NAME),
    };
    context.run(&queue, WORKERS, binder);
}

#[async_trait]
impl Reconciler<ControllerKey> for VolumeBinder {
    fn name(&self) -> &'static str {
        "persistentvolume-binder"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.claims.wait_for_sync(),
            self.volumes.wait_for_sync(),
            self.classes.wait_for_sync(),
            self.nodes.wait_for_sync()
        );
        if key.0.is_empty() {
            if let Some(volume) = self.volumes.get("", &key.1) {
                self.sync_volume(&volume).await?;
            }
        } else if let Some(claim) = self.claims.get(&key.0, &key.1) {
            self.sync_claim(&claim).await?;
            if self.waits_for_data_source(&claim) {
                return Ok(Action::RequeueAfter(SOURCE_CHECK_INTERVAL));
            }
        }
        Ok(Action::AwaitChange)
    }
}

impl VolumeBinder {
    fn record_claim_event(
        &self,
        claim: &PersistentVolumeClaim,
        event_type: EventType,
        reason: &str,
        text: &str,
    ) {
        let claim_ref = ObjectRef::new(known::persistentvolumeclaims(), &claim.metadata);
        self.recorder.record(claim_ref, event_type, reason, text);
    }

    async fn sync_claim(&self, claim: &PersistentVolumeClaim) -> Result<(), CallError> {
        if claim.metadata.annotations.contains_key(BIND_COMPLETED) {
            return self.sync_bound_claim(claim).await;
        }
        if claim.metadata.is_deleting() {
            return Ok(());
        }
        let class = self.classes.get("", claim.class());
        let binds_late = class.as_ref().is_some_and(|c| c.waits_for_first_consumer());
        let volume = if claim.spec.volume_name.is_empty() {
            let node = claim.selected_node().and_then(|n| self.nodes.get("", n));
            if binds_late && node.is_none() {
                // Only a volume that was reserved for the claim can be bound before its pod has a
                // node.
                find_volume(claim, None, &self.volumes.list()).filter(|v| v.is_reserved_for(claim))
            } else {
                let node = node.as_ref().map(|n| &n.metadata);
                find_volume(claim, node, &self.volumes.list())
            }
        } else {
            let named_volume = self.volumes.get("", &claim.spec.volume_name);
            let refusal = named_volume
                .as_ref()
                .and_then(|v| named_volume_refusal(v, claim));
            if let Some((reason, text)) = &refusal {
                self.record_claim_event(claim, EventType::Warning, reason, text);
            }
            named_volume.filter(|_| refusal.is_none())
        };
        if let Some(volume) = volume {
            return self.bind(claim, &volume).await;
        }
        if claim.status.phase != PersistentVolumeClaimPhase::Pending {
            // The watch event of this write triggers the next step.
            let status = model!(core_v1::PersistentVolumeClaimStatus, {"phase": "Pending"});
            return self.claims.patch_status(claim, &status).await;
        }
        if !claim.spec.volume_name.is_empty() {
            return Ok(());
        }
        match class {
            _ if claim.class().is_empty() => {
                if let Some(class) = default_class(claim, &self.classes.list()) {
                    let patch = model!(core_v1::PersistentVolumeClaim, {
                        "spec": {"storageClassName": class},
                    });
                    return self.claims.patch(claim, patch).await;
                }
                let text =
                    "no persistent volumes available for this claim and no storage class is set";
                self.record_claim_event(claim, EventType::Normal, "FailedBinding", text);
            }
            None => {
                let text = format!("storageclass.storage.k8s.io {:?} not found", claim.class());
                self.record_claim_event(claim, EventType::Warning, "ProvisioningFailed", &text);
            }
            Some(class) if class.provisioner == local_volumes::PROVISIONER => {
                self.provision_local_volume(claim, &class).await?;
            }
            Some(_) if binds_late && claim.selected_node().is_none() => {
                self.record_waiting_for_consumer(claim);
            }
            Some(class) if class.provisioner == NO_PROVISIONER => {
                let text = "no volume plugin matched name: kubernetes.io/no-provisioner";
                self.record_claim_event(claim, EventType::Warning, "ProvisioningFailed", text);
            }
            Some(class) => {
                self.request_external_provisioning(claim, &class.provisioner)
                    .await?;
            }
        }
        Ok(())
    }

    fn record_waiting_for_consumer(&self, claim: &PersistentVolumeClaim) {
        let text = "waiting for first consumer to be created before binding";
        self.record_claim_event(claim, EventType::Normal, "WaitForFirstConsumer", text);
    }

    /// A bound claim stays bound to its volume. If the volume is lost, the claim's phase becomes
    /// `Lost`.
    async fn sync_bound_claim(&self, claim: &PersistentVolumeClaim) -> Result<(), CallError> {
        let volume = self.volumes.get("", &claim.spec.volume_name);
        let (reason, text) = match &volume {
            Some(v) if v.spec.claim_ref.is_none() || v.is_reserved_for(claim) => {
                return self.bind(claim, v).await;
            }
            Some(_) => (
                "ClaimMisbound",
                "Two claims are bound to the same volume, this one is bound incorrectly",
            ),
            None if claim.spec.volume_name.is_empty() => (
                "ClaimLost",
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
            ),
            None => (
                "ClaimLost",
                "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
            ),
        };
        if claim.status.phase != PersistentVolumeClaimPhase::Lost {
            let status = model!(core_v1::PersistentVolumeClaimStatus, {"phase": "Lost"});
            self.claims.patch_status(claim, &status).await?;
            self.record_claim_event(claim, EventType::Warning, reason, text);
        }
        Ok(())
    }

    /// Completes a binding. Finished steps are skipped, so that an interrupted binding is resumed.
    /// A local volume with the annotation `COPY_SOURCE_ANNOTATION` is not bound yet, because its
    /// data source is still being copied into it.
    async fn bind(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), CallError> {
        if volume
            .metadata
            .annotations
            .contains_key(local_volumes::COPY_SOURCE_ANNOTATION)
        {
            return Ok(());
        }
        let m = &claim.metadata;
        let reserved = volume.spec.claim_ref.as_ref();
        if reserved.is_none_or(|r| r.uid != m.uid) {
            let reference = model!(core_v1::ObjectReference, {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": m.namespace,
                "name": m.name, "uid": m.uid, "resourceVersion": m.resource_version,
            });
            let mut patch = model!(core_v1::PersistentVolume, {"spec": {"claimRef": reference}});
            if reserved.is_none() {
                metadata_mut(&mut patch)
                    .annotations()
                    .insert(BOUND_BY_CONTROLLER, "yes");
            }
            let written = self
                .volumes
                .patch_subresource(volume, NO_SUBRESOURCE, patch);
            if written.await?.is_none() {
                return Ok(());
            }
        }
        if let Some(volume) = self.volumes.get("", &volume.metadata.name) {
            self.set_volume_phase(&volume, PersistentVolumePhase::Bound)
                .await?;
        }
        let is_complete = m.annotations.contains_key(BIND_COMPLETED);
        if !is_complete || claim.spec.volume_name.is_empty() {
            let mut patch = model!(core_v1::PersistentVolumeClaim, {
                "spec": {"volumeName": volume.metadata.name},
            });
            metadata_mut(&mut patch)
                .annotations()
                .insert(BIND_COMPLETED, "yes");
            if claim.spec.volume_name.is_empty() {
                metadata_mut(&mut patch)
                    .annotations()
                    .insert(BOUND_BY_CONTROLLER, "yes");
            }
            self.claims.patch(claim, patch).await?;
        }
        let current = self.claims.get(&m.namespace, &m.name);
        if let Some(claim) = current.filter(|c| {
            c.metadata.uid == m.uid && c.status.phase != PersistentVolumeClaimPhase::Bound
        }) {
            let (capacity, modes) = (&volume.spec.capacity, &volume.spec.access_modes);
            let mut status = model!(core_v1::PersistentVolumeClaimStatus, {
                "phase": "Bound", "accessModes": modes, "capacity": capacity,
            });
            let attributes_class = &volume.spec.volume_attributes_class_name;
            // After the first binding, the resizer of the CSI driver writes this field.
            if claim.status.phase != PersistentVolumeClaimPhase::Lost
                && !attributes_class.is_empty()
            {
                PersistentVolumeClaimStatus::of_mut(&mut status)
                    .current_volume_attributes_class_name()
                    .set(attributes_class);
            }
            self.claims.patch_status(&claim, &status).await?;
        }
        Ok(())
    }

    async fn sync_volume(&self, volume: &PersistentVolume) -> Result<(), CallError> {
        let Some(reference) = volume.spec.claim_ref.as_ref().filter(|r| !r.uid.is_empty()) else {
            return self
                .set_volume_phase(volume, PersistentVolumePhase::Available)
                .await;
        };
        let (namespace, name) = (&reference.namespace, &reference.name);
        let claim = self.claims.get(namespace, name);
        if let Some(claim) = claim.filter(|c| c.metadata.uid == reference.uid) {
            let bound_name = &claim.spec.volume_name;
            if *bound_name == volume.metadata.name {
                return self
                    .set_volume_phase(volume, PersistentVolumePhase::Bound)
                    .await;
            }
            let is_provisioned = volume.metadata.annotations.contains_key(PROVISIONED_BY);
            if !bound_name.is_empty()
                && is_provisioned
                && volume.spec.persistent_volume_reclaim_policy
                    == PersistentVolumeReclaimPolicy::Delete
            {
                // The volume was provisioned for a claim that has been bound to another volume in
                // the meantime.
                return self.reclaim(volume).await;
            }
            if !bound_name.is_empty() {
                // The claim is bound to another volume, so this volume becomes available again.
                let by_controller = volume
                    .metadata
                    .annotations
                    .contains_key(BOUND_BY_CONTROLLER);
                let patch = if by_controller {
                    model!(core_v1::PersistentVolume, {
                        "spec": {"claimRef": null},
                        "metadata": {"annotations": {BOUND_BY_CONTROLLER: null}},
                    })
                } else {
                    model!(core_v1::PersistentVolume, {
                        "spec": {"claimRef": {"uid": null, "resourceVersion": null}},
                    })
                };
                self.volumes.patch(volume, patch).await?;
            }
            return Ok(());
        }
        // Reclaiming destroys data, so the deletion of the claim is confirmed with the API instead
        // of the informer.
        let (client, resource) = (&self.claims.client, self.claims.resource);
        let claim: Option<PartialObjectMetadata> =
            client.get_opt(resource, namespace, name).await?;
        if claim.is_some_and(|c| c.metadata.uid == reference.uid) {
            return Ok(());
        }
        self.reclaim(volume).await
    }

    async fn set_volume_phase(
        &self,
        volume: &PersistentVolume,
        phase: PersistentVolumePhase,
    ) -> Result<(), CallError> {
        if volume.status.phase != phase {
            let status = model!(core_v1::PersistentVolumeStatus, {"phase": phase, "message": null});
            self.volumes.patch_status(volume, &status).await?;
        }
        Ok(())
    }
}

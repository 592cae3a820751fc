//! [`StorageObjects`]: the scheduler's cache of PersistentVolumeClaims, PersistentVolumes and
//! StorageClasses. No I/O.

mod csi;

use std::collections::HashMap;
use std::sync::Arc;

pub use csi::{CsiDriver, CsiNode, CsiObjects, CsiStorageCapacity, VolumeAttachment};
use kontiki_reconcile::volumes::{
    ClaimReference, PersistentVolume, PersistentVolumeClaim, StorageClass, find_matching_volumes,
};

use crate::cache_update::CacheUpdate;

/// Claims by namespace and name, volumes and classes by name.
#[derive(Clone, Debug, Default)]
pub struct StorageObjects {
    /// The objects that CSI drivers publish.
    pub csi: CsiObjects,
    claims: HashMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: HashMap<String, Arc<PersistentVolume>>,
    classes: HashMap<String, Arc<StorageClass>>,
    /// The volumes that the scheduler has chosen for a claim without having written their
    /// `claimRef` yet, by the namespace and name of the claim. Each is kept as it was before, so
    /// that the reservation can be cancelled.
    reserved: HashMap<(String, String), Arc<PersistentVolume>>,
}

impl StorageObjects {
    /// Stores a claim, or removes a deleted one.
    pub fn set_claim(&mut self, claim: &Arc<PersistentVolumeClaim>, update: CacheUpdate) {
        let m = &claim.metadata;
        let key = (m.namespace.clone(), m.name.clone());
        update.apply(&mut self.claims, key, claim);
    }

    /// Stores a volume, or removes a deleted one.
    pub fn set_volume(&mut self, volume: &Arc<PersistentVolume>, update: CacheUpdate) {
        let name = &volume.metadata.name;
        self.reserved.retain(|_, v| v.metadata.name != *name);
        update.apply(&mut self.volumes, name.clone(), volume);
    }

    /// Reserves a volume for a claim, so that no other pod gets it before the API shows the
    /// reservation.
    pub fn reserve(&mut self, volume: &Arc<PersistentVolume>, claim: &PersistentVolumeClaim) {
        let m = &claim.metadata;
        let key = (m.namespace.clone(), m.name.clone());
        if self.reserved.contains_key(&key) {
            // Another pod uses the same claim.
            return;
        }
        let mut reserved = PersistentVolume::clone(volume);
        reserved.spec.claim_ref = Some(ClaimReference {
            namespace: m.namespace.clone(),
            name: m.name.clone(),
            uid: m.uid.clone(),
        });
        let name = volume.metadata.name.clone();
        self.volumes.insert(name, Arc::new(reserved));
        self.reserved.insert(key, volume.clone());
    }

    /// The unmodified state of the volume that is reserved for a claim, while the reservation is
    /// not written yet.
    pub fn unwritten_reservation(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Option<&Arc<PersistentVolume>> {
        let m = &claim.metadata;
        self.reserved.get(&(m.namespace.clone(), m.name.clone()))
    }

    /// Cancels a reservation that was not written.
    pub fn cancel_reservation(&mut self, namespace: &str, claim: &str) {
        let key = (namespace.to_owned(), claim.to_owned());
        if let Some(volume) = self.reserved.remove(&key) {
            let name = volume.metadata.name.clone();
            self.volumes.insert(name, volume);
        }
    }

    /// Stores a class, or removes a deleted one.
    pub fn set_class(&mut self, class: &Arc<StorageClass>, update: CacheUpdate) {
        update.apply(&mut self.classes, class.metadata.name.clone(), class);
    }

    /// The claim with this name.
    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// The volume with this name.
    pub fn volume(&self, name: &str) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(name)
    }

    /// The storage class of a claim.
    pub fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<&Arc<StorageClass>> {
        self.classes.get(claim.class())
    }

    /// The volumes that a claim can have, the best first.
    pub fn candidate_volumes(&self, claim: &PersistentVolumeClaim) -> Vec<Arc<PersistentVolume>> {
        find_matching_volumes(claim, self.volumes.values())
    }

    /// The driver and the unique name of the CSI volume that a claim has, or will have.
    pub fn csi_volume(&self, claim: &PersistentVolumeClaim) -> Option<(String, String)> {
        if let Some(volume) = self.volumes.get(&claim.spec.volume_name) {
            let csi = volume.spec.csi.as_ref()?;
            return Some((csi.driver.clone(), csi.volume_handle.clone()));
        }
        let class = self.class_of(claim)?;
        Some((
            class.provisioner.clone(),
            format!("claim {}", claim.metadata.key()),
        ))
    }
}

//! Reads a pod's PersistentVolumeClaims and their bound PersistentVolumes from the API server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{
    ClaimResourceStatus, PersistentVolumeAccessMode, PersistentVolumeClaimPhase,
    PersistentVolumeMode,
};
use kontiki_api::meta::null_is_default;
use kontiki_api::{ObjectMeta, OpenEnum, Quantity, Resource, view};
use kontiki_json::Value;
use kontiki_reconcile::Client;
use serde::de::DeserializeOwned;

use super::VolumeError;
use crate::pod::view::Pod;
use crate::pod::view::volume::{CsiSource, HostPathSource, IscsiSource, NfsSource};
use crate::volumes::plugins::csi::CsiVolume;

/// A PersistentVolumeClaim.
#[view(of = core_v1::PersistentVolumeClaim)]
pub(super) struct Claim {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: ClaimSpec,
    pub(super) status: ClaimStatus,
}

#[view(of = core_v1::PersistentVolumeClaimSpec)]
pub(super) struct ClaimSpec {
    volume_name: String,
    pub(super) access_modes: Vec<OpenEnum<PersistentVolumeAccessMode>>,
    pub(super) resources: ClaimResources,
}

#[view(of = core_v1::VolumeResourceRequirements)]
pub(super) struct ClaimResources {
    pub(super) requests: BTreeMap<String, String>,
}

#[view(of = core_v1::PersistentVolumeClaimStatus)]
pub(super) struct ClaimStatus {
    phase: OpenEnum<PersistentVolumeClaimPhase>,
    pub(super) capacity: BTreeMap<String, String>,
    pub(super) conditions: Vec<Value>,
    pub(super) allocated_resource_statuses: BTreeMap<String, OpenEnum<ClaimResourceStatus>>,
}

/// A PersistentVolume.
#[view(of = core_v1::PersistentVolume)]
pub(super) struct PersistentVolume {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: PersistentVolumeSpec,
}

#[view(of = core_v1::PersistentVolumeSpec)]
pub(super) struct PersistentVolumeSpec {
    claim_ref: ClaimReference,
    pub(super) capacity: BTreeMap<String, String>,
    pub(super) access_modes: Vec<OpenEnum<PersistentVolumeAccessMode>>,
    pub(super) mount_options: Vec<String>,
    volume_mode: OpenEnum<PersistentVolumeMode>,
    pub(super) host_path: Option<HostPathSource>,
    pub(super) local: Option<LocalSource>,
    pub(super) csi: Option<CsiSource>,
    pub(super) nfs: Option<NfsSource>,
    pub(super) iscsi: Option<IscsiSource>,
}

#[view(of = core_v1::ObjectReference)]
struct ClaimReference {
    uid: String,
}

/// `local` of a PersistentVolume.
#[view(of = core_v1::LocalVolumeSource)]
pub(super) struct LocalSource {
    pub(super) path: PathBuf,
    #[serde(deserialize_with = "null_is_default")]
    pub(super) fs_type: String,
}

/// The size in a list of resources.
pub(super) fn storage_quantity(amounts: &BTreeMap<String, String>) -> Option<Quantity> {
    amounts.get("storage")?.parse().ok()
}

impl PersistentVolume {
    /// Whether containers see a block device instead of a file system.
    pub(super) fn is_block(&self) -> bool {
        self.spec.volume_mode == PersistentVolumeMode::Block
    }

    /// The volume of a CSI driver, if it is one.
    pub(super) fn csi_volume(&self, read_only: bool) -> Option<CsiVolume> {
        Some(CsiVolume {
            name: self.metadata.name.clone(),
            source: self.spec.csi.clone()?,
            access_modes: self.spec.access_modes.clone(),
            mount_options: self.spec.mount_options.clone(),
            read_only,
            is_ephemeral: false,
            is_block: self.is_block(),
        })
    }
}

/// A claim and the volume that it is bound to.
#[derive(Debug)]
pub(super) struct BoundClaim {
    pub(super) claim: Claim,
    pub(super) volume: PersistentVolume,
}

async fn get<T: DeserializeOwned>(
    client: &Client,
    resource: &'static Resource,
    namespace: &str,
    name: &str,
) -> Result<T, VolumeError> {
    let object = client.get(resource, namespace, name).await;
    object.map_err(|e| match e {
        e if e.is_not_found() => {
            VolumeError::Missing(format!("{} {name:?} not found", resource.singular))
        }
        e => VolumeError::FetchClaimOrVolume(e),
    })
}

/// Reads a pod's claim and its volume, which must refer to each other. The claim of an ephemeral
/// volume must be owned by the pod.
///
/// # Errors
/// The claim is unbound or belongs to another pod, or the API server does not return it.
pub(super) async fn get_bound_claim(
    client: &Client,
    pod: &Pod,
    name: &str,
    is_ephemeral: bool,
) -> Result<BoundClaim, VolumeError> {
    let metadata = &pod.metadata;
    let claims = known::persistentvolumeclaims();
    let claim: Claim = get(client, claims, &metadata.namespace, name).await?;
    let owner = claim.metadata.controller();
    if is_ephemeral && owner.is_none_or(|o| o.uid != metadata.uid) {
        return Err(VolumeError::Invalid(format!(
            "PVC {0}/{name} was not created for pod {0}/{1} (pod is not owner)",
            metadata.namespace, metadata.name
        )));
    }
    let volume_name = &claim.spec.volume_name;
    if claim.status.phase != PersistentVolumeClaimPhase::Bound || volume_name.is_empty() {
        return Err(VolumeError::Missing(format!("PVC {name:?} is not bound")));
    }
    let volume: PersistentVolume = get(client, known::persistentvolumes(), "", volume_name).await?;
    if volume.spec.claim_ref.uid != claim.metadata.uid {
        return Err(VolumeError::Missing(format!(
            "PV {volume_name:?} is not bound to PVC {name:?}"
        )));
    }
    Ok(BoundClaim { claim, volume })
}

//! The kubelet's typed view of the volumes and volume mounts in a pod's spec. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use std::collections::{BTreeMap, HashMap};

use kontiki_api::core_v1::{
    HostPathType, MountPropagationMode, PullPolicy, RecursiveReadOnlyMode, StorageMedium,
};
use kontiki_api::labels::LabelSelector;
use kontiki_api::meta::null_is_default;
use kontiki_api::{OpenEnum, Quantity, ViewOf, view};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::JsonQuantity;

/// `core/v1` Volume.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "VolumeFields")]
pub struct Volume {
    /// The name that volume mounts refer to.
    pub name: String,
    /// The source of the volume's contents.
    pub source: VolumeSource,
}

/// The source of a volume. `core/v1` VolumeSource has a field for each kind, of which one is set.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the sources are core/v1's")]
pub enum VolumeSource {
    EmptyDir(EmptyDirSource),
    HostPath(HostPathSource),
    ConfigMap(ConfigMapSource),
    Secret(SecretSource),
    DownwardApi(DownwardApiSource),
    Projected(ProjectedSource),
    Image(ImageSource),
    Claim(ClaimSource),
    /// A generic ephemeral volume, whose claim the control plane creates for the pod.
    Ephemeral,
    Csi(Box<CsiSource>),
    Nfs(NfsSource),
    Iscsi(Box<IscsiSource>),
    /// A volume type that this node cannot mount, with the name of its field.
    Unsupported(String),
}

impl Default for VolumeSource {
    fn default() -> Self {
        VolumeSource::EmptyDir(EmptyDirSource::default())
    }
}

impl VolumeSource {
    /// Whether the volume projects API objects, which can change while the pod runs.
    pub fn projects_api_objects(&self) -> bool {
        match self {
            VolumeSource::ConfigMap(_)
            | VolumeSource::Secret(_)
            | VolumeSource::DownwardApi(_)
            | VolumeSource::Projected(_) => true,
            VolumeSource::EmptyDir(_)
            | VolumeSource::HostPath(_)
            | VolumeSource::Image(_)
            | VolumeSource::Claim(_)
            | VolumeSource::Ephemeral
            | VolumeSource::Csi(_)
            | VolumeSource::Nfs(_)
            | VolumeSource::Iscsi(_)
            | VolumeSource::Unsupported(_) => false,
        }
    }

    /// Whether the volume can change while the pod runs: by API objects, by its driver, or in size.
    pub fn needs_periodic_refresh(&self) -> bool {
        self.projects_api_objects()
            || matches!(
                self,
                VolumeSource::Claim(_) | VolumeSource::Ephemeral | VolumeSource::Csi(_)
            )
    }

    /// Whether the volume is read-only for containers, regardless of their mounts.
    pub fn is_read_only(&self) -> bool {
        match self {
            VolumeSource::Image(_) => true,
            VolumeSource::Claim(claim) => claim.read_only,
            VolumeSource::Csi(csi) => csi.read_only,
            VolumeSource::Nfs(nfs) => nfs.read_only,
            VolumeSource::Iscsi(iscsi) => iscsi.read_only,
            _ => self.projects_api_objects(),
        }
    }
}

/// The JSON form of a volume.
#[view(of = core_v1::Volume)]
struct VolumeFields {
    name: String,
    empty_dir: Option<EmptyDirSource>,
    host_path: Option<HostPathSource>,
    config_map: Option<ConfigMapSource>,
    secret: Option<SecretSource>,
    #[serde(rename = "downwardAPI")]
    downward_api: Option<DownwardApiSource>,
    projected: Option<ProjectedSource>,
    image: Option<ImageSource>,
    persistent_volume_claim: Option<ClaimSource>,
    ephemeral: Option<IgnoredAny>,
    csi: Option<Box<CsiSource>>,
    nfs: Option<NfsSource>,
    iscsi: Option<Box<IscsiSource>>,
    #[serde(flatten)]
    other: BTreeMap<String, kontiki_json::Value>,
}

impl ViewOf<kontiki_api::core_v1::Volume> for Volume {}

impl From<VolumeFields> for Volume {
    fn from(f: VolumeFields) -> Volume {
        let unsupported = || {
            let fields: Vec<String> = f.other.into_keys().collect();
            (!fields.is_empty()).then(|| VolumeSource::Unsupported(fields.join(", ")))
        };
        let empty_dir = f.empty_dir.map(VolumeSource::EmptyDir);
        let source = empty_dir
            .or(f.host_path.map(VolumeSource::HostPath))
            .or(f.projected.map(VolumeSource::Projected))
            .or(f.config_map.map(VolumeSource::ConfigMap))
            .or(f.secret.map(VolumeSource::Secret))
            .or(f.downward_api.map(VolumeSource::DownwardApi))
            .or(f.image.map(VolumeSource::Image))
            .or(f.persistent_volume_claim.map(VolumeSource::Claim))
            .or(f.ephemeral.map(|_| VolumeSource::Ephemeral))
            .or(f.csi.map(VolumeSource::Csi))
            .or(f.nfs.map(VolumeSource::Nfs))
            .or(f.iscsi.map(VolumeSource::Iscsi))
            .or_else(unsupported)
            // A volume without a source is an emptyDir.
            .unwrap_or_default();
        Volume {
            name: f.name,
            source,
        }
    }
}

#[view(of = core_v1::EmptyDirVolumeSource)]
pub struct EmptyDirSource {
    pub medium: OpenEnum<StorageMedium>,
    pub size_limit: Option<JsonQuantity>,
}

#[view(of = core_v1::HostPathVolumeSource)]
pub struct HostPathSource {
    pub path: String,
    #[serde(rename = "type")]
    pub kind: OpenEnum<HostPathType>,
}

/// A key of a ConfigMap or Secret and its file in the volume.
#[view(of = core_v1::KeyToPath)]
pub struct KeyToPath {
    pub key: String,
    pub path: String,
    pub mode: Option<u32>,
}

/// A `configMap` volume, or a `configMap` source of a projected volume, which has no default mode
/// of its own.
#[view(of = [core_v1::ConfigMapProjection, core_v1::ConfigMapVolumeSource])]
pub struct ConfigMapSource {
    pub name: String,
    pub items: Vec<KeyToPath>,
    pub default_mode: Option<u32>,
    pub optional: Option<bool>,
}

/// A `secret` volume, or a `secret` source of a projected volume, which names the Secret in `name`.
#[view(of = [core_v1::SecretProjection, core_v1::SecretVolumeSource])]
pub struct SecretSource {
    #[serde(alias = "name")]
    pub secret_name: String,
    pub items: Vec<KeyToPath>,
    pub default_mode: Option<u32>,
    pub optional: Option<bool>,
}

#[view(of = [core_v1::DownwardAPIProjection, core_v1::DownwardAPIVolumeSource])]
pub struct DownwardApiSource {
    pub items: Vec<DownwardApiFile>,
    pub default_mode: Option<u32>,
}

#[view(of = core_v1::DownwardAPIVolumeFile)]
pub struct DownwardApiFile {
    pub path: String,
    pub field_ref: Option<FieldRef>,
    pub resource_field_ref: Option<ResourceFieldRef>,
    pub mode: Option<u32>,
}

#[view(of = core_v1::ProjectedVolumeSource)]
pub struct ProjectedSource {
    pub sources: Vec<VolumeProjection>,
    pub default_mode: Option<u32>,
}

#[view(of = core_v1::VolumeProjection)]
pub struct VolumeProjection {
    pub secret: Option<SecretSource>,
    pub config_map: Option<ConfigMapSource>,
    #[serde(rename = "downwardAPI")]
    pub downward_api: Option<DownwardApiSource>,
    pub service_account_token: Option<ServiceAccountTokenProjection>,
    pub cluster_trust_bundle: Option<Box<ClusterTrustBundleProjection>>,
    pub pod_certificate: Option<Box<PodCertificateProjection>>,
}

#[view(of = core_v1::ClusterTrustBundleProjection)]
pub struct ClusterTrustBundleProjection {
    pub name: Option<String>,
    pub signer_name: String,
    pub label_selector: Option<LabelSelector>,
    pub optional: Option<bool>,
    pub path: String,
}

#[view(of = core_v1::PodCertificateProjection)]
pub struct PodCertificateProjection {
    pub signer_name: String,
    pub key_type: String,
    pub max_expiration_seconds: Option<i64>,
    pub credential_bundle_path: String,
    pub key_path: String,
    pub certificate_chain_path: String,
    pub user_annotations: BTreeMap<String, String>,
}

#[view(of = core_v1::ServiceAccountTokenProjection)]
pub struct ServiceAccountTokenProjection {
    pub audience: Option<String>,
    pub expiration_seconds: Option<i64>,
    pub path: String,
}

#[view(of = core_v1::ImageVolumeSource)]
pub struct ImageSource {
    pub reference: String,
    pub pull_policy: OpenEnum<PullPolicy>,
}

#[view(of = core_v1::PersistentVolumeClaimVolumeSource)]
pub struct ClaimSource {
    pub claim_name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub read_only: bool,
}

/// The `csi` source of a PersistentVolume, or of an inline volume, which has only some of the
/// fields.
#[view(of = [core_v1::CSIPersistentVolumeSource, core_v1::CSIVolumeSource])]
pub struct CsiSource {
    pub driver: String,
    pub volume_handle: String,
    #[serde(deserialize_with = "null_is_default")]
    pub read_only: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub fs_type: String,
    pub volume_attributes: HashMap<String, String>,
    pub node_stage_secret_ref: Option<SecretReference>,
    pub node_publish_secret_ref: Option<SecretReference>,
    pub node_expand_secret_ref: Option<SecretReference>,
}

/// A reference to a Secret. The namespace defaults to the pod's.
#[view(of = [core_v1::LocalObjectReference, core_v1::SecretReference])]
pub struct SecretReference {
    pub name: String,
    pub namespace: String,
}

/// `nfs` of a PersistentVolume or of a volume in a pod.
#[view(of = core_v1::NFSVolumeSource)]
pub struct NfsSource {
    pub server: String,
    pub path: String,
    #[serde(deserialize_with = "null_is_default")]
    pub read_only: bool,
}

/// `iscsi` of a PersistentVolume or of a volume in a pod.
#[view(of = [core_v1::ISCSIPersistentVolumeSource, core_v1::ISCSIVolumeSource])]
pub struct IscsiSource {
    pub target_portal: String,
    pub iqn: String,
    pub lun: i32,
    #[serde(deserialize_with = "null_is_default")]
    pub iscsi_interface: String,
    #[serde(deserialize_with = "null_is_default")]
    pub fs_type: String,
    #[serde(deserialize_with = "null_is_default")]
    pub read_only: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub chap_auth_discovery: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub chap_auth_session: bool,
    pub portals: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub initiator_name: String,
    pub secret_ref: Option<SecretReference>,
}

/// `core/v1` VolumeDevice.
#[view(of = core_v1::VolumeDevice)]
pub struct VolumeDevice {
    pub name: String,
    pub device_path: String,
}

/// `core/v1` VolumeMount.
#[view(of = core_v1::VolumeMount)]
pub struct VolumeMount {
    pub name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub read_only: bool,
    pub mount_path: String,
    pub sub_path: Option<String>,
    pub sub_path_expr: Option<String>,
    pub mount_propagation: OpenEnum<MountPropagationMode>,
    pub recursive_read_only: OpenEnum<RecursiveReadOnlyMode>,
}

impl VolumeMount {
    /// Whether the mounts below the volume are to be read-only too.
    pub fn requests_recursive_read_only(&self) -> bool {
        matches!(
            self.recursive_read_only.variant(),
            Some(RecursiveReadOnlyMode::Enabled | RecursiveReadOnlyMode::IfPossible)
        )
    }
}

#[view(of = core_v1::ObjectFieldSelector)]
pub struct FieldRef {
    pub field_path: String,
}

#[view(of = core_v1::ResourceFieldSelector)]
pub struct ResourceFieldRef {
    pub container_name: Option<String>,
    pub resource: String,
    pub divisor: Option<JsonQuantity>,
}

impl ResourceFieldRef {
    /// The divisor; zero if there is none.
    pub(crate) fn divisor(&self) -> Quantity {
        let divisor = self.divisor.as_ref();
        divisor.map_or(Quantity::ZERO, JsonQuantity::quantity)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_volume_has_one_source_and_without_any_is_an_empty_dir() {
        let read = |source: kontiki_json::Value| -> VolumeSource {
            let v: Volume = kontiki_json::from_value(source).expect("a volume");
            v.source
        };
        let empty = read(json!({"name": "v", "secret": null}));
        assert!(matches!(empty, VolumeSource::EmptyDir(_)));
        let secret = read(json!({"name": "v", "secret": {"secretName": "s"}}));
        assert!(matches!(secret, VolumeSource::Secret(s) if s.secret_name == "s"));
        let fc = read(json!({"name": "v", "fc": {"lun": 1}}));
        assert!(matches!(fc, VolumeSource::Unsupported(fields) if fields == "fc"));
    }
}

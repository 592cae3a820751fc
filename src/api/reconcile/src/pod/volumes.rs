//! Extracts from a pod's volumes the claims, network disks and images that affect scheduling.

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};

use kontiki_api::view;
use serde::de::IgnoredAny;

/// A claim that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodPvc {
    /// The name of the claim.
    pub name: String,
    /// Whether the claim belongs to a generic ephemeral volume, so that it is created after the
    /// pod.
    pub is_ephemeral: bool,
}

/// A network disk that a pod names in its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The kind of the volume and the identity of the disk.
    id: String,
    /// The monitors of an RBD image. Images are the same if they have one in common.
    monitors: Vec<String>,
    /// Whether several pods can use it if all of them only read.
    can_share: bool,
    is_read_only: bool,
}

impl Disk {
    /// Whether two pods cannot use these disks on one node.
    pub fn conflicts(&self, other: &Disk) -> bool {
        let is_same_cluster =
            self.monitors.is_empty() || self.monitors.iter().any(|m| other.monitors.contains(m));
        let is_shared = self.can_share && self.is_read_only && other.is_read_only;
        self.id == other.id && is_same_cluster && !is_shared
    }
}

#[view(of = core_v1::Volume)]
pub(crate) struct RawVolume {
    name: String,
    persistent_volume_claim: Option<ClaimSource>,
    ephemeral: Option<IgnoredAny>,
    image: Option<ImageSource>,
    gce_persistent_disk: Option<GceSource>,
    aws_elastic_block_store: Option<EbsSource>,
    iscsi: Option<IscsiSource>,
    rbd: Option<RbdSource>,
    projected: Option<ProjectedSource>,
}

#[view(of = core_v1::ProjectedVolumeSource)]
struct ProjectedSource {
    sources: Vec<Projection>,
}

#[view(of = core_v1::VolumeProjection)]
struct Projection {
    cluster_trust_bundle: Option<IgnoredAny>,
    pod_certificate: Option<IgnoredAny>,
}

#[view(of = core_v1::PersistentVolumeClaimVolumeSource)]
struct ClaimSource {
    claim_name: String,
}

#[view(of = core_v1::ImageVolumeSource)]
struct ImageSource {
    reference: String,
}

#[view(of = core_v1::GCEPersistentDiskVolumeSource)]
struct GceSource {
    pd_name: String,
    read_only: bool,
}

#[view(of = core_v1::AWSElasticBlockStoreVolumeSource)]
struct EbsSource {
    #[serde(rename = "volumeID")]
    volume_id: String,
}

#[view(of = core_v1::ISCSIVolumeSource)]
struct IscsiSource {
    iqn: String,
    read_only: bool,
}

#[view(of = core_v1::RBDVolumeSource)]
struct RbdSource {
    monitors: Vec<String>,
    pool: String,
    image: String,
    read_only: bool,
}

impl RawVolume {
    /// The claim of the volume. The claim of an ephemeral volume is named after the pod.
    pub(crate) fn pvc_for_pod(&self, pod: &str) -> Option<PodPvc> {
        let (name, is_ephemeral) = match (&self.persistent_volume_claim, &self.ephemeral) {
            (Some(claim), _) => (claim.claim_name.clone(), false),
            (None, Some(_)) => (format!("{pod}-{}", self.name), true),
            (None, None) => return None,
        };
        Some(PodPvc { name, is_ephemeral })
    }

    /// Whether the volume has a `clusterTrustBundle` or `podCertificate` source.
    pub(crate) fn projects_certificates(&self) -> bool {
        let mut sources = self.projected.iter().flat_map(|p| &p.sources);
        sources.any(|s| s.cluster_trust_bundle.is_some() || s.pod_certificate.is_some())
    }

    /// The image of an image volume.
    pub(crate) fn image(&self) -> Option<&str> {
        self.image.as_ref().map(|i| i.reference.as_str())
    }

    /// The network disk of the volume. Pods can share all types but EBS if they only read.
    pub(crate) fn disk(&self) -> Option<Disk> {
        let disk = |id, monitors, can_share, is_read_only| Disk {
            id,
            monitors,
            can_share,
            is_read_only,
        };
        if let Some(s) = &self.gce_persistent_disk {
            return Some(disk(
                format!("gce/{}", s.pd_name),
                vec![],
                true,
                s.read_only,
            ));
        }
        if let Some(s) = &self.aws_elastic_block_store {
            return Some(disk(format!("ebs/{}", s.volume_id), vec![], false, false));
        }
        if let Some(s) = &self.iscsi {
            return Some(disk(format!("iscsi/{}", s.iqn), vec![], true, s.read_only));
        }
        let s = self.rbd.as_ref()?;
        let id = format!("rbd/{}/{}", s.pool, s.image);
        Some(disk(id, s.monitors.clone(), true, s.read_only))
    }
}

/// A hash of the name of an image. A name without a tag has the tag `latest`.
pub fn image_hash(name: &str) -> u64 {
    let has_tag = name.rfind(':') > name.rfind('/');
    let name = if has_tag {
        Cow::Borrowed(name)
    } else {
        Cow::Owned(format!("{name}:latest"))
    };
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

//! Typed views of the custom resources of `snapshot.storage.k8s.io`: the fields that the
//! controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::local_volumes::{PROVISIONER, SNAPSHOT_GROUP, is_volume_or_snapshot_name};
use kontiki_api::{ObjectMeta, Resource, interned, view};
use kontiki_reconcile::volumes::ClaimReference;

/// Whether the objects of a snapshot resource are in namespaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SnapshotScope {
    Namespaced,
    Cluster,
}

fn resource(plural: &'static str, kind: &'static str, scope: SnapshotScope) -> &'static Resource {
    interned::resource(Resource {
        group: SNAPSHOT_GROUP,
        version: "v1",
        plural,
        singular: kind,
        kind,
        namespaced: scope == SnapshotScope::Namespaced,
        verbs: vec!["create", "delete", "get", "list", "patch", "watch"],
        subresources: Vec::new(),
    })
}

/// A VolumeSnapshot.
#[view(of = "VolumeSnapshot")]
pub struct VolumeSnapshot {
    pub metadata: VolumeSnapshotMetadata,
    pub spec: VolumeSnapshotSpec,
    pub status: VolumeSnapshotStatus,
}

/// The metadata of a VolumeSnapshot, with the managers of its fields.
#[view(of = meta_v1::ObjectMeta)]
pub struct VolumeSnapshotMetadata {
    #[serde(flatten)]
    common: ObjectMeta,
    managed_fields: Vec<ManagedFieldsEntry>,
}

#[view(of = meta_v1::ManagedFieldsEntry)]
struct ManagedFieldsEntry {
    manager: String,
    fields_v1: kontiki_json::Value,
}

impl VolumeSnapshotMetadata {
    /// Whether another field manager has written `status.error.message`.
    pub(crate) fn is_error_managed_by_other_than(&self, manager: &str) -> bool {
        let mut others = self.managed_fields.iter().filter(|e| e.manager != manager);
        others.any(|e| !e.fields_v1["f:status"]["f:error"]["f:message"].is_null())
    }
}

impl std::ops::Deref for VolumeSnapshotMetadata {
    type Target = ObjectMeta;

    fn deref(&self) -> &ObjectMeta {
        &self.common
    }
}

/// The spec of a VolumeSnapshot.
#[view(of = "VolumeSnapshot.spec")]
pub struct VolumeSnapshotSpec {
    pub source: VolumeSnapshotSource,
    pub volume_snapshot_class_name: Option<String>,
}

/// `spec.source` of a VolumeSnapshot.
#[view(of = "VolumeSnapshot.spec.source")]
pub struct VolumeSnapshotSource {
    pub persistent_volume_claim_name: Option<String>,
    pub volume_snapshot_content_name: Option<String>,
}

/// The status of a VolumeSnapshot.
#[view(of = "VolumeSnapshot.status")]
pub struct VolumeSnapshotStatus {
    pub bound_volume_snapshot_content_name: Option<String>,
    pub ready_to_use: Option<bool>,
    pub error: Option<SnapshotError>,
}

/// `status.error` of a VolumeSnapshot or its content.
#[view(of = "error.error", PartialEq, Eq)]
pub struct SnapshotError {
    pub message: String,
}

impl VolumeSnapshot {
    /// The resource `volumesnapshots`.
    pub fn resource() -> &'static Resource {
        resource(
            "volumesnapshots",
            "VolumeSnapshot",
            SnapshotScope::Namespaced,
        )
    }

    /// The name of the snapshot's VolumeSnapshotContent, existing or future, as upstream's snapshot
    /// controller chooses it.
    pub fn content_name(&self) -> String {
        let named = self.spec.source.volume_snapshot_content_name.clone();
        named.unwrap_or_else(|| format!("snapcontent-{}", self.metadata.uid))
    }
}

/// A VolumeSnapshotContent.
#[view(of = "VolumeSnapshotContent")]
pub struct VolumeSnapshotContent {
    pub metadata: ObjectMeta,
    pub spec: SnapshotContentSpec,
    pub status: SnapshotContentStatus,
}

/// The spec of a VolumeSnapshotContent.
#[view(of = "VolumeSnapshotContent.spec")]
pub struct SnapshotContentSpec {
    pub driver: String,
    pub deletion_policy: String,
    pub source: SnapshotContentSource,
    /// The namespace, name and uid of the VolumeSnapshot. The type is shared with the `claimRef` of
    /// PersistentVolumes.
    pub volume_snapshot_ref: ClaimReference,
}

/// `spec.source` of a VolumeSnapshotContent. Handles of local volumes and snapshots are
/// `NODE/DIRECTORY`.
#[view(of = "VolumeSnapshotContent.spec.source")]
pub struct SnapshotContentSource {
    pub volume_handle: Option<String>,
    pub snapshot_handle: Option<String>,
}

/// The status of a VolumeSnapshotContent.
#[view(of = "VolumeSnapshotContent.status")]
pub struct SnapshotContentStatus {
    pub snapshot_handle: Option<String>,
    pub ready_to_use: Option<bool>,
    /// The creation time in nanoseconds since 1970.
    pub creation_time: Option<i64>,
    /// The minimum size of a restored volume, in bytes.
    pub restore_size: Option<i64>,
    pub error: Option<SnapshotError>,
}

/// The node and the directory in the handle of a local volume or snapshot. `None` unless the
/// directory is named as the built-in provisioner names its directories.
pub(crate) fn node_and_directory_of_local_handle(handle: &str) -> Option<(&str, &str)> {
    let parts = handle.split_once('/');
    parts.filter(|(node, directory)| !node.is_empty() && is_volume_or_snapshot_name(directory))
}

impl VolumeSnapshotContent {
    /// The resource `volumesnapshotcontents`.
    pub fn resource() -> &'static Resource {
        resource(
            "volumesnapshotcontents",
            "VolumeSnapshotContent",
            SnapshotScope::Cluster,
        )
    }

    /// Whether this is a snapshot of a local volume: a directory on a node, from the built-in
    /// provisioner.
    pub fn is_local(&self) -> bool {
        self.spec.driver == PROVISIONER
    }

    /// Whether the content is bound to this snapshot.
    pub fn is_bound_to(&self, snapshot: &VolumeSnapshot) -> bool {
        self.is_reserved_for(snapshot) && self.spec.volume_snapshot_ref.uid == snapshot.metadata.uid
    }

    /// Whether the content is bound to this snapshot, or was pre-provisioned for it.
    pub fn is_reserved_for(&self, snapshot: &VolumeSnapshot) -> bool {
        let (r, m) = (&self.spec.volume_snapshot_ref, &snapshot.metadata);
        r.namespace == m.namespace && r.name == m.name && (r.uid.is_empty() || r.uid == m.uid)
    }
}

/// A VolumeSnapshotClass.
#[view(of = "VolumeSnapshotClass")]
pub struct VolumeSnapshotClass {
    pub metadata: ObjectMeta,
    pub driver: String,
    pub deletion_policy: String,
}

impl VolumeSnapshotClass {
    /// The resource `volumesnapshotclasses`.
    pub fn resource() -> &'static Resource {
        resource(
            "volumesnapshotclasses",
            "VolumeSnapshotClass",
            SnapshotScope::Cluster,
        )
    }
}

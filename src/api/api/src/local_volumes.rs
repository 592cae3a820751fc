//! The annotations with which controllers and kubelets manage local volumes (directories on a
//! node's disk) and their snapshots. No I/O.
//!
//! A kubelet publishes its volume directory in an annotation of its Node, and creates the directory
//! of a volume when a pod mounts it. Controllers request the removal and copying of directories in
//! further annotations, and the kubelet reports the results in others. Every request is idempotent.

use std::collections::BTreeMap;

use crate::view;
use crate::well_known::DEFAULT_STORAGE_CLASS_ANNOTATION;
use kontiki_json::{Value, json};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The provisioner of StorageClasses whose volumes are directories on the disk of a node, and the
/// driver of their VolumeSnapshotClasses.
pub const PROVISIONER: &str = "kontiki.dev/local";
/// The name of the built-in StorageClass and VolumeSnapshotClass. Each is the default only while
/// there is no other default.
pub const BUILT_IN_CLASS_NAME: &str = "local";
/// The annotation of a Node with the directory of its volumes. The kubelet writes it.
pub const VOLUMES_ROOT_ANNOTATION: &str = "kontiki.dev/local-volumes";
/// The annotation of a Node with the names of deleted volumes and snapshots, separated by commas.
/// The controllers write it.
pub const DISCARD_REQUESTS: &str = "kontiki.dev/discard-local-volumes";
/// The annotation of a Node with the names from [`DISCARD_REQUESTS`] whose directories have been
/// removed. The kubelet writes it.
pub const DISCARD_RESULTS: &str = "kontiki.dev/discarded-local-volumes";
/// The annotation of a Node with a [`CopyRequest`] for each new directory, as a JSON object. The
/// controllers write it.
pub const COPY_REQUESTS: &str = "kontiki.dev/copy-local-volumes";
/// The annotation of a Node with a [`CopyResult`] for each attempted request in [`COPY_REQUESTS`],
/// as a JSON object. The kubelet writes it.
pub const COPY_RESULTS: &str = "kontiki.dev/copied-local-volumes";
/// The annotation of a volume whose data is still to be copied, with the name of the source
/// directory. Such a volume is not bound.
pub const COPY_SOURCE_ANNOTATION: &str = "kontiki.dev/copy-of";
/// The annotation of a claim with the node that has the data of its `dataSource`. The scheduler
/// selects no other.
pub const DATA_SOURCE_NODE_ANNOTATION: &str = "kontiki.dev/source-node";
/// The finalizer of a volume that has, or may have, a directory.
pub const FINALIZER: &str = "kontiki.dev/local-volume";
/// The prefix of the names of provisioned volumes.
pub const VOLUME_NAME_PREFIX: &str = "pvc-";
/// The prefix of the names of the directories of snapshots.
pub const SNAPSHOT_DIRECTORY_PREFIX: &str = "snapshot-";
/// The API group of VolumeSnapshots.
pub const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// The default StorageClass, until the administrator chooses another: volumes on the disk of the
/// pod's node.
pub fn built_in_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": BUILT_IN_CLASS_NAME, "annotations": {DEFAULT_STORAGE_CLASS_ANNOTATION: "true"}},
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// A request to create a directory as a copy of another.
#[view(unchecked, PartialEq, Eq, Serialize)]
pub struct CopyRequest {
    /// The name of the directory that is copied.
    pub source: String,
    /// The namespace and name of the PersistentVolumeClaim of the source, if it has one. The pods
    /// that use this claim are paused (cgroup freezer) during the copy.
    pub claim: Option<(String, String)>,
}

/// The outcome of a [`CopyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyResult {
    /// The directory is complete and on the disk.
    Done,
    /// The copy failed with this error. The kubelet retries it.
    Failed(String),
}

/// The names in [`DISCARD_REQUESTS`] or [`DISCARD_RESULTS`].
pub fn parse_directory_names(annotation: Option<&String>) -> impl Iterator<Item = &str> {
    let names = annotation.into_iter().flat_map(|list| list.split(','));
    names.filter(|name| !name.is_empty())
}

/// The entries of [`COPY_REQUESTS`] or [`COPY_RESULTS`] by the name of the new directory; none if
/// the annotation is malformed.
pub fn parse_by_directory_name<T: DeserializeOwned>(
    annotation: Option<&String>,
) -> BTreeMap<String, T> {
    let parsed = annotation.and_then(|text| serde_json::from_str(text).ok());
    parsed.unwrap_or_default()
}

/// The value of [`COPY_REQUESTS`] or [`COPY_RESULTS`]; `None` without entries.
pub fn encode_by_directory_name<T: Serialize>(entries: &BTreeMap<String, T>) -> Option<String> {
    let text = serde_json::to_string(entries).ok();
    text.filter(|_| !entries.is_empty())
}

/// Whether this is the name of the directory of a volume or snapshot. Kubelets touch no others.
pub fn is_volume_or_snapshot_name(name: &str) -> bool {
    const BYTES_MAX: usize = 128;
    (name.starts_with(VOLUME_NAME_PREFIX) || name.starts_with(SNAPSHOT_DIRECTORY_PREFIX))
        && name.len() <= BYTES_MAX
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

//! The annotations with which controllers and kubelets manage local volumes (directories on a
//! node's disk) and their snapshots. No I/O.
//!
//! A kubelet publishes its volume directory in an annotation of its Node, and creates the directory
//! of a volume when a pod mounts it. Controllers request the removal and copying of directories in
//! further annotations, and the kubelet reports the results in others. Every request is idempotent.
//!
//! A kubelet also lists the directories that it has. From that list a controller records the
//! [`VolumeState`] of each volume, and reports a loss in the condition [`DATA_LOST`] of its claim.

use std::collections::BTreeMap;

use crate::well_known::DEFAULT_STORAGE_CLASS_ANNOTATION;
use crate::{ObjectMeta, view};
use jiff::{SignedDuration, Timestamp};
use kontiki_json::{Value, json};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The provisioner of StorageClasses whose volumes are directories on the disk of a node, and the
/// driver of their VolumeSnapshotClasses.
pub const PROVISIONER: &str = "kontiki.dev/local";
/// The reason of the Event of a claim whose pods a node has stopped, because it was filling the
/// disk. It is repeated every ten minutes.
pub const VOLUME_STOPPED_REASON: &str = "VolumeFillsDisk";
/// The reason of the Event that ends such a stop.
pub const VOLUME_RESUMED_REASON: &str = "VolumeResumed";
/// The name of the built-in StorageClass and VolumeSnapshotClass. Each is the default only while
/// there is no other default.
pub const BUILT_IN_CLASS_NAME: &str = "local";
/// The annotation of a Node with the directory of its volumes. The kubelet writes it.
pub const VOLUMES_ROOT_ANNOTATION: &str = "kontiki.dev/local-volumes";
/// The annotation of a Node with the names of the volumes whose directories it has, separated by
/// commas. The kubelet writes it.
pub const DIRECTORIES_ANNOTATION: &str = "kontiki.dev/local-volume-directories";
/// The last entry of a [`DIRECTORIES_ANNOTATION`] that has only the newest names.
pub const FURTHER_DIRECTORIES: &str = "...";
/// The annotation of a provisioned PersistentVolume with the name of its node, which can differ
/// from the node's hostname label.
pub const NODE_ANNOTATION: &str = "kontiki.dev/local-volume-node";
/// The annotation of a provisioned PersistentVolume with its [`VolumeState`].
pub const STATE_ANNOTATION: &str = "kontiki.dev/local-volume-state";
/// The annotation of a provisioned PersistentVolume that is about to get another directory. No pod
/// is scheduled for it or mounts it anew. Its value names the operation.
pub const HOLD_ANNOTATION: &str = "kontiki.dev/local-volume-hold";
/// The annotation of a Node with the volumes of which it has or receives a second copy, separated
/// by commas. The kubelet writes it.
pub const STANDBYS_ANNOTATION: &str = "kontiki.dev/local-volume-standbys";
/// The annotation of a Node that stores backups of volumes. The kubelet writes it.
pub const HAS_BACKUPS_ANNOTATION: &str = "kontiki.dev/has-volume-backups";
/// Follows the name of a volume in that of a deleted directory which another one has replaced, so
/// that it is never recovered as the volume.
pub const REPLACED_SUFFIX: &str = "-replaced";
/// The condition of a claim whose volume has lost its directory or its node.
pub const DATA_LOST: &str = "DataLost";
/// The reason for [`DATA_LOST`] if the node lacks the directory.
pub const DIRECTORY_MISSING: &str = "DirectoryMissing";
/// The reason for [`DATA_LOST`] if the Node does not exist.
pub const NODE_GONE: &str = "NodeGone";
/// The annotation of a claim that accepts an empty volume. Its value is the `lastTransitionTime` of
/// [`DATA_LOST`], so that a manifest which keeps the annotation accepts no later loss.
pub const CONFIRM_LOSS_ANNOTATION: &str = "kontiki.dev/confirm-loss";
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

/// For this long, a provisioned volume without a [`STATE_ANNOTATION`] counts as unused.
pub const UNRECORDED_TIME: SignedDuration = SignedDuration::from_mins(10);

/// Whether a provisioned volume may hold data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    /// It has had no directory yet, and its first pod creates one.
    Unused,
    /// It has had a directory. An empty one never takes its place.
    Used,
    /// Its directory is lost, and its next pod may create an empty one.
    LossConfirmed,
}

impl VolumeState {
    /// The value of [`STATE_ANNOTATION`].
    pub fn as_str(self) -> &'static str {
        match self {
            VolumeState::Unused => "Unused",
            VolumeState::Used => "Used",
            VolumeState::LossConfirmed => "LossConfirmed",
        }
    }

    /// The state that the annotation of a volume has.
    pub fn recorded(volume: &ObjectMeta) -> Option<VolumeState> {
        let text = volume.annotations.get(STATE_ANNOTATION)?;
        let all = [Self::Unused, Self::Used, Self::LossConfirmed];
        all.into_iter().find(|state| state.as_str() == text)
    }

    /// The state of a volume that is bound to the claim with this uid. Without a record it is
    /// `Used`, unless the leader of release 0.2 has just provisioned it during an upgrade.
    pub fn of(volume: &ObjectMeta, claim_uid: &str, now: Timestamp) -> VolumeState {
        VolumeState::recorded(volume).unwrap_or_else(|| {
            let created = volume.creation_timestamp.as_ref();
            let age = created.and_then(|time| Some(now.duration_since(time.parse().ok()?)));
            let is_provisioned = volume.name.strip_prefix(VOLUME_NAME_PREFIX) == Some(claim_uid);
            match is_provisioned && age.is_some_and(|age| age < UNRECORDED_TIME) {
                true => VolumeState::Unused,
                false => VolumeState::Used,
            }
        })
    }
}

/// Whether a Node has the directory of a volume; `None` if it does not say.
pub fn has_directory(node: &ObjectMeta, volume: &str) -> Option<bool> {
    let list = node.annotations.get(DIRECTORIES_ANNOTATION)?;
    let is_listed = parse_directory_names(Some(list)).any(|name| name == volume);
    (is_listed || !list.ends_with(FURTHER_DIRECTORIES)).then_some(is_listed)
}

/// The command that accepts the loss of a claim's data.
pub fn confirm_loss_command(namespace: &str, claim: &str) -> String {
    format!("kontiki volume confirm-loss {claim} -n {namespace}")
}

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

/// The names in [`DISCARD_REQUESTS`], [`DISCARD_RESULTS`] or [`DIRECTORIES_ANNOTATION`].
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

//! Views of VolumeBackups, VolumeMoves and VolumeRestores. `definitions.txt` describes their
//! fields.

#![allow(missing_docs, reason = "the fields are those of the definitions")]

use kontiki_api::{ObjectMeta, Resource, interned, view};
use serde::Serialize;

use crate::API_VERSION;

pub const PENDING: &str = "Pending";
pub const RUNNING: &str = "Running";
pub const SUCCEEDED: &str = "Succeeded";
pub const FAILED: &str = "Failed";

pub fn volume_backups() -> &'static Resource {
    interned::custom_resource(API_VERSION, "volumebackups", "VolumeBackup", true)
}

pub fn volume_moves() -> &'static Resource {
    interned::custom_resource(API_VERSION, "volumemoves", "VolumeMove", true)
}

pub fn volume_restores() -> &'static Resource {
    interned::custom_resource(API_VERSION, "volumerestores", "VolumeRestore", true)
}

#[view(of = "VolumeBackup")]
pub struct VolumeBackup {
    pub metadata: ObjectMeta,
    pub spec: BackupSpec,
    pub status: OperationStatus,
}

#[view(of = "VolumeMove")]
pub struct VolumeMove {
    pub metadata: ObjectMeta,
    pub spec: MoveSpec,
    pub status: OperationStatus,
}

#[view(of = "VolumeRestore")]
pub struct VolumeRestore {
    pub metadata: ObjectMeta,
    pub spec: RestoreSpec,
    pub status: OperationStatus,
}

kontiki_reconcile::impl_view!(VolumeBackup, VolumeMove, VolumeRestore);

#[view(of = "VolumeBackup.spec", Serialize)]
pub struct BackupSpec {
    pub claim: String,
}

#[view(of = "VolumeMove.spec", Serialize, omit_empty)]
pub struct MoveSpec {
    pub claim: String,
    pub node: Option<String>,
    pub from_node: Option<String>,
    pub force: bool,
}

#[view(of = "VolumeRestore.spec", Serialize, omit_empty)]
pub struct RestoreSpec {
    pub claim: String,
    pub from_claim: Option<String>,
    pub backup: Option<String>,
    pub from_standby: bool,
    pub node: Option<String>,
    pub overwrite: Option<String>,
}

/// The status of all three kinds.
#[view(of = "VolumeMove.status", Serialize, PartialEq, Eq)]
pub struct OperationStatus {
    pub phase: String,
    pub message: String,
    pub done_bytes: u64,
    pub total_bytes: u64,
    pub node: Option<String>,
    pub backup: Option<String>,
    pub stopped_seconds: Option<u64>,
    pub completion_time: Option<String>,
}

impl OperationStatus {
    pub fn is_finished(&self) -> bool {
        self.phase == SUCCEEDED || self.phase == FAILED
    }
}

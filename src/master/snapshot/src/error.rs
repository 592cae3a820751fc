//! [`SnapshotError`]: why a snapshot cannot be taken, verified or restored.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use kontiki_backup::SnapshotName;

pub(crate) type Result<T, E = SnapshotError> = std::result::Result<T, E>;

/// A snapshot cannot be taken, verified or restored.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SnapshotError {
    #[error(transparent)]
    Destination(#[from] kontiki_backup::Error),
    #[error(transparent)]
    Format(#[from] kontiki_raft::backup::BackupError),
    #[error(transparent)]
    Restore(#[from] kontiki_raft::backup::RestoreError),
    #[error(transparent)]
    Pki(#[from] kontiki_pki::Error),
    #[error(transparent)]
    Envelope(io::Error),
    #[error(
        "it is not encrypted, so it may be forged. If only administrators could write to it, name this file and add --trust-unencrypted"
    )]
    NotEncrypted,
    #[error("the snapshot's keys are not usable")]
    UnusableKeys(#[source] Box<dyn Error + Send + Sync>),
    #[error(
        "the snapshot's keys are in version {version}, but this binary reads version {supported}: use the version that created it"
    )]
    KeysVersion { version: u32, supported: u32 },
    #[error(
        "the snapshot is encrypted with key {id}, which {file} does not have: name the recovery file of its cluster with --recovery-file"
    )]
    MissingKey { id: String, file: PathBuf },
    #[error("it does not hold the cluster's keys: it was not taken by `kontiki snapshot`")]
    NoKeys,
    #[error(transparent)]
    UnreadableKeys(#[from] kontiki_storage::encryption::UnreadableKeys),
    #[error("the snapshot's keys are damaged")]
    DamagedKeys,
    #[error("the snapshot's keys cannot be decrypted")]
    Decrypt(#[source] kontiki_pki::encryption::DecryptError),
    #[error("{0} snapshots are being taken already; try again when they are done")]
    Busy(usize),
    #[error("the snapshot's thread cannot be started")]
    Thread(#[source] io::Error),
    #[error("the store could not be read; see the log")]
    StoreUnreadable,
    #[error("the snapshot transfer was interrupted")]
    Interrupted(#[source] io::Error),
    #[error("the snapshot {0} was written, but failed verification")]
    Unverified(SnapshotName, #[source] Box<SnapshotError>),
    #[error("the restored store cannot be opened")]
    Open(#[from] kontiki_raft::OpenError),
    #[error("the restored store has {found} of its {expected} keys")]
    KeysLost { found: u64, expected: u64 },
    #[error("cannot use the directory {0}")]
    Scratch(PathBuf, #[source] io::Error),
    #[error("{0}")]
    At(String, #[source] Box<SnapshotError>),
    #[error(
        "{0} does not exist, or has no key: name the cluster's recovery file with --recovery-file"
    )]
    NoRecoveryFile(PathBuf),
    #[error("{0} is not a file")]
    NotAFile(PathBuf),
    #[error("{0} has no whole snapshot that the recovery file opens")]
    NoneWhole(String),
    #[error(
        "{destination} has snapshots of several clusters. Each restore makes a new one, also a rehearsal. Name the snapshot that you mean; the newest of each are:{}",
        String::from_iter(newest.iter().map(|name| format!("\n  {destination}/{name}")))
    )]
    SeveralClusters {
        destination: String,
        newest: Vec<SnapshotName>,
    },
    #[error(
        "it would take the disk space that the store needs: free space, delete old snapshots, or choose a destination on another disk"
    )]
    NoRoom,
    #[error("an old snapshot cannot be removed")]
    Retention(#[source] kontiki_backup::Error),
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
}

//! Backups: the whole state at one revision as a byte stream, and restoring a data directory from
//! it.
//!
//! A backup is logical: it contains the keys with their values, revisions and expiry times, but no
//! log, membership or database files. So any later version can restore it on any machine, as the
//! first member of a new cluster. It can also carry a *section*: opaque bytes of the caller, used
//! for the cluster's private keys.
//!
//! Entry points: [`crate::RaftStore::back_up`], [`BackupReader`], [`restore`]. The format is in
//! `frame` (framing, compression and checksums), `write` and `read` (the contents of the frames and
//! their order). Reading verifies each frame by its CRC, number and kind, the keys by their order,
//! and the whole backup by counts and a SHA-256 in the last frame. Errors give the byte offset of
//! the damage.

mod frame;
mod read;
pub(crate) mod restore;
// Takes a backup of a running or stopped store; `write` encodes it.
pub(crate) mod save;
// Builds a data directory in a staging directory, and moves it into place with one rename.
pub(crate) mod staging;
mod write;

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::storage::record::Record;
use crate::{Revision, StoreError};

pub use read::BackupReader;
pub use restore::{
    CreatedStore, REVISIONS_SKIPPED_ON_RESTORE, RestoreError, Restored, StoreBuilder,
    check_data_dir_is_empty, create, first_revision, restore,
};
pub use save::{BackupOptions, StoppedStore};
pub(crate) use write::BackupWriter;

/// The first frame of a backup. Golden tests pin its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The cluster's id.
    pub cluster: String,
    /// The backup's revision.
    pub revision: Revision,
    /// The store's clock at that revision, in milliseconds since 1970.
    pub time_ms: u64,
    /// The wall clock when the backup began, in milliseconds since 1970.
    pub created_ms: u64,
    /// The program that wrote it, with its version.
    pub program: String,
}

/// The summary of a complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    /// Its header.
    pub header: BackupHeader,
    /// The number of records.
    pub records: u64,
    /// Bytes of keys and values.
    pub data_bytes: u64,
    /// The size of the backup.
    pub file_bytes: u64,
    /// Whether the backup contains the caller's section (the cluster's private keys).
    pub has_section: bool,
    /// The SHA-256 of everything before the last frame, in hex.
    pub sha256: String,
}

/// One key in a backup. Golden tests pin its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupRecord {
    pub(crate) key: Bytes,
    pub(crate) record: Record,
}

impl BackupRecord {
    fn key_and_value_bytes(&self) -> usize {
        self.key.len() + self.record.value.len()
    }
}

/// The last frame. Golden tests pin its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Trailer {
    records: u64,
    data_bytes: u64,
    /// The SHA-256 of all bytes before this frame.
    sha256: [u8; 32],
}

/// An error of writing or reading a backup. Callers prefix the message with the backup's name.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The input is not a backup.
    #[error("it is not a Kontiki snapshot: the magic bytes are missing")]
    NotABackup,
    /// The backup has a newer format than this binary reads.
    #[error(
        "it is in format {found}, and this binary reads up to {supported}: use the newer program \
         that wrote it"
    )]
    UnsupportedFormat {
        /// The format of the backup.
        found: u8,
        /// The newest format that this binary reads.
        supported: u8,
    },
    /// The backup is truncated.
    #[error("it is truncated: it ends at byte {offset}, in {part}")]
    Truncated {
        /// The length of the input in bytes.
        offset: u64,
        /// The part that is cut off.
        part: String,
    },
    /// Bytes were changed, lost, or moved.
    #[error("it is damaged: {part} at byte {offset} {problem}")]
    Damaged {
        /// The damaged part.
        part: String,
        /// Where the part begins.
        offset: u64,
        /// A description of the damage.
        problem: String,
    },
    /// Each part is valid, but the parts do not match each other.
    #[error("it is damaged: {problem}")]
    Inconsistent {
        /// A description of the mismatch.
        problem: String,
    },
    /// The disk or the network failed.
    #[error("cannot {operation}")]
    Io {
        /// The operation.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn read_error(source: io::Error) -> BackupError {
    BackupError::Io {
        operation: "read it",
        source,
    }
}

fn write_error(source: io::Error) -> BackupError {
    BackupError::Io {
        operation: "write it",
        source,
    }
}

#[cfg(test)]
mod tests;

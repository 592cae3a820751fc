//! The errors of the replicated store: of requests ([`StoreError`]) and of opening a data directory
//! ([`OpenError`]). No I/O. A *master* is a control plane node; each runs one Raft member.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use crate::Revision;

/// Whether a failed write may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCertainty {
    /// The write was not applied and never will be.
    NotWritten,
    /// The write may have been applied, or may still be. Callers must read before they retry.
    Unknown,
}

/// An error of a request to the store.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The write queue was full for too long. Nothing was written.
    #[error("the store is overloaded: no room in the write queue after {waited:?}")]
    Overloaded {
        /// How long the writer has waited.
        waited: Duration,
    },
    /// This master does not lead. Nothing was written.
    #[error("this master is not the Raft leader (leader: {})", leader.map_or_else(|| "unknown".to_owned(), |id| id.to_string()))]
    NotLeader {
        /// The id of the leader, if it is known.
        leader: Option<u64>,
    },
    /// The outcome of a write is unknown, because the leadership was lost or the store stopped.
    #[error("the outcome of the write is unknown: {reason}")]
    OutcomeUnknown {
        /// Why it is unknown.
        reason: String,
    },
    /// The requested revision was compacted.
    #[error("revision {requested} has been compacted: history starts after {compacted}")]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The newest compacted revision. The state at it can still be read.
        compacted: Revision,
    },
    /// This master has not applied the requested revision.
    #[error("revision {requested} is in the future: this master is at {current}")]
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The newest applied revision.
        current: Revision,
    },
    /// The request is invalid. Nothing was written.
    #[error("invalid request: {reason}")]
    Invalid {
        /// The reason why the request is invalid.
        reason: String,
    },
    /// There is no quorum, or the disk has failed. Nothing was written.
    #[error("the store is unavailable: {reason}")]
    Unavailable {
        /// A description of the failure.
        reason: String,
    },
    /// The store was shut down. Nothing was written.
    #[error("the store is closed")]
    Closed,
    /// The database failed.
    #[error("storage failed while {operation}: {reason}")]
    Storage {
        /// The operation.
        operation: &'static str,
        /// The error of the database.
        reason: String,
    },
}

impl StoreError {
    /// Returns whether the failed write may have been applied.
    pub fn write_certainty(&self) -> WriteCertainty {
        match self {
            StoreError::OutcomeUnknown { .. } | StoreError::Storage { .. } => {
                WriteCertainty::Unknown
            }
            StoreError::Overloaded { .. }
            | StoreError::NotLeader { .. }
            | StoreError::Compacted { .. }
            | StoreError::FutureRevision { .. }
            | StoreError::Invalid { .. }
            | StoreError::Unavailable { .. }
            | StoreError::Closed => WriteCertainty::NotWritten,
        }
    }

    /// Refuses to read at a revision that is newer than the current one, or compacted.
    pub(crate) fn check_readable(
        requested: Revision,
        current: Revision,
        compacted: Revision,
    ) -> Result<(), StoreError> {
        if requested > current {
            return Err(StoreError::FutureRevision { requested, current });
        }
        if requested < compacted {
            return Err(StoreError::Compacted {
                requested,
                compacted,
            });
        }
        Ok(())
    }

    pub(crate) fn storage(operation: &'static str, error: impl std::fmt::Display) -> StoreError {
        StoreError::Storage {
            operation,
            reason: error.to_string(),
        }
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> StoreError {
        StoreError::Invalid {
            reason: reason.into(),
        }
    }
}

/// The word with which RocksDB reports damaged data, and so does this crate. Errors pass through
/// openraft as text, so only a word can identify them.
const CORRUPTION: &str = "Corruption";

/// The error for stored data that is damaged.
pub(crate) fn corruption_error(what: &str, error: &dyn std::fmt::Display) -> StoreError {
    StoreError::storage("decoding", format!("{CORRUPTION} of {what}: {error}"))
}

/// What the message of a database error reports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatabaseFault {
    /// The system has refused a call, which says nothing about the data.
    Refused(io::ErrorKind),
    /// Another process has the database open.
    Locked,
    /// The data is damaged, which a restart does not repair.
    Corruption,
    /// The disk has failed.
    Disk,
    /// A column family was flushed after the damaged part of a log.
    FlushedAfterDamage,
}

impl DatabaseFault {
    /// The faults in a message. It has several if RocksDB calls a file corrupt that it cannot open.
    fn all_in(message: &str) -> impl Iterator<Item = DatabaseFault> {
        // Decides by text: RocksDB's C API returns only a message, and so does openraft.
        use DatabaseFault::{Corruption, Disk, FlushedAfterDamage, Locked, Refused};
        use io::ErrorKind as Kind;
        let is_locked = message.contains("lock") && message.contains("LOCK");
        let faults = [
            ("No space left", Refused(Kind::StorageFull)),
            ("Disk quota exceeded", Refused(Kind::QuotaExceeded)),
            ("Cannot allocate memory", Refused(Kind::OutOfMemory)),
            ("Permission denied", Refused(Kind::PermissionDenied)),
            ("Read-only file system", Refused(Kind::ReadOnlyFilesystem)),
            ("Too many open files", Refused(Kind::Other)),
            (CORRUPTION, Corruption),
            ("Input/output error", Disk),
            ("Column family inconsistency", FlushedAfterDamage),
        ];
        let found = faults
            .into_iter()
            .filter(|(text, _)| message.contains(text));
        let found = found.map(|(_, fault)| fault);
        found.chain(is_locked.then_some(Locked))
    }

    pub(crate) fn is_in(self, message: &str) -> bool {
        DatabaseFault::all_in(message).any(|fault| fault == self)
    }
}

/// Classifies a failure to open the database.
pub(crate) fn database_error(path: &Path, reason: String) -> OpenError {
    let path = path.to_owned();
    let first = DatabaseFault::all_in(&reason).next();
    match first {
        Some(DatabaseFault::Refused(kind)) => OpenError::Io {
            operation: "open the database in",
            path,
            source: io::Error::new(kind, reason),
        },
        _ if DatabaseFault::Locked.is_in(&reason) => OpenError::InUse { path },
        _ => OpenError::CorruptDatabase { path, reason },
    }
}

/// What an operator can do about a damaged store that no other master replaces.
const DAMAGE_REMEDY: &str = "No quorum of other masters can replace it. Restore a snapshot \
     with --replace-store";

/// Why a running store has stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreFailure {
    /// The description of the failure.
    pub reason: String,
    /// Whether the data is damaged or outdated, and opening the store again replaces it by that of
    /// the other members.
    pub is_repaired_by_restart: bool,
}

/// An error of opening a store. The data directory was not changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory contains other files.
    #[error(
        "{} is not empty and not a Kontiki data directory (no {marker} file in it): choose another \
         data directory, or move what is in this one away",
        path.display()
    )]
    NotADataDirectory {
        /// The data directory.
        path: PathBuf,
        /// The name of the file that marks a data directory.
        marker: &'static str,
    },
    /// The marker file of the directory is damaged.
    #[error(
        "{} is damaged ({reason}). {DAMAGE_REMEDY}",
        path.display()
    )]
    CorruptMarkerFile {
        /// The marker file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// A newer version has written the directory.
    #[error(
        "{} was written in format {found}, and this binary reads up to format {supported}: run \
         the newer program that wrote it",
        path.display()
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format.
        found: u32,
        /// The newest supported format.
        supported: u32,
    },
    /// A version before the first release has written the directory.
    #[error(
        "{} is in format {found}, which is an unsupported pre-release format: move it away, and restore what is \
         needed from a backup",
        path.display()
    )]
    OlderFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format.
        found: u32,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {found:?}, and this is {expected:?}: point the program to its own \
         data directory, or empty this one to make it a new member",
        path.display()
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The directory's cluster.
        found: String,
        /// The requested cluster.
        expected: String,
    },
    /// The member in the directory has not finished joining a cluster.
    #[error(
        "{} has begun to join cluster {cluster:?}: continue with `kontiki join`, or empty it to create a new cluster",
        path.display()
    )]
    Joining {
        /// The data directory.
        path: PathBuf,
        /// The cluster.
        cluster: String,
    },
    /// The directory is empty, and no new member may be created.
    #[error("{} is empty: there is no member of a cluster in it", path.display())]
    Empty {
        /// The data directory.
        path: PathBuf,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process: stop that one first", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The database is missing or damaged, or has lost writes.
    #[error(
        "the database in {} is damaged ({reason}). {DAMAGE_REMEDY}, or continue with the writes \
         that remain, if any can be read: `kontiki recover --accept-data-loss`",
        path.display()
    )]
    CorruptDatabase {
        /// The directory of the database.
        path: PathBuf,
        /// The error of the database.
        reason: String,
    },
    /// A damaged database has no state that a recovery could keep.
    #[error(
        "the database in {} has no state that can be read ({reason}). Restore a snapshot with \
         --replace-store",
        path.display()
    )]
    Unreadable {
        /// The directory of the database.
        path: PathBuf,
        /// The error of the database.
        reason: String,
    },
    /// The configuration is invalid.
    #[error("invalid store configuration: {reason}")]
    InvalidConfig {
        /// The reason why the configuration is invalid.
        reason: String,
    },
    /// A system call failed.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The path.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The peer port cannot be used.
    #[error(
        "cannot listen for the other masters at {address}: choose another --store-peer-port, or stop what listens there"
    )]
    PeerPort {
        /// The address.
        address: std::net::SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The cluster does not admit this master.
    #[error("the cluster does not admit this master: {reason}")]
    NotAdmitted {
        /// The reason, and what to do about it.
        reason: String,
    },
    /// Raft did not start.
    #[error("cannot start replication: {reason}")]
    Start {
        /// The error.
        reason: String,
    },
}

impl OpenError {
    /// The description of the damage, if the directory is damaged.
    pub fn damage(&self) -> Option<&str> {
        match self {
            OpenError::CorruptMarkerFile { reason, .. }
            | OpenError::CorruptDatabase { reason, .. } => Some(reason),
            _ => None,
        }
    }
}

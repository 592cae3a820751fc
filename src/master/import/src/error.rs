//! The errors of reading a source and of creating the store.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_raft::backup::RestoreError;

use crate::findings::Blocker;

pub(crate) type Result<T, E = ImportError> = std::result::Result<T, E>;

/// Why a source is not read, or no store is created. With its causes it has the remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The old server has not stopped.
    #[error("{location} is in use: stop the old server first")]
    StillRunning {
        /// The source's path or URL.
        location: String,
    },
    /// The source is damaged, foreign or of another version.
    #[error("{location} {problem}")]
    Source {
        /// The source's path or URL.
        location: String,
        /// What is wrong with it.
        problem: SourceProblem,
    },
    /// An etcd does not send its snapshot.
    #[error("cannot get a snapshot from etcd at {url}; check that it runs, and the certificates")]
    EtcdServer {
        /// The server.
        url: String,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The file is no EncryptionConfiguration.
    #[error(
        "{} is not a valid EncryptionConfiguration ({reason}): name the file of the old API server's --encryption-provider-config",
        path.display()
    )]
    EncryptionConfiguration {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The cluster has something that cannot be imported.
    #[error(transparent)]
    Blocked(Box<Blocker>),
    /// A disk is too full.
    #[error(
        "the import needs {} MiB in {}, and {} MiB are free: make room there",
        needed_bytes.div_ceil(1 << 20),
        path.display(),
        free_bytes >> 20
    )]
    NotEnoughDisk {
        /// A directory on the disk.
        path: PathBuf,
        /// The free space that is needed.
        needed_bytes: u64,
        /// The free space that there is.
        free_bytes: u64,
    },
    /// The data directory belongs to a cluster.
    #[error(
        "{} already belongs to a Kontiki cluster: move it away, or name another data directory",
        .0.display()
    )]
    Occupied(PathBuf),
    /// The cluster's keys were not installed before the import.
    #[error("{} has no keys of a cluster, which the import needs to encrypt Secrets", .0.display())]
    NoKeys(PathBuf),
    /// An added object has no name, or a kind that is not served.
    #[error("the added {kind} {name:?} of {api_version} has no name or is of no served kind")]
    UnknownAddition {
        /// Its `apiVersion`.
        api_version: String,
        /// Its kind.
        kind: String,
        /// Its name.
        name: String,
    },
    /// A file cannot be read or written.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// What was tried.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The cluster's keys cannot be used.
    #[error(transparent)]
    Pki(#[from] kontiki_pki::Error),
    /// The membership record cannot be read or written.
    #[error(transparent)]
    Membership(#[from] kontiki_membership::MembershipError),
    /// The store cannot be created.
    #[error(transparent)]
    Store(#[from] RestoreError),
}

/// What is wrong with a source. `Display` follows the source's name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SourceProblem {
    /// It is something else.
    #[error(
        "is not a snapshot of etcd, a data directory of etcd or a SQLite file of kine: name one of these"
    )]
    Foreign,
    /// It is a store without the objects of a cluster.
    #[error("has no Kubernetes cluster below /registry: name the store of the old API server")]
    NoCluster,
    /// A snapshot does not end with a checksum.
    #[error(
        "has no checksum at its end, so it is truncated or was copied from a data directory: take the snapshot again, or name the data directory"
    )]
    NoChecksum,
    /// A part is damaged.
    #[error("is damaged, as {0}: use a new snapshot, or another member's data")]
    Damaged(&'static str),
    /// SQLite refuses the file.
    #[error("cannot be read ({0}): check it with SQLite's `PRAGMA integrity_check`")]
    Sqlite(rusqlite::Error),
    /// A zip archive is damaged, or does not have one file.
    #[error("is not a whole zip archive with one snapshot: copy or take the snapshot again")]
    Archive,
    /// The version of etcd is not supported.
    #[error("is from etcd {0}, and Kontiki reads 3.4 to 3.7: use a cluster with one of these")]
    EtcdVersion(String),
    /// The database is behind the WAL, and the difference cannot be applied.
    #[error(
        "was not stopped cleanly, and its WAL {0}: start etcd without the API servers, and stop it again or take a snapshot"
    )]
    NotReplayable(&'static str),
    /// A server has started during the reading.
    #[error("has changed while it was read: try again")]
    Changed,
}

/// An error of a reader, which does not know the name of its source.
#[derive(Debug)]
pub(crate) enum ReadError {
    Problem(SourceProblem),
    Io(io::Error),
    Other(ImportError),
}

impl ReadError {
    pub(crate) fn damaged(what: &'static str) -> ReadError {
        ReadError::Problem(SourceProblem::Damaged(what))
    }

    pub(crate) fn at(self, location: String) -> ImportError {
        match self {
            ReadError::Problem(problem) => ImportError::Source { location, problem },
            ReadError::Io(source) => io_error("read", Path::new(&location))(source),
            ReadError::Other(error) => error,
        }
    }
}

impl From<SourceProblem> for ReadError {
    fn from(problem: SourceProblem) -> ReadError {
        ReadError::Problem(problem)
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        ReadError::Io(error)
    }
}

impl From<ImportError> for ReadError {
    fn from(error: ImportError) -> ReadError {
        ReadError::Other(error)
    }
}

impl From<Blocker> for ImportError {
    fn from(blocker: Blocker) -> ImportError {
        ImportError::Blocked(Box::new(blocker))
    }
}

pub(crate) fn io_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl Fn(io::Error) -> ImportError + 'a {
    move |source| ImportError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

//! [`JobError`]: why a job has failed.

use std::io;
use std::path::{Path, PathBuf};

/// Why a job has failed. The leader shows the message to users.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The copy has failed.
    #[error(transparent)]
    Copy(kontiki_restic::Error),
    /// An operation on one of the node's own files has failed.
    #[error("cannot {operation} {}", path.display())]
    File {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The kubelet has failed.
    #[error(transparent)]
    Host(Box<dyn std::error::Error + Send + Sync>),
    /// The text cannot be the name of a volume or a repository.
    #[error("{0:?} is not the name of a local volume or of its repository")]
    Name(String),
    /// The directory of a volume is missing.
    #[error("the data of {0} is not there")]
    NoData(String),
    /// The job needs a volume that no pod has.
    #[error("a pod still has {0} mounted")]
    Mounted(String),
    /// The job is outdated.
    #[error("{0} is no longer held for this operation")]
    NotHeld(String),
    /// The node has another copy than the job needs.
    #[error("the copy of {0} is not the expected one")]
    OtherCopy(String),
    /// The kubelet ends.
    #[error("the node is stopping")]
    Stopping,
    /// The frozen pass has taken too long.
    #[error(
        "the changed files were not read within the longest time that pods may be frozen; on XFS, large files take no time"
    )]
    TooSlow,
}

impl From<kontiki_restic::Error> for JobError {
    fn from(error: kontiki_restic::Error) -> JobError {
        match error {
            kontiki_restic::Error::DeadlineExceeded => JobError::TooSlow,
            other => JobError::Copy(other),
        }
    }
}

pub(crate) fn file_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> JobError + use<> {
    let path = path.to_owned();
    move |source| JobError::File {
        operation,
        path,
        source,
    }
}

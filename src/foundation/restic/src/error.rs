//! [`Error`]: why a copy failed.

use std::io;
use std::path::PathBuf;

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a copy was not made, applied or verified.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The backend has failed.
    #[error(transparent)]
    Storage(io::Error),
    /// The repository lacks something, or has other content than it should.
    #[error("the copy is damaged: {0}")]
    Damaged(String),
    /// An operation on a file of the directory failed.
    #[error("cannot {operation} {path:?}")]
    File {
        /// The operation.
        operation: &'static str,
        /// The path below the directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The directory has something that no copy can hold.
    #[error("{path:?} cannot be copied: {why}")]
    Unsupported {
        /// The path below the directory.
        path: PathBuf,
        /// The limit.
        why: &'static str,
    },
    /// A file has changed although its writers were stopped.
    #[error("{0:?} was changed during the copy by a process outside of the volume's pods")]
    Changed(PathBuf),
    /// A directory differs from the copy that it should equal.
    #[error("{0:?} differs from its source")]
    Differs(PathBuf),
    /// The disk has too little room.
    #[error(
        "the disk has room for {} MiB, and the copy needs {} MiB",
        room_bytes >> 20,
        needed_bytes.div_ceil(1 << 20)
    )]
    DiskFull {
        /// What may be used.
        room_bytes: u64,
        /// What is needed.
        needed_bytes: u64,
    },
    /// The deadline of a capture has passed.
    #[error("the changed files were not read in time")]
    DeadlineExceeded,
    /// See [`crate::Progress::cancel`].
    #[error("the copy was cancelled")]
    Cancelled,
}

impl Error {
    pub(crate) fn file(
        operation: &'static str,
        path: impl Into<PathBuf>,
        source: impl Into<io::Error>,
    ) -> Error {
        Error::File {
            operation,
            path: path.into(),
            source: source.into(),
        }
    }
}

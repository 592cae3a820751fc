//! [`CopyError`]: why an operation on a volume has failed.

use std::io;

use kontiki_reconcile::CallError;

pub(crate) type Result<T> = std::result::Result<T, CopyError>;

/// Why an operation has failed, or has to wait. Users see the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// It cannot be done as it is asked for.
    #[error("{0}")]
    Refused(String),
    /// It can be done later.
    #[error("{0}")]
    Waiting(String),
    /// A node has tried it.
    #[error("on {node}: {message}")]
    Node { node: String, message: String },
    #[error("the node {node} does not answer")]
    Unreachable { node: String, source: io::Error },
    #[error(transparent)]
    Repository(#[from] kontiki_restic::Error),
    #[error(transparent)]
    Destination(#[from] kontiki_backup::Error),
    #[error(transparent)]
    Api(#[from] CallError),
}

impl CopyError {
    /// Whether an operation that a user has asked for is tried again.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            CopyError::Waiting(_) | CopyError::Unreachable { .. } => true,
            CopyError::Api(CallError::Refused(e)) => matches!(e.0.code, 409 | 429 | 500..),
            CopyError::Api(_) => true,
            CopyError::Repository(kontiki_restic::Error::Storage(e)) => {
                e.kind() == io::ErrorKind::HostUnreachable
            }
            _ => false,
        }
    }

    /// The message with its causes. A node's part of it can be of any length.
    pub(crate) fn message(&self) -> String {
        const BYTES_MAX: usize = 1024;
        let mut text = kontiki_base::error_chain(self).replace(char::is_control, " ");
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text
    }
}

//! [`Error`], and its status for containerd.

use std::fmt::Display;
use std::io::{self, Write};

use containerd_shim_protos::ttrpc::{self, Code};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A message includes its cause, as containerd gets only text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("this is a shim of containerd, which calls it with start, delete or -info")]
    Usage,
    #[error("cannot {action}: {cause}")]
    Io { action: String, cause: io::Error },
    #[error("OCI runtime {command} failed: {message}")]
    Runtime {
        command: &'static str,
        message: String,
    },
    #[error("{0} is not found")]
    NotFound(String),
    #[error("{0} exists already")]
    Exists(String),
    #[error("the process has exited")]
    Exited,
    #[error("the process is {0}")]
    State(&'static str),
    #[error("Kontiki's shim does not support {0}")]
    Unsupported(&'static str),
}

impl Error {
    /// Writes to containerd's log. While containerd does not read, the line is lost.
    pub(crate) fn log(&self) {
        let _ = io::stderr().write_all(format!("kontiki-shim: {self}\n").as_bytes());
    }
}

impl From<Error> for ttrpc::Error {
    fn from(error: Error) -> ttrpc::Error {
        let code = match error {
            Error::NotFound(_) | Error::Exited => Code::NOT_FOUND,
            Error::Exists(_) => Code::ALREADY_EXISTS,
            Error::State(_) => Code::FAILED_PRECONDITION,
            Error::Unsupported(_) => Code::UNIMPLEMENTED,
            Error::Usage | Error::Io { .. } | Error::Runtime { .. } => Code::UNKNOWN,
        };
        ttrpc::Error::RpcStatus(ttrpc::get_status(code, error))
    }
}

pub(crate) trait Context<T> {
    /// Names what has failed, as in `read the specification`.
    fn to(self, action: impl Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn to(self, action: impl Display) -> Result<T> {
        self.map_err(|cause| Error::Io {
            action: action.to_string(),
            cause: cause.into(),
        })
    }
}

/// For a failure that no caller waits for.
pub(crate) fn log_failure<T>(result: Result<T>) {
    if let Err(error) = result {
        error.log();
    }
}

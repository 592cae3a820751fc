//! The errors of the plugin, with the codes of the specification.

use std::fmt::Display;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

/// Runtimes show only the message, so it includes the cause.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("CNI version {version:?} is not supported for {command}")]
    Version { version: String, command: String },
    #[error("the environment variable {0} is missing or invalid")]
    Variable(&'static str),
    #[error("cannot {action}: {cause}")]
    Io { action: String, cause: io::Error },
    #[error("cannot decode the configuration: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("invalid configuration: {0}")]
    Config(String),
    #[error("{path} is not the network namespace of a pod: {cause}")]
    Namespace { path: String, cause: io::Error },
    #[error("no IP addresses available in the range {0}")]
    RangeFull(IpNet),
    #[error("the requested address {0} is not available")]
    AddressUnavailable(IpAddr),
    #[error("{program} failed: {stderr}")]
    Program {
        program: &'static str,
        stderr: String,
    },
    #[error("{0} is missing or down")]
    Check(String),
}

impl Error {
    /// Codes from 100 on are the plugin's own.
    pub(crate) fn code(&self) -> u32 {
        match self {
            Error::Version { .. } => 1,
            Error::Variable(_) | Error::Namespace { .. } => 4,
            Error::Io { .. } => 5,
            Error::Decode(e) if e.is_data() => 7,
            Error::Decode(_) => 6,
            Error::Config(_) => 7,
            Error::RangeFull(_) | Error::AddressUnavailable(_) => 100,
            Error::Program { .. } => 101,
            Error::Check(_) => 102,
        }
    }
}

/// Names the action of a failed system call.
pub(crate) trait Context<T> {
    fn context(self, action: impl Display) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: impl Display) -> Result<T, Error> {
        self.map_err(|cause| Error::Io {
            action: action.to_string(),
            cause: cause.into(),
        })
    }
}

/// Turns the error of a missing file into `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

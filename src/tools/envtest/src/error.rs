//! [`Error`]: why a program of envtest does not run.

use std::fmt::Display;

/// Why a program of envtest does not run, or is not written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag is missing, or its value cannot be used.
    #[error("--{flag}: {reason}")]
    Flag {
        /// Its name.
        flag: String,
        /// What is wrong.
        reason: String,
    },
    /// Flags ask for behaviour that Kontiki does not have.
    #[error(
        "{}. Remove that from the suite, or run it all the same with `kontiki envtest assets DIR --ignore-unsupported`",
        .0.join("; ")
    )]
    Unsupported(Vec<String>),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn flag(flag: &str, reason: impl Display) -> Error {
        Error::Flag {
            flag: flag.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// Converts the error of an action such as "open the store".
    pub(crate) fn cannot<E: std::error::Error + 'static>(
        action: impl Display,
    ) -> impl FnOnce(E) -> Error {
        move |e| {
            Error::Failed(format!(
                "cannot {action}: {}",
                kontiki_base::error_chain(&e)
            ))
        }
    }
}

//! Turns what earlier releases have stored into the forms of this one. Other crates know only the
//! present forms, and pass what they read through this one.
//!
//! Entry points: [`settings`] for `config.yaml` and stored objects, [`machine_config`],
//! [`directories`] and [`volumes`] for the files of a node, [`objects`] and [`snapshot`].
//!
//! Invariants: a migration is never removed, and changes nothing that has the present form.
//! Documents are migrated in memory, so their files stay as they were written. The release before
//! starts from whatever [`directories`] leaves. `tests/fixtures` has data in every earlier form.

pub mod directories;
pub mod machine_config;
pub mod objects;
pub mod settings;
pub mod snapshot;
pub mod volumes;

/// A field in an earlier form that has no place in the present one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct FieldError {
    /// The path of the field, as it is written.
    pub field: String,
    /// What is wrong with it.
    pub problem: Problem,
}

/// Why a field cannot be migrated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The present field has another value.
    #[error("is the earlier name of `{0}`, which has another value; remove one of them")]
    Conflict(String),
    /// The field names a file whose content is now the value of a setting.
    #[error("{why}; or put the document itself into `{setting}`")]
    Document {
        /// The path of the setting.
        setting: &'static str,
        /// Why the file cannot be used.
        why: UnreadableDocument,
    },
}

/// A file has no document. The text tells the user why.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableDocument(pub String);

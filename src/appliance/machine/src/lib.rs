//! The machine config: the YAML document that configures a machine of the node image, Kontiki's
//! bootable operating system.
//!
//! Entry points: [`parse`] (a document's text), [`sources::resolve`] (the config of a booting
//! machine), [`MachineConfig::launch_spec`] (the command line, environment and files of the
//! `kontiki` process), [`diff::changes`].
//!
//! Invariants: apart from [`metadata::connect`] this crate does not access the machine; files are
//! read through [`sources::VolumeFiles`]. A document is accepted as a whole or refused with all of
//! its errors at once. Messages and logs never contain secrets.

// The boot loader's entries on a machine's disk.
pub mod boot_entry;
pub mod config;
mod decode;
pub mod diff;
pub mod field_error;
mod file_mode;
pub mod install_medium;
pub mod launch;
pub mod metadata;
pub mod options;
pub mod pe;
#[cfg(test)]
mod reference_docs_test;
pub mod release;
pub mod secret;
pub mod sources;
#[cfg(test)]
mod tests;
mod validation;
pub mod versions;

use kontiki_json::Value;

pub use config::{MachineConfig, MachineRole};
pub use field_error::{FieldError, FieldErrors};
pub use launch::LaunchSpec;
pub use options::Options;
pub use secret::SecretString;
pub use validation::check_registry;

/// Parses and validates a machine config of any supported version.
///
/// # Errors
/// All errors of the document.
pub fn parse(text: &str) -> Result<MachineConfig, FieldErrors> {
    decode_and_validate(versions::upgrade(decode::parse_yaml(text)?)?)
}

/// Decodes and validates a document of the newest version.
fn decode_and_validate(document: Value) -> Result<MachineConfig, FieldErrors> {
    let decode::PartlyDecoded { value, mut errors } =
        decode::deserialize_collecting_errors::<MachineConfig>(document);
    let Some(config) = value else {
        return Err(FieldErrors::new(errors));
    };
    // Decoding has removed invalid fields. Errors that only follow from that are dropped, as are
    // errors in lists whose indices have shifted.
    let reported: Vec<String> = errors
        .iter()
        .map(|e| list_path(&e.path).to_owned())
        .collect();
    let is_reported = |e: &FieldError| {
        let mut reported = reported.iter();
        reported.any(|r| e.path.starts_with(r.as_str()) || r.starts_with(&e.path))
    };
    errors.extend(
        validation::validate(&config)
            .into_iter()
            .filter(|e| !is_reported(e)),
    );
    FieldErrors::ok_if_empty(errors, config)
}

/// The path of the outermost list that contains this path, or the path itself.
fn list_path(path: &str) -> &str {
    path.split_once('[').map_or(path, |(list, _)| list)
}

impl MachineConfig {
    /// The config as YAML, in the newest version.
    ///
    /// # Panics
    /// Never: every config can be serialised.
    pub fn to_yaml(&self) -> String {
        let text = kontiki_schema::yaml::encode(self);
        let (version, kind) = (versions::newest_api_version(), versions::KIND);
        format!("apiVersion: {version}\nkind: {kind}\n{text}")
    }
}

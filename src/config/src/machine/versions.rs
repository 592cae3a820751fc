//! Versions of the machine config. Old versions stay supported: an upgraded machine still has the
//! document that it was installed with.
//!
//! To add a version, add it to [`VERSIONS`], its migration to `kontiki_migrations`, and a document
//! of the one before to `tests/fixtures`.

use kontiki_json::Value;
use kontiki_migrations::UnreadableDocument;
use kontiki_schema::yaml;

use crate::field_error::{FieldErrors, closest_name};

/// The `kind` of the document.
pub const KIND: &str = "MachineConfig";

/// All versions, the newest last.
const VERSIONS: [&str; 1] = ["kontiki.dev/v1"];

/// The newest version, in which configs are written.
pub fn newest_api_version() -> &'static str {
    VERSIONS[VERSIONS.len() - 1]
}

/// Removes `kind` and `apiVersion`, and migrates the document to the newest version.
///
/// # Errors
/// The document is not a machine config of a known version.
pub(crate) fn upgrade(mut document: Value) -> Result<Value, FieldErrors> {
    let hint = format!(
        "a machine config begins with `apiVersion: {}` and `kind: {KIND}`",
        newest_api_version()
    );
    let Value::Object(fields) = &mut document else {
        return Err(FieldErrors::at("", format!("not a machine config; {hint}")));
    };
    let kind = fields.remove("kind");
    if kind.as_ref().and_then(Value::as_str) != Some(KIND) {
        let message = match kind {
            Some(kind) => format!("{kind} is not {KIND}; {hint}"),
            None => format!("required; {hint}"),
        };
        return Err(FieldErrors::at("kind", message));
    }
    let version = fields.remove("apiVersion");
    let name = version.as_ref().and_then(Value::as_str).unwrap_or_default();
    if !VERSIONS.contains(&name) {
        let message = match closest_name(name, VERSIONS) {
            _ if name.is_empty() => format!("required; {hint}"),
            Some(_) => format!(
                "unknown version {name:?}; this binary supports {}, a newer one may support the document",
                VERSIONS.join(", ")
            ),
            None => format!("{name:?} is not a machine config version; {hint}"),
        };
        return Err(FieldErrors::at("apiVersion", message));
    }
    let invalid = |e| UnreadableDocument(format!("its file is not valid: {e}"));
    let parse = |text: &str| yaml::decode(text).map_err(invalid);
    let mut errors = FieldErrors::default();
    for error in kontiki_migrations::machine_config::migrate(fields, &parse) {
        errors.add(&error.field, &error);
    }
    errors.or(document)
}

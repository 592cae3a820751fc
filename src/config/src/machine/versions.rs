//! Versions of the machine config. Old versions stay supported: an upgraded machine still has the
//! document that it was installed with.
//!
//! To add a version, add it to [`VERSIONS`], put the migration into the entry before it, and keep a
//! golden file in `tests/golden`.

use kontiki_json::Value;

use crate::field_error::{FieldErrors, closest_name};

/// The `kind` of the document.
pub const KIND: &str = "MachineConfig";

/// A version, and the migration of its documents to the next one.
struct MachineConfigVersion {
    name: &'static str,
    upgrade: fn(&mut Value),
}

/// All versions, the newest last.
const VERSIONS: [MachineConfigVersion; 1] = [MachineConfigVersion {
    name: "kontiki.dev/v1",
    upgrade: |_| {},
}];

/// The newest version, in which configs are written.
pub fn newest_api_version() -> &'static str {
    VERSIONS[VERSIONS.len() - 1].name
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
    let Some(index) = VERSIONS.iter().position(|v| v.name == name) else {
        let known = || VERSIONS.iter().map(|v| v.name);
        let message = match closest_name(name, known()) {
            _ if name.is_empty() => format!("required; {hint}"),
            Some(_) => format!(
                "unknown version {name:?}; this binary supports {}, a newer one may support the document",
                known().collect::<Vec<_>>().join(", ")
            ),
            None => format!("{name:?} is not a machine config version; {hint}"),
        };
        return Err(FieldErrors::at("apiVersion", message));
    };
    for version in &VERSIONS[index..] {
        (version.upgrade)(&mut document);
    }
    Ok(document)
}

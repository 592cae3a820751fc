//! The rules of metadata that objects, templates and embedded resources share (upstream's
//! `ValidateObjectMeta`).

use kontiki_api::field::{Error, Path};
use kontiki_api::names;
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;

use crate::field::Field;
use crate::generated::meta_v1::{ObjectMeta, OwnerReference};
use crate::report::Report;
use crate::types::{List, Map};

/// The longest field manager's name, in bytes.
pub const FIELD_MANAGER_BYTES_MAX: usize = 128;

/// The longest `subresource` of a field manager, in bytes.
const SUBRESOURCE_BYTES_MAX: usize = 256;

/// Validates the keys and values of labels.
pub fn validate_labels(errors: &mut Vec<Error>, labels: Field<'_, Map<str>>) {
    for (key, value) in labels.iter() {
        let value = value.get();
        errors.invalid_each_showing(labels, key, names::qualified_name_errors(key));
        errors.invalid_each_showing(labels, value, names::label_value_errors(value));
    }
}

/// Validates labels and annotations.
pub fn validate_template_metadata(errors: &mut Vec<Error>, meta: Field<'_, ObjectMeta>) {
    validate_labels(errors, meta.labels());
    let annotations = meta.annotations();
    for key in annotations.keys() {
        let messages = names::qualified_name_errors(&key.to_lowercase());
        errors.invalid_each_showing(annotations, key, messages);
    }
    errors.check_total_bytes(annotations, ANNOTATIONS_BYTES_MAX);
}

/// Validates labels, annotations, owner references and finalizers.
pub fn validate_mutable_fields(errors: &mut Vec<Error>, meta: Field<'_, ObjectMeta>) {
    validate_template_metadata(errors, meta);
    validate_owner_references(errors, meta.owner_references());
    let finalizers = meta.finalizers();
    for name in finalizers.iter().map(|finalizer| finalizer.get()) {
        errors.invalid_each_showing(finalizers, name, names::qualified_name_errors(name));
    }
    if finalizers.contains("orphan") && finalizers.contains("foregroundDeletion") {
        errors.invalid(
            finalizers,
            "finalizer orphan and foregroundDeletion cannot be both set",
        );
    }
}

fn validate_owner_references(errors: &mut Vec<Error>, owners: Field<'_, List<OwnerReference>>) {
    let mut controllers = Vec::new();
    // Upstream's paths have no index.
    for owner in owners.iter().map(|owner| owner.reported_as(owners)) {
        let version = owner.api_version().get();
        let has_version = match version.split_once('/') {
            Some((_, name)) => !name.is_empty() && !name.contains('/'),
            None => !version.is_empty(),
        };
        if !has_version {
            errors.invalid(owner.api_version(), "version must not be empty");
        }
        for field in [owner.kind(), owner.name(), owner.uid()] {
            if field.is_empty() {
                errors.invalid(field, "must not be empty");
            }
        }
        if version == "v1" && owner.kind().get() == "Event" {
            errors.push(Error::invalid(
                &owners.error_path(),
                "v1, Kind=Event",
                "is disallowed from being an owner",
            ));
        }
        if owner.controller().get() {
            controllers.push(format!("{}/{}", owner.kind().get(), owner.name().get()));
        }
    }
    // Only one error is reported, because each would contain the whole list of owners.
    if let [first, second, ..] = &controllers[..] {
        let detail = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        );
        errors.invalid(owners, detail);
    }
}

/// Validates the names in `managedFields`, which a client can set.
pub fn validate_managers(errors: &mut Vec<Error>, meta: Field<'_, ObjectMeta>) {
    for entry in meta.managed_fields().iter() {
        let name = entry.manager();
        errors.extend(field_manager_errors(name.get(), || name.error_path()));
        if entry.subresource().get().len() > SUBRESOURCE_BYTES_MAX {
            errors.too_long(entry.subresource(), SUBRESOURCE_BYTES_MAX);
        }
    }
}

/// The errors of a field manager's name (upstream's `ValidateFieldManager`).
pub fn field_manager_errors(name: &str, path: impl Fn() -> Path) -> Vec<Error> {
    let mut errors = Vec::new();
    if name.len() > FIELD_MANAGER_BYTES_MAX {
        errors.push(Error::too_long(&path(), FIELD_MANAGER_BYTES_MAX));
    }
    if let Some((i, c)) = name.chars().enumerate().find(|(_, c)| c.is_control()) {
        let detail = format!("invalid character {c:?} (at position {i})");
        errors.push(Error::invalid(&path(), name, detail));
    }
    errors
}

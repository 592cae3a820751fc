//! Sets and validates the metadata of objects (upstream's `rest.BeforeCreate`, `rest.BeforeUpdate`
//! and `ValidateObjectMeta`). No I/O.

use std::collections::HashSet;

use kontiki_api::field::Error;
use kontiki_api::{names, object};
use kontiki_json::{Map, Value};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::object_meta::{validate_managers, validate_mutable_fields};
use kontiki_model::{Field, Report, metadata};
use kontiki_registry::STANDARD_FINALIZERS;

use super::RequestContext;
use crate::kinds::kind::Kind;

/// Returns the metadata of an object, creating it if it is missing.
pub(crate) fn get_mut(object: &mut Value) -> &mut Map {
    object::map_mut(object, &["metadata"])
}

/// Removes the system fields that a client has sent for a new object, so that it does not own them.
pub(super) fn remove_system_fields(object: &mut Value) {
    let meta = get_mut(object);
    for key in [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ] {
        meta.remove(key);
    }
}

/// Sets the system fields of a new object.
pub(super) fn set_system_fields(object: &mut Value, kind: &Kind, now: &str) {
    remove_system_fields(object);
    let meta = get_mut(object);
    meta.insert("creationTimestamp".into(), now.into());
    meta.insert("uid".into(), kontiki_storage::uid::random().into());
    if kind.options.has_generation {
        meta.insert("generation".into(), 1.into());
    }
}

/// Keeps the system fields that an update may not change, or may leave out.
pub(super) fn keep_system_fields(new: &mut Value, old: &Value) {
    let Some(old) = old.get("metadata").and_then(Value::as_object) else {
        return;
    };
    let meta = get_mut(new);
    meta.remove("selfLink");
    for key in ["generation", "creationTimestamp", "deletionTimestamp"] {
        match old.get(key) {
            Some(v) => drop(meta.insert(key.into(), v.clone())),
            None if key == "generation" => drop(meta.remove(key)),
            None => {}
        }
    }
    for key in ["uid", "deletionGracePeriodSeconds"] {
        if meta.get(key).is_none_or(|v| v.is_null() || v == "")
            && let Some(v) = old.get(key)
        {
            meta.insert(key.into(), v.clone());
        }
    }
}

/// Removes the owner references that equal an earlier one, with a warning.
pub(super) fn remove_duplicate_owners(object: &mut Value, call: &RequestContext<'_>) {
    let owners = get_mut(object).get_mut("ownerReferences");
    let Some(owners) = owners.and_then(Value::as_array_mut).filter(|o| o.len() > 1) else {
        return;
    };
    let mut seen = HashSet::new();
    let duplicates = owners.extract_if(.., |owner| !seen.insert(owner.to_string()));
    let uids: Vec<String> = duplicates
        .map(|owner| object::text(&owner, &["uid"]).to_owned())
        .collect();
    if !uids.is_empty() {
        call.warn(vec![format!(
            ".metadata.ownerReferences has duplicate entries, which were removed; their UIDs: {}",
            uids.join(", ")
        )]);
    }
}

/// Increments the generation if anything but metadata and status changes.
pub(super) fn update_generation(new: &mut Value, old: &Value, kind: &Kind) {
    if !kind.options.has_generation {
        return;
    }
    let generation = metadata(old).generation().get();
    let other_fields_change_generation = kind.strategy.other_fields_change_generation(new, old);
    let changed =
        i64::from(other_fields_change_generation || desired_state(new).ne(desired_state(old)));
    get_mut(new).insert("generation".into(), (generation + changed).into());
}

/// The top-level fields whose changes increment the generation, sorted by name.
fn desired_state(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = object.as_object().into_iter().flatten();
    fields.filter(|(k, _)| !matches!(k.as_str(), "metadata" | "status" | "kind" | "apiVersion"))
}

/// Validates the metadata of a new object.
pub(super) fn validate(object: &Value, kind: &Kind) -> Vec<Error> {
    let (meta, mut errors) = (metadata(object), Vec::new());
    let (prefix, name, namespace) = (meta.generate_name(), meta.name(), meta.namespace());
    if !prefix.is_empty() {
        errors.invalid_each(prefix, name_errors(kind, prefix.get(), true));
    }
    if name.is_empty() {
        errors.required(name, "name or generateName is required");
    } else {
        errors.invalid_each(name, name_errors(kind, name.get(), false));
    }
    match (kind.resource.namespaced, namespace.get()) {
        (false, "") => {}
        (false, _) => errors.forbidden(namespace, "not allowed on this type"),
        (true, "") => errors.required(namespace, ""),
        (true, text) => errors.invalid_each(namespace, names::dns1123_label_errors(text)),
    }
    if meta.generation().get() < 0 {
        errors.invalid(meta.generation(), "must be greater than or equal to 0");
    }
    validate_common_fields(meta, kind, &mut errors);
    validate_managers(&mut errors, meta);
    errors
}

/// Whatever the kind allows, a name has to fit into a path, or no request could name the object.
fn name_errors(kind: &Kind, name: &str, is_prefix: bool) -> Vec<String> {
    let errors = kind.strategy.validate_name(name, is_prefix);
    match (errors.is_empty(), is_prefix) {
        (false, _) => errors,
        (true, true) => names::path_segment_errors(&format!("{name}a")),
        (true, false) => names::path_segment_errors(name),
    }
}

/// Validates labels, annotations, owner references and finalizers.
pub(super) fn validate_common_fields(
    meta: Field<'_, ObjectMeta>,
    kind: &Kind,
    errors: &mut Vec<Error>,
) {
    validate_mutable_fields(errors, meta);
    for finalizer in meta.finalizers().iter() {
        let name = finalizer.get();
        if !kind.options.allow_unqualified_finalizers
            && !name.contains('/')
            && !STANDARD_FINALIZERS.contains(&name)
        {
            errors.invalid(
                finalizer,
                "name is neither a standard finalizer name nor is it fully qualified",
            );
        }
    }
}

/// Validates the metadata of an update.
pub(super) fn validate_update(new: &Value, old: &Value, kind: &Kind) -> Vec<Error> {
    let (new, old, mut errors) = (metadata(new), metadata(old), Vec::new());
    if old.is_deleting() {
        let added = new.finalizers().texts_not_in(old.finalizers());
        if !added.is_empty() {
            let quoted: Vec<String> = added.iter().map(|f| format!("{f:?}")).collect();
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                quoted.join(", ")
            );
            errors.forbidden(new.finalizers(), detail);
        }
    }
    errors.check_immutable(new.name(), old.name());
    errors.check_immutable(new.namespace(), old.namespace());
    errors.check_immutable(new.uid(), old.uid());
    errors.check_immutable(new.creation_timestamp(), old.creation_timestamp());
    errors.check_immutable(new.deletion_timestamp(), old.deletion_timestamp());
    errors.check_immutable(
        new.deletion_grace_period_seconds(),
        old.deletion_grace_period_seconds(),
    );
    validate_common_fields(new, kind, &mut errors);
    validate_managers(&mut errors, new);
    errors
}

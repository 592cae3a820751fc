//! Sets and validates the metadata of objects (upstream's `rest.BeforeCreate`, `rest.BeforeUpdate`
//! and `ValidateObjectMeta`). No I/O.

use std::collections::HashSet;

use kontiki_api::field::{Error, Path};
use kontiki_api::{names, object};
use kontiki_registry::STANDARD_FINALIZERS;
use serde_json::{Map, Value};

use super::RequestContext;
use crate::kinds::kind::Kind;

/// The maximum total size of an object's annotations.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// Returns the metadata of an object, creating it if it is missing.
pub(crate) fn get_mut(object: &mut Value) -> &mut Map<String, Value> {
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
    meta.insert("uid".into(), crate::uid::random().into());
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
    let generation = object::int(old, &["metadata", "generation"]).unwrap_or(0);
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
    let meta = Path::new("metadata");
    let mut errors = Vec::new();
    let generate = object::text(object, &["metadata", "generateName"]);
    if !generate.is_empty() {
        let path = meta.child("generateName");
        errors.extend(
            kind.strategy
                .validate_name(generate, true)
                .into_iter()
                .map(|m| Error::invalid(&path, generate, m)),
        );
    }
    let name = object::name(object);
    let path = meta.child("name");
    if name.is_empty() {
        errors.push(Error::required(&path, "name or generateName is required"));
    } else {
        errors.extend(
            kind.strategy
                .validate_name(name, false)
                .into_iter()
                .map(|m| Error::invalid(&path, name, m)),
        );
    }
    let namespace = object::namespace(object);
    let path = meta.child("namespace");
    if !kind.resource.namespaced && !namespace.is_empty() {
        errors.push(Error::forbidden(&path, "not allowed on this type"));
    } else if kind.resource.namespaced && namespace.is_empty() {
        errors.push(Error::required(&path, ""));
    } else if kind.resource.namespaced {
        errors.extend(
            names::dns1123_label_errors(namespace)
                .into_iter()
                .map(|m| Error::invalid(&path, namespace, m)),
        );
    }
    if object::int(object, &["metadata", "generation"]).is_some_and(|g| g < 0) {
        let g = object::int(object, &["metadata", "generation"]);
        errors.push(Error::invalid(
            &meta.child("generation"),
            g,
            "must be greater than or equal to 0",
        ));
    }
    validate_common_fields(object, &meta, kind, &mut errors);
    errors
}

/// Validates labels, annotations, owner references and finalizers.
pub(super) fn validate_common_fields(
    object: &Value,
    meta: &Path,
    kind: &Kind,
    errors: &mut Vec<Error>,
) {
    let entries = |key: &str| {
        object::get(object, &["metadata", key])
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
    };
    let path = meta.child("labels");
    for (k, value) in entries("labels") {
        errors.extend(
            names::qualified_name_errors(k)
                .into_iter()
                .map(|m| Error::invalid(&path, k.as_str(), m)),
        );
        let value = value.as_str().unwrap_or_default();
        errors.extend(
            names::label_value_errors(value)
                .into_iter()
                .map(|m| Error::invalid(&path, value, m)),
        );
    }
    let path = meta.child("annotations");
    let mut bytes = 0;
    for (k, value) in entries("annotations") {
        // Upstream lowercases the key first, so that uppercase prefixes are valid.
        errors.extend(
            names::qualified_name_errors(&k.to_lowercase())
                .into_iter()
                .map(|m| Error::invalid(&path, k.as_str(), m)),
        );
        bytes += k.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.push(Error::too_long(&path, ANNOTATIONS_BYTES_MAX));
    }
    validate_owner_references(
        object::list(object, &["metadata", "ownerReferences"]),
        &meta.child("ownerReferences"),
        errors,
    );
    let path = meta.child("finalizers");
    for (i, f) in object::list(object, &["metadata", "finalizers"])
        .iter()
        .filter_map(Value::as_str)
        .enumerate()
    {
        errors.extend(
            names::qualified_name_errors(f)
                .into_iter()
                .map(|m| Error::invalid(&path, f, m)),
        );
        if !kind.options.allow_unqualified_finalizers
            && !f.contains('/')
            && !STANDARD_FINALIZERS.contains(&f)
        {
            let detail = "name is neither a standard finalizer name nor is it fully qualified";
            errors.push(Error::invalid(&path.index(i), f, detail));
        }
    }
    let has_finalizer = |f: &str| {
        object::list(object, &["metadata", "finalizers"])
            .iter()
            .any(|x| x == f)
    };
    if has_finalizer("orphan") && has_finalizer("foregroundDeletion") {
        let finalizers = object::get(object, &["metadata", "finalizers"])
            .cloned()
            .unwrap_or_default();
        errors.push(Error::invalid(
            &path,
            finalizers,
            "finalizer orphan and foregroundDeletion cannot be both set",
        ));
    }
}

fn validate_owner_references(refs: &[Value], path: &Path, errors: &mut Vec<Error>) {
    let mut controllers = Vec::new();
    for owner in refs {
        let text = |k: &str| object::text(owner, &[k]);
        // Upstream's path has no index.
        let version = text("apiVersion");
        let has_version = match version.split_once('/') {
            Some((_, name)) => !name.is_empty() && !name.contains('/'),
            None => !version.is_empty(),
        };
        if !has_version {
            errors.push(Error::invalid(
                &path.child("apiVersion"),
                version,
                "version must not be empty",
            ));
        }
        for field in ["kind", "name", "uid"] {
            if text(field).is_empty() {
                errors.push(Error::invalid(&path.child(field), "", "must not be empty"));
            }
        }
        if version == "v1" && text("kind") == "Event" {
            errors.push(Error::invalid(
                path,
                "v1, Kind=Event",
                "is disallowed from being an owner",
            ));
        }
        if object::is_true(owner, &["controller"]) {
            controllers.push(format!("{}/{}", text("kind"), text("name")));
        }
    }
    // Only one error is reported, because each would contain the whole list of owners.
    if let [first, second, ..] = &controllers[..] {
        let detail = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        );
        errors.push(Error::invalid(path, Value::Array(refs.to_vec()), detail));
    }
}

/// Validates the metadata of an update.
pub(super) fn validate_update(new: &Value, old: &Value, kind: &Kind) -> Vec<Error> {
    let meta = Path::new("metadata");
    let mut errors = Vec::new();
    let field = |v: &Value, k: &str| {
        object::get(v, &["metadata", k])
            .cloned()
            .unwrap_or_default()
    };
    if !field(old, "deletionTimestamp").is_null() {
        let before = object::list(old, &["metadata", "finalizers"]);
        let added: Vec<&str> = object::list(new, &["metadata", "finalizers"])
            .iter()
            .filter(|f| !before.contains(f))
            .filter_map(Value::as_str)
            .collect();
        if !added.is_empty() {
            let quoted: Vec<String> = added.iter().map(|f| format!("{f:?}")).collect();
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                quoted.join(", ")
            );
            errors.push(Error::forbidden(&meta.child("finalizers"), detail));
        }
    }
    for key in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        let (new_value, old_value) = (field(new, key), field(old, key));
        if new_value != old_value {
            errors.push(Error::invalid(
                &meta.child(key),
                new_value,
                "field is immutable",
            ));
        }
    }
    // Upstream reports the errors above twice for the kinds whose labels and annotations it
    // validates more than twice.
    if kind.options.metadata_error_repeats > 2 {
        errors.extend(errors.clone());
    }
    for _ in 0..kind.options.metadata_error_repeats {
        validate_common_fields(new, &meta, kind, &mut errors);
    }
    errors
}

//! Normalizes and validates the `metadata` of custom resources and of embedded resources
//! (`x-kubernetes-embedded-resource`). No I/O.

use std::sync::LazyLock;

use kontiki_api::field::{Error, Path};
use kontiki_api::names;
use kontiki_json::{Map, Value};
use kontiki_schema::{DecodeError, SchemaDefinition, Schemas, Strictness, check, definition_name};

use super::node::{AdditionalProperties, StructuralNode};

/// `metav1.ObjectMeta`.
pub(super) static OBJECT_META: LazyLock<&'static SchemaDefinition> = LazyLock::new(|| {
    let name = definition_name("meta.k8s.io", "v1", "ObjectMeta");
    let definition = Schemas::builtin().definition(&name);
    definition.expect("every built-in kind has metadata")
});

/// Whether this is `apiVersion`, `kind` or `metadata`, which Kubernetes defines instead of the
/// CRD's schema.
pub(super) fn is_type_or_object_meta_field(name: &str) -> bool {
    matches!(name, "apiVersion" | "kind" | "metadata")
}

/// Brings metadata into canonical form. Removes unknown fields, and returns their paths relative to
/// the metadata.
///
/// # Errors
/// A field has the wrong type.
pub(super) fn prune_metadata(metadata: &mut Value) -> Result<Vec<String>, DecodeError> {
    // `check` also rewrites the value in canonical form.
    check(OBJECT_META.schema(), metadata, Strictness::Warn).map(|checked| checked.unknown_fields)
}

/// [`prune_metadata`] for objects that were stored before: fields of the wrong type are removed.
pub(super) fn prune_metadata_dropping_malformed(metadata: &mut Value) -> Vec<String> {
    let Value::Object(map) = metadata else {
        *metadata = Value::Object(Map::new());
        return Vec::new();
    };
    let mut unknown = Vec::new();
    for (name, value) in std::mem::take(map) {
        let mut single_field = Value::Object(Map::from_iter([(name, value)]));
        if let (Ok(paths), Value::Object(single_field)) =
            (prune_metadata(&mut single_field), single_field)
        {
            unknown.extend(paths);
            map.extend(single_field);
        }
    }
    unknown
}

/// Validates the embedded resources in `value`, including `value` itself.
pub(super) fn validate_embedded(
    node: &StructuralNode,
    value: &Value,
    path: &Path,
    errors: &mut Vec<Error>,
) {
    if !node.subtree_has_embedded_resource {
        return;
    }
    match value {
        Value::Object(map) => {
            if node.embedded_resource {
                validate_resource(map, path, errors);
            }
            for (name, value) in map {
                if let Some(property) = node.property(name) {
                    validate_embedded(property, value, &path.child(name), errors);
                } else if let AdditionalProperties::Schema(additional) = &node.additional {
                    validate_embedded(additional, value, &path.key(name), errors);
                }
            }
        }
        Value::Array(items) => {
            let Some(item) = node.items.as_deref() else {
                return;
            };
            for (i, value) in items.iter().enumerate() {
                validate_embedded(item, value, &path.index(i), errors);
            }
        }
        _ => {}
    }
}

fn validate_resource(map: &Map, path: &Path, errors: &mut Vec<Error>) {
    for name in ["apiVersion", "kind"] {
        let path = path.child(name);
        match map.get(name) {
            None => errors.push(Error::required(&path, "")),
            Some(Value::String(text)) if text.is_empty() => {
                errors.push(Error::invalid(&path, "", "must not be empty"));
            }
            Some(Value::String(text)) if name == "kind" => {
                let problems = names::dns1035_label_errors(&text.to_lowercase());
                if !problems.is_empty() {
                    let problems = problems.join(",");
                    let detail =
                        format!("may have mixed case, but should otherwise match: {problems}");
                    errors.push(Error::invalid(&path, text.as_str(), detail));
                }
            }
            Some(Value::String(text)) => {
                if text.matches('/').count() > 1 {
                    let detail = format!("unexpected GroupVersion string: {text}");
                    errors.push(Error::invalid(&path, text.as_str(), detail));
                }
            }
            Some(other) => errors.push(Error::invalid(&path, other.clone(), "must be a string")),
        }
    }
    if let Some(Value::Object(metadata)) = map.get("metadata") {
        validate_metadata(metadata, &path.child("metadata"), errors);
    }
}

/// Validates the coerced metadata of an embedded resource. Its kind is unknown, so names only need
/// to be valid URL path segments.
fn validate_metadata(metadata: &Map, path: &Path, errors: &mut Vec<Error>) {
    let mut add = |path: &Path, value: &str, problems: Vec<String>| {
        let invalid = problems.into_iter().map(|p| Error::invalid(path, value, p));
        errors.extend(invalid);
    };
    let text = |key: &str| {
        metadata
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    for key in ["generateName", "name"] {
        add(
            &path.child(key),
            text(key),
            names::path_segment_errors(text(key)),
        );
    }
    let namespace = text("namespace");
    if !namespace.is_empty() {
        let problems = names::dns1123_label_errors(namespace);
        add(&path.child("namespace"), namespace, problems);
    }
    let entries = |key: &str| {
        metadata
            .get(key)
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
    };
    let labels = path.child("labels");
    for (key, value) in entries("labels") {
        let value = value.as_str().unwrap_or_default();
        add(&labels, key, names::qualified_name_errors(key));
        add(&labels, value, names::label_value_errors(value));
    }
    let annotations = path.child("annotations");
    for (key, _) in entries("annotations") {
        add(
            &annotations,
            key,
            names::qualified_name_errors(&key.to_lowercase()),
        );
    }
    let finalizers = metadata.get("finalizers").and_then(Value::as_array);
    let finalizers = finalizers.into_iter().flatten();
    for finalizer in finalizers.filter_map(Value::as_str) {
        let problems = names::qualified_name_errors(finalizer);
        add(&path.child("finalizers"), finalizer, problems);
    }
}

//! Normalizes and validates the `metadata` of custom resources and of embedded resources
//! (`x-kubernetes-embedded-resource`). No I/O.

use std::sync::LazyLock;

use kontiki_api::field::{ERRORS_MAX, Error, Path};
use kontiki_api::names;
use kontiki_json::{Map, Value};
use kontiki_model::Field;
use kontiki_model::meta_v1::ObjectMeta;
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
    if !node.subtree_has_embedded_resource || errors.len() >= ERRORS_MAX {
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
    if let Some(metadata) = map.get("metadata") {
        validate_metadata(ObjectMeta::of(metadata), &path.child("metadata"), errors);
    }
}

/// Validates the coerced metadata of an embedded resource. Its kind is unknown, so names only need
/// to be valid URL path segments.
fn validate_metadata(metadata: Field<'_, ObjectMeta>, path: &Path, errors: &mut Vec<Error>) {
    let mut add = |path: &Path, value: &str, problems: Vec<String>| {
        let invalid = problems.into_iter().map(|p| Error::invalid(path, value, p));
        errors.extend(invalid.take(ERRORS_MAX.saturating_sub(errors.len())));
    };
    for (key, name) in [
        ("generateName", metadata.generate_name()),
        ("name", metadata.name()),
    ] {
        let problems = names::path_segment_errors(name.get());
        add(&path.child(key), name.get(), problems);
    }
    let namespace = metadata.namespace().get();
    if !namespace.is_empty() {
        let problems = names::dns1123_label_errors(namespace);
        add(&path.child("namespace"), namespace, problems);
    }
    let labels = path.child("labels");
    for (key, value) in metadata.labels().iter() {
        let value = value.get();
        add(&labels, key, names::qualified_name_errors(key));
        add(&labels, value, names::label_value_errors(value));
    }
    let annotations = path.child("annotations");
    for key in metadata.annotations().keys() {
        let problems = names::qualified_name_errors(&key.to_lowercase());
        add(&annotations, key, problems);
    }
    for finalizer in metadata.finalizers().iter().filter_map(|f| f.opt()) {
        let problems = names::qualified_name_errors(finalizer);
        add(&path.child("finalizers"), finalizer, problems);
    }
}

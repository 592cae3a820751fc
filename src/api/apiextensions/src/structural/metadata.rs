//! Normalizes and validates the `metadata` of custom resources and of embedded resources
//! (`x-kubernetes-embedded-resource`). No I/O.

use kontiki_api::field::{ERRORS_MAX, Error, Path, subtract};
use kontiki_api::names;
use kontiki_cost::Lazy;
use kontiki_json::{Map, Value};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::object_meta::{validate_managers, validate_mutable_fields};
use kontiki_model::{Field, Report};
use kontiki_schema::{DecodeError, SchemaDefinition, Schemas, Strictness, check, definition_name};

use super::node::{AdditionalProperties, StructuralNode};

/// `metav1.ObjectMeta`.
pub(super) static OBJECT_META: Lazy<&'static SchemaDefinition> = Lazy::new(|| {
    let name = definition_name("meta.k8s.io", "v1", "ObjectMeta");
    let definition = Schemas::builtin().definition(&name);
    definition.expect("every built-in kind has metadata")
});

/// Whether this is `apiVersion`, `kind` or `metadata`, which Kubernetes defines instead of the
/// CRD's schema.
pub(crate) fn is_type_or_object_meta_field(name: &str) -> bool {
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

/// Prunes the default of an embedded resource's metadata, and drops those of its unknown fields.
pub(super) fn prune_metadata_defaults(node: &mut StructuralNode) {
    if let Some(default) = &mut node.default {
        prune_metadata_dropping_malformed(&mut default.value);
    }
    for (name, field) in &mut node.properties {
        field
            .default
            .take_if(|_| OBJECT_META.schema().property(name).is_none());
    }
}

/// The errors of an object's embedded resources, without those that the stored object has, too.
pub(super) fn embedded_errors(
    root: &StructuralNode,
    new: &Value,
    old: Option<&Value>,
) -> Vec<Error> {
    let errors_of = |object| {
        let mut errors = Vec::new();
        validate_embedded(root, object, &Path::root(), &mut errors);
        errors
    };
    let mut errors = errors_of(new);
    if let Some(old) = old.filter(|_| !errors.is_empty()) {
        subtract(&mut errors, &errors_of(old));
    }
    errors
}

/// Validates the embedded resources in `value`, including `value` itself.
fn validate_embedded(node: &StructuralNode, value: &Value, path: &Path, errors: &mut Vec<Error>) {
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
    let mut found = Vec::new();
    let (prefix, name) = (metadata.generate_name(), metadata.name());
    found.invalid_each(
        prefix,
        names::path_segment_errors(&format!("{}a", prefix.get())),
    );
    found.invalid_each(name, names::path_segment_errors(name.get()));
    let namespace = metadata.namespace();
    if !namespace.is_empty() {
        found.invalid_each(namespace, names::dns1123_label_errors(namespace.get()));
    }
    if metadata.generation().get() < 0 {
        found.invalid(metadata.generation(), "must be greater than or equal to 0");
    }
    validate_mutable_fields(&mut found, metadata);
    validate_managers(&mut found, metadata);
    // Only the errors that are kept repeat the path, which may be long.
    found.truncate(ERRORS_MAX.saturating_sub(errors.len()));
    errors.extend(found.into_iter().map(|error| Error {
        field: format!("{path}.{}", error.field),
        ..error
    }));
}

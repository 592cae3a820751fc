//! Prunes custom resources: removes fields that the schema does not specify and nulls that it does
//! not allow, and normalizes numbers and metadata. No I/O.

use kontiki_api::field::FieldPath;
use kontiki_json::{Map, Value};

use super::metadata::{
    is_type_or_object_meta_field, prune_metadata, prune_metadata_defaults,
    prune_metadata_dropping_malformed,
};
use super::node::{AdditionalProperties, StructuralNode};
use super::{StructuralSchema, numbers};

/// The limit for reported fields; further ones are removed silently.
const REPORTED_MAX: usize = kontiki_schema::check::UNKNOWN_FIELDS_MAX;

/// How metadata of the wrong type is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MalformedMetadata {
    /// Return an error, as for request bodies.
    Refused,
    /// Remove the malformed field, as for stored objects.
    Removed,
}

/// Prunes an object. Returns the paths of the removed fields in three sorted groups: in its
/// metadata, not specified by the schema, and in the metadata of embedded resources.
///
/// # Errors
/// Metadata is malformed, and the mode is [`MalformedMetadata::Refused`].
pub(super) fn prune(
    root: &StructuralNode,
    object: &mut Value,
    malformed: MalformedMetadata,
) -> Result<Vec<String>, String> {
    let Value::Object(map) = object else {
        return Ok(Vec::new());
    };
    let mut pruning = Pruning::new(malformed);
    let mut removed = Vec::new();
    if let Some(metadata) = map.get_mut("metadata") {
        let unknown = pruning.coerce_metadata(metadata)?;
        removed.extend(unknown.into_iter().map(|path| format!("metadata.{path}")));
        removed.sort_unstable();
    }
    pruning.prune_object(root, map, &FieldPath::root(), root.preserve_unknown, true)?;
    for mut more in [pruning.removed, pruning.removed_metadata] {
        more.sort_unstable();
        removed.append(&mut more);
    }
    Ok(removed)
}

/// Prunes a value below an object.
pub(super) fn prune_value(node: &StructuralNode, value: &mut Value, preserves_unknown: bool) {
    let mut pruning = Pruning::new(MalformedMetadata::Removed);
    // This cannot fail, because malformed metadata is removed.
    let _ = pruning.prune_nested_value(node, value, &FieldPath::root(), preserves_unknown);
}

/// Prunes the defaults of a schema, as upstream's `PruneDefaults` does. A valid definition can have
/// unknown fields in those of metadata, and below `additionalProperties`.
pub(super) fn prune_defaults(node: &mut StructuralNode, preserves_unknown: bool) {
    if let Some(mut default) = node.default.take() {
        prune_value(node, &mut default.value, preserves_unknown);
        node.default = Some(default);
    }
    for (name, property) in &mut node.properties {
        if node.embedded_resource && &**name == "metadata" {
            prune_metadata_defaults(property);
        } else {
            prune_defaults(property, false);
        }
    }
    if let Some(items) = &mut node.items {
        prune_defaults(items, preserves_unknown || node.preserve_unknown);
    }
    if let AdditionalProperties::Schema(values) = &mut node.additional {
        prune_defaults(values, false);
    }
}

/// Whether a value has fields that its schema does not specify, other than in metadata.
///
/// # Errors
/// The metadata of an embedded resource is malformed.
pub(crate) fn has_unknown_fields(schema: &StructuralSchema, value: &Value) -> Result<bool, String> {
    let mut pruning = Pruning::new(MalformedMetadata::Refused);
    pruning.prune_nested_value(schema.root(), &mut value.clone(), &FieldPath::root(), false)?;
    Ok(!pruning.removed.is_empty())
}

struct Pruning {
    malformed: MalformedMetadata,
    removed: Vec<String>,
    removed_metadata: Vec<String>,
}

impl Pruning {
    fn new(malformed: MalformedMetadata) -> Pruning {
        Pruning {
            malformed,
            removed: Vec::new(),
            removed_metadata: Vec::new(),
        }
    }

    /// Prunes the metadata of the object or of an embedded resource. Returns the paths of its
    /// unknown fields.
    fn coerce_metadata(&self, metadata: &mut Value) -> Result<Vec<String>, String> {
        match prune_metadata(metadata) {
            Err(_) if self.malformed == MalformedMetadata::Removed => {
                Ok(prune_metadata_dropping_malformed(metadata))
            }
            pruned => pruned.map_err(|e| e.to_string()),
        }
    }

    /// Prunes a value below the object. `preserves_unknown` is set for the items of lists that
    /// preserve unknown fields.
    fn prune_nested_value(
        &mut self,
        node: &StructuralNode,
        value: &mut Value,
        value_path: &FieldPath<'_>,
        preserves_unknown: bool,
    ) -> Result<(), String> {
        let preserves_unknown = preserves_unknown || node.preserve_unknown;
        match value {
            Value::Object(map) => {
                self.prune_object(node, map, value_path, preserves_unknown, false)
            }
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let value_path = value_path.index(i);
                    match node.items.as_deref() {
                        Some(node) => {
                            self.prune_nested_value(node, item, &value_path, preserves_unknown)?;
                        }
                        None if preserves_unknown => numbers::canonicalize_numbers(item),
                        None => self.prune_without_schema(item, &value_path),
                    }
                }
                Ok(())
            }
            Value::Number(n) => {
                numbers::canonicalize(n);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn prune_object(
        &mut self,
        node: &StructuralNode,
        map: &mut Map,
        parent: &FieldPath<'_>,
        preserves_unknown: bool,
        is_root: bool,
    ) -> Result<(), String> {
        let mut result = Ok(());
        map.retain(|name, value| {
            let is_meta = (is_root || node.embedded_resource) && is_type_or_object_meta_field(name);
            if result.is_err() || (is_root && is_meta) {
                return true;
            }
            let value_path = parent.child(name);
            let field_schema = node.field(name);
            if value.is_null() && field_schema.is_some_and(|m| !m.nullable && m.default.is_none()) {
                return false;
            }
            if is_meta {
                let kept = self.coerce_embedded_meta_field(name, value, &value_path);
                return kept.unwrap_or_else(|e| {
                    result = Err(e);
                    true
                });
            }
            match (field_schema, &node.additional) {
                (Some(field_schema), _) => {
                    result = self.prune_nested_value(field_schema, value, &value_path, false);
                }
                (None, AdditionalProperties::Allowed | AdditionalProperties::Forbidden) => {
                    self.prune_without_schema(value, &value_path);
                }
                (None, _) if preserves_unknown => numbers::canonicalize_numbers(value),
                (None, _) => {
                    self.report(&value_path);
                    return false;
                }
            }
            true
        });
        result
    }

    fn report(&mut self, value_path: &FieldPath<'_>) {
        if self.removed.len() < REPORTED_MAX {
            self.removed.push(value_path.text());
        }
    }

    /// Removes all fields of objects without a schema. Scalars and lists stay.
    fn prune_without_schema(&mut self, value: &mut Value, value_path: &FieldPath<'_>) {
        match value {
            Value::Object(map) => {
                for name in map.keys() {
                    self.report(&value_path.child(name));
                }
                map.clear();
            }
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    self.prune_without_schema(item, &value_path.index(i));
                }
            }
            Value::Number(n) => numbers::canonicalize(n),
            _ => {}
        }
    }

    /// Checks `apiVersion`, `kind` or `metadata` of an embedded resource, and returns whether the
    /// field is kept.
    fn coerce_embedded_meta_field(
        &mut self,
        name: &str,
        value: &mut Value,
        value_path: &FieldPath<'_>,
    ) -> Result<bool, String> {
        let refusal = |value: &Value, why: &str| {
            let value = match value {
                Value::Number(n) => numbers::format_number_as_go(n),
                other => other.to_string(),
            };
            format!("{}: Invalid value: {value}: {why}", value_path.text())
        };
        if name != "metadata" {
            return match self.malformed {
                _ if value.is_string() => Ok(true),
                MalformedMetadata::Removed => Ok(false),
                MalformedMetadata::Refused => Err(refusal(value, "must be a string")),
            };
        }
        let unknown = self
            .coerce_metadata(value)
            .map_err(|e| refusal(value, &e))?;
        let room = REPORTED_MAX.saturating_sub(self.removed_metadata.len());
        let unknown = unknown.into_iter().take(room);
        let unknown = unknown.map(|field| format!("{}.{field}", value_path.text()));
        self.removed_metadata.extend(unknown);
        Ok(true)
    }
}

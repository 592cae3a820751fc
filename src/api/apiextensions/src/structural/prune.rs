//! Prunes custom resources: removes fields that the schema does not specify and nulls that it does
//! not allow, and normalizes numbers and metadata. No I/O.

use kontiki_json::{Map, Value};

use super::metadata::{
    is_type_or_object_meta_field, prune_metadata, prune_metadata_dropping_malformed,
};
use super::node::{AdditionalProperties, StructuralNode};
use super::numbers;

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
    let mut pruning = Pruning {
        malformed,
        removed: Vec::new(),
        removed_metadata: Vec::new(),
    };
    let mut removed = Vec::new();
    if let Some(metadata) = map.get_mut("metadata") {
        let unknown = match prune_metadata(metadata) {
            Ok(unknown) => unknown,
            Err(_) if malformed == MalformedMetadata::Removed => {
                prune_metadata_dropping_malformed(metadata)
            }
            Err(e) => return Err(e.to_string()),
        };
        removed.extend(unknown.into_iter().map(|path| format!("metadata.{path}")));
        removed.sort_unstable();
    }
    pruning.prune_object(root, map, None, root.preserve_unknown, true)?;
    for mut more in [pruning.removed, pruning.removed_metadata] {
        more.sort_unstable();
        removed.append(&mut more);
    }
    Ok(removed)
}

/// Prunes a value below an object.
pub(super) fn prune_value(node: &StructuralNode, value: &mut Value) {
    let mut pruning = Pruning {
        malformed: MalformedMetadata::Removed,
        removed: Vec::new(),
        removed_metadata: Vec::new(),
    };
    let (parent, step) = (None, PrunePathStep::Field(""));
    // This cannot fail, because malformed metadata is removed.
    let _ = pruning.prune_nested_value(node, value, &PrunePath { parent, step }, false);
}

/// The path to a value as a linked list on the stack, which is only formatted for removed fields
/// and errors.
#[derive(Clone, Copy)]
struct PrunePath<'a> {
    parent: Option<&'a PrunePath<'a>>,
    step: PrunePathStep<'a>,
}

#[derive(Clone, Copy)]
enum PrunePathStep<'a> {
    Field(&'a str),
    Index(usize),
}

fn path(value_path: Option<&PrunePath<'_>>) -> String {
    let Some(value_path) = value_path else {
        return String::new();
    };
    let mut text = path(value_path.parent);
    match value_path.step {
        PrunePathStep::Field(name) => {
            if !text.is_empty() {
                text.push('.');
            }
            text.push_str(name);
        }
        PrunePathStep::Index(i) => text.push_str(&format!("[{i}]")),
    }
    text
}

struct Pruning {
    malformed: MalformedMetadata,
    removed: Vec<String>,
    removed_metadata: Vec<String>,
}

impl Pruning {
    /// Prunes a value below the object. `preserves_unknown` is set for the items of lists that
    /// preserve unknown fields.
    fn prune_nested_value(
        &mut self,
        node: &StructuralNode,
        value: &mut Value,
        value_path: &PrunePath<'_>,
        preserves_unknown: bool,
    ) -> Result<(), String> {
        let preserves_unknown = preserves_unknown || node.preserve_unknown;
        match value {
            Value::Object(map) => {
                self.prune_object(node, map, Some(value_path), preserves_unknown, false)
            }
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let step = PrunePathStep::Index(i);
                    let parent = Some(value_path);
                    let value_path = PrunePath { parent, step };
                    match node.items.as_deref() {
                        Some(node) => {
                            self.prune_nested_value(node, item, &value_path, preserves_unknown)?;
                        }
                        None if preserves_unknown => numbers::canonicalize_all(item),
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
        parent: Option<&PrunePath<'_>>,
        preserves_unknown: bool,
        is_root: bool,
    ) -> Result<(), String> {
        let mut result = Ok(());
        map.retain(|name, value| {
            let is_meta = (is_root || node.embedded_resource) && is_type_or_object_meta_field(name);
            if result.is_err() || (is_root && is_meta) {
                return true;
            }
            let step = PrunePathStep::Field(name);
            let value_path = PrunePath { parent, step };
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
                (None, AdditionalProperties::Allowed) => {
                    self.prune_without_schema(value, &value_path);
                }
                (None, _) if preserves_unknown => numbers::canonicalize_all(value),
                (None, _) => {
                    self.report(&value_path);
                    return false;
                }
            }
            true
        });
        result
    }

    fn report(&mut self, value_path: &PrunePath<'_>) {
        if self.removed.len() < REPORTED_MAX {
            self.removed.push(path(Some(value_path)));
        }
    }

    /// Removes all fields of objects without a schema. Scalars and lists stay.
    fn prune_without_schema(&mut self, value: &mut Value, value_path: &PrunePath<'_>) {
        let parent = Some(value_path);
        match value {
            Value::Object(map) => {
                for name in map.keys() {
                    let step = PrunePathStep::Field(name);
                    self.report(&PrunePath { parent, step });
                }
                map.clear();
            }
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let step = PrunePathStep::Index(i);
                    self.prune_without_schema(item, &PrunePath { parent, step });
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
        value_path: &PrunePath<'_>,
    ) -> Result<bool, String> {
        let refuse = |value: &Value, why: &str| {
            let value = match value {
                Value::Number(n) => numbers::format_number_as_go(n),
                other => other.to_string(),
            };
            Err(format!(
                "{}: Invalid value: {value}: {why}",
                path(Some(value_path))
            ))
        };
        if name != "metadata" {
            return match self.malformed {
                _ if value.is_string() => Ok(true),
                MalformedMetadata::Removed => Ok(false),
                MalformedMetadata::Refused => refuse(value, "must be a string"),
            };
        }
        let unknown = match prune_metadata(value) {
            Ok(unknown) => unknown,
            Err(_) if self.malformed == MalformedMetadata::Removed => {
                prune_metadata_dropping_malformed(value)
            }
            Err(e) => return refuse(value, &e.to_string()),
        };
        let room = REPORTED_MAX.saturating_sub(self.removed_metadata.len());
        let unknown = unknown.into_iter().take(room);
        let unknown = unknown.map(|field| format!("{}.{field}", path(Some(value_path))));
        self.removed_metadata.extend(unknown);
        Ok(true)
    }
}

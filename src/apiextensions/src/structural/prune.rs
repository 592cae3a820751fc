//! Prunes custom resources: removes fields that the schema does not specify and nulls that it does
//! not allow, and normalizes numbers and metadata. No I/O.

use serde_json::{Map, Value};

use super::metadata::{coerce, is_meta_field, repair};
use super::node::{Additional, StructuralNode};
use super::numbers;

/// The limit for reported fields; further ones are removed silently.
const REPORTED_MAX: usize = kontiki_schema::check::UNKNOWN_MAX;

/// How metadata of the wrong type is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// Return an error, as for request bodies.
    Refused,
    /// Remove the malformed field, as for stored objects.
    Removed,
}

/// Prunes an object. Returns the paths of the removed fields in three sorted groups: in its
/// metadata, not specified by the schema, and in the metadata of embedded resources.
///
/// # Errors
/// Metadata is malformed, and the mode is [`Malformed::Refused`].
pub(super) fn prune(
    root: &StructuralNode,
    object: &mut Value,
    malformed: Malformed,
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
        let unknown = match coerce(metadata) {
            Ok(unknown) => unknown,
            Err(_) if malformed == Malformed::Removed => repair(metadata),
            Err(e) => return Err(e.to_string()),
        };
        removed.extend(unknown.into_iter().map(|path| format!("metadata.{path}")));
        removed.sort_unstable();
    }
    pruning.object(root, map, None, root.preserve_unknown, true)?;
    for mut more in [pruning.removed, pruning.removed_metadata] {
        more.sort_unstable();
        removed.append(&mut more);
    }
    Ok(removed)
}

/// Prunes a value below an object.
pub(super) fn prune_value(node: &StructuralNode, value: &mut Value) {
    let mut pruning = Pruning {
        malformed: Malformed::Removed,
        removed: Vec::new(),
        removed_metadata: Vec::new(),
    };
    let (parent, step) = (None, Step::Field(""));
    // This cannot fail, because malformed metadata is removed.
    let _ = pruning.value(node, value, &Place { parent, step }, false);
}

/// The path to a value as a linked list on the stack, which is only formatted for removed fields and errors.
#[derive(Clone, Copy)]
struct Place<'a> {
    parent: Option<&'a Place<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

fn path(place: Option<&Place<'_>>) -> String {
    let Some(place) = place else {
        return String::new();
    };
    let mut text = path(place.parent);
    match place.step {
        Step::Field(name) => {
            if !text.is_empty() {
                text.push('.');
            }
            text.push_str(name);
        }
        Step::Index(i) => text.push_str(&format!("[{i}]")),
    }
    text
}

struct Pruning {
    malformed: Malformed,
    removed: Vec<String>,
    removed_metadata: Vec<String>,
}

impl Pruning {
    /// Prunes a value below the object. `preserves` is set for the items of lists that preserve unknown fields.
    fn value(
        &mut self,
        node: &StructuralNode,
        value: &mut Value,
        place: &Place<'_>,
        preserves: bool,
    ) -> Result<(), String> {
        let preserves = preserves || node.preserve_unknown;
        match value {
            Value::Object(map) => self.object(node, map, Some(place), preserves, false),
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let step = Step::Index(i);
                    let parent = Some(place);
                    let place = Place { parent, step };
                    match node.items.as_deref() {
                        Some(node) => self.value(node, item, &place, preserves)?,
                        None if preserves => numbers::canonicalize_all(item),
                        None => self.unspecified(item, &place),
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

    fn object(
        &mut self,
        node: &StructuralNode,
        map: &mut Map<String, Value>,
        parent: Option<&Place<'_>>,
        preserves: bool,
        is_root: bool,
    ) -> Result<(), String> {
        let mut result = Ok(());
        map.retain(|name, value| {
            let is_meta = (is_root || node.embedded_resource) && is_meta_field(name);
            if result.is_err() || (is_root && is_meta) {
                return true;
            }
            let step = Step::Field(name);
            let place = Place { parent, step };
            let member = node.member(name);
            if value.is_null() && member.is_some_and(|m| !m.nullable && m.default.is_none()) {
                return false;
            }
            if is_meta {
                let kept = self.embedded(name, value, &place);
                return kept.unwrap_or_else(|e| {
                    result = Err(e);
                    true
                });
            }
            match (member, &node.additional) {
                (Some(member), _) => result = self.value(member, value, &place, false),
                (None, Additional::Allowed) => self.unspecified(value, &place),
                (None, _) if preserves => numbers::canonicalize_all(value),
                (None, _) => {
                    self.report(&place);
                    return false;
                }
            }
            true
        });
        result
    }

    fn report(&mut self, place: &Place<'_>) {
        if self.removed.len() < REPORTED_MAX {
            self.removed.push(path(Some(place)));
        }
    }

    /// Removes all fields of objects without a schema. Scalars and lists stay.
    fn unspecified(&mut self, value: &mut Value, place: &Place<'_>) {
        let parent = Some(place);
        match value {
            Value::Object(map) => {
                for name in map.keys() {
                    let step = Step::Field(name);
                    self.report(&Place { parent, step });
                }
                map.clear();
            }
            Value::Array(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let step = Step::Index(i);
                    self.unspecified(item, &Place { parent, step });
                }
            }
            Value::Number(n) => numbers::canonicalize(n),
            _ => {}
        }
    }

    /// Checks `apiVersion`, `kind` or `metadata` of an embedded resource, and returns whether the
    /// field is kept.
    fn embedded(
        &mut self,
        name: &str,
        value: &mut Value,
        place: &Place<'_>,
    ) -> Result<bool, String> {
        let refuse = |value: &Value, why: &str| {
            let value = match value {
                Value::Number(n) => numbers::printed(n),
                other => other.to_string(),
            };
            Err(format!(
                "{}: Invalid value: {value}: {why}",
                path(Some(place))
            ))
        };
        if name != "metadata" {
            return match self.malformed {
                _ if value.is_string() => Ok(true),
                Malformed::Removed => Ok(false),
                Malformed::Refused => refuse(value, "must be a string"),
            };
        }
        let unknown = match coerce(value) {
            Ok(unknown) => unknown,
            Err(_) if self.malformed == Malformed::Removed => repair(value),
            Err(e) => return refuse(value, &e.to_string()),
        };
        let left = REPORTED_MAX.saturating_sub(self.removed_metadata.len());
        let unknown = unknown.into_iter().take(left);
        let unknown = unknown.map(|field| format!("{}.{field}", path(Some(place))));
        self.removed_metadata.extend(unknown);
        Ok(true)
    }
}

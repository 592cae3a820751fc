//! Strategic merge patch: a merge patch that merges lists by the schema's merge keys, and supports
//! directives. No I/O.
//!
//! The directives are `$patch: replace | delete | merge` in a map or a list item, `$retainKeys`,
//! `$deleteFromPrimitiveList/<list>` and `$setElementOrder/<list>`. A merged list is ordered by the
//! directive first, then by the patch, then by the live list.

mod lists;

use std::collections::BTreeSet;

use kontiki_json::{Map, Value};

use crate::cursor::SchemaCursor;
use crate::json::{remove_null_fields, type_name};
use crate::patch::{PatchError, format_like_go, parse};
use crate::schema::Schema;

const PATCH_DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList";
const SET_ORDER: &str = "$setElementOrder";

type JsonObject = Map;

/// Parses a strategic merge patch from the body of a request.
pub fn parse_patch(body: &[u8]) -> Result<Value, PatchError> {
    parse_patch_strictly(body).map(|(patch, _)| patch)
}

/// Like [`parse_patch`], but also returns the paths of duplicate fields.
pub fn parse_patch_strictly(body: &[u8]) -> Result<(Value, Vec<String>), PatchError> {
    let parsed = parse(body).map_err(PatchError::Malformed)?;
    match parsed.value {
        Value::Null => Ok((Value::Object(Map::new()), Vec::new())),
        patch @ Value::Object(_) => Ok((patch, parsed.duplicates)),
        other => Err(PatchError::Malformed(format!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            type_name(&other)
        ))),
    }
}

/// Applies `patch` to an object whose schema is `schema`. After an error the object is not usable.
///
/// Changes of `apiVersion` and `kind` are ignored.
pub fn apply(schema: &Schema, target: &mut Value, patch: Value) -> Result<(), PatchError> {
    let Value::Object(patch) = patch else {
        return Err(PatchError::Malformed("Invalid JSON document".into()));
    };
    let original = std::mem::take(
        target
            .as_object_mut()
            .ok_or_else(|| strategic_error("Invalid JSON document"))?,
    );
    let identity = ["apiVersion", "kind"].map(|name| (name, original.get(name).cloned()));
    let mut merged = merge_map(Some(SchemaCursor::root(schema)), original, patch)?;
    for (name, value) in identity {
        if let Some(value) = value {
            merged.insert(name.into(), value);
        }
    }
    *target = Value::Object(merged);
    Ok(())
}

fn strategic_error(text: impl Into<String>) -> PatchError {
    PatchError::Strategic(text.into())
}

fn malformed(text: &str) -> PatchError {
    PatchError::Malformed(text.into())
}

fn bad_directive(directive: &Value, map: &JsonObject) -> PatchError {
    strategic_error(format!(
        "unknown patch type: {} in map: {}",
        format_like_go(directive),
        go_map(map)
    ))
}

fn no_merge_key(map: &JsonObject, key: &str) -> PatchError {
    strategic_error(format!(
        "map: {} does not contain declared merge key: {key}",
        go_map(map)
    ))
}

fn bad_type(expected: &str, actual: &Value) -> PatchError {
    strategic_error(format!(
        "expected a {expected}, but received a {}",
        type_name(actual)
    ))
}

fn go_map(map: &JsonObject) -> String {
    format_like_go(&Value::Object(map.clone()))
}

/// Merges `patch` into `original` according to its directives.
fn merge_map(
    cursor: Option<SchemaCursor<'_>>,
    mut original: JsonObject,
    mut patch: JsonObject,
) -> Result<JsonObject, PatchError> {
    kontiki_cost::step();
    if let Some(directive) = patch.get(PATCH_DIRECTIVE) {
        return match directive.as_str() {
            Some("replace") => {
                patch.remove(PATCH_DIRECTIVE);
                Ok(patch)
            }
            Some("delete") => Ok(Map::new()),
            _ => Err(bad_directive(directive, &patch)),
        };
    }
    retain_keys(&mut original, &mut patch)?;
    apply_element_orders(cursor, &mut original, &mut patch)?;

    for (key, value) in patch {
        let list_to_delete_from = match key.strip_prefix(DELETE_FROM_LIST) {
            Some(rest) => Some(
                rest.strip_prefix('/')
                    .ok_or_else(|| malformed("invalid patch format of primitive list"))?,
            ),
            None => None,
        };
        let name = list_to_delete_from.unwrap_or(&key);
        if value.is_null() {
            original.remove(name);
            continue;
        }
        let Some(current) = original.get_mut(name) else {
            if list_to_delete_from.is_none() {
                set_from_patch(&mut original, key, value);
            }
            continue;
        };
        let cursor = cursor.and_then(|s| s.field(name));
        match (std::mem::take(current), value) {
            (Value::Object(_), new @ Value::Object(_))
                if cursor.is_some_and(SchemaCursor::has_replace_strategy) =>
            {
                *current = new;
            }
            (Value::Object(old), Value::Object(new)) => {
                *current = Value::Object(merge_map(cursor, old, new)?);
            }
            (Value::Array(old), Value::Array(new)) => {
                *current = Value::Array(lists::merge(
                    cursor,
                    old,
                    new,
                    list_to_delete_from.is_some(),
                )?);
            }
            (old, _) if list_to_delete_from.is_some() => *current = old,
            (_, new) => set_from_patch(&mut original, key, new),
        }
    }
    Ok(original)
}

/// Sets a value of a patch, without its directives.
fn set_from_patch(original: &mut JsonObject, key: String, mut value: Value) {
    remove_null_fields(&mut value);
    match without_directives(value) {
        Some(value) => original.insert(key, value),
        None => original.remove(&key),
    };
}

/// The value without directives, for fields that do not exist yet; `None` if it is to be deleted.
fn without_directives(value: Value) -> Option<Value> {
    match value {
        Value::Object(map) if map.get(PATCH_DIRECTIVE).is_some_and(|d| d == "delete") => None,
        Value::Object(map) => {
            let kept = map.into_iter().filter(|(k, _)| !is_directive(k));
            Some(Value::Object(
                kept.filter_map(|(k, v)| Some((k, without_directives(v)?)))
                    .collect(),
            ))
        }
        Value::Array(items) => {
            // An item with only `$patch: replace` is a directive for the list, not an item.
            let items = items.into_iter().filter(|i| {
                i.as_object()
                    .is_none_or(|m| m.len() != 1 || !m.contains_key(PATCH_DIRECTIVE))
            });
            Some(Value::Array(items.filter_map(without_directives).collect()))
        }
        scalar => Some(scalar),
    }
}

fn is_directive(key: &str) -> bool {
    key == PATCH_DIRECTIVE
        || key == RETAIN_KEYS
        || [DELETE_FROM_LIST, SET_ORDER].iter().any(|p| {
            key.strip_prefix(p)
                .is_some_and(|rest| rest.starts_with('/'))
        })
}

/// `$retainKeys`: fields that it does not list are removed, and the patch may not set them.
fn retain_keys(original: &mut JsonObject, patch: &mut JsonObject) -> Result<(), PatchError> {
    let Some(directive) = patch.remove(RETAIN_KEYS) else {
        return Ok(());
    };
    let bad = || malformed("invalid patch format of retainKeys");
    let retained = directive.as_array().ok_or_else(bad)?;
    let retained: BTreeSet<&str> = retained.iter().filter_map(Value::as_str).collect();
    let is_retained = |key: &str| retained.contains(key);
    for (key, value) in patch.iter() {
        let is_list_directive = key.starts_with(DELETE_FROM_LIST) || key.starts_with(SET_ORDER);
        if !value.is_null() && !is_list_directive && !is_retained(key) {
            return Err(bad());
        }
    }
    original.retain(|key, _| is_retained(key));
    Ok(())
}

/// `$setElementOrder/<list>`: merges the list, and orders the result.
fn apply_element_orders(
    cursor: Option<SchemaCursor<'_>>,
    original: &mut JsonObject,
    patch: &mut JsonObject,
) -> Result<(), PatchError> {
    let directives: Vec<String> = patch
        .keys()
        .filter(|k| k.starts_with(SET_ORDER))
        .cloned()
        .collect();
    for directive in directives {
        let order = patch.remove(&directive).unwrap_or_default();
        let Value::Array(order) = order else {
            return Err(bad_type("list", &order));
        };
        let name = directive
            .strip_prefix(SET_ORDER)
            .and_then(|n| n.strip_prefix('/'));
        let name = name.ok_or_else(|| malformed("invalid patch format of setElementOrder list"))?;
        let cursor = cursor.and_then(|s| s.field(name));
        // A null removes the list later, when the ordinary fields are merged.
        if patch.get(name).is_some_and(Value::is_null) {
            continue;
        }
        let old = take_list(original, name)?;
        let new = take_list(patch, name)?;
        if old.is_some() || new.is_some() {
            let merged = lists::merge_in_order(cursor, old, new, &order)?;
            original.insert(name.to_owned(), Value::Array(merged));
        }
    }
    Ok(())
}

fn take_list(map: &mut JsonObject, name: &str) -> Result<Option<Vec<Value>>, PatchError> {
    match map.remove(name) {
        Some(Value::Array(items)) => Ok(Some(items)),
        Some(other) => Err(bad_type("list", &other)),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests;

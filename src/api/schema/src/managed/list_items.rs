//! Computes the `fieldsV1` path element that identifies a list item, and recognizes atomic lists
//! and maps. No I/O.

use kontiki_json::Value;

use crate::cursor::{ListType, SchemaCursor};
use crate::schema::is_zero;

/// Whether a list is atomic (owned as a whole). A list without a schema is atomic.
pub(super) fn is_atomic_list(cursor: Option<SchemaCursor<'_>>) -> bool {
    !cursor.is_some_and(|s| matches!(s.list_type(), ListType::Set | ListType::Map))
}

/// Whether an object is owned as a whole.
pub(super) fn is_atomic_map(cursor: Option<SchemaCursor<'_>>) -> bool {
    cursor.is_some_and(SchemaCursor::is_atomic_map)
}

/// The path element (called a *step* in this module) of this item in a list of type set or map. It
/// has the keys that are set or have a default, of which there has to be one.
pub(super) fn item_step(list: SchemaCursor<'_>, item: &Value) -> Result<String, String> {
    if list.list_type() == ListType::Set {
        return match item {
            Value::Null => {
                Err("associative list without keys has an element that's an explicit null".into())
            }
            item => Ok(format!("v:{item}")),
        };
    }
    let Value::Object(map) = item else {
        let kind = if item.is_null() {
            "a null element"
        } else {
            "non-map elements"
        };
        return Err(format!("associative list with keys may not have {kind}"));
    };
    let mut step = String::with_capacity(32);
    let mut last = None;
    while let Some(key) = list
        .map_keys()
        .filter(|k| last.is_none_or(|l| *k > l))
        .min()
    {
        let field = || list.items().and_then(|item| item.declared_property(key));
        let default = || field().and_then(SchemaCursor::default_value);
        // A value that is not stored, such as `protocol: ""`, would leave an item with another key.
        let is_dropped = |value: &Value| {
            value.is_null() || (is_zero(value) && field().is_some_and(SchemaCursor::omits_zero))
        };
        let value = map.get(key).filter(|value| !is_dropped(value));
        if let Some(value) = value.or_else(default) {
            step.push_str(if step.is_empty() { "k:{" } else { "," });
            push_json(&mut step, &Value::from(key));
            step.push(':');
            push_json(&mut step, value);
        }
        last = Some(key);
    }
    if step.is_empty() {
        let keys = Vec::from_iter(list.map_keys()).join("\" \"");
        return Err(format!(
            "associative list with keys has an element that omits all key fields [\"{keys}\"] (and doesn't have default values for any key fields)"
        ));
    }
    step.push('}');
    Ok(step)
}

fn push_json(text: &mut String, value: &Value) {
    match value {
        // A fast path without a serializer, as this runs for every list item of every write.
        Value::String(s) if s.bytes().all(|b| b >= b' ' && b != b'"' && b != b'\\') => {
            text.push('"');
            text.push_str(s);
            text.push('"');
        }
        other => text.push_str(&other.to_string()),
    }
}

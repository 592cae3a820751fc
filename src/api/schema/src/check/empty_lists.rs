//! Normalizes empty lists and maps in a body. Upstream stores built-in kinds as protobuf, which
//! does not distinguish empty from missing. They are dropped only after managed fields are updated,
//! because the client owns the fields that it sent.

use kontiki_json::Value;

use crate::schema::{Omit, Property, Schema, SchemaType};

/// Whether an empty value of this property is stored as null. `owner` is the name of the containing
/// struct.
pub(super) fn is_null_if_empty(owner: &str, property: &Property) -> bool {
    property.omit == Omit::Never
        && matches!(property.schema.ty, SchemaType::Array | SchemaType::Map)
        && owner.starts_with("io.k8s.api.")
}

/// Replaces the empty lists and maps of a decoded body with null, in fields that are never omitted.
/// Call it after managed fields are updated. Empty lists inside list items are already null.
pub fn drop_empty_lists(schema: &Schema, value: &mut Value) {
    let Value::Object(fields) = value else {
        return;
    };
    // Neither stored text nor a map, such as labels, has such lists. Both stay shared.
    if fields.encoded_depth().is_some() || schema.properties.is_empty() {
        return;
    }
    for (name, v) in fields.iter_mut() {
        let is_empty = match v {
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            _ => false,
        };
        if !is_empty && !v.is_object() {
            continue;
        }
        match schema.property(name) {
            Some(p) if !is_empty => drop_empty_lists(&p.schema, v),
            Some(p) if is_null_if_empty(&schema.name, p) => *v = Value::Null,
            _ => {}
        }
    }
}

//! Validates `x-kubernetes-list-type` and `x-kubernetes-map-type` in a CRD's schema. No I/O.

use std::collections::BTreeSet;

use kontiki_api::field::FieldPath;
use kontiki_json::Value;

use super::node::SchemaNode;
use crate::errors::DefinitionErrors;

const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const LIST_MAP_KEYS: &str = "x-kubernetes-list-map-keys";

pub(super) fn validate(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    if schema.get(MAP_TYPE).is_some() {
        validate_type(errors, at, schema, "object", MAP_TYPE);
        let map_type = schema.text(MAP_TYPE);
        if !matches!(map_type, "atomic" | "granular") {
            errors.not_supported(&at.child(MAP_TYPE), map_type, &["atomic", "granular"]);
        }
    }
    let list_type = schema.get(LIST_TYPE).map(|_| schema.text(LIST_TYPE));
    let items = schema.object_field("items");
    if let Some(list_type) = list_type {
        if schema.text("type") != "array" {
            validate_type(errors, at, schema, "array", LIST_TYPE);
        } else if let Some(items) = items.filter(|_| list_type == "set") {
            validate_set_items(errors, &at.child("items"), items);
        }
        if !matches!(list_type, "atomic" | "set" | "map") {
            let supported = ["atomic", "set", "map"];
            errors.not_supported(&at.child(LIST_TYPE), list_type, &supported);
        }
    }
    if schema.has_non_default(LIST_MAP_KEYS) && list_type != Some("map") {
        let why = "must be map if x-kubernetes-list-map-keys is non-empty";
        match list_type {
            None => errors.required(&at.child(LIST_TYPE), why),
            Some(list_type) => errors.invalid(&at.child(LIST_TYPE), list_type, why),
        }
    }
    if list_type == Some("map") {
        validate_keys(errors, at, schema);
    }
    if let (Some(list_type @ ("set" | "map")), Some(items)) = (list_type, items) {
        let at = at.child("items");
        if items.is_true("nullable") {
            let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
            errors.forbidden(&at.child("nullable"), why);
        }
        if list_type == "map" {
            validate_key_fields(errors, &at, schema.list(LIST_MAP_KEYS), items);
        }
    }
}

fn validate_type(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    wanted: &str,
    extension: &str,
) {
    let (kind, at) = (schema.text("type"), at.child("type"));
    let why = format!("must be {wanted} if {extension} is specified");
    match kind {
        "" => errors.required(&at, &why),
        kind if kind != wanted => errors.invalid(&at, kind, why),
        _ => {}
    }
}

/// Checks that the items of a set are atomic, because they are compared as a whole.
fn validate_set_items(errors: &mut DefinitionErrors, at: &FieldPath<'_>, items: SchemaNode<'_>) {
    let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let list_type = items.get(LIST_TYPE).unwrap_or(&Value::Null);
    match items.text("type") {
        "array" if !list_type.is_null() && list_type != "atomic" => {
            errors.invalid_json(&at.child(LIST_TYPE), list_type, why);
        }
        "object" if items.text(MAP_TYPE) != "atomic" => {
            errors.invalid_json(&at.child(MAP_TYPE), list_type, why);
        }
        _ => {}
    }
}

/// Validates the keys of a list of the type `map`.
fn validate_keys(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    let keys_at = at.child(LIST_MAP_KEYS);
    if !schema.has_non_default(LIST_MAP_KEYS) {
        let why = "must not be empty if x-kubernetes-list-type is map";
        errors.required(&keys_at, why);
    }
    let at = at.child("items");
    let Some(items) = schema.object_field("items") else {
        match schema.get("items") {
            None => errors.required(&at, "must have a schema if x-kubernetes-list-type is map"),
            Some(items) => {
                let why = "must only have a single schema if x-kubernetes-list-type is map";
                errors.invalid_json(&at, items, why);
            }
        }
        return;
    };
    let kind = items.text("type");
    if kind != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.invalid(&at.child("type"), kind, why);
        return;
    }
    let (properties, keys) = (at.child("properties"), schema.get(LIST_MAP_KEYS));
    let mut seen = BTreeSet::new();
    for key in schema.list(LIST_MAP_KEYS).iter().filter_map(Value::as_str) {
        let keys_value = keys.unwrap_or(&Value::Null);
        match items.property(key).map(|p| p.text("type")) {
            Some("array" | "object") => {
                let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                errors.invalid(&properties.key(key).child("type"), kind, why);
            }
            Some(_) => {}
            None => errors.invalid_json(
                &keys_at,
                keys_value,
                "entries must all be names of item properties",
            ),
        }
        if !seen.insert(key) {
            errors.invalid_json(&keys_at, keys_value, "must not contain duplicate entries");
        }
    }
}

/// Checks that every key field is required or has a default.
fn validate_key_fields(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    keys: &[Value],
    items: SchemaNode<'_>,
) {
    let required = items.list("required").iter().filter_map(Value::as_str);
    let required: BTreeSet<&str> = required.collect();
    let properties = at.child("properties");
    for key in keys.iter().filter_map(Value::as_str) {
        let Some(property) = items.property(key) else {
            continue;
        };
        let at = properties.key(key);
        if !required.contains(key) && !property.has_non_default("default") {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(&at.child("default"), why);
        }
        if property.is_true("nullable") {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.forbidden(&at.child("nullable"), why);
        }
    }
}

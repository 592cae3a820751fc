//! JSON Schemas in the structural form that CustomResourceDefinitions need, and walks along them.

use kontiki_json::{Value, json};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;

/// The schema of a type, without references, alternatives and defaults.
pub(crate) fn of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft07().with(|s| s.inline_subschemas = true);
    let mut schema = json!(settings.into_generator().into_root_schema_for::<T>());
    visit(&mut schema, &mut simplify);
    schema
}

/// Calls `change` for a schema, and then for the schemas of its fields, items and values.
pub(crate) fn visit(schema: &mut Value, change: &mut dyn FnMut(&mut Value)) {
    if !schema.is_object() {
        return;
    }
    change(schema);
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (_, field) in fields.into_iter().flatten() {
        visit(field, change);
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(keyword) {
            visit(inner, change);
        }
    }
}

fn simplify(schema: &mut Value) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    // An optional value is its own schema or `null`.
    for keyword in ["anyOf", "allOf"] {
        let first = keywords.remove(keyword).and_then(|all| all.get(0).cloned());
        for (name, value) in first.iter().filter_map(Value::as_object).flatten() {
            keywords.entry(name).or_insert(value.clone());
        }
    }
    // Each documented variant of an enum is an alternative.
    if let Some(Value::Array(variants)) = keywords.remove("oneOf") {
        let names = variants.iter().filter_map(|v| v.get("const").cloned());
        keywords.insert("enum".into(), names.collect());
        keywords.insert("type".into(), "string".into());
    }
    if let Some(Value::Array(types)) = keywords.get("type").cloned() {
        keywords.insert("type".into(), types[0].clone());
    }
    if let Some(Value::Array(names)) = keywords.get_mut("enum") {
        names.retain(|name| !name.is_null());
    }
    if let Some(Value::String(text)) = keywords.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    keywords.retain(|name, value| match name.as_str() {
        "$schema" | "default" | "format" | "title" => false,
        "additionalProperties" => value.is_object(),
        _ => true,
    });
}

/// The fields that a schema names.
pub(crate) fn fields(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = schema.get("properties").and_then(Value::as_object);
    fields.into_iter().flatten()
}

/// The schema of a field of an object or a map, or without a name that of the items of a list.
pub(crate) fn child<'a>(schema: &'a Value, name: Option<&str>) -> &'a Value {
    let found = match name {
        Some(name) => (schema.get("properties").and_then(|all| all.get(name)))
            .or_else(|| schema.get("additionalProperties")),
        None => schema.get("items"),
    };
    found.unwrap_or_default()
}

/// Whether the values of a schema are tokens, keys or passwords.
pub(crate) fn is_secret(schema: &Value) -> bool {
    schema.get("writeOnly").is_some()
}

/// Whether a message must not show a value, as it or a part of it may be a secret.
pub(crate) fn hides(schema: &Value, value: &Value) -> bool {
    let hides_field = |(name, value): (&String, &Value)| hides(child(schema, Some(name)), value);
    is_secret(schema)
        || schema.get("x-hidden").is_some()
        || (value.as_object()).is_some_and(|fields| fields.iter().any(hides_field))
        || (value.as_array()).is_some_and(|all| all.iter().any(|v| hides(child(schema, None), v)))
}

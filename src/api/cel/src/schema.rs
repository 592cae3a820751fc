//! Derives CEL type declarations and size bounds from the OpenAPI schemas of custom resources. No
//! I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_json::{Value, json};

use crate::escape::escape_field_name;
use crate::types::{Declaration, ListKind, ObjectField, ObjectType, REQUEST_BYTES_MAX, Type};

/// The deepest nesting of a schema. Fields below it are not declared.
const DEPTH_MAX: usize = 64;

/// The limits of names, which bound the estimated cost of rules that read them.
const NAME_LENGTHS_MAX: [(&str, u64); 2] = [("name", 253), ("generateName", 252)];

impl Declaration {
    /// The declaration for a structural schema (`openAPIV3Schema` or a part of it); `None` if the
    /// schema has no type that CEL can represent.
    pub fn from_schema(schema: &Value) -> Option<Declaration> {
        declare(schema, SchemaSubject::Field, 0)
    }

    /// Like [`Declaration::from_schema`], for the root of a resource, whose `apiVersion`, `kind`
    /// and `metadata` are always declared.
    pub fn from_resource_schema(schema: &Value) -> Option<Declaration> {
        declare(schema, SchemaSubject::Resource, 0)
    }
}

/// What a schema describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaSubject {
    Resource,
    Field,
}

fn declare(schema: &Value, subject: SchemaSubject, depth: usize) -> Option<Declaration> {
    let is_resource = subject == SchemaSubject::Resource;
    let is_set = |key: &str| schema.get(key).and_then(Value::as_bool) == Some(true);
    if is_set("x-kubernetes-int-or-string") {
        let elements_max = string_bytes_max(schema).unwrap_or(REQUEST_BYTES_MAX - 2);
        return Some(Declaration {
            elements_max,
            ..Declaration::with_min_json_bytes(Type::Dyn, 1)
        });
    }
    if depth > DEPTH_MAX {
        return None;
    }
    match text(schema, "type") {
        "array" => declare_list(schema, depth),
        "object" => {
            let values = schema.get("additionalProperties");
            match values.filter(|v| v.is_object()) {
                Some(values) if !is_resource => declare_map(schema, values, depth),
                _ => Some(declare_object(schema, is_resource, depth)),
            }
        }
        "string" => Some(declare_string(schema)),
        "boolean" => Some(Declaration::with_min_json_bytes(Type::Bool, 4)),
        "number" => Some(Declaration::with_min_json_bytes(Type::Double, 1)),
        "integer" => Some(Declaration::with_min_json_bytes(Type::Int, 1)),
        _ => None,
    }
}

fn text<'a>(schema: &'a Value, key: &str) -> &'a str {
    schema.get(key).and_then(Value::as_str).unwrap_or("")
}

fn integer_keyword(schema: &Value, key: &str) -> Option<u64> {
    let bound = schema.get(key)?.as_i64()?;
    Some(u64::try_from(bound).unwrap_or(0))
}

/// `maxLength` counts characters, which can take four bytes.
fn string_bytes_max(schema: &Value) -> Option<u64> {
    integer_keyword(schema, "maxLength").map(|l| l.saturating_mul(4))
}

fn declare_child(schema: &Value, depth: usize) -> Option<Declaration> {
    let embedded = schema.get("x-kubernetes-embedded-resource");
    let subject = if embedded.and_then(Value::as_bool) == Some(true) {
        SchemaSubject::Resource
    } else {
        SchemaSubject::Field
    };
    declare(schema, subject, depth + 1)
}

fn declare_list(schema: &Value, depth: usize) -> Option<Declaration> {
    let item = declare_child(schema.get("items")?, depth)?;
    let keys = schema.get("x-kubernetes-list-map-keys");
    let keys = keys.and_then(Value::as_array).into_iter().flatten();
    let list_kind = match text(schema, "x-kubernetes-list-type") {
        "set" => ListKind::Set,
        "map" => ListKind::Map(keys.filter_map(Value::as_str).map(str::to_owned).collect()),
        _ => ListKind::Atomic,
    };
    let items_per_request = (REQUEST_BYTES_MAX - 2) / (item.bytes_min + 1);
    Some(Declaration {
        elements_max: integer_keyword(schema, "maxItems").unwrap_or(items_per_request),
        element: Some(Arc::new(item.clone())),
        list_kind,
        ..Declaration::with_min_json_bytes(Type::list(item.value_type), 2)
    })
}

fn declare_map(schema: &Value, values: &Value, depth: usize) -> Option<Declaration> {
    let value = declare_child(values, depth)?;
    // An entry has quotes, a colon, a comma and a key of two bytes at least.
    let entries_per_request = (REQUEST_BYTES_MAX - 2) / (value.bytes_min + 6);
    Some(Declaration {
        elements_max: integer_keyword(schema, "maxProperties").unwrap_or(entries_per_request),
        element: Some(Arc::new(value.clone())),
        ..Declaration::with_min_json_bytes(Type::map(Type::String, value.value_type), 2)
    })
}

fn declare_object(schema: &Value, is_resource: bool, depth: usize) -> Declaration {
    let required = schema.get("required").and_then(Value::as_array);
    let is_required = |key: &str| required.is_some_and(|r| r.iter().any(|k| k == key));
    // The shortest JSON has two braces, and for each required field two quotes, a colon and a
    // comma.
    let mut bytes_min = 2;
    let mut fields = BTreeMap::new();
    let properties = schema.get("properties").and_then(Value::as_object);
    let is_resource = is_resource && !declares_type_and_object_meta(schema);
    for (key, property) in properties.into_iter().flatten() {
        if is_resource && matches!(key.as_str(), "apiVersion" | "kind" | "metadata") {
            continue;
        }
        let Some(declaration) = declare_child(property, depth) else {
            continue;
        };
        if is_required(key) && property.get("default").is_none_or(Value::is_null) {
            bytes_min += key.len() as u64 + declaration.bytes_min + 4;
        }
        if let Some(name) = escape_field_name(key) {
            let key = key.clone();
            fields.insert(
                name,
                ObjectField {
                    json_key: key,
                    declaration,
                },
            );
        }
    }
    if is_resource {
        let field = |key: &str, declaration| {
            let key = key.to_owned();
            (
                key.clone(),
                ObjectField {
                    json_key: key,
                    declaration,
                },
            )
        };
        let string = || declare_string(&Value::Null);
        let names = NAME_LENGTHS_MAX.map(|(key, max)| {
            let own = &schema["properties"]["metadata"]["properties"][key];
            let length = integer_keyword(own, "maxLength").map_or(max, |own| own.min(max));
            field(key, declare_string(&json!({ "maxLength": length })))
        });
        let metadata = ObjectType::new("object", names.into());
        let metadata = Declaration::with_min_json_bytes(Type::Object(Arc::new(metadata)), 2);
        fields.extend([
            field("apiVersion", string()),
            field("kind", string()),
            field("metadata", metadata),
        ]);
    }
    let object = ObjectType::new("object", fields);
    Declaration::with_min_json_bytes(Type::Object(Arc::new(object)), bytes_min)
}

/// Whether a resource's schema already declares `apiVersion`, `kind` and the names in `metadata`.
fn declares_type_and_object_meta(schema: &Value) -> bool {
    let has_type = |path: &str, kind: &str| {
        schema
            .pointer(path)
            .is_some_and(|p| text(p, "type") == kind)
    };
    has_type("/properties/kind", "string")
        && has_type("/properties/apiVersion", "string")
        && has_type("/properties/metadata", "object")
        && has_type("/properties/metadata/properties/name", "string")
        && has_type("/properties/metadata/properties/generateName", "string")
}

fn declare_string(schema: &Value) -> Declaration {
    let bounded = |kind, bytes_min, elements_max| Declaration {
        elements_max,
        ..Declaration::with_min_json_bytes(kind, bytes_min)
    };
    // Two bytes are the quotes. The numbers below are upstream's minimum size in JSON and maximum
    // size for each format.
    let longest = REQUEST_BYTES_MAX - 2;
    match text(schema, "format") {
        "byte" => {
            let length = integer_keyword(schema, "maxLength").unwrap_or(longest);
            bounded(Type::Bytes, 2, length)
        }
        "duration" => bounded(Type::Duration, 3, 32),
        "date" => bounded(Type::Timestamp, 12, 12),
        "date-time" => bounded(Type::Timestamp, 21, 32),
        _ => {
            let choices = schema.get("enum").and_then(Value::as_array);
            let choices = choices.filter(|c| !c.is_empty());
            let longest_choice = choices.map(|c| {
                let lengths = c.iter().filter_map(Value::as_str).map(str::len);
                lengths.max().unwrap_or(0) as u64
            });
            let length = string_bytes_max(schema)
                .or(longest_choice)
                .unwrap_or(longest);
            bounded(Type::String, 2, length)
        }
    }
}

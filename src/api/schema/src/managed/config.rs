//! Validates the configuration (the request body) of a server-side apply against the kind and its
//! schema. A *step* is the `fieldsV1` path element of a list item, such as `k:{"name":"c"}`. No
//! I/O.

use std::collections::BTreeSet;

use kontiki_api::field::ERRORS_MAX;
use kontiki_json::Value;

use super::fields::format_step;
use super::list_items::{is_atomic_list, item_step};
use super::{ApplyError, WriteContext};
use crate::cursor::SchemaCursor;
use crate::schema::SchemaType;

/// Refuses configurations that cannot be applied to this kind.
pub(super) fn check(
    cursor: SchemaCursor<'_>,
    config: &Value,
    ctx: &WriteContext<'_>,
) -> Result<(), ApplyError> {
    let text = |pointer: &str| {
        config
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let api_version = text("/apiVersion");
    if api_version != ctx.api_version {
        return Err(ApplyError::BadRequest(format!(
            "Incorrect version specified in apply patch. Specified patch version: {api_version}, expected: {}",
            ctx.api_version
        )));
    }
    if config
        .pointer("/metadata/managedFields")
        .is_some_and(|m| !m.is_null())
    {
        return Err(ApplyError::BadRequest(
            "metadata.managedFields must be nil".into(),
        ));
    }
    let Some(reason) = type_errors(cursor, config) else {
        return Ok(());
    };
    let (namespace, name, kind) = (
        text("/metadata/namespace"),
        text("/metadata/name"),
        text("/kind"),
    );
    Err(ApplyError::SchemaMismatch {
        object: format!("{namespace}/{name}; {api_version}, Kind={kind}"),
        reason,
    })
}

/// Describes the parts of the configuration that do not match the schema, if any.
pub(super) fn type_errors(cursor: SchemaCursor<'_>, config: &Value) -> Option<String> {
    let mut errors = Vec::new();
    check_value(Some(cursor), config, "", &mut errors);
    match errors.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        many => Some(format!("errors:\n  {}", many.join("\n  "))),
    }
}

fn check_value(
    cursor: Option<SchemaCursor<'_>>,
    value: &Value,
    path: &str,
    errors: &mut Vec<String>,
) {
    let Some(cursor) = cursor else { return };
    let expected = match (cursor.ty(), value) {
        (_, Value::Null) => None,
        (SchemaType::Struct | SchemaType::Map, Value::Object(_))
        | (SchemaType::Array, Value::Array(_)) => None,
        (SchemaType::Struct | SchemaType::Map, _) => Some("map"),
        (SchemaType::Array, _) => Some("list"),
        (SchemaType::String | SchemaType::Bytes | SchemaType::Time | SchemaType::MicroTime, v)
            if !v.is_string() =>
        {
            Some("string")
        }
        (SchemaType::Int32 | SchemaType::Int64 | SchemaType::Number, v) if !v.is_number() => {
            Some("numeric (int or float)")
        }
        (SchemaType::Boolean, v) if !v.is_boolean() => Some("boolean"),
        _ => None,
    };
    if let Some(expected) = expected {
        errors.push(format!(
            "{path}: expected {expected}, got {}",
            print_value(value)
        ));
        return;
    }
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                if errors.len() >= ERRORS_MAX {
                    return;
                }
                let path = format!("{path}.{name}");
                match cursor.field(name) {
                    Some(field_schema) => check_value(Some(field_schema), value, &path, errors),
                    None if cursor.ty() == SchemaType::Struct
                        && !cursor.preserves_unknown_fields() =>
                    {
                        errors.push(format!("{path}: field not declared in schema"));
                    }
                    None => {}
                }
            }
        }
        Value::Array(items) => check_items(cursor, items, path, errors),
        _ => {}
    }
}

fn check_items(list: SchemaCursor<'_>, items: &[Value], path: &str, errors: &mut Vec<String>) {
    let atomic = is_atomic_list(Some(list));
    let mut seen = BTreeSet::new();
    for (i, item) in items.iter().enumerate() {
        if errors.len() >= ERRORS_MAX {
            return;
        }
        if atomic {
            check_value(list.items(), item, &format!("{path}[{i}]"), errors);
            continue;
        }
        match item_step(list, item) {
            Err(reason) => errors.push(format!("{path}: element {i}: {reason}")),
            Ok(step) => {
                check_value(
                    list.items(),
                    item,
                    &format!("{path}{}", format_step(&step)),
                    errors,
                );
                if !seen.insert(step.clone()) {
                    errors.push(format!(
                        "{path}: duplicate entries for key {}",
                        format_step(&step)
                    ));
                }
            }
        }
    }
}

/// A value as structured-merge-diff prints it.
fn print_value(value: &Value) -> String {
    match value {
        Value::Array(_) => "list".into(),
        Value::Object(_) => "map".into(),
        other => format!("&value.valueUnstructured{{Value:{other}}}"),
    }
}

//! Encodes JSON values as protobuf messages, with the same bytes as Go's generated code. No I/O.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_json::{Map, Value};

use super::table::{Cardinality, Field, MessageDescriptor, json_schema_props_message, message_at};
use super::wire::{put_bytes, put_double, put_int};
use super::{FieldType, ProtobufError};
use crate::budget::{DEPTH_MAX, LimitExceeded};

/// Encodes the fields of an object. Fields that the message does not have are skipped.
pub(super) fn message(
    message: &MessageDescriptor,
    fields: &Map,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), ProtobufError> {
    if depth > DEPTH_MAX {
        return Err(LimitExceeded::Depth.into());
    }
    for field in &message.fields {
        // An inline field is a nested message in protobuf, but in JSON its fields are in the
        // surrounding object.
        if field.cardinality == Cardinality::Inline {
            if let FieldType::Message(index) = field.kind {
                let mut inner = Vec::new();
                self::message(message_at(index), fields, &mut inner, depth + 1)?;
                put_bytes(out, field.number, &inner);
            }
            continue;
        }
        match fields.get(field.name) {
            None | Some(Value::Null) if field.encoded_when_empty => zero_value(field, out, depth)?,
            None | Some(Value::Null) => {}
            Some(value) => field_value(field, value, out, depth)?,
        }
    }
    Ok(())
}

/// Encodes the zero value of Go.
fn zero_value(field: &Field, out: &mut Vec<u8>, depth: usize) -> Result<(), ProtobufError> {
    let value = match field.kind {
        FieldType::Int | FieldType::IntOrString => Value::from(0),
        FieldType::Bool => Value::Bool(false),
        FieldType::Double => Value::from(0.0),
        FieldType::String => Value::from(""),
        FieldType::Quantity => Value::from("0"),
        FieldType::Message(_) | FieldType::Time | FieldType::MicroTime => Value::Null,
        _ => {
            put_bytes(out, field.number, b"");
            return Ok(());
        }
    };
    single_value(field, field.number, &value, out, depth)
}

fn field_value(
    field: &Field,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), ProtobufError> {
    match field.cardinality {
        Cardinality::Single | Cardinality::Inline => {
            single_value(field, field.number, value, out, depth)
        }
        Cardinality::List => {
            let items = value
                .as_array()
                .ok_or_else(|| wrong_type(field, "a list"))?;
            items
                .iter()
                .try_for_each(|item| single_value(field, field.number, item, out, depth))
        }
        Cardinality::Map => {
            let entries = value
                .as_object()
                .ok_or_else(|| wrong_type(field, "an object"))?;
            for (key, value) in entries {
                let mut entry = Vec::new();
                put_bytes(&mut entry, 1, key.as_bytes());
                single_value(field, 2, value, &mut entry, depth)?;
                put_bytes(out, field.number, &entry);
            }
            Ok(())
        }
    }
}

fn wrong_type(field: &Field, wanted: &'static str) -> ProtobufError {
    ProtobufError::WrongType {
        field: field.name.to_owned(),
        wanted,
    }
}

/// Encodes the value of a field, list item or map entry.
pub(super) fn single_value(
    field: &Field,
    number: u32,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), ProtobufError> {
    let string = || value.as_str().ok_or_else(|| wrong_type(field, "a string"));
    let mut inner = Vec::new();
    match field.kind {
        FieldType::String => {
            put_bytes(out, number, string()?.as_bytes());
            return Ok(());
        }
        FieldType::Int => {
            put_int(
                out,
                number,
                integer(value).ok_or_else(|| wrong_type(field, "an integer"))?,
            );
            return Ok(());
        }
        FieldType::Bool => {
            put_int(
                out,
                number,
                value
                    .as_bool()
                    .ok_or_else(|| wrong_type(field, "a boolean"))?
                    .into(),
            );
            return Ok(());
        }
        FieldType::Double => {
            put_double(
                out,
                number,
                value
                    .as_f64()
                    .ok_or_else(|| wrong_type(field, "a number"))?,
            );
            return Ok(());
        }
        FieldType::Bytes => {
            inner = STANDARD
                .decode(string()?)
                .map_err(|_| wrong_type(field, "base64"))?;
        }
        FieldType::Quantity => match value {
            Value::Number(n) => put_bytes(&mut inner, 1, n.to_string().as_bytes()),
            _ => put_bytes(&mut inner, 1, string()?.as_bytes()),
        },
        // A null time is an empty message.
        FieldType::Time | FieldType::MicroTime if value.is_null() => {}
        FieldType::Time | FieldType::MicroTime => {
            let time: Timestamp = string()?.parse().map_err(|_| wrong_type(field, "a time"))?;
            // Seconds are rounded down, as nanoseconds cannot be negative.
            let nanos = time.as_nanosecond().rem_euclid(1_000_000_000);
            let seconds = time.as_nanosecond().div_euclid(1_000_000_000);
            put_int(&mut inner, 1, seconds as i64);
            let nanos = if field.kind == FieldType::Time {
                0
            } else {
                nanos as i64 / 1000 * 1000
            };
            put_int(&mut inner, 2, nanos);
        }
        // Field 1 is the type (0 for an integer), 2 the integer, 3 the string.
        FieldType::IntOrString => match value {
            Value::String(s) => {
                put_int(&mut inner, 1, 1);
                put_int(&mut inner, 2, 0);
                put_bytes(&mut inner, 3, s.as_bytes());
            }
            _ => {
                put_int(&mut inner, 1, 0);
                put_int(
                    &mut inner,
                    2,
                    integer(value).ok_or_else(|| wrong_type(field, "an integer or a string"))?,
                );
                put_bytes(&mut inner, 3, b"");
            }
        },
        FieldType::RawExtension | FieldType::Json => {
            put_bytes(&mut inner, 1, value.to_string().as_bytes());
        }
        FieldType::JsonSchemaPropsOrArray => match value {
            Value::Array(items) => items
                .iter()
                .try_for_each(|i| json_schema_props(2, i, &mut inner, depth))?,
            _ => json_schema_props(1, value, &mut inner, depth)?,
        },
        FieldType::JsonSchemaPropsOrBool => match value {
            Value::Bool(allows) => put_int(&mut inner, 1, (*allows).into()),
            _ => {
                put_int(&mut inner, 1, 1);
                json_schema_props(2, value, &mut inner, depth)?;
            }
        },
        FieldType::JsonSchemaPropsOrStringArray => match value {
            Value::Array(items) => strings(field, 2, items, &mut inner)?,
            _ => json_schema_props(1, value, &mut inner, depth)?,
        },
        FieldType::StringListMessage => strings(
            field,
            1,
            value
                .as_array()
                .ok_or_else(|| wrong_type(field, "a list"))?,
            &mut inner,
        )?,
        FieldType::Message(index) => {
            let none = Map::new();
            let fields = if value.is_null() {
                Some(&none)
            } else {
                value.as_object()
            };
            message(
                message_at(index),
                fields.ok_or_else(|| wrong_type(field, "an object"))?,
                &mut inner,
                depth + 1,
            )?;
        }
    }
    put_bytes(out, number, &inner);
    Ok(())
}

/// Writes a JSON schema. Any other value counts as the empty schema.
fn json_schema_props(
    number: u32,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), ProtobufError> {
    let none = Map::new();
    let fields = value.as_object().unwrap_or(&none);
    let mut inner = Vec::new();
    message(json_schema_props_message(), fields, &mut inner, depth + 1)?;
    put_bytes(out, number, &inner);
    Ok(())
}

fn strings(
    field: &Field,
    number: u32,
    items: &[Value],
    out: &mut Vec<u8>,
) -> Result<(), ProtobufError> {
    for item in items {
        put_bytes(
            out,
            number,
            item.as_str()
                .ok_or_else(|| wrong_type(field, "a string"))?
                .as_bytes(),
        );
    }
    Ok(())
}

/// An integer, also if it is written with a zero fraction.
fn integer(value: &Value) -> Option<i64> {
    let as_integer = |f: f64| (f.fract() == 0.0 && f.abs() < 9e15).then_some(f as i64);
    value
        .as_i64()
        .or_else(|| value.as_f64().and_then(as_integer))
}

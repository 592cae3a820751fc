//! Decodes protobuf messages to JSON values, within a depth and memory budget. No I/O.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_json::{Map, Number, Value};

use super::table::{Cardinality, Field, MessageDescriptor, json_schema_props_message, message_at};
use super::wire::{self, WireReader};
use super::{FieldType, ProtobufError, decode_with_budget, is_protobuf};
use crate::budget::{DecodeBudget, check_key};
use crate::json::{self, SyntaxError};

/// Decodes a message into the fields of an object. The caller has already entered the object in the
/// budget. Unknown fields are skipped.
pub(super) fn message(
    message: &MessageDescriptor,
    bytes: &[u8],
    fields: &mut Map,
    budget: &mut DecodeBudget,
) -> Result<(), ProtobufError> {
    let mut reader = WireReader::new(bytes);
    while let Some(raw) = reader.next_field()? {
        budget.charge_value()?;
        let Some(field) = message.field(raw.number) else {
            continue;
        };
        if fields.is_empty() {
            budget.charge_object()?;
        }
        match (field.cardinality, field.kind) {
            (Cardinality::Inline, FieldType::Message(index)) => {
                self::message(message_at(index), raw.bytes()?, fields, budget)?;
            }
            (Cardinality::List, FieldType::Int) => {
                let list = list_at(fields, field.name);
                for int in raw.packed_ints()? {
                    budget.charge_value()?;
                    list.push(int.into());
                }
            }
            (Cardinality::List, _) => {
                let value = in_nested_budget(field.name, budget, |budget| {
                    single_value(field, raw, None, budget)
                })?;
                list_at(fields, field.name).push(value);
            }
            (Cardinality::Map, _) => {
                let (key, value) =
                    in_nested_budget(field.name, budget, |budget| map_entry(field, raw, budget))?;
                if let Value::Object(map) = fields
                    .entry(field.name)
                    .or_insert_with(|| Value::Object(Map::new()))
                {
                    map.insert(key, value);
                }
            }
            _ => {
                // The wire format allows a message in several parts, which are merged.
                let earlier_part = fields.remove(field.name);
                let value = single_value(field, raw, earlier_part, budget)?;
                if !value.is_null() {
                    fields.insert(field.name.to_owned(), value);
                }
            }
        }
    }
    Ok(())
}

/// Runs a decoder one level deeper in the budget, under a list or object with this name. Each value
/// is also charged for the length of the names in its path.
fn in_nested_budget<T>(
    name: &str,
    budget: &mut DecodeBudget,
    read: impl FnOnce(&mut DecodeBudget) -> Result<T, ProtobufError>,
) -> Result<T, ProtobufError> {
    budget.enter(name.len())?;
    let read = read(budget)?;
    budget.leave(name.len());
    Ok(read)
}

fn list_at<'a>(fields: &'a mut Map, name: &str) -> &'a mut Vec<Value> {
    let list = fields
        .entry(name)
        .or_insert_with(|| Value::Array(Vec::new()));
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    match list {
        Value::Array(items) => items,
        _ => unreachable!("the value was just set to a list"),
    }
}

fn map_entry(
    field: &Field,
    raw: wire::Field<'_>,
    budget: &mut DecodeBudget,
) -> Result<(String, Value), ProtobufError> {
    let key = last_field(raw, 1)?.map_or_else(|| Ok(String::new()), wire::Field::string)?;
    check_key(&key)?;
    let value = match last_field(raw, 2)? {
        Some(value) => Some(in_nested_budget(&key, budget, |b| {
            single_value(field, value, None, b)
        })?),
        None => None,
    };
    // A missing value is the zero value of its type.
    let empty = || match field.kind {
        FieldType::Message(_) => Value::Object(Map::new()),
        FieldType::StringListMessage => Value::Array(Vec::new()),
        FieldType::Int => 0.into(),
        FieldType::Quantity => "0".into(),
        FieldType::String | FieldType::Bytes => "".into(),
        _ => Value::Null,
    };
    Ok((key, value.unwrap_or_else(empty)))
}

/// Decodes the value of a field, list item or map entry.
fn single_value(
    field: &Field,
    raw: wire::Field<'_>,
    earlier_part: Option<Value>,
    budget: &mut DecodeBudget,
) -> Result<Value, ProtobufError> {
    Ok(match field.kind {
        FieldType::String => raw.string()?.into(),
        FieldType::Int => raw.int()?.into(),
        FieldType::Bool => (raw.int()? != 0).into(),
        FieldType::Double => Number::from_f64(raw.double()?).map_or(Value::Null, Value::Number),
        FieldType::Bytes => STANDARD.encode(raw.bytes()?).into(),
        FieldType::Quantity => {
            let text =
                last_field(raw, 1)?.map_or_else(|| Ok(String::new()), wire::Field::string)?;
            if text.is_empty() {
                "0".into()
            } else {
                text.into()
            }
        }
        FieldType::Time | FieldType::MicroTime => time(field.kind, raw)?,
        // Field 1 is the type (0 for an integer), 2 the integer, 3 the string.
        FieldType::IntOrString => match last_field(raw, 1)?.map_or(Ok(0), wire::Field::int)? {
            0 => last_field(raw, 2)?.map_or(Ok(0), wire::Field::int)?.into(),
            _ => last_field(raw, 3)?
                .map_or_else(|| Ok(String::new()), wire::Field::string)?
                .into(),
        },
        FieldType::RawExtension | FieldType::Json => {
            match last_field(raw, 1)?.map_or(Ok(&[][..]), wire::Field::bytes)? {
                [] => Value::Null,
                body if is_protobuf(body) => decode_with_budget(body, budget)?.object,
                body => json::parse_with_budget(body, budget)?.value,
            }
        }
        FieldType::JsonSchemaPropsOrArray => match last_field(raw, 1)? {
            Some(schema) => json_schema_props(schema, budget)?,
            None => in_nested_budget(field.name, budget, |budget| {
                Ok(Value::Array(repeated_field(raw, 2, |f| {
                    json_schema_props(f, budget)
                })?))
            })?,
        },
        FieldType::JsonSchemaPropsOrBool => match last_field(raw, 2)? {
            Some(schema) => json_schema_props(schema, budget)?,
            None => (last_field(raw, 1)?.map_or(Ok(0), wire::Field::int)? != 0).into(),
        },
        FieldType::JsonSchemaPropsOrStringArray => match last_field(raw, 1)? {
            Some(schema) => json_schema_props(schema, budget)?,
            None => Value::Array(strings(raw, 2, budget)?),
        },
        FieldType::StringListMessage => Value::Array(strings(raw, 1, budget)?),
        FieldType::Message(index) => {
            let mut fields = match earlier_part {
                Some(Value::Object(fields)) => fields,
                _ => Map::new(),
            };
            in_nested_budget(field.name, budget, |budget| {
                message(message_at(index), raw.bytes()?, &mut fields, budget)
            })?;
            Value::Object(fields)
        }
    })
}

/// The last field of this number in a message.
fn last_field(
    message: wire::Field<'_>,
    number: u32,
) -> Result<Option<wire::Field<'_>>, ProtobufError> {
    let mut reader = WireReader::new(message.bytes()?);
    let mut found = None;
    while let Some(field) = reader.next_field()? {
        if field.number == number {
            found = Some(field);
        }
    }
    Ok(found)
}

fn repeated_field(
    message: wire::Field<'_>,
    number: u32,
    mut read: impl FnMut(wire::Field<'_>) -> Result<Value, ProtobufError>,
) -> Result<Vec<Value>, ProtobufError> {
    let mut reader = WireReader::new(message.bytes()?);
    let mut items = Vec::new();
    while let Some(field) = reader.next_field()? {
        if field.number == number {
            items.push(read(field)?);
        }
    }
    Ok(items)
}

fn strings(
    message: wire::Field<'_>,
    number: u32,
    budget: &mut DecodeBudget,
) -> Result<Vec<Value>, ProtobufError> {
    repeated_field(message, number, |field| {
        budget.charge_value()?;
        Ok(field.string()?.into())
    })
}

fn json_schema_props(
    field: wire::Field<'_>,
    budget: &mut DecodeBudget,
) -> Result<Value, ProtobufError> {
    budget.charge_value()?;
    let mut fields = Map::new();
    in_nested_budget("", budget, |budget| {
        message(
            json_schema_props_message(),
            field.bytes()?,
            &mut fields,
            budget,
        )
    })?;
    Ok(Value::Object(fields))
}

impl From<SyntaxError> for ProtobufError {
    fn from(e: SyntaxError) -> ProtobufError {
        match e {
            SyntaxError::Exceeded(e) => e.into(),
            _ => ProtobufError::Malformed("raw bytes are not JSON"),
        }
    }
}

/// Decodes a time as JSON text. An empty message is the zero time, which becomes null.
fn time(kind: FieldType, raw: wire::Field<'_>) -> Result<Value, ProtobufError> {
    if raw.bytes()?.is_empty() {
        return Ok(Value::Null);
    }
    let seconds = last_field(raw, 1)?.map_or(Ok(0), wire::Field::int)?;
    let nanos = last_field(raw, 2)?.map_or(Ok(0), wire::Field::int)?;
    let bad = || ProtobufError::Malformed("a time is out of range");
    let nanos = i32::try_from(nanos)
        .ok()
        .filter(|n| (0..1_000_000_000).contains(n))
        .ok_or_else(bad)?;
    let time = Timestamp::new(seconds, nanos).map_err(|_| bad())?;
    Ok(match kind {
        FieldType::MicroTime => time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string().into(),
        _ => time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into(),
    })
}

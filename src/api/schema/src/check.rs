//! Checks a decoded body against the schema of its kind, and normalizes it as a round trip through
//! the kind's Go struct would. No I/O.
//!
//! Unknown fields are dropped and reported, wrong types are refused with the messages of Go's
//! decoder, empty values are omitted or added as by Go's encoder, and times and quantities become
//! canonical.

use std::fmt;

use kontiki_api::field::{FieldPath, PathStep};
use kontiki_json::{Map, Value};

use crate::budget::{DecodeBudget, LimitExceeded};
use crate::json::type_name;
use crate::scalar;
use crate::schema::{Omit, Property, Schema, SchemaType, is_zero};
pub use empty_lists::drop_empty_lists;

mod empty_lists;

/// The limit for reported unknown fields; further ones are dropped silently.
pub const UNKNOWN_FIELDS_MAX: usize = 100;

/// How unknown fields are reported (`fieldValidation`). They are dropped in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strictness {
    /// Unknown fields are not reported.
    Ignore,
    /// Unknown fields cause a warning.
    Warn,
    /// Unknown fields are an error.
    #[default]
    Strict,
}

/// The result of a successful check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The paths of dropped fields, as in `spec.containers[0].foo`; empty under
    /// [`Strictness::Ignore`].
    pub unknown_fields: Vec<String>,
}

/// The value does not match its schema. `Display` gives upstream's message, without the prefix that
/// names the kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// A JSON value of the wrong type.
    Type {
        /// The type that was found: `string`, `number 1.5`, `object`, …
        found: String,
        /// The Go struct and the path of the field, as in
        /// `ContainerPort.spec.containers.ports.containerPort`.
        field: String,
        /// The expected Go type, as in `int32`.
        wanted: String,
    },
    /// Malformed text (a time, a quantity, base64), or an object that exceeds the limits.
    Malformed(String),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecodeError::Type {
                found,
                field,
                wanted,
            } if field.is_empty() => {
                write!(
                    f,
                    "json: cannot unmarshal {found} into Go value of type {wanted}"
                )
            }
            DecodeError::Type {
                found,
                field,
                wanted,
            } => {
                write!(
                    f,
                    "json: cannot unmarshal {found} into Go struct field {field} of type {wanted}"
                )
            }
            DecodeError::Malformed(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for DecodeError {}

impl From<LimitExceeded> for DecodeError {
    fn from(e: LimitExceeded) -> DecodeError {
        DecodeError::Malformed(e.to_string())
    }
}

/// Checks `value` against `schema` and brings it into canonical form; null is an empty object.
/// After an error, the value is partly converted.
///
/// # Errors
/// [`DecodeError`] for the first field, in the order of names, that does not match.
pub fn check(
    schema: &Schema,
    value: &mut Value,
    strictness: Strictness,
) -> Result<Checked, DecodeError> {
    let checked = check_keeping_empty_lists(schema, value, strictness)?;
    drop_empty_lists(schema, value);
    Ok(checked)
}

/// [`check`] for a client's request body. Empty lists are kept until managed fields are updated
/// ([`drop_empty_lists`]).
pub(crate) fn check_keeping_empty_lists(
    schema: &Schema,
    value: &mut Value,
    strictness: Strictness,
) -> Result<Checked, DecodeError> {
    let mut checker = SchemaChecker {
        reports_unknown: strictness != Strictness::Ignore,
        unknown: Vec::new(),
        budget: DecodeBudget::default(),
    };
    if value.is_null() {
        *value = zero_value(schema);
    }
    checker.value(schema, value, &FieldPath::root())?;
    Ok(Checked {
        unknown_fields: checker.unknown,
    })
}

/// The encoding of Go's zero value.
pub fn zero_value(schema: &Schema) -> Value {
    match schema.ty {
        SchemaType::String => Value::String(String::new()),
        SchemaType::Int32 | SchemaType::Int64 | SchemaType::Number | SchemaType::IntOrString => {
            0.into()
        }
        SchemaType::Boolean => false.into(),
        SchemaType::Quantity => "0".into(),
        SchemaType::Struct => {
            let mut map = Map::new();
            add_never_omitted_fields(schema, &mut map);
            Value::Object(map)
        }
        _ => Value::Null,
    }
}

/// Adds the fields that are never omitted.
fn add_never_omitted_fields(schema: &Schema, map: &mut Map) {
    for at in &schema.never_omitted_indices {
        let p = &schema.properties[usize::from(*at)];
        if !map.contains_key(p.name.as_ref()) {
            map.insert(p.name.clone().into_owned(), empty_value(p));
        }
    }
}

fn empty_value(property: &Property) -> Value {
    match &property.json_when_empty {
        Some(Value::Object(_)) => zero_value(&property.schema),
        Some(v) => v.clone(),
        None => Value::Null,
    }
}

/// The name and the struct of a step, unless it leads to an item of a list or a map.
fn struct_field(step: PathStep<'_>) -> Option<(&str, &str)> {
    match step {
        PathStep::StructField(name, owner) => Some((name, owner)),
        PathStep::Child(_) | PathStep::Key(_) | PathStep::Index(_) => None,
    }
}

/// `Struct.path.of.fields`: the innermost struct, and the fields without indices and keys.
fn go_field(path: &FieldPath<'_>) -> String {
    let fields = || path.steps_upwards().filter_map(struct_field);
    let mut names = Vec::from_iter(fields().map(|(name, _)| name));
    names.extend(
        fields()
            .next()
            .and_then(|(_, owner)| owner.rsplit('.').next()),
    );
    names.reverse();
    names.join(".")
}

/// Whether upstream decodes a value as the `JSONSchemaPropsOr…` type of this name. The types with
/// lists ignore scalars.
fn is_union_member(name: &str, value: &Value) -> bool {
    match value {
        _ if name.ends_with("OrBool") => value.is_object() || value.is_boolean(),
        Value::Array(items) if name.ends_with("OrStringArray") => {
            items.iter().all(Value::is_string)
        }
        Value::Array(items) => items.iter().all(|item| item.is_object() || item.is_null()),
        _ => true,
    }
}

/// The name of the Go type, as the decoder prints it.
fn go_type(schema: &Schema) -> String {
    match schema.ty {
        SchemaType::Struct
        | SchemaType::Quantity
        | SchemaType::JsonSchemaUnion
        | SchemaType::Json
        | SchemaType::RawObject
            if !schema.name.is_empty() =>
        {
            let mut parts = schema.name.rsplitn(3, '.');
            let (kind, package) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
            format!("{package}.{kind}")
        }
        SchemaType::Struct
        | SchemaType::Any
        | SchemaType::RawObject
        | SchemaType::Json
        | SchemaType::JsonSchemaUnion => "interface {}".into(),
        SchemaType::Map => match schema.additional_properties.as_deref() {
            Some(s) if s.ty == SchemaType::Quantity => "v1.ResourceList".into(),
            Some(s) => format!("map[string]{}", go_type(s)),
            None => "map[string]interface {}".into(),
        },
        SchemaType::Array => format!(
            "[]{}",
            schema
                .items
                .as_deref()
                .map_or_else(|| "interface {}".into(), go_type)
        ),
        SchemaType::Bytes => "[]uint8".into(),
        SchemaType::Int64 => "int64".into(),
        SchemaType::Int32 | SchemaType::IntOrString => "int32".into(),
        SchemaType::Number => "float64".into(),
        SchemaType::Boolean => "bool".into(),
        SchemaType::String | SchemaType::Time | SchemaType::MicroTime | SchemaType::Quantity => {
            "string".into()
        }
    }
}

fn type_error(schema: &Schema, value: &Value, path: &FieldPath<'_>) -> DecodeError {
    let found = match (schema.ty, value) {
        // The message includes a number that is out of range or not an integer.
        (SchemaType::Int32 | SchemaType::Int64 | SchemaType::IntOrString, Value::Number(n)) => {
            format!("number {n}")
        }
        _ => type_name(value).to_owned(),
    };
    DecodeError::Type {
        found,
        field: go_field(path),
        wanted: go_type(schema),
    }
}

/// Go's zero time, which stands for a time that is not set.
const ZERO_TIMES: [&str; 2] = ["0001-01-01T00:00:00Z", "0001-01-01T00:00:00.000000Z"];

struct SchemaChecker {
    reports_unknown: bool,
    unknown: Vec<String>,
    /// Limits the expansion of nulls and empty objects, each of which can become a struct of
    /// several hundred bytes.
    budget: DecodeBudget,
}

impl SchemaChecker {
    /// Checks a value that is not null.
    fn value(
        &mut self,
        schema: &Schema,
        json: &mut Value,
        path: &FieldPath<'_>,
    ) -> Result<(), DecodeError> {
        match (schema.ty, &mut *json) {
            (SchemaType::Any | SchemaType::Json, _)
            | (SchemaType::String, Value::String(_))
            | (SchemaType::Boolean, Value::Bool(_))
            | (SchemaType::Number, Value::Number(_))
            | (SchemaType::IntOrString, Value::String(_))
            | (SchemaType::RawObject, Value::Object(_)) => Ok(()),
            // The validation of each such field says that it has to be an object.
            (SchemaType::RawObject, _) if schema.name.ends_with("RawExtension") => Ok(()),
            (SchemaType::Struct, Value::Object(map)) => self.object(schema, map, path),
            (SchemaType::Map, Value::Object(map)) => self.map(schema, map, path),
            (SchemaType::Array, Value::Array(items)) => self.array(schema, items, path),
            (SchemaType::Int64, Value::Number(n)) if n.is_i64() => Ok(()),
            (SchemaType::Int32 | SchemaType::IntOrString, Value::Number(n))
                if n.as_i64().is_some_and(|n| i32::try_from(n).is_ok()) =>
            {
                Ok(())
            }
            (SchemaType::Bytes, Value::String(_) | Value::Array(_)) => {
                scalar::normalize_bytes(json).map_err(DecodeError::Malformed)
            }
            (SchemaType::Time, Value::String(s)) => {
                scalar::normalize_time(s).map_err(DecodeError::Malformed)
            }
            (SchemaType::MicroTime, Value::String(s)) => {
                scalar::normalize_micro_time(s).map_err(DecodeError::Malformed)
            }
            (SchemaType::Quantity, _) => {
                scalar::normalize_quantity(json).map_err(DecodeError::Malformed)
            }
            // Upstream's `JSONSchemaPropsOr…` types: a JSON schema, a list of schemas or strings,
            // or a boolean.
            (SchemaType::JsonSchemaUnion, inner) if is_union_member(&schema.name, inner) => {
                match (schema.additional_properties.as_deref(), inner) {
                    (Some(props), Value::Object(map)) => self.object(props, map, path),
                    (Some(props), Value::Array(items)) => {
                        for (i, item) in items.iter_mut().enumerate() {
                            if let Value::Object(map) = item {
                                self.object(props, map, &path.index(i))?;
                            }
                        }
                        Ok(())
                    }
                    _ => Ok(()),
                }
            }
            _ => Err(type_error(schema, json, path)),
        }
    }

    fn array(
        &mut self,
        schema: &Schema,
        items: &mut [Value],
        path: &FieldPath<'_>,
    ) -> Result<(), DecodeError> {
        let Some(item) = schema.items.as_deref() else {
            return Ok(());
        };
        for (i, v) in items.iter_mut().enumerate() {
            self.element(item, v, &path.index(i))?;
        }
        Ok(())
    }

    fn map(
        &mut self,
        schema: &Schema,
        map: &mut Map,
        path: &FieldPath<'_>,
    ) -> Result<(), DecodeError> {
        let Some(field_schema) = schema.additional_properties.as_deref() else {
            return Ok(());
        };
        for (key, v) in map.iter_mut() {
            self.element(field_schema, v, &path.child(key))?;
        }
        Ok(())
    }

    /// Checks a list item or the value of a map; null becomes the zero value.
    fn element(
        &mut self,
        schema: &Schema,
        value: &mut Value,
        path: &FieldPath<'_>,
    ) -> Result<(), DecodeError> {
        if value.is_null() {
            *value = match schema.ty {
                SchemaType::Bytes => Value::String(String::new()),
                _ => zero_value(schema),
            };
            // The zero value is charged like a copy, under a field name of length 0.
            return Ok(self.budget.charge_copy(0, value)?);
        }
        self.value(schema, value, path)
    }

    fn object(
        &mut self,
        schema: &Schema,
        map: &mut Map,
        path: &FieldPath<'_>,
    ) -> Result<(), DecodeError> {
        // Fields and properties are sorted, so one pass finds the property of every field.
        let mut properties = schema.properties.iter().peekable();
        let mut error = None;
        map.retain(|key, v| {
            if error.is_some() {
                return true;
            }
            while properties
                .next_if(|p| p.name.as_ref() < key.as_str())
                .is_some()
            {}
            let here = path.join(PathStep::StructField(key, &schema.name));
            let result = match (
                properties.next_if(|p| p.name.as_ref() == key.as_str()),
                schema.additional_properties.as_deref(),
            ) {
                (Some(p), _) => self.property(&schema.name, p, v, &here),
                (None, Some(field_schema)) => self.element(field_schema, v, &here).map(|()| true),
                (None, None) if schema.preserve_unknown => Ok(true),
                (None, None) => {
                    if self.reports_unknown && self.unknown.len() < UNKNOWN_FIELDS_MAX {
                        self.unknown.push(here.text());
                    }
                    Ok(false)
                }
            };
            result.unwrap_or_else(|e| {
                error = Some(e);
                true
            })
        });
        match error {
            Some(e) => Err(e),
            None => {
                if map.is_empty() && !schema.never_omitted_indices.is_empty() {
                    self.budget.charge_object()?;
                }
                add_never_omitted_fields(schema, map);
                Ok(())
            }
        }
    }

    /// Checks a property of the struct `owner`, and returns whether it is kept.
    fn property(
        &mut self,
        owner: &str,
        prop: &Property,
        value: &mut Value,
        path: &FieldPath<'_>,
    ) -> Result<bool, DecodeError> {
        if value.is_null() {
            return Ok(prop.schema.nullable);
        }
        self.value(&prop.schema, value, path)?;
        if matches!(prop.schema.ty, SchemaType::Time | SchemaType::MicroTime)
            && ZERO_TIMES.iter().any(|zero| value == zero)
        {
            *value = Value::Null;
            return Ok(prop.schema.nullable);
        }
        if is_zero(value)
            && path
                .steps_upwards()
                .any(|step| struct_field(step).is_none())
            && empty_lists::is_null_if_empty(owner, prop)
        {
            *value = Value::Null;
        }
        Ok(prop.omit != Omit::IfZero || !is_zero(value))
    }
}

#[cfg(test)]
mod tests;

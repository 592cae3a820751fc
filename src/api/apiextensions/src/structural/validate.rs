//! Validates the values of a custom resource against its schema. It accepts the same values and
//! gives the same messages as upstream's OpenAPI validator. No I/O.

use kontiki_api::field::{ErrorKind, FieldPath};
use kontiki_cost::STEP_WORK;
use kontiki_json::{Map, Value};

use super::correlation::{OldItems, is_unchanged};
use super::formats::SchemaFormat;
use super::json_type::JsonType;
use super::node::{AdditionalProperties, StructuralNode};
use super::numbers::is_integer;
use super::scalars::{check_enum, check_number, check_text};
use super::validation_result::ValidationResult;

// `anyOf`, `oneOf`, `allOf` and `not`.
mod alternatives;

impl JsonType {
    /// The type as messages name it.
    pub(super) fn name(self) -> &'static str {
        match self {
            JsonType::Any => "",
            JsonType::Object => "object",
            JsonType::Array => "array",
            JsonType::String => "string",
            JsonType::Integer => "integer",
            JsonType::Number => "number",
            JsonType::Boolean => "boolean",
            JsonType::IntOrString => "integer,string",
        }
    }

    fn has_integers(self) -> bool {
        matches!(self, JsonType::Integer | JsonType::IntOrString)
    }

    /// Whether the value has this type.
    fn accepts(self, value: &Value) -> bool {
        match value {
            Value::Null => false,
            Value::Bool(_) => self == JsonType::Boolean,
            Value::String(_) => matches!(self, JsonType::String | JsonType::IntOrString),
            Value::Array(_) => self == JsonType::Array,
            Value::Object(_) => self == JsonType::Object,
            Value::Number(n) => {
                self == JsonType::Number
                    || (self.has_integers() && (n.is_i64() || n.as_f64().is_some_and(is_integer)))
            }
        }
    }
}

/// The type and the format of a value in messages.
fn type_and_format(value: &Value) -> (&'static str, &'static str) {
    match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::String(_) => ("string", ""),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
        Value::Number(n) if n.is_i64() => ("integer", "int64"),
        Value::Number(_) => ("number", "float64"),
    }
}

fn add_type_error(
    value_path: &FieldPath<'_>,
    wanted: &str,
    found: &str,
    out: &mut ValidationResult,
) {
    out.add_error(ErrorKind::TypeInvalid, value_path, |path| {
        let detail = format!("{path} in body must be of type {wanted}: {found:?}");
        (Some(format!("{found:?}")), detail)
    });
}

/// Validates a value. If `old` is the value before an update, errors in unchanged values are
/// tolerated. Returns whether the value is known to differ from `old`.
pub(super) fn validate(
    node: &StructuralNode,
    value: &Value,
    old: Option<&Value>,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) -> bool {
    let (was_invalid, checkpoint) = (std::mem::take(&mut out.is_invalid), out.checkpoint());
    let mut is_changed = check(node, value, old, value_path, out);
    if out.is_invalid
        && let Some(old) = old
    {
        is_changed = is_changed || !is_unchanged(node, value, old);
        if !is_changed {
            out.is_invalid = false;
            out.roll_back(checkpoint);
        }
    }
    out.is_invalid |= was_invalid;
    is_changed
}

/// The work of reading a value without its children. Each alternative of a schema reads it again.
fn reading_work(value: &Value) -> usize {
    STEP_WORK
        + match value {
            Value::String(text) => text.len(),
            Value::Object(map) => map.len() * STEP_WORK,
            _ => 0,
        }
}

/// Like [`validate`], but keeps the errors of an unchanged value itself. Returns whether the value
/// is known to differ from `old`.
fn check(
    node: &StructuralNode,
    value: &Value,
    old: Option<&Value>,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) -> bool {
    let constraints = node.constraints.as_deref();
    kontiki_cost::charge(reading_work(value) + constraints.map_or(0, |c| c.comparison_work));
    let format = constraints.and_then(|c| c.format.as_ref());
    if node.ty != JsonType::Any || format.is_some() {
        check_type(node, format, value, value_path, out);
    }
    if value.is_null() {
        if let Some(c) = constraints {
            check_enum(c, value, value_path, out);
        }
        return false;
    }
    // Successful checks are counted as upstream does: one for each validator that applies. If no
    // alternative of an `anyOf` or `oneOf` matches, the count decides whose errors are shown.
    out.passed_check_count += 4;
    if let Some(c) = constraints {
        if out.is_invalid_and_needs_no_errors() {
            return false;
        }
        alternatives::check(c, value, value_path, out);
        check_enum(c, value, value_path, out);
    }
    if out.is_invalid_and_needs_no_errors() {
        return false;
    }
    match value {
        Value::String(s) => {
            out.passed_check_count += 1;
            if let Some(c) = constraints {
                check_text(c, s, value_path, out);
            }
        }
        Value::Number(n) => {
            out.passed_check_count += 2;
            check_number(node.ty, constraints, n, value_path, out);
        }
        Value::Array(items) => {
            out.passed_check_count += 2;
            return check_items(node, items, old, value_path, out);
        }
        Value::Object(map) => {
            out.passed_check_count += 1;
            return check_fields(node, map, old, value_path, out);
        }
        _ => {}
    }
    false
}

fn check_type(
    node: &StructuralNode,
    format: Option<&(Box<str>, SchemaFormat)>,
    value: &Value,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    let ty = node.ty;
    let (found, found_format) = type_and_format(value);
    if value.is_null() {
        if ty == JsonType::Any || node.nullable {
            out.passed_check_count += 1;
        } else {
            add_type_error(value_path, ty.name(), found, out);
        }
        return;
    }
    out.passed_check_count += 1;
    if !ty.accepts(value) {
        let is_text = value.is_string() || value.is_array();
        let is_numeric = ty == JsonType::Number || ty.has_integers();
        match format {
            // Upstream names the format as the expected type if the value is neither a string nor
            // an array.
            Some((format, _)) if !is_text => {
                return add_type_error(value_path, format, found_format, out);
            }
            Some(_) if !is_numeric => {}
            _ => return add_type_error(value_path, ty.name(), found, out),
        }
    }
    out.passed_check_count += 1;
}

fn check_count(
    size: usize,
    (min, max): (Option<u64>, Option<u64>),
    noun: &str,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    let size = size as u64;
    if let Some(min) = min.filter(|min| size < *min) {
        out.add_error(ErrorKind::Invalid, value_path, |path| {
            let detail = format!("{path} in body should have at least {min} {noun}");
            (Some(size.to_string()), detail)
        });
    }
    if let Some(max) = max.filter(|max| size > *max) {
        out.add_error(ErrorKind::TooMany, value_path, |_| {
            let items = if max == 1 { "item" } else { "items" };
            let detail = format!("must have at most {max} {items}");
            (Some(size.to_string()), detail)
        });
    }
}

fn check_items(
    node: &StructuralNode,
    items: &[Value],
    old: Option<&Value>,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) -> bool {
    let mut is_changed = false;
    if let Some(item) = node.items.as_deref() {
        let old_items = old.map(|old| OldItems::new(node, old));
        for (i, v) in items.iter().enumerate() {
            let old = old_items.as_ref().and_then(|b| b.find(v));
            is_changed |= validate(item, v, old, &value_path.index(i), out);
            if out.is_invalid_and_needs_no_errors() {
                return false;
            }
        }
    }
    if let Some(c) = node.constraints.as_deref() {
        let limits = (c.items_min, c.items_max);
        check_count(items.len(), limits, "items", value_path, out);
    }
    is_changed
}

fn check_fields(
    node: &StructuralNode,
    map: &Map,
    old: Option<&Value>,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) -> bool {
    let constraints = node.constraints.as_deref();
    if let Some(c) = constraints {
        let limits = (c.properties_min, c.properties_max);
        check_count(map.len(), limits, "properties", value_path, out);
    }
    let mut is_changed = false;
    if !node.properties.is_empty() || matches!(node.additional, AdditionalProperties::Schema(_)) {
        let old = old.and_then(Value::as_object);
        for (name, v) in map {
            let Some(field_schema) = node.field(name) else {
                continue;
            };
            let old_field = old.and_then(|old| old.get(name));
            is_changed |= old.is_some() && old_field.is_none();
            is_changed |= validate(field_schema, v, old_field, &value_path.child(name), out);
            if out.is_invalid_and_needs_no_errors() {
                return false;
            }
        }
    }
    if matches!(node.additional, AdditionalProperties::Forbidden) {
        let is_new = |name: &&String| old.is_none_or(|old| old.get(name.as_str()).is_none());
        for name in map
            .keys()
            .filter(|name| node.property(name).is_none() && is_new(name))
        {
            out.add_error(ErrorKind::Invalid, value_path, |path| {
                let detail = format!("{path}.{name} in body is a forbidden property");
                (Some(format!("{name:?}")), detail)
            });
        }
    }
    for name in constraints.map_or(&[][..], |c| &c.required) {
        if !map.contains_key(name) {
            let value_path = value_path.child(name);
            out.add_error(ErrorKind::Required, &value_path, |_| (None, String::new()));
        }
    }
    is_changed
}

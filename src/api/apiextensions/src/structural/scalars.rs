//! Validates strings, numbers and enums of a custom resource against the schema's constraints. No
//! I/O.

use std::cmp::Ordering;

use kontiki_api::field::{ErrorKind, FieldPath};
use kontiki_json::{Number, Value};

use super::formats::SchemaFormat;
use super::json_type::JsonType;
use super::node::Constraints;
use super::numbers::{format_float_as_go, format_number_as_go, is_integer};
use super::validation_result::ValidationResult;

/// Formats a value for a message.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(s) => format!("{s:?}"),
        Value::Number(n) => format_number_as_go(n),
        other => other.to_string(),
    }
}

/// Checks that a value is one of the enum.
pub(super) fn check_enum(
    constraints: &Constraints,
    v: &Value,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    let is_same = |allowed: &Value| match (allowed, v) {
        // Null never matches.
        (_, Value::Null) => false,
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        (a, b) => a == b,
    };
    if constraints.enum_values.is_empty() || constraints.enum_values.iter().any(is_same) {
        return;
    }
    out.add_error(ErrorKind::NotSupported, value_path, |_| {
        let text = |v: &Value| match v {
            Value::String(s) => format!("{s:?}"),
            other => format!("{:?}", other.to_string()),
        };
        let supported: Vec<String> = constraints.enum_values.iter().map(text).collect();
        let detail = format!("supported values: {}", supported.join(", "));
        (Some(format_value(v)), detail)
    });
}

/// Checks the length, the pattern and the format of a string.
pub(super) fn check_text(
    constraints: &Constraints,
    input: &str,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    let mut refuse = |requirement: &dyn Fn() -> String| {
        out.add_error(ErrorKind::Invalid, value_path, |path| {
            let detail = format!("{path} in body should {}", requirement());
            (Some(format!("{input:?}")), detail)
        });
    };
    // Only the first of these three errors is reported. Lengths are in characters, so the byte
    // length is an upper bound.
    let chars = || input.chars().count() as u64;
    let bytes = input.len() as u64;
    if let Some(max) = constraints
        .length_max
        .filter(|max| bytes > *max && chars() > *max)
    {
        out.add_error(ErrorKind::TooLong, value_path, |_| {
            (None, format!("may not be more than {max} bytes"))
        });
    } else if let Some(min) = constraints.length_min.filter(|min| chars() < *min) {
        refuse(&|| format!("be at least {min} chars long"));
    } else if let Some(pattern) = &constraints.pattern {
        let text = &pattern.text;
        match pattern.is_match(input) {
            Ok(true) => {}
            Ok(false) => refuse(&|| format!("match '{text}'")),
            Err(e) => refuse(&|| format!("match '{text}, but pattern is invalid: {e}'")),
        }
    }
    if let Some((name, SchemaFormat::Text(is_valid))) = &constraints.format {
        out.passed_check_count += 1;
        if !is_valid(input) {
            out.add_error(ErrorKind::TypeInvalid, value_path, |path| {
                let detail = format!("{path} in body must be of type {name}: {input:?}");
                (Some(format!("{input:?}")), detail)
            });
        }
    }
}

/// Checks the range and the format of a number.
pub(super) fn check_number(
    ty: JsonType,
    constraints: Option<&Constraints>,
    n: &Number,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    let format = constraints.and_then(|c| c.format.as_ref());
    let float = n.as_f64().unwrap_or_default();
    let fits = match format.map(|(_, f)| *f) {
        Some(SchemaFormat::Int32) => n.as_i64().is_some_and(|n| i32::try_from(n).is_ok()),
        Some(SchemaFormat::Float) => (float as f32).is_finite(),
        _ => ty != JsonType::Integer || n.is_i64(),
    };
    if !fits {
        out.add_whole_object_error(value_path, |path| {
            let format = match format {
                Some((name, _)) => format!("with format {name}"),
                None => "(default format)".to_owned(),
            };
            let ty = ty.name();
            format!("Checked value must be of type {ty} {format} in {path}")
        });
    }
    let Some(c) = constraints else { return };
    let mut refuse = |relation: &str, limit: f64| {
        out.add_error(ErrorKind::Invalid, value_path, |path| {
            let detail = format!(
                "{path} in body should be {relation} {}",
                format_float_as_go(limit)
            );
            (Some(format_number_as_go(n)), detail)
        });
    };
    if let Some(factor) = c.multiple_of {
        let is_multiple = match n.as_i64() {
            Some(n) if factor >= 1.0 && factor.fract() == 0.0 => n % (factor as i64) == 0,
            _ if factor < 1.0 => is_integer(1.0 / factor * float),
            _ => is_integer(float / factor),
        };
        if !is_multiple {
            refuse("a multiple of", factor);
        }
    }
    let limits = [
        (
            c.minimum,
            c.exclusive_minimum,
            "greater than",
            Ordering::Less,
        ),
        (
            c.maximum,
            c.exclusive_maximum,
            "less than",
            Ordering::Greater,
        ),
    ];
    for (limit, is_excluded, relation, violating_order) in limits {
        let Some(limit) = limit else { continue };
        // A float cannot hold every integer.
        let order = match n.as_i64() {
            Some(n) if limit.fract() == 0.0 => n.cmp(&(limit as i64)),
            _ => float.total_cmp(&limit),
        };
        if is_excluded && (order == violating_order || order.is_eq()) {
            refuse(relation, limit);
        } else if !is_excluded && order == violating_order {
            refuse(&format!("{relation} or equal to"), limit);
        }
    }
}

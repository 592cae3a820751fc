//! Implements CEL's type conversions (`int`, `string`, ...), unary operators and `in`.

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::library::lists;
use crate::opaque::Opaque;
use crate::time;
use crate::value::{CelText, EvaluationResult, Value};

/// Calls a function. Returns `None` if this library does not implement it, so that the next library
/// is tried.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    if let ("@in", [item, container]) = (function, args) {
        return Some(is_in(budget, item, container));
    }
    let [value] = args else {
        return None;
    };
    Some(match function {
        "!_" => match value {
            Value::Bool(b) => Ok(Value::Bool(!b)),
            _ => Err(EvaluationError::no_overload()),
        },
        "-_" => negate(value),
        "size" => match value.size() {
            Some(size) => Ok(Value::Int(size as i64)),
            None => Err(EvaluationError::no_overload()),
        },
        "type" => Ok(Value::Type(value.type_name())),
        "dyn" => Ok(value.clone()),
        "bool" => to_bool(value),
        "int" => to_int(value),
        "uint" => to_uint(value),
        "double" => to_double(value),
        "string" => to_string(value).map(Value::String),
        "bytes" => match value {
            Value::String(text) => Ok(Value::Bytes(text.as_bytes().into())),
            Value::Bytes(_) => Ok(value.clone()),
            _ => Err(EvaluationError::no_overload()),
        },
        _ => return None,
    })
}

fn is_in<'a>(
    budget: &mut CostBudget<'_>,
    item: &Value<'a>,
    container: &Value<'a>,
) -> EvaluationResult<'a> {
    if container.is_list() {
        let items = container.items(budget)?;
        return lists::contains(budget, &items, item).map(Value::Bool);
    }
    match container {
        // `Map` was built by an expression; `Json` is a map or object of a variable.
        Value::Map(_) | Value::Json(_) => {
            let found = item.as_key().and_then(|key| container.get(&key));
            Ok(Value::Bool(found.is_some()))
        }
        _ => Err(EvaluationError::no_overload()),
    }
}

fn negate<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    match value {
        Value::Int(n) => match n.checked_neg() {
            Some(n) => Ok(Value::Int(n)),
            None => Err(EvaluationError::new("integer overflow")),
        },
        Value::Double(f) => Ok(Value::Double(-f)),
        _ => Err(EvaluationError::no_overload()),
    }
}

fn to_bool<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    let text = match value {
        Value::Bool(_) => return Ok(value.clone()),
        Value::String(text) => text,
        _ => return Err(EvaluationError::no_overload()),
    };
    match &**text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
        _ => Err(go_parse_error("ParseBool", text)),
    }
}

fn go_parse_error(function: &str, text: &str) -> EvaluationError {
    let message = format!("strconv.{function}: parsing {text:?}: invalid syntax");
    EvaluationError::new(message)
}

fn to_int<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    let overflow = || EvaluationError::new("integer overflow");
    let number = match value {
        Value::Int(n) => *n,
        Value::Uint(n) => i64::try_from(*n).map_err(|_| overflow())?,
        Value::Double(f) if f.is_finite() && f.abs() < 9_223_372_036_854_775_807.0 => *f as i64,
        Value::Double(_) => return Err(overflow()),
        Value::Duration(nanos) => *nanos,
        Value::Timestamp(at) => {
            let since = at.duration_since(time::UNIX_EPOCH);
            since.as_secs() - i64::from(since.subsec_nanos() < 0)
        }
        Value::String(text) => text.parse().map_err(|_| go_parse_error("ParseInt", text))?,
        _ => return Err(EvaluationError::no_overload()),
    };
    Ok(Value::Int(number))
}

fn to_uint<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    let overflow = || EvaluationError::new("unsigned integer overflow");
    let number = match value {
        Value::Uint(n) => *n,
        Value::Int(n) => u64::try_from(*n).map_err(|_| overflow())?,
        Value::Double(f) if *f >= 0.0 && *f < 18_446_744_073_709_551_615.0 => *f as u64,
        Value::Double(_) => return Err(overflow()),
        Value::String(text) if text.starts_with('+') => Err(go_parse_error("ParseUint", text))?,
        Value::String(text) => text
            .parse()
            .map_err(|_| go_parse_error("ParseUint", text))?,
        _ => return Err(EvaluationError::no_overload()),
    };
    Ok(Value::Uint(number))
}

fn to_double<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    let number = match value {
        Value::Double(f) => *f,
        Value::Int(n) => *n as f64,
        Value::Uint(n) => *n as f64,
        Value::String(text) => text
            .parse()
            .map_err(|_| go_parse_error("ParseFloat", text))?,
        _ => return Err(EvaluationError::no_overload()),
    };
    Ok(Value::Double(number))
}

/// Implements `string(value)`.
pub(super) fn to_string<'a>(value: &Value<'a>) -> Result<CelText<'a>, EvaluationError> {
    let text = match value {
        Value::String(text) | Value::Type(text) => return Ok(text.clone()),
        Value::Bool(b) => b.to_string(),
        Value::Int(n) => n.to_string(),
        Value::Uint(n) => n.to_string(),
        Value::Double(f) => format_double(*f),
        Value::Duration(nanos) => time::format_duration(*nanos),
        Value::Timestamp(at) => format!("{at}Z"),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(_) => {
                let message = "invalid UTF-8 in bytes, cannot convert to string";
                return Err(EvaluationError::new(message));
            }
        },
        Value::Opaque(opaque) => match &**opaque {
            Opaque::Ip(ip) => ip.to_string(),
            Opaque::Cidr(cidr) => cidr.to_string(),
            _ => return Err(EvaluationError::no_overload()),
        },
        _ => return Err(EvaluationError::no_overload()),
    };
    Ok(CelText::Shared(text.into()))
}

/// A number as Go's `%g` prints it.
fn format_double(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.abs());
    }
    format!("{number}")
}

#[cfg(test)]
mod tests {
    use super::format_double;

    #[test]
    fn doubles_are_printed_as_by_go() {
        for (number, text) in [
            (1.5, "1.5"),
            (2.0, "2"),
            (123_456_789.0, "1.23456789e+08"),
            (100_000.0, "100000"),
            (0.00001, "1e-05"),
            (-0.25, "-0.25"),
        ] {
            assert_eq!(format_double(number), text);
        }
    }
}

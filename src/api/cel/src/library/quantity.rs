//! Implements Kubernetes' CEL quantity library (`quantity`, `isQuantity`, `add`, `isLessThan`,
//! ...).

use kontiki_api::Quantity;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::opaque::Opaque;
use crate::value::{EvaluationResult, Value};

/// Calls a function of this library; `None` if it has no overload for this name and these
/// arguments.
pub(super) fn call<'a>(
    _: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    match (function, args) {
        ("isQuantity", [Value::String(text)]) => {
            return Some(Ok(Value::Bool(text.parse::<Quantity>().is_ok())));
        }
        ("quantity", [Value::String(text)]) => {
            let parsed = text.parse().map(quantity_value);
            return Some(parsed.map_err(|e: kontiki_api::quantity::ParseError| {
                EvaluationError::new(e.to_string())
            }));
        }
        _ => {}
    }
    let [Value::Opaque(first), rest @ ..] = args else {
        return None;
    };
    let Opaque::Quantity(quantity) = **first else {
        return None;
    };
    let other = match rest {
        [] => None,
        [Value::Int(n)] => Some(Quantity::from_units(*n)),
        [Value::Opaque(other)] => match **other {
            Opaque::Quantity(other) => Some(other),
            _ => return None,
        },
        _ => return None,
    };
    // Parsing turns each larger amount into the largest integer.
    let is_integer =
        quantity.is_integer() && quantity.to_int_rounded_up().saturating_abs() < i64::MAX;
    Some(Ok(match (function, other) {
        ("sign", None) => {
            Value::Int(i64::from(!quantity.is_zero()) - 2 * i64::from(quantity.is_negative()))
        }
        ("isInteger", None) => Value::Bool(is_integer),
        ("asInteger", None) if is_integer => Value::Int(quantity.to_int_rounded_up()),
        ("asInteger", None) => {
            let message = "cannot convert value to integer";
            return Some(Err(EvaluationError::new(message)));
        }
        ("asApproximateFloat", None) => Value::Double(quantity.ratio(Quantity::from_units(1))),
        ("isGreaterThan", Some(other)) => Value::Bool(quantity > other),
        ("isLessThan", Some(other)) => Value::Bool(quantity < other),
        ("compareTo", Some(other)) => Value::Int(quantity.cmp(&other) as i64),
        ("add", Some(other)) => quantity_value(quantity + other),
        ("sub", Some(other)) => quantity_value(quantity - other),
        _ => return None,
    }))
}

fn quantity_value<'a>(quantity: Quantity) -> Value<'a> {
    Value::opaque(Opaque::Quantity(quantity))
}

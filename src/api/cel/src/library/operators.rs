//! Implements CEL's binary operators: arithmetic, comparison and indexing.

use std::rc::Rc;

use jiff::SignedDuration;
use jiff::civil::DateTime;

use crate::budget::CostBudget;
use crate::compare::{item_identity, order};
use crate::cost;
use crate::error::EvaluationError;
use crate::library::optional;
use crate::types::ListKind;
use crate::value::{EvaluationResult, Value};

/// The result of a binary operator; `None` if `function` is not one.
pub(crate) fn call_binary_operator<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    a: &Value<'a>,
    b: &Value<'a>,
) -> Option<EvaluationResult<'a>> {
    Some(match function {
        "_+_" => add(budget, a, b),
        "_-_" => subtract(budget, a, b),
        "_*_" => calculate(budget, a, b, &MULTIPLY),
        "_/_" => calculate(budget, a, b, &DIVIDE),
        "_%_" => calculate(budget, a, b, &MODULO),
        "_<_" | "_<=_" | "_>_" | "_>=_" => compare(budget, function, a, b),
        "_[_]" => index(budget, a, b),
        "_[?_]" => (budget.charge_cost(1)).and_then(|()| optional::index(a, b)),
        _ => return None,
    })
}

/// An operator on numbers.
struct Arithmetic {
    int: fn(i64, i64) -> Option<i64>,
    uint: fn(u64, u64) -> Option<u64>,
    double: Option<fn(f64, f64) -> f64>,
    /// The error message for a zero divisor; empty if the operator does not divide.
    zero_divisor_message: &'static str,
}

const ADD: Arithmetic = Arithmetic {
    int: i64::checked_add,
    uint: u64::checked_add,
    double: Some(|a, b| a + b),
    zero_divisor_message: "",
};
const SUBTRACT: Arithmetic = Arithmetic {
    int: i64::checked_sub,
    uint: u64::checked_sub,
    double: Some(|a, b| a - b),
    zero_divisor_message: "",
};
const MULTIPLY: Arithmetic = Arithmetic {
    int: i64::checked_mul,
    uint: u64::checked_mul,
    double: Some(|a, b| a * b),
    zero_divisor_message: "",
};
const DIVIDE: Arithmetic = Arithmetic {
    int: i64::checked_div,
    uint: u64::checked_div,
    double: Some(|a, b| a / b),
    zero_divisor_message: "division by zero",
};
const MODULO: Arithmetic = Arithmetic {
    int: i64::checked_rem,
    uint: u64::checked_rem,
    double: None,
    zero_divisor_message: "modulus by zero",
};

fn overflow(kind: &str) -> EvaluationError {
    EvaluationError::new(format!("{kind} overflow"))
}

fn calculate<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
    operator: &Arithmetic,
) -> EvaluationResult<'a> {
    budget.charge_cost(1)?;
    let is_division = !operator.zero_divisor_message.is_empty();
    match (a, b) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) if is_division => {
            Err(EvaluationError::new(operator.zero_divisor_message))
        }
        (Value::Int(a), Value::Int(b)) => {
            let result = (operator.int)(*a, *b).map(Value::Int);
            result.ok_or_else(|| overflow("integer"))
        }
        (Value::Uint(a), Value::Uint(b)) => {
            let result = (operator.uint)(*a, *b).map(Value::Uint);
            result.ok_or_else(|| overflow("unsigned integer"))
        }
        (Value::Double(a), Value::Double(b)) => match operator.double {
            Some(double) => Ok(Value::Double(double(*a, *b))),
            None => Err(EvaluationError::no_overload()),
        },
        _ => Err(EvaluationError::no_overload()),
    }
}

fn add_to_timestamp<'a>(at: DateTime, nanos: Option<i64>) -> EvaluationResult<'a> {
    let shifted = nanos.and_then(|n| at.checked_add(SignedDuration::from_nanos(n)).ok());
    shifted
        .map(Value::Timestamp)
        .ok_or_else(|| overflow("timestamp"))
}

fn duration_or_overflow<'a>(nanos: Option<i64>) -> EvaluationResult<'a> {
    let duration = nanos.map(Value::Duration);
    duration.ok_or_else(|| overflow("duration"))
}

fn subtract<'a>(budget: &mut CostBudget<'_>, a: &Value<'a>, b: &Value<'a>) -> EvaluationResult<'a> {
    let difference = match (a, b) {
        (Value::Duration(a), Value::Duration(b)) => duration_or_overflow(a.checked_sub(*b)),
        (Value::Timestamp(a), Value::Duration(b)) => add_to_timestamp(*a, b.checked_neg()),
        (Value::Timestamp(a), Value::Timestamp(b)) => {
            duration_or_overflow(i64::try_from(a.duration_since(*b).as_nanos()).ok())
        }
        _ => return calculate(budget, a, b, &SUBTRACT),
    };
    budget.charge_cost(1)?;
    difference
}

fn add<'a>(budget: &mut CostBudget<'_>, a: &Value<'a>, b: &Value<'a>) -> EvaluationResult<'a> {
    match (a, b) {
        (Value::String(x), Value::String(y)) => {
            let size = a.size().unwrap_or(0) + b.size().unwrap_or(0);
            budget.charge_cost(cost::scaled(
                size as u64,
                cost::STRING_TRAVERSAL_COST_FACTOR,
            ))?;
            budget.charge_byte_allocation(x.len() + y.len())?;
            Ok(Value::text([&**x, &**y].concat()))
        }
        (Value::Bytes(x), Value::Bytes(y)) => {
            let size = (x.len() + y.len()) as u64;
            budget.charge_cost(cost::scaled(size, cost::STRING_TRAVERSAL_COST_FACTOR))?;
            budget.charge_byte_allocation(x.len() + y.len())?;
            Ok(Value::Bytes([&**x, &**y].concat().into()))
        }
        (Value::Duration(a), Value::Duration(b)) => {
            budget.charge_cost(1)?;
            duration_or_overflow(a.checked_add(*b))
        }
        (Value::Timestamp(at), Value::Duration(by))
        | (Value::Duration(by), Value::Timestamp(at)) => {
            budget.charge_cost(1)?;
            add_to_timestamp(*at, Some(*by))
        }
        _ if a.is_list() && b.is_list() => {
            budget.charge_cost(1)?;
            budget.charge_item_allocation(a.size().unwrap_or(0) + b.size().unwrap_or(0))?;
            add_lists(budget, a, b)
        }
        _ => calculate(budget, a, b, &ADD),
    }
}

/// Concatenates lists. Lists of type `set` or `map` are merged: an item of the second list replaces
/// the matching item of the first.
fn add_lists<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
) -> EvaluationResult<'a> {
    let mut items = a.items(budget)?;
    let kind = a.list_kind();
    if *kind == ListKind::Atomic {
        items.extend(b.items(budget)?);
        return Ok(Value::List(Rc::new(items)));
    }
    let mut positions = std::collections::BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        positions.insert(item_identity(budget, item, kind)?, index);
    }
    for item in b.items(budget)? {
        let identity = item_identity(budget, &item, kind)?;
        match positions.get(&identity) {
            Some(position) => items[*position] = item,
            None => {
                positions.insert(identity, items.len());
                items.push(item);
            }
        }
    }
    Ok(Value::List(Rc::new(items)))
}

fn compare<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    a: &Value<'a>,
    b: &Value<'a>,
) -> EvaluationResult<'a> {
    budget.charge_cost(cost::comparison(a, b))?;
    let is_nan = |v: &Value<'_>| matches!(v, Value::Double(f) if f.is_nan());
    let Some(order) = order(a, b) else {
        return if is_nan(a) || is_nan(b) {
            Err(EvaluationError::new("NaN values cannot be ordered"))
        } else {
            Err(EvaluationError::no_overload())
        };
    };
    Ok(Value::Bool(match function {
        "_<_" => order.is_lt(),
        "_<=_" => order.is_le(),
        "_>_" => order.is_gt(),
        _ => order.is_ge(),
    }))
}

fn index<'a>(
    budget: &mut CostBudget<'_>,
    container: &Value<'a>,
    subscript: &Value<'a>,
) -> EvaluationResult<'a> {
    budget.charge_cost(1)?;
    if let Value::Optional(_) = container {
        return optional::index(container, subscript);
    }
    if container.is_list() {
        let Some(index) = optional::list_index(subscript) else {
            return Err(EvaluationError::no_overload());
        };
        let item = usize::try_from(index).ok().and_then(|i| container.item(i));
        return item.unwrap_or_else(|| {
            let message = format!("index out of bounds: {index}");
            Err(EvaluationError::new(message))
        });
    }
    let key = subscript
        .as_key()
        .ok_or_else(EvaluationError::no_overload)?;
    if !container.is_map() {
        return Err(EvaluationError::no_overload());
    }
    container.get(&key).unwrap_or_else(|| {
        let name = match subscript {
            Value::String(text) => (**text).to_owned(),
            other => other.to_json().unwrap_or_default().to_string(),
        };
        Err(EvaluationError::no_such_key(&name))
    })
}

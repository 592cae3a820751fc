//! Implements CEL's optional values: `a.?b`, `a[?b]`, `optional.of`, `hasValue`, ...

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::value::{EvaluationResult, MapKey, Value};

/// Calls a function of optional values; `None` if there is none with this name and these arguments.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    Some(Ok(match (function, args) {
        ("optional.none", []) => Value::Optional(None),
        ("optional.of", [value]) => Value::some(value.clone()),
        ("optional.ofNonZeroValue", [value]) if is_zero(value) => Value::Optional(None),
        ("optional.ofNonZeroValue", [value]) => Value::some(value.clone()),
        ("hasValue", [Value::Optional(value)]) => Value::Bool(value.is_some()),
        ("value", [Value::Optional(Some(value))]) => (**value).clone(),
        ("value", [Value::Optional(None)]) => {
            return Some(Err(EvaluationError::new("optional.none() dereference")));
        }
        ("first" | "last", [list]) if list.is_list() => {
            let last = list.size().unwrap_or(0).saturating_sub(1);
            let index = if function == "first" { 0 } else { last };
            match list.item(index) {
                Some(item) => return Some(item.map(Value::some)),
                None => Value::Optional(None),
            }
        }
        ("optional.unwrap" | "unwrapOpt", [list]) => match list.items(budget) {
            Ok(items) => {
                if let Err(error) = budget.charge_item_allocation(items.len()) {
                    return Some(Err(error));
                }
                Value::list(items.iter().filter_map(inner_value).collect())
            }
            Err(error) => return Some(Err(error)),
        },
        _ => return None,
    }))
}

fn inner_value<'a>(value: &Value<'a>) -> Option<Value<'a>> {
    match value {
        Value::Optional(inner) => inner.as_ref().map(|v| (**v).clone()),
        other => Some(other.clone()),
    }
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(b) => !b,
        Value::Int(n) | Value::Duration(n) => *n == 0,
        Value::Uint(n) => *n == 0,
        Value::Double(f) => *f == 0.0,
        Value::Timestamp(at) => *at == jiff::civil::date(1, 1, 1).at(0, 0, 0, 0),
        Value::Message(message) => message.fields.is_empty(),
        other => other.size() == Some(0),
    }
}

/// `operand.?field`
pub(crate) fn select<'a>(operand: &Value<'a>, key: &MapKey<'a>) -> EvaluationResult<'a> {
    let found = match operand {
        Value::Optional(None) => None,
        Value::Optional(Some(inner)) => return select(inner, key),
        _ if operand.is_list() => return Err(EvaluationError::no_overload()),
        // Null and scalars have no fields.
        _ => operand.get(key),
    };
    Ok(match found {
        Some(value) => Value::some(value?),
        None => Value::Optional(None),
    })
}

/// `container[?subscript]`
pub(crate) fn index<'a>(container: &Value<'a>, subscript: &Value<'a>) -> EvaluationResult<'a> {
    if let Value::Optional(inner) = container {
        return match inner {
            None => Ok(Value::Optional(None)),
            Some(inner) => index(inner, subscript),
        };
    }
    if !container.is_list() {
        let key = subscript
            .as_key()
            .ok_or_else(EvaluationError::no_overload)?;
        return select(container, &key);
    }
    let position = list_index(subscript).and_then(|i| usize::try_from(i).ok());
    Ok(match position.and_then(|i| container.item(i)) {
        Some(item) => Value::some(item?),
        None => Value::Optional(None),
    })
}

/// The value as a list index, if it can be converted to one.
pub(crate) fn list_index(subscript: &Value<'_>) -> Option<i64> {
    match subscript.as_key()? {
        MapKey::Number(index) => i64::try_from(index).ok(),
        _ => None,
    }
}

//! Equality and ordering of CEL values, including Kubernetes' rules for lists of type `set` and
//! `map`. Comparisons charge their work to the evaluation's [`CostBudget`], which also limits the
//! nesting depth. A declared object is JSON whose fields have types from a schema.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::types::ListKind;
use crate::value::{JsonValue, Value};

/// Whether two values are equal. Values of different types are unequal, except that numbers are
/// compared across types.
pub(crate) fn equal<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
) -> Result<bool, EvaluationError> {
    budget.with_deeper_nesting(|budget| equal_contents(budget, a, b))
}

fn equal_contents<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
) -> Result<bool, EvaluationError> {
    budget.charge_bytes_read(a.text_len().min(b.text_len()))?;
    Ok(match (a, b) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (Value::String(a), Value::String(b)) | (Value::Type(a), Value::Type(b)) => **a == **b,
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Duration(a), Value::Duration(b)) => a == b,
        (Value::Timestamp(a), Value::Timestamp(b)) => a == b,
        (Value::Opaque(a), Value::Opaque(b)) => a == b,
        (Value::Optional(a), Value::Optional(b)) => match (a, b) {
            (None, None) => true,
            (Some(a), Some(b)) => equal(budget, a, b)?,
            _ => false,
        },
        (Value::Message(a), Value::Message(b)) => {
            a.name == b.name && equal_fields(budget, &a.fields, &b.fields)?
        }
        (Value::Json(a), Value::Json(b)) if std::ptr::eq(a.json, b.json) => true,
        (Value::Json(a), Value::Json(b)) if a.as_declared_object().is_some() => {
            equal_objects(budget, *a, *b)?
        }
        (Value::Int(_) | Value::Uint(_) | Value::Double(_), _) => {
            order_numbers(a, b) == Some(Ordering::Equal)
        }
        _ if a.is_list() && b.is_list() => equal_lists(budget, a, b)?,
        _ if a.is_map() && b.is_map() => equal_maps(budget, a, b)?,
        _ => false,
    })
}

fn equal_fields<'a>(
    budget: &mut CostBudget<'_>,
    a: &BTreeMap<&'a str, Value<'a>>,
    b: &BTreeMap<&'a str, Value<'a>>,
) -> Result<bool, EvaluationError> {
    if !a.keys().eq(b.keys()) {
        return Ok(false);
    }
    for (a, b) in a.values().zip(b.values()) {
        if !equal(budget, a, b)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn equal_lists<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
) -> Result<bool, EvaluationError> {
    if a.size() != b.size() {
        return Ok(false);
    }
    let kind = match a.list_kind() {
        ListKind::Atomic => b.list_kind(),
        kind => kind,
    };
    if *kind != ListKind::Atomic {
        let items_of_a = items_by_identity(budget, a, kind)?;
        let items_of_b = items_by_identity(budget, b, kind)?;
        // A literal may repeat an item.
        if items_of_a.len() != items_of_b.len() {
            return Ok(false);
        }
        for (identity, item) in items_of_b {
            match items_of_a.get(&identity) {
                Some(counterpart) if equal(budget, counterpart, &item)? => {}
                _ => return Ok(false),
            }
        }
        return Ok(true);
    }
    for index in 0..a.size().unwrap_or(0) {
        let (Some(a), Some(b)) = (a.item(index), b.item(index)) else {
            return Ok(false);
        };
        if !equal(budget, &a?, &b?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn items_by_identity<'a>(
    budget: &mut CostBudget<'_>,
    list: &Value<'a>,
    kind: &ListKind,
) -> Result<BTreeMap<String, Value<'a>>, EvaluationError> {
    let items = list.items(budget)?.into_iter();
    items
        .map(|item| Ok((item_identity(budget, &item, kind)?, item)))
        .collect()
}

/// The identity of an item in a list of type `set` or `map`: its value or its keys.
pub(crate) fn item_identity(
    budget: &mut CostBudget<'_>,
    item: &Value<'_>,
    kind: &ListKind,
) -> Result<String, EvaluationError> {
    let ListKind::Map(keys) = kind else {
        return Ok(item
            .to_json_with_budget(budget)?
            .unwrap_or_default()
            .to_string());
    };
    let converted;
    let json = match item {
        Value::Json(JsonValue { json, .. }) => Some(*json),
        item => {
            converted = item.to_json_with_budget(budget)?;
            converted.as_ref()
        }
    };
    let mut identity = String::new();
    for (index, key) in keys.iter().enumerate() {
        if index > 0 {
            identity.push(',');
        }
        let value = json.and_then(|json| json.get(key));
        let value = value.unwrap_or(&kontiki_json::Value::Null);
        budget.charge_json_read(value)?;
        identity.push_str(&value.to_string());
    }
    Ok(identity)
}

/// Compares objects with declared fields. Undeclared fields are compared as JSON, if both objects
/// have them.
fn equal_objects<'a>(
    budget: &mut CostBudget<'_>,
    a: JsonValue<'a>,
    b: JsonValue<'a>,
) -> Result<bool, EvaluationError> {
    let (Some((object, fields)), Some(others)) = (a.as_declared_object(), b.json.as_object())
    else {
        return Ok(false);
    };
    if fields.len() != others.len() {
        return Ok(false);
    }
    for (key, value) in fields {
        budget.charge_work(1)?;
        let other = others.get(key);
        let same = match object.field_by_json_key(key) {
            None => {
                budget.charge_json_read(value)?;
                other.is_none_or(|other| value == other)
            }
            Some(_) if value.is_null() => other.is_none_or(kontiki_json::Value::is_null),
            Some(field) => match other.filter(|other| !other.is_null()) {
                None => false,
                Some(other) => equal(
                    budget,
                    &Value::from_json(value, &field.declaration)?,
                    &Value::from_json(other, &field.declaration)?,
                )?,
            },
        };
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

fn equal_maps<'a>(
    budget: &mut CostBudget<'_>,
    a: &Value<'a>,
    b: &Value<'a>,
) -> Result<bool, EvaluationError> {
    if a.size() != b.size() {
        return Ok(false);
    }
    for key in a.keys(budget)? {
        budget.charge_bytes_read(key.text_len())?;
        let same = match (a.get(&key), b.get(&key)) {
            (Some(a), Some(b)) => equal(budget, &a?, &b?)?,
            _ => false,
        };
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

fn order_numbers(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    let integer = |v: &Value<'_>| match v {
        Value::Int(n) => Some(i128::from(*n)),
        Value::Uint(n) => Some(i128::from(*n)),
        _ => None,
    };
    match (a, b) {
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Double(a), _) => order_double(*a, integer(b)?),
        (_, Value::Double(b)) => order_double(*b, integer(a)?).map(Ordering::reverse),
        _ => Some(integer(a)?.cmp(&integer(b)?)),
    }
}

fn order_double(a: f64, b: i128) -> Option<Ordering> {
    if a.is_nan() {
        return None;
    }
    if a.abs() > 1e20 {
        return a.partial_cmp(&0.0);
    }
    let floor_order = (a.floor() as i128).cmp(&b);
    Some(floor_order.then(if a.fract() == 0.0 {
        Ordering::Equal
    } else {
        Ordering::Greater
    }))
}

/// The order of two values; `None` if they are not comparable.
pub(crate) fn order(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    Some(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => (**a).cmp(&**b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        _ => return order_numbers(a, b),
    })
}

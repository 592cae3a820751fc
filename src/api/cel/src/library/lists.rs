//! Implements the CEL list and set functions of cel-go and Kubernetes (`sum`, `isSorted`, `slice`,
//! `sets.contains`, ...).

use std::cmp::Ordering;

use crate::budget::CostBudget;
use crate::compare::{equal, order};
use crate::error::EvaluationError;
use crate::library::operators;
use crate::value::{EvaluationResult, Value};

/// The functions whose first argument is a list.
const FUNCTIONS: [&str; 15] = [
    "isSorted",
    "sum",
    "max",
    "min",
    "indexOf",
    "lastIndexOf",
    "slice",
    "flatten",
    "reverse",
    "distinct",
    "sort",
    "@sortByAssociatedKeys",
    "sets.contains",
    "sets.equivalent",
    "sets.intersects",
];

/// Calls a list or set function; `None` if this module has no overload for the name and the
/// arguments.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    if let ("lists.range", [Value::Int(count)]) = (function, args) {
        return Some(range(budget, *count));
    }
    let [list, rest @ ..] = args else {
        return None;
    };
    if !list.is_list() || !FUNCTIONS.contains(&function) {
        return None;
    }
    let built_items = match function {
        "slice" | "flatten" | "reverse" | "distinct" | "sort" | "@sortByAssociatedKeys" => {
            list.size().unwrap_or(0)
        }
        _ => 0,
    };
    let items = match budget
        .charge_item_allocation(built_items)
        .and_then(|()| list.items(budget))
    {
        Ok(items) => items,
        Err(error) => return Some(Err(error)),
    };
    Some(match (function, rest) {
        ("isSorted", []) => is_sorted(&items),
        ("sum", []) => sum(budget, items),
        ("max" | "min", []) => min_or_max(function, items),
        ("indexOf", [item]) => position(budget, items.iter().enumerate(), item),
        ("lastIndexOf", [item]) => position(budget, items.iter().enumerate().rev(), item),
        ("slice", [Value::Int(start), Value::Int(end)]) => slice(&items, *start, *end),
        ("flatten", []) => flatten(budget, items, 1),
        ("flatten", [Value::Int(depth)]) => flatten(budget, items, *depth),
        ("reverse", []) => Ok(Value::list(items.into_iter().rev().collect())),
        ("distinct", []) => distinct(budget, items),
        ("sort", []) => sort(
            budget,
            items.iter().cloned().zip(items.iter().cloned()).collect(),
        ),
        ("@sortByAssociatedKeys", [keys]) => match keys.items(budget) {
            Ok(keys) => sort(budget, keys.into_iter().zip(items).collect()),
            Err(error) => Err(error),
        },
        ("sets.contains", [other]) => contains_all(budget, &items, other).map(Value::Bool),
        ("sets.equivalent", [other]) => equivalent(budget, &items, list, other),
        ("sets.intersects", [other]) => intersects(budget, &items, other),
        _ => return None,
    })
}

fn range<'a>(budget: &mut CostBudget<'_>, count: i64) -> EvaluationResult<'a> {
    budget.charge_item_allocation(usize::try_from(count).unwrap_or(0))?;
    Ok(Value::list((0..count).map(Value::Int).collect()))
}

/// Whether a list has an item.
pub(super) fn contains<'a>(
    budget: &mut CostBudget<'_>,
    items: &[Value<'a>],
    wanted: &Value<'a>,
) -> Result<bool, EvaluationError> {
    for item in items {
        if equal(budget, item, wanted)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_sorted<'a>(items: &[Value<'a>]) -> EvaluationResult<'a> {
    for pair in items.windows(2) {
        match order(&pair[0], &pair[1]) {
            Some(Ordering::Greater) => return Ok(Value::Bool(false)),
            Some(_) => {}
            None => return Err(EvaluationError::no_overload()),
        }
    }
    Ok(Value::Bool(true))
}

fn sum<'a>(budget: &mut CostBudget<'_>, items: Vec<Value<'a>>) -> EvaluationResult<'a> {
    let mut items = items.into_iter();
    let Some(mut sum) = items.next() else {
        return Ok(Value::Int(0));
    };
    for item in items {
        let next = operators::call_binary_operator(budget, "_+_", &sum, &item);
        sum = next.unwrap_or_else(|| Err(EvaluationError::no_overload()))?;
    }
    Ok(sum)
}

fn min_or_max<'a>(function: &str, items: Vec<Value<'a>>) -> EvaluationResult<'a> {
    let replaces = if function == "max" {
        Ordering::Less
    } else {
        Ordering::Greater
    };
    let mut items = items.into_iter();
    let Some(mut found) = items.next() else {
        let message = format!("{function} called on empty list");
        return Err(EvaluationError::new(message));
    };
    for item in items {
        match order(&found, &item) {
            Some(order) if order == replaces => found = item,
            Some(_) => {}
            None => return Err(EvaluationError::no_overload()),
        }
    }
    Ok(found)
}

fn position<'i, 'a: 'i>(
    budget: &mut CostBudget<'_>,
    items: impl Iterator<Item = (usize, &'i Value<'a>)>,
    wanted: &Value<'a>,
) -> EvaluationResult<'a> {
    for (index, item) in items {
        if equal(budget, item, wanted)? {
            return Ok(Value::Int(index as i64));
        }
    }
    Ok(Value::Int(-1))
}

fn slice<'a>(items: &[Value<'a>], start: i64, end: i64) -> EvaluationResult<'a> {
    let problem = if start < 0 || end < 0 {
        format!("cannot slice({start}, {end}), negative indexes not supported")
    } else if start > end {
        format!("cannot slice({start}, {end}), start index must be less than or equal to end index")
    } else if end as usize > items.len() {
        format!(
            "cannot slice({start}, {end}), list is length {}",
            items.len()
        )
    } else {
        return Ok(Value::list(items[start as usize..end as usize].to_vec()));
    };
    Err(EvaluationError::new(problem))
}

fn flatten<'a>(
    budget: &mut CostBudget<'_>,
    items: Vec<Value<'a>>,
    depth: i64,
) -> EvaluationResult<'a> {
    if depth < 0 {
        return Err(EvaluationError::new("level must be non-negative"));
    }
    let mut flat = items;
    for _ in 0..depth {
        if !flat.iter().any(Value::is_list) {
            break;
        }
        let mut next = Vec::with_capacity(flat.len());
        for item in flat {
            if item.is_list() {
                budget.charge_item_allocation(item.size().unwrap_or(0))?;
                next.extend(item.items(budget)?);
            } else {
                budget.charge_item_allocation(1)?;
                next.push(item);
            }
        }
        flat = next;
    }
    Ok(Value::list(flat))
}

fn distinct<'a>(budget: &mut CostBudget<'_>, items: Vec<Value<'a>>) -> EvaluationResult<'a> {
    let mut found: Vec<Value<'a>> = Vec::new();
    for item in items {
        if !contains(budget, &found, &item)? {
            found.push(item);
        }
    }
    Ok(Value::list(found))
}

/// Sorts (key, value) pairs by key, and returns the values.
fn sort<'a>(
    budget: &mut CostBudget<'_>,
    mut items: Vec<(Value<'a>, Value<'a>)>,
) -> EvaluationResult<'a> {
    // Charges for about log2(n) comparisons per item.
    let rounds = items.len().checked_ilog2().unwrap_or(0) as usize + 1;
    for (key, _) in &items {
        budget.charge_work(rounds)?;
        budget.charge_bytes_read(key.text_len().saturating_mul(rounds))?;
    }
    let is_ordered = |pair: &[(Value, Value)]| order(&pair[0].0, &pair[1].0).is_some();
    if !items.windows(2).all(is_ordered) {
        let message = "list elements must have the same type";
        return Err(EvaluationError::new(message));
    }
    items.sort_by(|(a, _), (b, _)| order(a, b).unwrap_or(Ordering::Equal));
    Ok(Value::list(
        items.into_iter().map(|(_, item)| item).collect(),
    ))
}

fn contains_all<'a>(
    budget: &mut CostBudget<'_>,
    items: &[Value<'a>],
    wanted: &Value<'a>,
) -> Result<bool, EvaluationError> {
    for item in wanted.items(budget)? {
        if !contains(budget, items, &item)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn equivalent<'a>(
    budget: &mut CostBudget<'_>,
    items: &[Value<'a>],
    list: &Value<'a>,
    other: &Value<'a>,
) -> EvaluationResult<'a> {
    let others = other.items(budget)?;
    let both = contains_all(budget, items, other)? && contains_all(budget, &others, list)?;
    Ok(Value::Bool(both))
}

fn intersects<'a>(
    budget: &mut CostBudget<'_>,
    items: &[Value<'a>],
    other: &Value<'a>,
) -> EvaluationResult<'a> {
    for item in other.items(budget)? {
        if contains(budget, items, &item)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

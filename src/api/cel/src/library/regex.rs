//! Implements CEL's regular expression functions: `matches`, `find` and `findAll`.

use kontiki_api::pattern::Matcher;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::value::{EvaluationResult, Value};

/// Calls one of these functions. `None` if the name or the types of the first two arguments do not
/// belong to this library.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    if !matches!(function, "matches" | "find" | "findAll") {
        return None;
    }
    let [Value::String(text), Value::String(pattern), rest @ ..] = args else {
        return None;
    };
    Some(find(budget, function, text, pattern, rest))
}

fn find<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    text: &str,
    pattern: &str,
    rest: &[Value<'a>],
) -> EvaluationResult<'a> {
    let pattern = budget.compile_pattern(pattern)?;
    match (function, rest) {
        ("matches", []) => Ok(Value::Bool(pattern.is_match(text))),
        ("find", []) => {
            let mut first = "";
            pattern.for_each_match(text, 1, |part| {
                first = part;
                Ok::<_, EvaluationError>(())
            })?;
            Ok(Value::text(first))
        }
        ("findAll", []) => find_all(budget, &pattern, text, usize::MAX),
        ("findAll", [Value::Int(count)]) => {
            let count = usize::try_from(*count).unwrap_or(usize::MAX);
            find_all(budget, &pattern, text, count)
        }
        _ => Err(EvaluationError::no_overload()),
    }
}

fn find_all<'a>(
    budget: &mut CostBudget<'_>,
    pattern: &Matcher,
    text: &str,
    count: usize,
) -> EvaluationResult<'a> {
    let mut found = Vec::new();
    pattern.for_each_match(text, count, |part| {
        budget.charge_item_allocation(1)?;
        budget.charge_byte_allocation(part.len())?;
        found.push(Value::text(part));
        Ok::<_, EvaluationError>(())
    })?;
    Ok(Value::list(found))
}

//! Implements CEL's string functions (`substring`, `indexOf`, `replace`, `split`, `join`, ...).

use std::rc::Rc;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::value::{CelText, EvaluationResult, Value};

/// Calls a string function; `None` if this library has no such function for these argument types.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    if let ("join", [list, rest @ ..]) = (function, args) {
        return Some(join(budget, list, rest));
    }
    let [Value::String(text), rest @ ..] = args else {
        return None;
    };
    Some(match (function, rest) {
        ("contains", [Value::String(other)]) => Ok(Value::Bool(text.contains(&**other))),
        ("startsWith", [Value::String(other)]) => Ok(Value::Bool(text.starts_with(&**other))),
        ("endsWith", [Value::String(other)]) => Ok(Value::Bool(text.ends_with(&**other))),
        ("lowerAscii", []) => Ok(Value::text(text.to_ascii_lowercase())),
        ("upperAscii", []) => Ok(Value::text(text.to_ascii_uppercase())),
        ("trim", []) => Ok(Value::text(text.trim())),
        ("charAt", [Value::Int(at)]) => char_at(text, *at),
        ("substring", [Value::Int(start)]) => {
            let length = text.chars().count() as i64;
            if *start > length {
                return Some(out_of_range(*start));
            }
            substring(text, *start, length)
        }
        ("substring", [Value::Int(start), Value::Int(end)]) => substring(text, *start, *end),
        ("indexOf", [Value::String(other)]) => index_of(text, other, 0),
        ("indexOf", [Value::String(other), Value::Int(from)]) => index_of(text, other, *from),
        ("lastIndexOf", [Value::String(other)]) => {
            let from = text.chars().count() as i64 - other.chars().count() as i64;
            if from < 0 {
                return Some(Ok(Value::Int(-1)));
            }
            last_index_of(text, other, from)
        }
        ("lastIndexOf", [Value::String(other), Value::Int(from)]) => {
            last_index_of(text, other, *from)
        }
        ("replace", [Value::String(old), Value::String(new)]) => {
            replace(budget, text, old, new, -1)
        }
        ("replace", [Value::String(old), Value::String(new), Value::Int(count)]) => {
            replace(budget, text, old, new, *count)
        }
        ("split", [Value::String(separator)]) => split(budget, text, separator, -1),
        ("split", [Value::String(separator), Value::Int(count)]) => {
            split(budget, text, separator, *count)
        }
        ("jsonpatch.escapeKey", []) => Ok(Value::text(text.replace('~', "~0").replace('/', "~1"))),
        ("strings.quote", []) => Ok(Value::text(quote(text))),
        ("format", [values]) => super::printf::format(budget, text, values).map(Value::text),
        _ => return None,
    })
}

fn out_of_range<'a>(index: i64) -> EvaluationResult<'a> {
    let message = format!("index out of range: {index}");
    Err(EvaluationError::new(message))
}

fn char_at<'a>(text: &str, at: i64) -> EvaluationResult<'a> {
    let length = text.chars().count() as i64;
    if at < 0 || at > length {
        return out_of_range(at);
    }
    let found = text.chars().nth(at as usize);
    Ok(Value::text(found.map_or_default(String::from)))
}

fn substring<'a>(text: &str, start: i64, end: i64) -> EvaluationResult<'a> {
    let length = text.chars().count() as i64;
    if start > end {
        let message = format!("invalid substring range. start: {start}, end: {end}");
        return Err(EvaluationError::new(message));
    }
    if start < 0 || start > length {
        return out_of_range(start);
    }
    if end > length {
        return out_of_range(end);
    }
    let part = text.chars().skip(start as usize);
    let part: String = part.take((end - start) as usize).collect();
    Ok(Value::text(part))
}

/// The byte offset of the character at `index`.
fn byte_offset(text: &str, index: usize) -> usize {
    let mut indices = text.char_indices();
    indices.nth(index).map_or(text.len(), |(at, _)| at)
}

fn index_of<'a>(text: &str, other: &str, from: i64) -> EvaluationResult<'a> {
    if other.is_empty() {
        return Ok(Value::Int(from));
    }
    let Ok(start) = usize::try_from(from) else {
        return out_of_range(from);
    };
    let start = byte_offset(text, start);
    let found = text[start..].find(other);
    Ok(Value::Int(found.map_or(-1, |at| {
        text[..start + at].chars().count() as i64
    })))
}

fn last_index_of<'a>(text: &str, other: &str, from: i64) -> EvaluationResult<'a> {
    if other.is_empty() {
        return Ok(Value::Int(from));
    }
    let Ok(start) = usize::try_from(from) else {
        return out_of_range(from);
    };
    if start >= text.chars().count() {
        return Ok(Value::Int(-1));
    }
    let end = (byte_offset(text, start) + other.len()).min(text.len());
    let mut end = end;
    while !text.is_char_boundary(end) {
        end += 1;
    }
    let found = text[..end].rfind(other);
    Ok(Value::Int(
        found.map_or(-1, |at| text[..at].chars().count() as i64),
    ))
}

/// Replaces the first `count` occurrences; a negative count means all.
fn replace<'a>(
    budget: &mut CostBudget<'_>,
    text: &str,
    old: &str,
    new: &str,
    count: i64,
) -> EvaluationResult<'a> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let found = text.matches(old).take(count).count();
    // A short input can produce a long result, which upstream's cost table does not charge for.
    budget.charge_byte_allocation(found.saturating_mul(new.len()).saturating_add(text.len()))?;
    Ok(Value::text(text.replacen(old, new, found)))
}

/// Splits into at most `count` parts; a negative count means no limit.
fn split<'a>(
    budget: &mut CostBudget<'_>,
    text: &str,
    separator: &str,
    count: i64,
) -> EvaluationResult<'a> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count == 0 {
        return Ok(Value::list(Vec::new()));
    }
    let parts = text.matches(separator).take(count).count() + 1;
    budget.charge_item_allocation(parts)?;
    budget.charge_byte_allocation(text.len())?;
    let mut parts: Vec<&str> = if separator.is_empty() {
        let mut rest: &str = text;
        let mut parts = Vec::new();
        while let Some(c) = rest.chars().next() {
            if parts.len() + 1 == count {
                break;
            }
            let (first, after) = rest.split_at(c.len_utf8());
            parts.push(first);
            rest = after;
        }
        if !rest.is_empty() {
            parts.push(rest);
        }
        parts
    } else {
        text.splitn(count, separator).collect()
    };
    Ok(Value::list(parts.drain(..).map(Value::text).collect()))
}

fn join<'a>(
    budget: &mut CostBudget<'_>,
    list: &Value<'a>,
    separator: &[Value<'a>],
) -> EvaluationResult<'a> {
    let separator = match separator {
        [] => "",
        [Value::String(separator)] => separator,
        _ => return Err(EvaluationError::no_overload()),
    };
    let mut joined = String::new();
    for (index, item) in list.items(budget)?.iter().enumerate() {
        budget.charge_byte_allocation(separator.len() + item.text_len())?;
        if index > 0 {
            joined.push_str(separator);
        }
        joined.push_str(item.as_str().ok_or_else(EvaluationError::no_overload)?);
    }
    Ok(Value::String(CelText::Shared(Rc::from(joined))))
}

fn quote(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

//! Implements CEL's `string.format(list)`, with clauses such as `%s`, `%d` and `%.2f`.

use crate::budget::Budget;
use crate::error::EvaluationError;
use crate::library::convert;
use crate::value::Value;

/// The maximum number of digits after the decimal point.
const PRECISION_MAX: usize = 100;

/// The maximum length of the result, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 20;

const SUPERSCRIPTS: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];

fn error<T>(message: impl Into<String>) -> Result<T, EvaluationError> {
    Err(EvaluationError::new(message))
}

fn too_long<T>() -> Result<T, EvaluationError> {
    error("the formatted text is too long")
}

/// Appends to the result, within its size limit.
fn push(budget: &mut Budget<'_>, text: &mut String, part: &str) -> Result<(), EvaluationError> {
    if text.len() + part.len() > TEXT_BYTES_MAX {
        return too_long();
    }
    budget.build(part.len())?;
    text.push_str(part);
    Ok(())
}

/// Fills the clauses of `template` with `values`.
pub(super) fn format(
    budget: &mut Budget<'_>,
    template: &str,
    values: &Value<'_>,
) -> Result<String, EvaluationError> {
    let values = values.items(budget)?;
    let mut values = values.iter().enumerate();
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, clause)) = rest.split_once('%') {
        push(budget, &mut text, before)?;
        if let Some(after) = clause.strip_prefix('%') {
            push(budget, &mut text, "%")?;
            rest = after;
            continue;
        }
        let Some((_, value)) = values.next() else {
            let index = template[..template.len() - clause.len()]
                .matches('%')
                .count()
                - 1;
            return error(format!("index {index} out of range"));
        };
        let (precision, clause) = precision(clause)?;
        let mut chars = clause.chars();
        let Some(verb) = chars.next() else {
            return error("unexpected end of string");
        };
        if verb == 's' {
            print(budget, &mut text, value)?;
        } else {
            // Charges for the worst case: two hexadecimal digits for each byte.
            let length = 2 * value.text_bytes();
            budget.build(length)?;
            if length > TEXT_BYTES_MAX {
                return too_long();
            }
            push(budget, &mut text, &filled(verb, precision, value)?)?;
        }
        rest = chars.as_str();
    }
    push(budget, &mut text, rest)?;
    Ok(text)
}

fn precision(clause: &str) -> Result<(Option<usize>, &str), EvaluationError> {
    let Some(digits) = clause.strip_prefix('.') else {
        return Ok((None, clause));
    };
    let end = digits.find(|c: char| !c.is_ascii_digit());
    let (digits, rest) = digits.split_at(end.unwrap_or(digits.len()));
    match digits.parse() {
        Ok(precision) if precision <= PRECISION_MAX => Ok((Some(precision), rest)),
        _ => error("could not parse formatting clause: error while parsing precision"),
    }
}

fn filled(
    verb: char,
    precision: Option<usize>,
    value: &Value<'_>,
) -> Result<String, EvaluationError> {
    let digits = precision.unwrap_or(6);
    Ok(match (verb, value) {
        ('d', Value::Int(n)) => n.to_string(),
        ('d', Value::Uint(n)) => n.to_string(),
        ('f', Value::Double(f)) => grouped(&format!("{f:.digits$}")),
        ('e', Value::Double(f)) => {
            let text = format!("{f:.digits$e}");
            let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let exponent: i32 = exponent.parse().unwrap_or(0);
            let sign = if exponent < 0 { "⁻" } else { "" };
            let digits = format!("{:02}", exponent.abs());
            let raised = digits
                .bytes()
                .map(|d| SUPERSCRIPTS[usize::from(d - b'0') % 10]);
            format!("{mantissa}×10{sign}{}", raised.collect::<String>())
        }
        ('b', Value::Bool(b)) => u8::from(*b).to_string(),
        ('b', Value::Uint(n)) => format!("{n:b}"),
        ('o', Value::Uint(n)) => format!("{n:o}"),
        ('x', Value::Uint(n)) => format!("{n:x}"),
        ('X', Value::Uint(n)) => format!("{n:X}"),
        ('b' | 'o' | 'x' | 'X', Value::Int(n)) => {
            let sign = if *n < 0 { "-" } else { "" };
            let digits = filled(verb, precision, &Value::Uint(n.unsigned_abs()))?;
            format!("{sign}{digits}")
        }
        ('x' | 'X', Value::String(text)) => hex(text.as_bytes(), verb),
        ('x' | 'X', Value::Bytes(bytes)) => hex(bytes, verb),
        ('d' | 'f' | 'e' | 'b' | 'o' | 'x' | 'X', _) => {
            let kind = value.type_name();
            return error(format!(
                "error during formatting: %{verb} was given {}",
                &*kind
            ));
        }
        _ => {
            let problem = format!("unrecognized formatting clause \"{verb}\"");
            return error(format!("could not parse formatting clause: {problem}"));
        }
    })
}

/// The number with commas between thousands.
fn grouped(number: &str) -> String {
    let start = usize::from(number.starts_with('-'));
    let end = number.find('.').unwrap_or(number.len());
    let mut text = String::with_capacity(number.len() + number.len() / 3);
    for (index, c) in number.char_indices() {
        if index > start && index < end && (end - index).is_multiple_of(3) && c.is_ascii_digit() {
            text.push(',');
        }
        text.push(c);
    }
    text
}

fn hex(bytes: &[u8], verb: char) -> String {
    let digits: &[u8; 16] = if verb == 'X' {
        b"0123456789ABCDEF"
    } else {
        b"0123456789abcdef"
    };
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        text.push(char::from(digits[usize::from(byte >> 4)]));
        text.push(char::from(digits[usize::from(byte & 15)]));
    }
    text
}

/// Adds a value as `%s` prints it.
fn print(
    budget: &mut Budget<'_>,
    text: &mut String,
    value: &Value<'_>,
) -> Result<(), EvaluationError> {
    budget.nested(|budget| {
        if value.is_list() {
            push(budget, text, "[")?;
            for index in 0..value.size().unwrap_or(0) {
                if index > 0 {
                    push(budget, text, ", ")?;
                }
                if let Some(item) = value.item(index) {
                    print_part(budget, text, &item?)?;
                }
            }
            return push(budget, text, "]");
        }
        if value.is_map() {
            return print_map(budget, text, value);
        }
        budget.read(value.text_bytes())?;
        match value {
            Value::Null => push(budget, text, "null"),
            other => push(budget, text, &convert::to_string(other)?),
        }
    })
}

fn print_map(
    budget: &mut Budget<'_>,
    text: &mut String,
    map: &Value<'_>,
) -> Result<(), EvaluationError> {
    let mut entries = Vec::new();
    for key in map.keys(budget)? {
        let Some(value) = map.get(&key) else {
            continue;
        };
        let mut entry = String::new();
        print_part(budget, &mut entry, &key.value())?;
        push(budget, &mut entry, ":")?;
        print_part(budget, &mut entry, &value?)?;
        entries.push(entry);
    }
    entries.sort();
    push(budget, text, "{")?;
    for (index, entry) in entries.iter().enumerate() {
        if index > 0 {
            push(budget, text, ", ")?;
        }
        push(budget, text, entry)?;
    }
    push(budget, text, "}")
}

/// Adds a part of a list or a map, in which text is quoted.
fn print_part(
    budget: &mut Budget<'_>,
    text: &mut String,
    part: &Value<'_>,
) -> Result<(), EvaluationError> {
    let Value::String(quoted) = part else {
        return print(budget, text, part);
    };
    budget.build(quoted.len())?;
    push(budget, text, &format!("{:?}", &**quoted))
}

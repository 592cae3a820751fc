//! Parses and evaluates the JSONPath of printer columns and selectable fields, in kubectl's
//! dialect. No I/O.
//!
//! It supports `.name`, `['name']`, `[1]`, `[-1]`, `[-1:]`, `[0:2]`, `[*]`, `.*` and
//! `[?(@.type=="Ready")]` with the operators `==`, `!=`, `<`, `<=`, `>` and `>=`.

use std::cmp::Ordering;

use kontiki_json::Value;

/// The longest path, in bytes.
const PATH_BYTES_MAX: usize = 4096;

/// Why a path is invalid, or is not supported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum JsonPathError {
    #[error("a JSON path has at most {PATH_BYTES_MAX} bytes")]
    TooLong,
    #[error("a name is missing before {0:?}")]
    NoName(String),
    #[error("a bracket is not closed")]
    OpenBracket,
    #[error("[{0}] is not supported")]
    Subscript(String),
    #[error("filters cannot be nested")]
    NestedFilter,
    #[error("the filter {0:?} does not begin with @")]
    FilterStart(String),
    #[error("{0:?} is neither text in quotes nor a number")]
    Operand(String),
}

/// A parsed path.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JsonPath(Vec<JsonPathStep>);

#[derive(Clone, Debug, PartialEq)]
enum JsonPathStep {
    /// The field with this name.
    Field(String),
    /// The item at this index; negative ones count from the end.
    Index(i64),
    /// The items from the first index up to the second one, which is excluded.
    Slice(Option<i64>, Option<i64>),
    /// All fields or items.
    All,
    /// The items that match.
    Filter(JsonPathFilter),
}

/// `?(@.path op value)`; without an operator the path has to exist.
#[derive(Clone, Debug, PartialEq)]
struct JsonPathFilter {
    path: JsonPath,
    comparison: Option<(JsonPathOperator, Value)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonPathOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

const OPERATORS: [(&str, JsonPathOperator); 6] = [
    ("==", JsonPathOperator::Equal),
    ("!=", JsonPathOperator::NotEqual),
    ("<=", JsonPathOperator::LessOrEqual),
    (">=", JsonPathOperator::GreaterOrEqual),
    ("<", JsonPathOperator::Less),
    (">", JsonPathOperator::Greater),
];

impl JsonPath {
    /// Parses a path such as `.status.conditions[?(@.type=="Ready")].status`.
    ///
    /// # Errors
    /// [`JsonPathError`].
    pub fn parse(text: &str) -> Result<JsonPath, JsonPathError> {
        if text.len() > PATH_BYTES_MAX {
            return Err(JsonPathError::TooLong);
        }
        let mut steps = Vec::new();
        let mut rest = text.strip_prefix('$').unwrap_or(text);
        while !rest.is_empty() {
            let (step, after) = match rest.strip_prefix('[') {
                Some(inner) => parse_bracket(inner)?,
                None => parse_field(rest.strip_prefix('.').unwrap_or(rest))?,
            };
            steps.push(step);
            rest = after;
        }
        Ok(JsonPath(steps))
    }

    /// The values at the path.
    pub fn find<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let mut found = vec![value];
        for step in &self.0 {
            found = found.into_iter().flat_map(|v| step.select(v)).collect();
        }
        found
    }

    /// The first value at the path.
    pub fn first_match<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        let mut current = value;
        for (i, step) in self.0.iter().enumerate() {
            current = match step {
                JsonPathStep::Field(name) => current.get(name)?,
                JsonPathStep::Index(index) => item(current, *index)?,
                JsonPathStep::Slice(..) | JsonPathStep::All | JsonPathStep::Filter(_) => {
                    let rest = JsonPath(self.0[i..].to_vec());
                    return rest.find(current).into_iter().next();
                }
            };
        }
        Some(current)
    }
}

impl JsonPathStep {
    fn select<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        match self {
            JsonPathStep::Field(name) => value.get(name).into_iter().collect(),
            JsonPathStep::Index(index) => item(value, *index).into_iter().collect(),
            JsonPathStep::Slice(start, end) => {
                slice(value, *start, *end).into_iter().flatten().collect()
            }
            JsonPathStep::All => match value {
                Value::Array(items) => items.iter().collect(),
                Value::Object(fields) => fields.values().collect(),
                _ => Vec::new(),
            },
            JsonPathStep::Filter(filter) => {
                let items = value.as_array().into_iter().flatten();
                items.filter(|item| filter.matches(item)).collect()
            }
        }
    }
}

/// The position of an index in a list; negative ones count from the end.
fn position(items: &[Value], index: i64) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 {
        items.len().checked_sub(distance)
    } else {
        Some(distance)
    }
}

fn item(value: &Value, index: i64) -> Option<&Value> {
    let items = value.as_array()?;
    items.get(position(items, index)?)
}

fn slice(value: &Value, start: Option<i64>, end: Option<i64>) -> Option<&[Value]> {
    let items = value.as_array()?;
    let start = position(items, start.unwrap_or(0))?;
    let end = end.map_or(Some(items.len()), |end| position(items, end))?;
    items.get(start..end)
}

impl JsonPathFilter {
    fn matches(&self, item: &Value) -> bool {
        let found = self.path.find(item);
        let Some((operator, operand)) = &self.comparison else {
            return !found.is_empty();
        };
        let Some(found) = found.first() else {
            return false;
        };
        let order = match (found, operand) {
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (Value::Number(a), Value::Number(b)) => a
                .as_f64()
                .zip(b.as_f64())
                .and_then(|(a, b)| a.partial_cmp(&b)),
            (a, b) => (*a == b).then_some(Ordering::Equal),
        };
        match operator {
            JsonPathOperator::Equal => order == Some(Ordering::Equal),
            JsonPathOperator::NotEqual => order != Some(Ordering::Equal),
            JsonPathOperator::Less => order == Some(Ordering::Less),
            JsonPathOperator::LessOrEqual => order.is_some_and(Ordering::is_le),
            JsonPathOperator::Greater => order == Some(Ordering::Greater),
            JsonPathOperator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// Parses a name up to the next unescaped `.` or `[`.
fn parse_field(text: &str) -> Result<(JsonPathStep, &str), JsonPathError> {
    let mut name = String::new();
    let mut chars = text.char_indices();
    let mut end = text.len();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, c)| c)),
            '.' | '[' => {
                end = at;
                break;
            }
            c => name.push(c),
        }
    }
    match name.as_str() {
        "" => Err(JsonPathError::NoName(text[end..].into())),
        "*" => Ok((JsonPathStep::All, &text[end..])),
        _ => Ok((JsonPathStep::Field(name), &text[end..])),
    }
}

/// Parses the contents of brackets; `text` begins after the opening bracket.
fn parse_bracket(text: &str) -> Result<(JsonPathStep, &str), JsonPathError> {
    let end = closing_bracket(text).ok_or(JsonPathError::OpenBracket)?;
    let (inner, rest) = (text[..end].trim(), &text[end + 1..]);
    let step = if inner == "*" {
        JsonPathStep::All
    } else if let Some(filter) = inner.strip_prefix("?(").and_then(|f| f.strip_suffix(')')) {
        JsonPathStep::Filter(parse_filter(filter)?)
    } else if let Some(name) = unquoted(inner) {
        JsonPathStep::Field(name)
    } else {
        let index = |text: &str| {
            text.parse::<i64>()
                .map_err(|_| JsonPathError::Subscript(inner.into()))
        };
        let bound = |text: &str| (!text.is_empty()).then(|| index(text)).transpose();
        match inner.split_once(':') {
            Some((start, end)) => JsonPathStep::Slice(bound(start)?, bound(end)?),
            None => JsonPathStep::Index(index(inner)?),
        }
    };
    Ok((step, rest))
}

/// The position of the bracket that closes an open one, outside of quotes.
fn closing_bracket(text: &str) -> Option<usize> {
    let (mut depth, mut quote, mut is_escaped) = (0_u32, None, false);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            _ if std::mem::take(&mut is_escaped) => {}
            (_, '\\') => is_escaped = true,
            (Some(q), c) if q == c => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(at),
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

/// The text between quotes, if there are any.
fn unquoted(text: &str) -> Option<String> {
    let quoted = |q| text.strip_prefix(q)?.strip_suffix(q);
    let inner: &str = quoted('\'').or_else(|| quoted('"'))?;
    let mut out = String::with_capacity(inner.len());
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        out.extend(if c == '\\' { chars.next() } else { Some(c) });
    }
    Some(out)
}

fn parse_filter(text: &str) -> Result<JsonPathFilter, JsonPathError> {
    // kubectl's dialect has no nested filters either, and they would need unbounded recursion.
    if text.contains("?(") {
        return Err(JsonPathError::NestedFilter);
    }
    let text = text.trim();
    let path = text
        .strip_prefix('@')
        .ok_or_else(|| JsonPathError::FilterStart(text.into()))?;
    let operators = OPERATORS.iter();
    let found = operators.filter_map(|(symbol, op)| Some((path.find(symbol)?, *symbol, *op)));
    // `<=` also contains `<`: at the same position the longer operator wins.
    let first = found.min_by_key(|(offset, symbol, _)| (*offset, std::cmp::Reverse(symbol.len())));
    let Some((offset, symbol, operator)) = first else {
        let path = JsonPath::parse(path.trim())?;
        return Ok(JsonPathFilter {
            path,
            comparison: None,
        });
    };
    let operand = path[offset + symbol.len()..].trim();
    let operand = match unquoted(operand) {
        Some(text) => Value::String(text),
        None => {
            serde_json::from_str(operand).map_err(|_| JsonPathError::Operand(operand.into()))?
        }
    };
    Ok(JsonPathFilter {
        path: JsonPath::parse(path[..offset].trim())?,
        comparison: Some((operator, operand)),
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn paths_find_their_values() {
        let object = json!({
            "spec": {"l": ["p", "q"], "n": 5, "a.b/c": "x"},
            "status": {"conditions": [
                {"type": "Synced", "status": "False", "n": 1},
                {"type": "Ready", "status": "True", "n": 2},
            ]},
        });
        for (path, wanted) in [
            (".spec.n", json!([5])),
            ("$.spec.n", json!([5])),
            (".spec.l[*]", json!(["p", "q"])),
            (".spec.l[0]", json!(["p"])),
            (".spec.l[-1]", json!(["q"])),
            (".spec.l[-3]", json!([])),
            (".spec.l[7]", json!([])),
            (".status.conditions[-1:].type", json!(["Ready"])),
            (".spec.l[:1]", json!(["p"])),
            (".spec.l[0:2]", json!(["p", "q"])),
            (".spec.l[2:1]", json!([])),
            (".spec['a.b/c']", json!(["x"])),
            (r".spec.a\.b/c", json!(["x"])),
            (
                r#".status.conditions[?(@.type=="Ready")].status"#,
                json!(["True"]),
            ),
            (
                ".status.conditions[?(@.type == 'Ready')].status",
                json!(["True"]),
            ),
            (
                ".status.conditions[?(@.type!='Ready')].status",
                json!(["False"]),
            ),
            (".status.conditions[?(@.n<=1)].type", json!(["Synced"])),
            (".status.conditions[?(@.n>1)].type", json!(["Ready"])),
            (".status.conditions[?(@.nothing)].type", json!([])),
            (".none.of.this", json!([])),
        ] {
            let path = JsonPath::parse(path).expect(path);
            let found: Vec<Value> = path.find(&object).into_iter().cloned().collect();
            assert_eq!(Value::Array(found.clone()), wanted, "{path:?}");
            assert_eq!(path.first_match(&object), found.first(), "{path:?}");
        }
    }

    #[test]
    fn malformed_paths_are_refused() {
        for path in [".a[", ".a[b]", "..a", ".a[?(b)]", ".a[?(@.b==c)]", ".a."] {
            assert!(JsonPath::parse(path).is_err(), "{path}");
        }
        assert!(JsonPath::parse(".a[?(@.b[?(@.c)])]").is_err());
        assert!(JsonPath::parse(&".a".repeat(PATH_BYTES_MAX)).is_err());
    }
}

//! Compile and evaluation errors of CEL expressions. They use cel-go's wording, because API clients
//! see them.

/// The maximum number of errors reported for one expression; further errors are only counted.
const ERRORS_MAX: usize = 100;

/// Source lines above this length are not repeated in messages.
const SNIPPET_CHARS_MAX: usize = 16 << 10;

/// All errors of an expression that does not compile, with their positions in the source.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CompileError(String);

/// The error of a failed evaluation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The evaluation exceeded its cost limit.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// No operator or function takes arguments of these types.
    #[error("no such overload")]
    NoOverload,
    /// Another run-time error, such as a missing key or a division by zero.
    #[error("{0}")]
    Failed(String),
}

impl EvaluationError {
    pub(crate) fn new(message: impl Into<String>) -> EvaluationError {
        EvaluationError::Failed(message.into())
    }

    pub(crate) fn no_overload() -> EvaluationError {
        EvaluationError::NoOverload
    }

    pub(crate) fn no_such_key(key: &str) -> EvaluationError {
        EvaluationError::new(format!("no such key: {key}"))
    }
}

/// Collects the errors of one expression.
#[derive(Debug, Default)]
pub(crate) struct CelErrorCollector {
    list: Vec<(u32, String)>,
    count: usize,
}

impl CelErrorCollector {
    /// Adds an error at a position, in characters.
    pub(crate) fn add(&mut self, position: u32, message: impl Into<String>) {
        self.count += 1;
        if self.list.len() < ERRORS_MAX {
            self.list.push((position, message.into()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns `value` if no error was collected.
    pub(crate) fn into_result<T>(mut self, source: &str, value: T) -> Result<T, CompileError> {
        if self.list.is_empty() {
            return Ok(value);
        }
        self.list.sort_by_key(|(position, _)| *position);
        let mut lines: Vec<String> = (self.list.iter())
            .map(|(position, message)| format_with_snippet(source, *position as usize, message))
            .collect();
        if self.count > self.list.len() {
            let more = self.count - self.list.len();
            lines.push(format!("{more} more errors were truncated"));
        }
        Err(CompileError(lines.join("\n")))
    }
}

fn format_with_snippet(source: &str, position: usize, message: &str) -> String {
    let (mut line, mut column) = (0, position);
    for text in source.split('\n') {
        let length = text.chars().count() + 1;
        if column < length {
            break;
        }
        column -= length;
        line += 1;
    }
    let head = format!("ERROR: <input>:{}:{}: {message}", line + 1, column + 1);
    let snippet = source.split('\n').nth(line).unwrap_or("");
    if snippet.len() > SNIPPET_CHARS_MAX {
        return head;
    }
    let is_wide = |c: Option<char>| c.is_some_and(|c| !c.is_ascii());
    let mut chars = snippet.chars();
    let mut pointer_line = String::new();
    for _ in 0..column {
        match chars.next() {
            None => break,
            c => pointer_line.push(if is_wide(c) { '\u{ff0e}' } else { '.' }),
        }
    }
    pointer_line.push(if is_wide(chars.next()) {
        '\u{ff3e}'
    } else {
        '^'
    });
    format!(
        "{head}\n | {}\n | {pointer_line}",
        snippet.replace('\t', " ")
    )
}

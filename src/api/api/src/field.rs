//! Field paths and field errors, with the wording of apimachinery's `util/validation/field`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use kontiki_json::Value;

pub use linked::{FieldPath, PathStep};

mod linked;
pub mod selector;

/// A response shows at most this many errors or conflicts.
pub const ERRORS_MAX: usize = 1000;
/// An error shows at most this much of a value.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The text, or its first `bytes_max` bytes and `...`. It is for what a client has chosen, and what
/// a response repeats for each of many errors.
pub fn abbreviate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    format!("{}...", &text[..text.floor_char_boundary(bytes_max)]).into()
}

/// The path of a field, built from the root down: `spec.containers[0].image`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path(String);

impl Path {
    /// A path that starts at this name.
    pub fn new(name: &str) -> Path {
        Path(name.to_owned())
    }

    /// The path of the object itself (empty).
    pub fn root() -> Path {
        Path::default()
    }

    /// `self.name`.
    pub fn child(&self, name: &str) -> Path {
        if self.0.is_empty() {
            Path(name.to_owned())
        } else {
            // Avoids `format!`, which is slow: validation builds paths for valid fields, too.
            Path([self.0.as_str(), ".", name].concat())
        }
    }

    /// `self[index]`.
    pub fn index(&self, index: usize) -> Path {
        Path(format!("{}[{index}]", self.0))
    }

    /// `self[key]`.
    pub fn key(&self, key: &str) -> Path {
        Path([self.0.as_str(), "[", key, "]"].concat())
    }

    /// The path as text; the root is `<nil>` in upstream's messages and empty here.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The type of a field error (`field.ErrorType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(
    missing_docs,
    reason = "the variants are upstream's error types, word for word"
)]
pub enum ErrorKind {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
    TypeInvalid,
}

impl ErrorKind {
    /// The `reason` of the cause in a `Status`.
    pub fn cause_reason(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "FieldValueNotFound",
            ErrorKind::Required => "FieldValueRequired",
            ErrorKind::Duplicate => "FieldValueDuplicate",
            ErrorKind::Invalid => "FieldValueInvalid",
            ErrorKind::NotSupported => "FieldValueNotSupported",
            ErrorKind::Forbidden => "FieldValueForbidden",
            ErrorKind::TooLong => "FieldValueTooLong",
            ErrorKind::TooMany => "FieldValueTooMany",
            ErrorKind::Internal => "InternalError",
            ErrorKind::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    fn text(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "Not found",
            ErrorKind::Required => "Required value",
            ErrorKind::Duplicate => "Duplicate value",
            ErrorKind::Invalid | ErrorKind::TypeInvalid => "Invalid value",
            ErrorKind::NotSupported => "Unsupported value",
            ErrorKind::Forbidden => "Forbidden",
            ErrorKind::TooLong => "Too long",
            ErrorKind::TooMany => "Too many",
            ErrorKind::Internal => "Internal error",
        }
    }
}

/// An error of one field. `Display` is `path: body`.
#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    /// The type of the error.
    pub kind: ErrorKind,
    /// The field's path; empty for the object itself.
    pub field: String,
    /// The offending value, as upstream prints it; `None` where the kind shows none.
    pub value: Option<String>,
    /// Further details, or empty.
    pub detail: String,
}

impl Error {
    /// An error of this type, with a value that is printed as JSON.
    pub fn new(
        kind: ErrorKind,
        path: &Path,
        value: Option<&Value>,
        detail: impl Into<String>,
    ) -> Error {
        kontiki_cost::step();
        Error {
            kind,
            field: path.0.clone(),
            value: value.map(format_value),
            detail: detail.into(),
        }
    }

    /// The value is missing.
    pub fn required(path: &Path, detail: impl Into<String>) -> Error {
        Error::new(ErrorKind::Required, path, None, detail)
    }

    /// The value is malformed.
    pub fn invalid(path: &Path, value: impl Into<Value>, detail: impl Into<String>) -> Error {
        Error::new(ErrorKind::Invalid, path, Some(&value.into()), detail)
    }

    /// The value occurs twice.
    pub fn duplicate(path: &Path, value: impl Into<Value>) -> Error {
        Error::new(ErrorKind::Duplicate, path, Some(&value.into()), "")
    }

    /// The value is not in the list of what is supported; `supported` is sorted here.
    pub fn not_supported(path: &Path, value: impl Into<Value>, supported: &[&str]) -> Error {
        let mut sorted: Vec<&str> = supported.to_vec();
        sorted.sort_unstable();
        let list: Vec<String> = sorted.iter().map(|x| format!("{x:?}")).collect();
        let detail = if list.is_empty() {
            String::new()
        } else {
            format!("supported values: {}", list.join(", "))
        };
        Error::new(ErrorKind::NotSupported, path, Some(&value.into()), detail)
    }

    /// The field may not be set, or may not change.
    pub fn forbidden(path: &Path, detail: impl Into<String>) -> Error {
        Error::new(ErrorKind::Forbidden, path, None, detail)
    }

    /// The value is longer than `max` bytes.
    pub fn too_long(path: &Path, max: usize) -> Error {
        Error::new(
            ErrorKind::TooLong,
            path,
            None,
            format!("may not be more than {max} bytes"),
        )
    }

    /// The list or map has more than `max` entries.
    pub fn too_many(path: &Path, actual: usize, max: usize) -> Error {
        let items = if max == 1 { "item" } else { "items" };
        Error {
            kind: ErrorKind::TooMany,
            field: path.0.clone(),
            value: Some(actual.to_string()),
            detail: format!("must have at most {max} {items}"),
        }
    }

    /// The value refers to something that does not exist.
    pub fn not_found(path: &Path, value: impl Into<Value>) -> Error {
        Error::new(ErrorKind::NotFound, path, Some(&value.into()), "")
    }

    /// The message without the path.
    pub fn message_without_path(&self) -> String {
        let mut message = self.kind.text().to_owned();
        if let Some(v) = &self.value {
            message.push_str(": ");
            message.push_str(v);
        }
        if !self.detail.is_empty() {
            message.push_str(": ");
            message.push_str(&self.detail);
        }
        message
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = if self.field.is_empty() {
            "<nil>"
        } else {
            &self.field
        };
        write!(f, "{field}: {}", self.message_without_path())
    }
}

/// Upstream prints strings quoted, numbers bare and everything else as JSON.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "null".into(),
        Value::String(s) => format!("{:?}", abbreviate(s, VALUE_BYTES_MAX)),
        other => abbreviate(&other.to_string(), VALUE_BYTES_MAX).into_owned(),
    }
}

/// Removes one error for each equal one in `stored`. Indexes do not count, because an item moves
/// when an earlier one is removed.
pub fn subtract(errors: &mut Vec<Error>, stored: &[Error]) {
    let mut counts: HashMap<String, usize> = HashMap::new();
    for error in stored {
        *counts.entry(identity(error)).or_default() += 1;
    }
    errors.retain(|error| match counts.get_mut(&identity(error)) {
        Some(count @ 1..) => {
            *count -= 1;
            false
        }
        _ => true,
    });
}

fn identity(error: &Error) -> String {
    let field = error.field.split(['[', ']']);
    let field: Vec<&str> = field
        .filter(|part| part.parse::<usize>().is_err())
        .collect();
    format!(
        "{field:?} {:?} {:?} {}",
        error.kind, error.value, error.detail
    )
}

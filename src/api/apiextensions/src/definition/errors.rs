//! Helpers for CRD validation: [`DefinitionErrors`], a size-limited list of field errors, and
//! [`FieldPath`], a field path that is formatted only for an error. Validation functions take the
//! path of the value that they check as `at`.

use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_json::Value;

/// The maximum size of the collected errors. A property's name is part of every path below it, so a
/// small CRD could otherwise produce errors of any size.
const ERROR_BYTES_MAX: usize = 256 * 1024;

/// The validation errors of a CRD. Errors beyond [`ERROR_BYTES_MAX`] are dropped.
#[derive(Debug, Default)]
pub(super) struct DefinitionErrors {
    list: Vec<Error>,
    bytes: usize,
}

impl DefinitionErrors {
    /// Adds the error that `make` returns for the path.
    pub(super) fn add(&mut self, at: &FieldPath<'_>, make: impl FnOnce(&Path) -> Error) {
        if self.bytes < ERROR_BYTES_MAX {
            self.push(make(&at.path()));
        }
    }

    /// Adds errors whose size the caller has already limited.
    pub(super) fn extend(&mut self, errors: Vec<Error>) {
        errors.into_iter().for_each(|error| self.push(error));
    }

    fn push(&mut self, error: Error) {
        let value = error.value.as_ref().map_or(0, String::len);
        self.bytes += error.field.len() + value + error.detail.len();
        self.list.push(error);
    }

    pub(super) fn required(&mut self, at: &FieldPath<'_>, detail: &str) {
        self.add(at, |p| Error::required(p, detail));
    }

    pub(super) fn forbidden(&mut self, at: &FieldPath<'_>, detail: impl Into<String>) {
        self.add(at, |p| Error::forbidden(p, detail));
    }

    /// Adds an `Invalid` error. The value is copied only if there is room for the error.
    pub(super) fn invalid<'v>(
        &mut self,
        at: &FieldPath<'_>,
        value: impl Into<InvalidValue<'v>>,
        detail: impl Into<String>,
    ) {
        self.add(at, |p| match value.into() {
            InvalidValue::Text(s) => Error::invalid(p, s, detail),
            InvalidValue::Json(v) => Error::new(ErrorKind::Invalid, p, Some(v), detail),
            InvalidValue::Bool(b) => Error::invalid(p, b, detail),
        });
    }

    /// Adds a `NotSupported` error. `supported` keeps its order.
    pub(super) fn not_supported(&mut self, at: &FieldPath<'_>, value: &str, supported: &[&str]) {
        self.add(at, |p| {
            let list: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
            let detail = format!("supported values: {}", list.join(", "));
            Error::new(ErrorKind::NotSupported, p, Some(&value.into()), detail)
        });
    }

    /// Sorts the errors from `start` by their text.
    pub(super) fn sort_from(&mut self, start: usize) {
        self.list[start..].sort_by_cached_key(ToString::to_string);
    }

    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn into_list(self) -> Vec<Error> {
        self.list
    }
}

/// The offending value that an error prints.
pub(super) enum InvalidValue<'v> {
    Text(&'v str),
    Json(&'v Value),
    Bool(bool),
}

impl<'v> From<&'v str> for InvalidValue<'v> {
    fn from(s: &'v str) -> InvalidValue<'v> {
        InvalidValue::Text(s)
    }
}

impl<'v> From<&'v Value> for InvalidValue<'v> {
    fn from(v: &'v Value) -> InvalidValue<'v> {
        InvalidValue::Json(v)
    }
}

impl From<bool> for InvalidValue<'_> {
    fn from(b: bool) -> Self {
        InvalidValue::Bool(b)
    }
}

/// The path of a field, linked to that of its parent.
#[derive(Clone, Copy, Debug)]
pub(super) struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    step: DefinitionPathStep<'a>,
}

#[derive(Clone, Copy, Debug)]
enum DefinitionPathStep<'a> {
    Child(&'a str),
    Key(&'a str),
    Index(usize),
}

impl<'a> FieldPath<'a> {
    pub(super) fn new(name: &'a str) -> FieldPath<'a> {
        FieldPath {
            parent: None,
            step: DefinitionPathStep::Child(name),
        }
    }

    fn with_step(&'a self, step: DefinitionPathStep<'a>) -> FieldPath<'a> {
        FieldPath {
            parent: Some(self),
            step,
        }
    }

    pub(super) fn child(&'a self, name: &'a str) -> FieldPath<'a> {
        self.with_step(DefinitionPathStep::Child(name))
    }

    pub(super) fn key(&'a self, key: &'a str) -> FieldPath<'a> {
        self.with_step(DefinitionPathStep::Key(key))
    }

    pub(super) fn index(&'a self, index: usize) -> FieldPath<'a> {
        self.with_step(DefinitionPathStep::Index(index))
    }

    pub(super) fn path(&self) -> Path {
        let mut steps = Vec::new();
        let mut next = Some(self);
        while let Some(link) = next {
            steps.push(link.step);
            next = link.parent;
        }
        let mut text = String::new();
        for step in steps.iter().rev() {
            match step {
                DefinitionPathStep::Child(name) => {
                    if !text.is_empty() {
                        text.push('.');
                    }
                    text.push_str(name);
                }
                DefinitionPathStep::Key(key) => {
                    text.push('[');
                    text.push_str(key);
                    text.push(']');
                }
                DefinitionPathStep::Index(i) => text.push_str(&format!("[{i}]")),
            }
        }
        Path::new(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_bounded() {
        let long = "x".repeat(ERROR_BYTES_MAX / 2);
        let (root, mut errors) = (FieldPath::new("a"), DefinitionErrors::default());
        for i in 0..100 {
            errors.required(&root.key(&long).index(i), "");
        }
        assert_eq!(errors.len(), 2);
        assert!(errors.into_list()[1].field.ends_with("x][1]"));
    }
}

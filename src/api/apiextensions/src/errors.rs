//! [`DefinitionErrors`]: a size-limited list of the field errors of a CRD. Validation functions
//! take the path of the value that they check as `at`.

use kontiki_api::field::{Error, ErrorKind, FieldPath, Path};
use kontiki_json::Value;

/// The maximum size of the collected errors. A property's name is part of every path below it, so a
/// small CRD could otherwise produce errors of any size.
const ERROR_BYTES_MAX: usize = 256 * 1024;

/// The validation errors of a CRD. Errors beyond [`ERROR_BYTES_MAX`] are dropped.
#[derive(Debug, Default)]
pub(crate) struct DefinitionErrors {
    list: Vec<Error>,
    bytes: usize,
}

impl DefinitionErrors {
    /// Adds the error that `make` returns for the path.
    pub(crate) fn add(&mut self, at: &FieldPath<'_>, make: impl FnOnce(&Path) -> Error) {
        if self.bytes < ERROR_BYTES_MAX {
            self.push(make(&at.path()));
        }
    }

    /// Adds errors whose size the caller has already limited.
    pub(crate) fn extend(&mut self, errors: Vec<Error>) {
        errors.into_iter().for_each(|error| self.push(error));
    }

    fn push(&mut self, error: Error) {
        let value = error.value.as_ref().map_or(0, String::len);
        self.bytes += error.field.len() + value + error.detail.len();
        self.list.push(error);
    }

    pub(crate) fn required(&mut self, at: &FieldPath<'_>, detail: &str) {
        self.add(at, |p| Error::required(p, detail));
    }

    pub(crate) fn forbidden(&mut self, at: &FieldPath<'_>, detail: impl Into<String>) {
        self.add(at, |p| Error::forbidden(p, detail));
    }

    /// Adds an `Invalid` error. The value is copied only if there is room for the error.
    pub(crate) fn invalid(
        &mut self,
        at: &FieldPath<'_>,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) {
        self.add(at, |p| Error::invalid(p, value, detail));
    }

    /// [`DefinitionErrors::invalid`] for borrowed JSON.
    pub(crate) fn invalid_json(
        &mut self,
        at: &FieldPath<'_>,
        value: &Value,
        detail: impl Into<String>,
    ) {
        self.add(at, |p| {
            Error::new(ErrorKind::Invalid, p, Some(value), detail)
        });
    }

    /// Adds a `NotSupported` error. `supported` keeps its order.
    pub(crate) fn not_supported(&mut self, at: &FieldPath<'_>, value: &str, supported: &[&str]) {
        self.add(at, |p| {
            let list: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
            let detail = format!("supported values: {}", list.join(", "));
            Error::new(ErrorKind::NotSupported, p, Some(&value.into()), detail)
        });
    }

    /// Sorts the errors from `start` by their text.
    pub(crate) fn sort_from(&mut self, start: usize) {
        self.list[start..].sort_by_cached_key(ToString::to_string);
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn into_list(self) -> Vec<Error> {
        self.list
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

//! [`ValidationResult`]: collects the schema validation errors of a custom resource, with the
//! messages of upstream's OpenAPI validator.

use std::collections::HashSet;

use kontiki_api::field::{ERRORS_MAX, Error, ErrorKind, FieldPath};

/// The limit for the size of the errors of an object: each can contain a long value, and the
/// response holds several copies.
const ERRORS_BYTES_MAX: usize = 2 << 20;

/// The path of the object itself in errors.
pub(super) const ROOT_FIELD: &str = "<nil>";

/// A position in the list of errors: their number and total size.
#[derive(Clone, Copy)]
pub(super) struct ErrorListPosition {
    errors: usize,
    bytes: usize,
}

/// How much a validation has to find out.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ResultDetail {
    #[default]
    AllErrors,
    /// Only validity matters. No errors are recorded, and validation can stop at the first failure.
    VerdictOnly,
}

/// The errors of a value and of its nested values.
#[derive(Default)]
pub(super) struct ValidationResult {
    errors: Vec<Error>,
    bytes: usize,
    /// Whether the value is invalid, even if no error was recorded.
    pub(super) is_invalid: bool,
    /// The number of successful checks, which determines the alternative whose errors are shown.
    pub(super) passed_check_count: usize,
    pub(super) detail: ResultDetail,
}

impl ValidationResult {
    pub(super) fn new(detail: ResultDetail) -> ValidationResult {
        ValidationResult {
            detail,
            ..ValidationResult::default()
        }
    }

    /// Whether validation can stop, because further checks cannot change the result.
    pub(super) fn is_invalid_and_needs_no_errors(&self) -> bool {
        self.detail == ResultDetail::VerdictOnly && self.is_invalid
    }

    fn add(&mut self, error: impl FnOnce() -> Error) {
        self.is_invalid = true;
        if self.detail == ResultDetail::VerdictOnly
            || self.errors.len() >= ERRORS_MAX
            || self.bytes > ERRORS_BYTES_MAX
        {
            return;
        }
        let error = error();
        let value = error.value.as_ref().map_or(0, String::len);
        self.bytes += error.field.len() + value + error.detail.len();
        self.errors.push(error);
    }

    /// Adds an error about a value. `describe` returns the printed value and the details, given the
    /// path.
    pub(super) fn add_error(
        &mut self,
        kind: ErrorKind,
        value_path: &FieldPath<'_>,
        describe: impl FnOnce(&str) -> (Option<String>, String),
    ) {
        self.add(|| {
            let path = value_path.text();
            let (value, detail) = describe(&path);
            let field = if path.is_empty() {
                ROOT_FIELD.to_owned()
            } else {
                path
            };
            Error {
                kind,
                field,
                value,
                detail,
            }
        });
    }

    /// Adds an error that upstream reports for the whole object, with the path in its text.
    pub(super) fn add_whole_object_error(
        &mut self,
        value_path: &FieldPath<'_>,
        detail: impl FnOnce(&str) -> String,
    ) {
        self.add(|| Error {
            kind: ErrorKind::Invalid,
            field: ROOT_FIELD.to_owned(),
            value: Some("\"\"".to_owned()),
            detail: detail(&value_path.text()),
        });
    }

    /// Adds the result of one `anyOf`, `oneOf` or `allOf` alternative.
    pub(super) fn merge(&mut self, other: ValidationResult) {
        self.is_invalid |= other.is_invalid;
        self.passed_check_count += other.passed_check_count;
        for error in other.errors {
            self.add(|| error);
        }
    }

    /// Marks the current end of the errors, for [`ValidationResult::roll_back`].
    pub(super) fn checkpoint(&self) -> ErrorListPosition {
        ErrorListPosition {
            errors: self.errors.len(),
            bytes: self.bytes,
        }
    }

    /// Removes the errors since `checkpoint`.
    pub(super) fn roll_back(&mut self, checkpoint: ErrorListPosition) {
        self.errors.truncate(checkpoint.errors);
        self.bytes = checkpoint.bytes;
    }

    /// The errors, without duplicates.
    pub(super) fn into_errors(self) -> Vec<Error> {
        if self.errors.len() < 2 {
            return self.errors;
        }
        let mut seen = HashSet::new();
        let mut errors = self.errors;
        errors.retain(|e| seen.insert(e.to_string()));
        errors
    }
}

//! Validation of numbers, percentages and file paths.

use kontiki_api::names;
use kontiki_model::{Field, IntOrString, Report};

use super::{Errors, NOT_NEGATIVE_MESSAGE};

pub(crate) fn validate_non_negative(errors: &mut Errors, number: Field<'_, i64>) {
    if number.get() < 0 {
        errors.invalid(number, NOT_NEGATIVE_MESSAGE);
    }
}

/// Validates a number or a percentage of pods.
pub(crate) fn validate_int_or_percent(errors: &mut Errors, amount: Field<'_, IntOrString>) {
    let Some(text) = amount.as_text() else {
        return validate_non_negative(errors, amount.cast());
    };
    let digits = text.get().strip_suffix('%').unwrap_or_default();
    if digits.is_empty() || !digits.bytes().all(|c| c.is_ascii_digit()) {
        let message = "a valid percent string must be a numeric string followed by an ending '%'";
        errors.invalid(text, names::regex_error(message, "[0-9]+%", &["1%", "93%"]));
    }
}

pub(crate) fn validate_at_most_100_percent(errors: &mut Errors, amount: Field<'_, IntOrString>) {
    if amount.as_text().is_some() && int_or_percent_value(amount) > 100 {
        errors.invalid(amount, "must not be greater than 100%");
    }
}

/// The number in front of a `%`, or the plain number; 0 if malformed.
pub(crate) fn int_or_percent_value(amount: Field<'_, IntOrString>) -> i64 {
    match amount.as_text() {
        Some(text) => (text.get().strip_suffix('%').and_then(|d| d.parse().ok())).unwrap_or(0),
        None => amount.cast::<i64>().get(),
    }
}

/// Validates that a path within a volume is relative and has no `..`.
pub(crate) fn validate_local_descending_path(errors: &mut Errors, path: Field<'_, str>) {
    if path.get().starts_with('/') {
        errors.invalid(path, "must be a relative path");
    }
    validate_path_no_backsteps(errors, path);
}

pub(crate) fn validate_path_no_backsteps(errors: &mut Errors, path: Field<'_, str>) {
    if path.get().split('/').any(|part| part == "..") {
        errors.invalid(path, "must not contain '..'");
    }
}

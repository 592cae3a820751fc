//! Validation of numbers, percentages and file paths.

use std::num::IntErrorKind;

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
    if percent_digits(text).is_none() {
        let message = "a valid percent string must be a numeric string followed by an ending '%'";
        errors.invalid(text, names::regex_error(message, "[0-9]+%", &["1%", "93%"]));
    }
}

pub(crate) fn validate_at_most_100_percent(errors: &mut Errors, amount: Field<'_, IntOrString>) {
    if amount.as_text().and_then(percent_digits).is_some() && int_or_percent_value(amount) > 100 {
        errors.invalid(amount, "must not be greater than 100%");
    }
}

/// The digits of a well-formed percentage.
fn percent_digits(text: Field<'_, str>) -> Option<&str> {
    let digits = text.get().strip_suffix('%')?;
    (!digits.is_empty() && digits.bytes().all(|c| c.is_ascii_digit())).then_some(digits)
}

/// The number in front of a `%`, or the plain number, also as text; 0 if malformed.
pub(crate) fn int_or_percent_value(amount: Field<'_, IntOrString>) -> i64 {
    let Some(text) = amount.as_text() else {
        return amount.cast::<i64>().get();
    };
    let number = percent_digits(text).unwrap_or(text.get()).parse::<i64>();
    number.unwrap_or_else(|e| match e.kind() {
        IntErrorKind::PosOverflow => i64::MAX,
        IntErrorKind::NegOverflow => i64::MIN,
        _ => 0,
    })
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

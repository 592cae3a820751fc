//! Warnings about fields.

use std::fmt::Display;

use kontiki_model::{Field, Quantity};

/// Adds to a list of warnings.
pub(crate) trait Warn {
    /// Adds a warning that begins with the path of the field.
    fn warn<T: ?Sized>(&mut self, field: Field<'_, T>, text: impl Display);
}

impl Warn for Vec<String> {
    fn warn<T: ?Sized>(&mut self, field: Field<'_, T>, text: impl Display) {
        self.push(warning(field, text));
    }
}

pub(crate) fn add_fractional_byte_warning(out: &mut Vec<String>, bytes: Field<'_, Quantity>) {
    if let Some(amount) = bytes.opt().filter(|amount| !amount.is_integer()) {
        out.warn(
            bytes,
            format!("fractional byte value \"{amount}\" is invalid, must be an integer"),
        );
    }
}

/// A warning that begins with the path of the field.
pub(crate) fn warning<T: ?Sized>(field: Field<'_, T>, text: impl Display) -> String {
    format!("{}: {text}", field.error_path().as_str())
}

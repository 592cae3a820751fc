//! Errors of fields, with the field's own path and value.

use kontiki_api::field::{Error, ErrorKind};
use kontiki_json::Value;

use crate::field::Field;
use crate::types::{Enum, FieldType, Map};

fn value_of<T: FieldType + ?Sized>(field: Field<'_, T>) -> Value {
    field.json().cloned().unwrap_or_else(T::zero)
}

/// Adds errors to a list. The methods are those of [`Error`].
pub trait Report {
    /// Adds an error.
    fn add(&mut self, error: Error);

    /// The value is missing.
    fn required<T: ?Sized>(&mut self, field: Field<'_, T>, detail: impl Into<String>) {
        self.add(Error::required(&field.error_path(), detail));
    }

    /// The field may not be set, or may not change.
    fn forbidden<T: ?Sized>(&mut self, field: Field<'_, T>, detail: impl Into<String>) {
        self.add(Error::forbidden(&field.error_path(), detail));
    }

    /// The value is malformed.
    fn invalid<T: FieldType + ?Sized>(&mut self, field: Field<'_, T>, detail: impl Into<String>) {
        self.add(Error::invalid(&field.error_path(), value_of(field), detail));
    }

    /// The value is malformed once for each message, such as those of `kontiki_api::names`.
    fn invalid_each<T: FieldType + ?Sized>(&mut self, field: Field<'_, T>, messages: Vec<String>) {
        for message in messages {
            self.invalid(field, message);
        }
    }

    /// Like `invalid`, where upstream shows another value than that of the field.
    fn invalid_showing<T: ?Sized>(
        &mut self,
        field: Field<'_, T>,
        shown: impl Into<Value>,
        detail: impl Into<String>,
    ) {
        self.add(Error::invalid(&field.error_path(), shown, detail));
    }

    /// Like `invalid_each`, for a text that is not the value of the field, such as a key.
    fn invalid_each_showing<T: ?Sized>(
        &mut self,
        field: Field<'_, T>,
        shown: &str,
        messages: Vec<String>,
    ) {
        for message in messages {
            self.invalid_showing(field, shown, message);
        }
    }

    /// Checks the size of all keys and values of a map.
    fn check_total_bytes(&mut self, map: Field<'_, Map<str>>, max: usize) {
        let sizes = map.iter().map(|(key, value)| key.len() + value.get().len());
        if sizes.sum::<usize>() > max {
            self.too_long(map, max);
        }
    }

    /// The value occurs twice.
    fn duplicate<T: FieldType + ?Sized>(&mut self, field: Field<'_, T>) {
        self.add(Error::duplicate(&field.error_path(), value_of(field)));
    }

    /// The value refers to something that does not exist.
    fn not_found<T: FieldType + ?Sized>(&mut self, field: Field<'_, T>) {
        self.add(Error::not_found(&field.error_path(), value_of(field)));
    }

    /// The value is longer than `max` bytes.
    fn too_long<T: ?Sized>(&mut self, field: Field<'_, T>, max: usize) {
        self.add(Error::too_long(&field.error_path(), max));
    }

    /// The list or map has `actual` entries, which is more than `max`.
    fn too_many<T: ?Sized>(&mut self, field: Field<'_, T>, actual: usize, max: usize) {
        self.add(Error::too_many(&field.error_path(), actual, max));
    }

    /// The value is none of `supported`, which the message lists in this order.
    fn not_supported<T: FieldType + ?Sized>(&mut self, field: Field<'_, T>, supported: &[&str]) {
        let quoted = Vec::from_iter(supported.iter().map(|text| format!("{text:?}")));
        self.add(Error::new(
            ErrorKind::NotSupported,
            &field.error_path(),
            Some(&value_of(field)),
            format!("supported values: {}", quoted.join(", ")),
        ));
    }

    /// Checks that the field holds one of `supported`, and returns that.
    fn check_one_of<E: Enum>(&mut self, field: Field<'_, E>, supported: &[E]) -> Option<E> {
        let found = supported.iter().copied().find(|v| field.is(*v));
        if found.is_none() {
            self.not_supported(field, &Vec::from_iter(supported.iter().map(|v| v.as_str())));
        }
        found
    }

    /// Checks that an update leaves the field as it is.
    fn check_immutable<T: FieldType + ?Sized>(&mut self, new: Field<'_, T>, old: Field<'_, T>) {
        if !new.equals(old) {
            self.invalid(new, "field is immutable");
        }
    }
}

impl Report for Vec<Error> {
    fn add(&mut self, error: Error) {
        self.push(error);
    }
}

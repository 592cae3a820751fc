//! Checks of single fields that most kinds need, and of structs that hold one of several fields.

use std::ops::RangeInclusive;

use kontiki_api::field::{Error, ErrorKind};
use kontiki_model::{Enum, Field, FieldType, List, Report, Text};

use super::Errors;
use super::seen::Seen;

/// The messages about a malformed text, as from `kontiki_api::names`.
pub(crate) type Format = fn(&str) -> Vec<String>;

/// Checks that add to a list of errors.
pub(crate) trait Checks: Report {
    /// Accepts every constant of the type but the empty one. The message lists them sorted.
    fn check_known<E: Enum>(&mut self, field: Field<'_, E>) -> Option<E> {
        let found = field.variant().filter(|_| !field.is_empty());
        if found.is_none() {
            let all = E::ALL.iter().map(|v| v.as_str()).filter(|v| !v.is_empty());
            let all = Vec::from_iter(all);
            self.add(Error::not_supported(&field.error_path(), field.get(), &all));
        }
        found
    }

    fn check_required_known<E: Enum>(&mut self, field: Field<'_, E>) -> Option<E> {
        self.check_not_empty(field)
            .then(|| self.check_known(field))?
    }

    fn check_known_if_set<E: Enum>(&mut self, field: Field<'_, E>) -> Option<E> {
        self.check_known(field.present()?)
    }

    /// For a closed set of values that upstream does not declare as a type.
    fn check_text_in<T: Text + ?Sized>(&mut self, field: Field<'_, T>, supported: &[&str]) {
        if !supported.contains(&field.get()) {
            self.not_supported(field, supported);
        }
    }

    /// Checks the length of a text, and returns whether it is within the limit.
    fn check_bytes(&mut self, field: Field<'_, str>, max: usize) -> bool {
        if field.get().len() > max {
            self.too_long(field, max);
        }
        field.get().len() <= max
    }

    /// Checks the length of a list, and returns whether it is within the limit.
    fn check_items<T: ?Sized>(&mut self, list: Field<'_, List<T>>, max: usize) -> bool {
        if list.len() > max {
            self.too_many(list, list.len(), max);
        }
        list.len() <= max
    }

    fn check_has_items<T: ?Sized>(&mut self, list: Field<'_, List<T>>, detail: &str) {
        if list.is_empty() {
            self.required(list, detail);
        }
    }

    /// Returns whether a list has `*`. If it has other items, too, that is an error.
    fn check_wildcard(&mut self, list: Field<'_, List<str>>, plural_noun: &str) -> bool {
        let has_wildcard = list.contains("*");
        if has_wildcard && list.len() > 1 {
            let why = format!("if '*' is present, must not specify other {plural_noun}");
            self.invalid(list, why);
        }
        has_wildcard
    }

    /// Checks a number, if it is set. `reason` is appended to the message.
    fn check_maximum(&mut self, number: Field<'_, i64>, maximum: i64, reason: &str) {
        if number.opt() > Some(maximum) {
            let why = format!("must be less than or equal to {maximum}{reason}");
            self.invalid(number, why);
        }
    }

    /// Checks a number, if it is set. The message differs from kind to kind.
    fn check_minimum(&mut self, number: Field<'_, i64>, minimum: i64, detail: &str) {
        if number.opt().is_some_and(|n| n < minimum) {
            self.invalid(number, detail);
        }
    }

    /// Adds the text to `seen`, checks that it is new, and returns whether that is so.
    fn check_unique<'a, T: Text + ?Sized>(
        &mut self,
        field: Field<'a, T>,
        seen: &mut Seen<&'a str>,
    ) -> bool {
        let is_new = seen.insert(field.get());
        if !is_new {
            self.duplicate(field);
        }
        is_new
    }

    /// Checks that a text is not empty, and returns whether that is so.
    fn check_not_empty<T: Text + ?Sized>(&mut self, field: Field<'_, T>) -> bool {
        self.check_has_text(field, "");
        !field.is_empty()
    }

    fn check_has_text<T: Text + ?Sized>(&mut self, field: Field<'_, T>, detail: &str) {
        if field.is_empty() {
            self.required(field, detail);
        }
    }

    fn check_text<T: Text + ?Sized>(&mut self, field: Field<'_, T>, format: Format) {
        self.invalid_each(field, format(field.get()));
    }

    fn check_required_text(&mut self, field: Field<'_, str>, format: Format) {
        if self.check_not_empty(field) {
            self.check_text(field, format);
        }
    }

    /// For a plain string in Go, which is unset if it is empty.
    fn check_text_unless_empty(&mut self, field: Field<'_, str>, format: Format) {
        if !field.is_empty() {
            self.check_text(field, format);
        }
    }

    /// For a pointer in Go, which can be set to the empty text.
    fn check_text_if_set(&mut self, field: Field<'_, str>, format: Format) {
        if field.is_set() {
            self.check_text(field, format);
        }
    }

    fn check_required_enum<E: Enum>(&mut self, field: Field<'_, E>, supported: &[E]) {
        if self.check_not_empty(field) {
            self.check_one_of(field, supported);
        }
    }

    fn check_enum_if_set<E: Enum>(&mut self, field: Field<'_, E>, supported: &[E]) {
        if field.is_set() {
            self.check_one_of(field, supported);
        }
    }

    /// Checks a number, if it is set.
    fn check_between(&mut self, field: Field<'_, i64>, range: RangeInclusive<i64>) {
        if field.opt().is_some_and(|number| !range.contains(&number)) {
            let (min, max) = range.into_inner();
            self.invalid(field, format!("must be between {min} and {max}, inclusive"));
        }
    }

    fn check_set<T: ?Sized>(&mut self, field: Field<'_, T>, detail: &str) {
        if !field.is_set() {
            self.required(field, detail);
        }
    }

    fn check_unset<T: ?Sized>(&mut self, field: Field<'_, T>, detail: &str) {
        if field.is_set() {
            self.forbidden(field, detail);
        }
    }

    /// Like `check_immutable`, where upstream reports a change as forbidden.
    fn check_unchanged<T: ?Sized>(&mut self, new: Field<'_, T>, old: Field<'_, T>, detail: &str) {
        if !new.equals(old) {
            self.forbidden(new, detail);
        }
    }

    /// For a pointer in Go, where an empty struct differs from a missing one.
    fn check_immutable_pointer<T: FieldType>(&mut self, new: Field<'_, T>, old: Field<'_, T>) {
        if new.is_set() != old.is_set() || !new.equals(old) {
            self.invalid(new, "field is immutable");
        }
    }

    fn invalid_without_value<T: ?Sized>(&mut self, field: Field<'_, T>, detail: impl Into<String>) {
        self.add(Error::new(
            ErrorKind::Invalid,
            &field.error_path(),
            None,
            detail,
        ));
    }

    /// Adds an error with the value as upstream prints its Go type.
    fn add_with_go_value<T: ?Sized>(
        &mut self,
        kind: ErrorKind,
        field: Field<'_, T>,
        go_value: String,
        detail: &str,
    ) {
        self.add(Error {
            value: Some(go_value),
            ..Error::new(kind, &field.error_path(), None, detail)
        });
    }
}

impl Checks for Errors {}

/// Validates a struct of which exactly one field has to be set.
pub(crate) struct OneOf<'e> {
    errors: &'e mut Errors,
    /// What the fields are types of, as in `volume`.
    noun: &'static str,
    is_found: bool,
}

impl<'e> OneOf<'e> {
    pub(crate) fn new(errors: &'e mut Errors, noun: &'static str) -> Self {
        OneOf {
            errors,
            noun,
            is_found: false,
        }
    }

    /// Validates the field if it is the first that is set, and refuses it if it is a later one.
    pub(crate) fn check<'a, T>(
        &mut self,
        field: Field<'a, T>,
        validate: impl FnOnce(&mut Errors, Field<'a, T>),
    ) {
        if field.is_set() && self.is_found {
            let why = format!("may not specify more than 1 {} type", self.noun);
            self.errors.forbidden(field, why);
        } else if field.is_set() {
            self.is_found = true;
            validate(self.errors, field);
        }
    }

    /// Like [`OneOf::check`], where upstream refuses the field under another name.
    pub(crate) fn check_misnamed<'a, T, P>(
        &mut self,
        field: Field<'a, T>,
        (parent, name): (Field<'_, P>, &str),
        validate: impl FnOnce(&mut Errors, Field<'a, T>),
    ) {
        if field.is_set() && self.is_found {
            let path = parent.error_path().child(name);
            self.check(field.reported_at(&path), |_, _| {});
        } else {
            self.check(field, validate);
        }
    }

    /// Refuses the struct if none of its fields has been set.
    pub(crate) fn finish<T>(self, parent: Field<'_, T>) {
        if !self.is_found {
            let why = format!("must specify a {} type", self.noun);
            self.errors.required(parent, why);
        }
    }
}

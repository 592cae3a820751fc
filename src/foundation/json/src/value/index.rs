//! Finds fields by name, items by position, and both by JSON pointer.

use std::borrow::Cow;
use std::ops;

use super::{Map, Value};

/// The name of a field, or the position of an item.
pub trait Index {
    /// The field or item, if `value` has it.
    fn find<'a>(&self, value: &'a Value) -> Option<&'a Value>;

    /// As [`Index::find`], to change it.
    fn find_mut<'a>(&self, value: &'a mut Value) -> Option<&'a mut Value>;

    /// As [`Index::find_mut`], but a missing field is added as null, also to null.
    ///
    /// # Panics
    /// `value` has another type, or the list is too short.
    fn find_or_add<'a>(&self, value: &'a mut Value) -> &'a mut Value;
}

impl Index for usize {
    fn find<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        value.as_array()?.get(*self)
    }

    fn find_mut<'a>(&self, value: &'a mut Value) -> Option<&'a mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn find_or_add<'a>(&self, value: &'a mut Value) -> &'a mut Value {
        let item = self.find_mut(value);
        item.unwrap_or_else(|| panic!("the value has no item {self}"))
    }
}

impl Index for str {
    fn find<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        value.as_object()?.get(self)
    }

    fn find_mut<'a>(&self, value: &'a mut Value) -> Option<&'a mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn find_or_add<'a>(&self, value: &'a mut Value) -> &'a mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        match value {
            Value::Object(fields) => fields.entry(self).or_default(),
            _ => panic!("only an object can have the field {self:?}"),
        }
    }
}

/// Implements [`Index`] for a type that dereferences to another index.
macro_rules! index_by_target {
    ($($header:tt)*) => {
        $($header)* {
            fn find<'a>(&self, value: &'a Value) -> Option<&'a Value> {
                Index::find(&**self, value)
            }

            fn find_mut<'a>(&self, value: &'a mut Value) -> Option<&'a mut Value> {
                Index::find_mut(&**self, value)
            }

            fn find_or_add<'a>(&self, value: &'a mut Value) -> &'a mut Value {
                Index::find_or_add(&**self, value)
            }
        }
    };
}

index_by_target!(impl Index for String);
index_by_target!(impl<I: Index + ?Sized> Index for &I);

/// Null if there is no such field or item.
impl<I: Index> ops::Index<I> for Value {
    type Output = Value;

    fn index(&self, index: I) -> &Value {
        index.find(self).unwrap_or_default()
    }
}

/// See [`Index::find_or_add`].
impl<I: Index> ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.find_or_add(self)
    }
}

/// The unescaped steps of a JSON pointer; `None` if it is not one.
pub(super) fn steps(pointer: &str) -> Option<impl Iterator<Item = Cow<'_, str>>> {
    let mut steps = pointer.split('/');
    (steps.next() == Some("")).then_some(steps.map(|step| match step.contains('~') {
        true => step.replace("~1", "/").replace("~0", "~").into(),
        false => step.into(),
    }))
}

/// The position that a step names. It has neither a sign nor leading zeros.
pub(super) fn position(step: &str) -> Option<usize> {
    let is_canonical = step == "0" || !step.starts_with(['0', '+']);
    step.parse().ok().filter(|_| is_canonical)
}

//! Converts Rust values to a [`Value`], and compares them with one.

use std::borrow::Cow;

use serde_json::Number;

use super::{Map, Value};

/// Implements `From` for each type, by an expression of `$from`.
macro_rules! from {
    ($from:ident: $($($ty:ty),+ => $value:expr;)*) => {$($(
        impl From<$ty> for Value {
            fn from($from: $ty) -> Value {
                $value
            }
        }
    )+)*};
}

from! { from:
    bool => Value::Bool(from);
    i8, i16, i32, i64, isize, u8, u16, u32, u64, usize => Value::Number(from.into());
    // JSON has no infinity, and no NaN.
    f64 => Number::from_f64(from).map_or(Value::Null, Value::Number);
    Number => Value::Number(from);
    String => Value::String(from);
    &str, Cow<'_, str> => Value::String(from.into());
    Map => Value::Object(from);
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(from: Option<T>) -> Value {
        from.map_or(Value::Null, Into::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Value {
        Value::from_iter(items)
    }
}

impl<T: Into<Value>, const N: usize> From<[T; N]> for Value {
    fn from(items: [T; N]) -> Value {
        Value::from_iter(items)
    }
}

impl<T: Clone + Into<Value>> From<&[T]> for Value {
    fn from(items: &[T]) -> Value {
        items.iter().cloned().collect()
    }
}

/// A list.
impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Value {
        Value::Array(items.into_iter().map(Into::into).collect())
    }
}

/// An object.
impl<K: Into<String>, V: Into<Value>> FromIterator<(K, V)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> Value {
        let fields = fields
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()));
        Value::Object(fields.collect())
    }
}

/// Implements `==` between `$owner`, which is or refers to a value, and each type.
macro_rules! equals {
    ($owner:ty, $as:ident, $other:ident => $content:expr, $($ty:ty),+) => {$(
        impl PartialEq<$ty> for $owner {
            fn eq(&self, $other: &$ty) -> bool {
                self.$as().is_some_and(|own| Some(own) == $content)
            }
        }

        impl PartialEq<$owner> for $ty {
            fn eq(&self, value: &$owner) -> bool {
                value == self
            }
        }
    )+};
}

macro_rules! equals_scalars {
    ($($owner:ty),+) => {$(
        equals!($owner, as_bool, other => Some(*other), bool);
        equals!($owner, as_f64, other => Some(*other), f64);
        equals!($owner, as_i64, other => i64::try_from(*other).ok(), i32, u16, u32, usize);
        equals!($owner, as_i64, other => Some(*other), i64);
        equals!($owner, as_u64, other => Some(*other), u64);
    )+};
}

equals_scalars!(Value, &Value, &mut Value);
equals!(Value, as_str, other => Some(AsRef::<str>::as_ref(other)), str, &str, String);

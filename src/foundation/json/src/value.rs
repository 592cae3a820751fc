//! [`Value`]: any JSON value, with its accessors and its text.

use std::fmt;

use bytes::Bytes;
use serde_json::Number;

use crate::encoded::{EncodedObject, Malformed};
use index::Index;
use map::Map;

// Conversions from Rust values, and comparisons with them.
mod conversions;
pub(crate) mod index;
pub(crate) mod map;
// `Serialize` and `Deserialize`.
mod serde_impls;

/// A JSON value.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the variants are JSON's types")]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Value>),
    Object(Map),
}

/// Defines the method that tests for a type, and the one that returns its content.
macro_rules! accessors {
    ($($is:ident, $as:ident -> $ty:ty, $pattern:pat => $content:expr;)*) => {$(
        #[doc = concat!("Whether [`Value::", stringify!($as), "`] returns something.")]
        pub fn $is(&self) -> bool {
            self.$as().is_some()
        }

        /// The content, if the value has this type and fits into it.
        #[inline]
        pub fn $as(&self) -> Option<$ty> {
            match self {
                $pattern => $content,
                _ => None,
            }
        }
    )*};
}

impl Value {
    /// Reads an object that a serializer has written, such as a stored one. Each nested object is
    /// decoded when it is first read, and keeps all of `text` in memory until it changes.
    ///
    /// Only strings and brackets are checked, so this is not for input from clients: an object ends
    /// before the first field that is not JSON.
    ///
    /// # Errors
    /// The text is cut off, is not an object, or nests too deeply.
    pub fn from_encoded(text: Bytes) -> Result<Value, Malformed> {
        EncodedObject::root(text).map(|object| Value::Object(Map::encoded(object)))
    }

    accessors! {
        is_boolean, as_bool -> bool, Value::Bool(value) => Some(*value);
        is_number, as_number -> &Number, Value::Number(number) => Some(number);
        is_i64, as_i64 -> i64, Value::Number(number) => number.as_i64();
        is_u64, as_u64 -> u64, Value::Number(number) => number.as_u64();
        is_string, as_str -> &str, Value::String(text) => Some(text);
        is_array, as_array -> &Vec<Value>, Value::Array(items) => Some(items);
        is_object, as_object -> &Map, Value::Object(fields) => Some(fields);
    }

    /// Whether it is null.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Whether it is a number that was written with a fraction or an exponent.
    pub fn is_f64(&self) -> bool {
        self.as_number().is_some_and(Number::is_f64)
    }

    /// Any number, rounded if necessary.
    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    /// The items of a list, to change them.
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        match self {
            Value::Array(items) => Some(items),
            _ => None,
        }
    }

    /// The fields of an object, to change them.
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        match self {
            Value::Object(fields) => Some(fields),
            _ => None,
        }
    }

    /// The field of an object, or the item of a list.
    #[inline]
    pub fn get(&self, index: impl Index) -> Option<&Value> {
        index.find(self)
    }

    /// As [`Value::get`], to change it.
    pub fn get_mut(&mut self, index: impl Index) -> Option<&mut Value> {
        index.find_mut(self)
    }

    /// The value at a JSON pointer (RFC 6901), such as `/spec/ports/0`.
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        index::steps(pointer)?.try_fold(self, |value, step| match value {
            Value::Array(items) => items.get(index::position(&step)?),
            _ => value.get(&*step),
        })
    }

    /// As [`Value::pointer`], to change it.
    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        index::steps(pointer)?.try_fold(self, |value, step| match value {
            Value::Array(items) => items.get_mut(index::position(&step)?),
            _ => value.get_mut(&*step),
        })
    }

    /// Moves the value out, and leaves null.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    /// Appends the value as JSON without white space. An object from [`Value::from_encoded`] that
    /// has not changed is written as it was read.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(value) => write_scalar(value, out),
            Value::Number(number) => write_scalar(number, out),
            Value::String(text) => write_string(text, out),
            Value::Array(items) => write_all(*b"[]", items, out, Value::write_to),
            Value::Object(fields) => match fields.text() {
                Some(text) => out.extend_from_slice(text),
                None => write_all(*b"{}", fields, out, |(name, value), out| {
                    write_string(name, out);
                    out.push(b':');
                    value.write_to(out);
                }),
            },
        }
    }

    /// The bytes of [`Value::write_to`].
    pub fn to_vec(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.write_to(&mut out);
        out
    }
}

fn write_scalar(scalar: &impl serde::Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, scalar).expect("a scalar is written to memory");
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    // Without an early exit, the compiler tests many bytes at once.
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    if text
        .bytes()
        .fold(false, |found, byte| found | is_special(byte))
    {
        return write_scalar(&text, out);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn write_all<T>(
    [open, close]: [u8; 2],
    parts: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>),
) {
    out.push(open);
    for (i, part) in parts.into_iter().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        write(part, out);
    }
    out.push(close);
}

/// JSON without white space, or indented with `{:#}`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return f.write_str(&serde_json::to_string_pretty(self).map_err(|_| fmt::Error)?);
        }
        let text = String::from_utf8(self.to_vec());
        f.write_str(&text.unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()))
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for Value {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Value, serde_json::Error> {
        serde_json::from_str(text)
    }
}

impl Default for &Value {
    fn default() -> Self {
        &Value::Null
    }
}

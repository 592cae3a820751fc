//! Builds the tree of the JSON that `serde_json` would write for a Rust value.

use serde::ser::{self, Error as _};
use serde::{Serialize, Serializer};
use serde_json::Error;

use crate::RAW_VALUE;
use crate::value::Value;
use crate::value::map::Map;

/// Converts a Rust value.
///
/// # Errors
/// Its `Serialize` fails, or it has a map whose keys are not scalars.
pub fn to_value(value: impl Serialize) -> Result<Value, Error> {
    value.serialize(Builder)
}

impl Value {
    /// [`to_value`] for [`json!`](crate::json).
    #[doc(hidden)]
    pub fn serialized<T: Serialize + ?Sized>(value: &T) -> Value {
        value.serialize(Builder).expect("the value has a JSON form")
    }
}

struct Builder;

/// A list or an object that is being built.
#[derive(Default)]
struct Parts {
    /// The variant of an enum, which becomes the only field of an enclosing object.
    variant: Option<&'static str>,
    items: Vec<Value>,
    fields: Map,
    /// The name of the field whose value comes next.
    name: String,
}

impl Parts {
    fn of_variant(variant: &'static str) -> Parts {
        Parts {
            variant: Some(variant),
            ..Parts::default()
        }
    }
}

fn in_variant(variant: Option<&str>, value: Value) -> Value {
    match variant {
        Some(name) => Value::from_iter([(name, value)]),
        None => value,
    }
}

/// Defines each method by its arguments, its result and an expression.
macro_rules! methods {
    ($($method:ident($($argument:tt: $ty:ty),*) -> $ok:ty = $result:expr;)*) => {$(
        fn $method(self, $($argument: $ty),*) -> Result<$ok, Error> {
            Ok($result)
        }
    )*};
}

/// The name of a type, a variant or a field.
type Name = &'static str;

impl Serializer for Builder {
    type Ok = Value;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    methods! {
        serialize_bool(value: bool) -> Value = value.into();
        serialize_i8(value: i8) -> Value = value.into();
        serialize_i16(value: i16) -> Value = value.into();
        serialize_i32(value: i32) -> Value = value.into();
        serialize_i64(value: i64) -> Value = value.into();
        serialize_i128(value: i128) -> Value = i64::try_from(value).map_err(Error::custom)?.into();
        serialize_u8(value: u8) -> Value = value.into();
        serialize_u16(value: u16) -> Value = value.into();
        serialize_u32(value: u32) -> Value = value.into();
        serialize_u64(value: u64) -> Value = value.into();
        serialize_u128(value: u128) -> Value = u64::try_from(value).map_err(Error::custom)?.into();
        serialize_f32(value: f32) -> Value = f64::from(value).into();
        serialize_f64(value: f64) -> Value = value.into();
        serialize_char(value: char) -> Value = value.to_string().into();
        serialize_str(value: &str) -> Value = value.into();
        serialize_bytes(value: &[u8]) -> Value = value.into();
        serialize_none() -> Value = Value::Null;
        serialize_unit() -> Value = Value::Null;
        serialize_unit_struct(_: Name) -> Value = Value::Null;
        serialize_unit_variant(_: Name, _: u32, variant: Name) -> Value = variant.into();
        serialize_seq(_: Option<usize>) -> Parts = Parts::default();
        serialize_tuple(_: usize) -> Parts = Parts::default();
        serialize_tuple_struct(_: Name, _: usize) -> Parts = Parts::default();
        serialize_tuple_variant(_: Name, _: u32, name: Name, _: usize) -> Parts = Parts::of_variant(name);
        serialize_map(_: Option<usize>) -> Parts = Parts::default();
        serialize_struct(_: Name, _: usize) -> Parts = Parts::default();
        serialize_struct_variant(_: Name, _: u32, name: Name, _: usize) -> Parts = Parts::of_variant(name);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Value, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<Value, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<Value, Error> {
        Ok(in_variant(Some(variant), value.serialize(self)?))
    }
}

macro_rules! lists {
    ($($trait:ident::$method:ident),*) => {$(
        impl ser::$trait for Parts {
            type Ok = Value;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
                self.items.push(item.serialize(Builder)?);
                Ok(())
            }

            fn end(self) -> Result<Value, Error> {
                Ok(in_variant(self.variant, Value::Array(self.items)))
            }
        }
    )*};
}

lists!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element
);
lists!(
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

macro_rules! structs {
    ($($trait:ident),*) => {$(
        impl ser::$trait for Parts {
            type Ok = Value;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
                self.fields.insert(name.to_owned(), value.serialize(Builder)?);
                Ok(())
            }

            fn end(self) -> Result<Value, Error> {
                match self.fields.get(RAW_VALUE) {
                    Some(Value::String(text)) => text.parse(),
                    _ => Ok(in_variant(self.variant, Value::Object(self.fields))),
                }
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Parts {
    type Ok = Value;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.name = match key.serialize(Builder)? {
            Value::String(name) => name,
            scalar @ (Value::Bool(_) | Value::Number(_)) => scalar.to_string(),
            _ => return Err(Error::custom("the key of a map is not a scalar")),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let name = std::mem::take(&mut self.name);
        self.fields.insert(name, value.serialize(Builder)?);
        Ok(())
    }

    fn end(self) -> Result<Value, Error> {
        Ok(Value::Object(self.fields))
    }
}

//! Reads Rust types from documents that users write, with errors that callers can act on. serde
//! passes the cause of an error to its constructor, and [`Mismatch`] keeps it.

use std::fmt::Display;

use kontiki_json::{Map, Value};
use serde::de::value::{self, MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Error as _, Expected, IntoDeserializer};
use serde::de::{Unexpected, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

/// A value does not fit its type.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Mismatch {
    /// The cause.
    pub kind: MismatchKind,
    message: String,
}

/// How a value does not fit its type.
#[derive(Debug, PartialEq, Eq)]
pub enum MismatchKind {
    /// The type takes any string, and the value is none.
    NotAString,
    /// The type is an unsigned integer, and the value is no number in its range.
    NotInRange,
    /// The type parses a string, as an IP address does, and has refused this one.
    Unparsable,
    /// The value is not what this text describes, as in `a boolean`.
    Expected(String),
    /// An object lacks this field.
    MissingField(&'static str),
    /// The name of a field is not among the known ones.
    UnknownField(String, &'static [&'static str]),
    /// The name of a variant is not among the known ones.
    UnknownVariant(String, &'static [&'static str]),
    /// A check of the type has failed. Only the message says which.
    Custom,
}

/// Reads a type from a document.
///
/// # Errors
/// The first value that does not fit, with its path.
pub fn read<T: DeserializeOwned>(value: &Value) -> Result<T, serde_path_to_error::Error<Mismatch>> {
    serde_path_to_error::deserialize(Reader(value))
}

impl Mismatch {
    fn new(kind: MismatchKind, message: &dyn Display) -> Mismatch {
        let message = message.to_string();
        Mismatch { kind, message }
    }
}

impl de::Error for Mismatch {
    fn custom<T: Display>(message: T) -> Mismatch {
        Mismatch::new(MismatchKind::Custom, &message)
    }

    /// The message leaves out the value, which can be a secret.
    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Mismatch {
        let message = format!("invalid type, expected {expected}");
        Mismatch::new(MismatchKind::Expected(expected.to_string()), &message)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Mismatch {
        let message = value::Error::invalid_value(found, expected);
        Mismatch::new(MismatchKind::Expected(expected.to_string()), &message)
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Mismatch {
        let message = value::Error::invalid_length(length, expected);
        Mismatch::new(MismatchKind::Expected(expected.to_string()), &message)
    }

    fn missing_field(name: &'static str) -> Mismatch {
        let message = value::Error::missing_field(name);
        Mismatch::new(MismatchKind::MissingField(name), &message)
    }

    fn unknown_field(name: &str, known: &'static [&'static str]) -> Mismatch {
        let message = value::Error::unknown_field(name, known);
        Mismatch::new(MismatchKind::UnknownField(name.into(), known), &message)
    }

    fn unknown_variant(name: &str, known: &'static [&'static str]) -> Mismatch {
        let message = value::Error::unknown_variant(name, known);
        Mismatch::new(MismatchKind::UnknownVariant(name.into(), known), &message)
    }
}

#[derive(Clone, Copy)]
struct Reader<'de>(&'de Value);

fn fields(map: &Map) -> MapDeserializer<'_, impl Iterator<Item = (&str, Reader<'_>)>, Mismatch> {
    MapDeserializer::new(map.iter().map(|(name, value)| (&**name, Reader(value))))
}

/// Declares methods whose errors all have one kind.
macro_rules! deserialize_or {
    ($kind:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            let result = self.deserialize_any(visitor);
            result.map_err(|error| Mismatch { kind: MismatchKind::$kind, ..error })
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(number), _) => visitor.visit_u64(number),
                (_, Some(number)) => visitor.visit_i64(number),
                _ => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Array(all) => {
                SeqDeserializer::new(all.iter().map(Reader)).deserialize_any(visitor)
            }
            Value::Object(map) => fields(map).deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::String(variant) => visitor.visit_enum(variant.as_str().into_deserializer()),
            Value::Object(map) if map.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(fields(map)))
            }
            _ => Err(Mismatch::custom(
                "expected a string, or an object with one field",
            )),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    /// Types that parse a string borrow it, and those that keep it call `deserialize_string`.
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let kind = MismatchKind::Unparsable;
        match self.deserialize_any(visitor) {
            Err(error) if self.0.is_string() => Err(Mismatch { kind, ..error }),
            result => result,
        }
    }

    deserialize_or!(NotAString: deserialize_string);
    deserialize_or!(NotInRange: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u128 f32 f64 char bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Mismatch> for Reader<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use kontiki_json::json;
    use serde::Deserialize;

    use super::MismatchKind::*;
    use super::*;

    #[derive(Debug, Deserialize)]
    enum Mode {
        Fast,
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[allow(dead_code, reason = "only its errors are read")]
    struct Link {
        name: String,
        mtu: Option<u16>,
        via: Option<IpAddr>,
        mode: Option<Mode>,
    }

    #[test]
    fn an_error_has_its_kind_and_the_message_of_serde() {
        let known = &["name", "mtu", "via", "mode"];
        for (link, kind) in [
            (json!({}), MissingField("name")),
            (json!({"mut": 1}), UnknownField("mut".into(), known)),
            (json!({"mode": "a"}), UnknownVariant("a".into(), &["Fast"])),
            (json!({"mode": 1}), Custom),
            (json!({"mtu": -1}), NotInRange),
            (json!({"via": "a"}), Unparsable),
        ] {
            let error = read::<Link>(&link).expect_err("refused").into_inner();
            let plain = Link::deserialize(&link).expect_err("refused");
            assert_eq!((error.message, error.kind), (plain.to_string(), kind));
        }
    }

    #[test]
    fn a_value_of_a_wrong_type_is_not_shown() {
        let error = read::<Vec<Link>>(&json!([{"name": 1234}])).expect_err("refused");
        let message = "[0].name: invalid type, expected a string";
        assert_eq!(error.to_string(), message);
        assert_eq!(error.inner().kind, NotAString);
        let error = read::<Link>(&json!({"via": 1})).expect_err("refused");
        assert_eq!(error.inner().kind, Expected("IP address".into()));
    }
}

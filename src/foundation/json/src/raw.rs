//! [`RawJson`] and [`objects_on_demand`]: values that are left undecoded.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::RAW_VALUE;
use crate::value::Value;

/// The text of a value, borrowed from the input of `serde_json`. Its own `&RawValue` reads the text
/// twice, and refuses one key, which objects that earlier versions stored may have.
#[derive(Clone, Copy, Debug)]
pub struct RawJson<'a>(pub &'a str);

impl<'de: 'a, 'a> Deserialize<'de> for RawJson<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = deserializer.deserialize_newtype_struct(RAW_VALUE, TextVisitor(PhantomData));
        text.map(RawJson)
    }
}

/// Reads a list of stored objects as [`Value::from_encoded`] does, for `deserialize_with`.
///
/// # Errors
/// It is neither null nor a list of objects.
pub fn objects_on_demand<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Value>, D::Error> {
    let items = Option::<Vec<OnDemand>>::deserialize(from)?;
    Ok(items.into_iter().flatten().map(|item| item.0).collect())
}

struct OnDemand(Value);

impl<'de> Deserialize<'de> for OnDemand {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text: String = from.deserialize_newtype_struct(RAW_VALUE, TextVisitor(PhantomData))?;
        let object = Value::from_encoded(text.into());
        object.map(OnDemand).map_err(Error::custom)
    }
}

struct TextVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let (IgnoredAny, text) = map
            .next_entry()?
            .ok_or_else(|| Error::missing_field(RAW_VALUE))?;
        Ok(text)
    }
}

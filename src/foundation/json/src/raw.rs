//! [`RawJson`]: a value that is left undecoded.

use std::fmt;

use serde::de::{Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::RAW_VALUE;

/// The text of a value, borrowed from the input of `serde_json`. Its own `&RawValue` reads the text
/// twice, and refuses one key, which objects that earlier versions stored may have.
#[derive(Clone, Copy, Debug)]
pub struct RawJson<'a>(pub &'a str);

impl<'de: 'a, 'a> Deserialize<'de> for RawJson<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(RAW_VALUE, TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = RawJson<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawJson<'de>, A::Error> {
        let (IgnoredAny, text) = map
            .next_entry()?
            .ok_or_else(|| Error::missing_field(RAW_VALUE))?;
        Ok(RawJson(text))
    }
}

//! Upstream's enums in a module for each API group, and [`OpenEnum`], which holds them in views.
//!
//! `kontiki-model` exports the same enums. The types of the groups' structs have no values, and
//! only stand for them in [`ViewOf`](crate::ViewOf).

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An enum of upstream: text for which it declares constants.
pub trait Constants: Copy + Eq + 'static {
    /// The constants in upstream's order.
    const ALL: &'static [Self];

    /// The text in JSON.
    fn text(self) -> &'static str;
}

macro_rules! enumeration {
    ($name:ident { $($variant:ident $text:literal),* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($variant),* }

        impl $crate::Constants for $name {
            const ALL: &'static [$name] = &[$($name::$variant),*];

            #[inline]
            fn text(self) -> &'static str {
                [$($text),*][self as usize]
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str($crate::Constants::text(*self))
            }
        }

        impl AsRef<str> for $name {
            #[inline]
            fn as_ref(&self) -> &str {
                $crate::Constants::text(*self)
            }
        }
    };
}

kontiki_view::api_groups!();

/// A constant of the enum `E`, empty text, or text that this release does not know.
///
/// The API does not validate all such fields, and later releases add constants. So decoding accepts
/// any text, and keeps it for messages and for writing it back. Only unknown text is allocated. It
/// is printed, serialized and ordered as its text, and is compared with constants:
///
/// ```
/// use kontiki_api::OpenEnum;
/// use kontiki_api::core_v1::PodPhase;
///
/// assert!(OpenEnum::<PodPhase>::from("Running") == PodPhase::Running);
/// let other = OpenEnum::<PodPhase>::from("Sleeping");
/// assert_eq!((other.variant(), other.as_str()), (None, "Sleeping"));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct OpenEnum<E>(Text<E>);

#[derive(Clone, PartialEq, Eq)]
enum Text<E> {
    /// `None` is empty text.
    Known(Option<E>),
    Other(Box<str>),
}

impl<E: Constants> OpenEnum<E> {
    /// The constant; `None` for empty and unknown text.
    pub fn variant(&self) -> Option<E> {
        match self.0 {
            Text::Known(constant) => constant,
            Text::Other(_) => None,
        }
    }

    /// The text in JSON.
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Text::Known(constant) => constant.map_or("", E::text),
            Text::Other(text) => text,
        }
    }

    /// Whether the field is missing, `null` or empty.
    pub fn is_empty(&self) -> bool {
        matches!(self.0, Text::Known(None))
    }

    /// The value, or `default` if it is empty.
    #[must_use]
    pub fn or(&self, default: E) -> Self {
        if self.is_empty() {
            default.into()
        } else {
            self.clone()
        }
    }
}

impl<E> Default for OpenEnum<E> {
    fn default() -> Self {
        OpenEnum(Text::Known(None))
    }
}

impl<E: Constants> From<E> for OpenEnum<E> {
    fn from(constant: E) -> Self {
        // Some enums have a constant for the empty text, which has only one form here.
        let constant = Some(constant).filter(|c| !c.text().is_empty());
        OpenEnum(Text::Known(constant))
    }
}

impl<E: Constants> From<&str> for OpenEnum<E> {
    fn from(text: &str) -> Self {
        if text.is_empty() {
            return OpenEnum::default();
        }
        OpenEnum(match E::ALL.iter().find(|c| c.text() == text) {
            Some(constant) => Text::Known(Some(*constant)),
            None => Text::Other(text.into()),
        })
    }
}

impl<E: Constants> PartialEq<E> for OpenEnum<E> {
    fn eq(&self, constant: &E) -> bool {
        match self.0 {
            Text::Known(Some(own)) => own == *constant,
            Text::Known(None) => constant.text().is_empty(),
            Text::Other(_) => false,
        }
    }
}

impl<E: Constants> Ord for OpenEnum<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl<E: Constants> PartialOrd for OpenEnum<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E: Constants> fmt::Debug for OpenEnum<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl<E: Constants> fmt::Display for OpenEnum<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl<E: Constants> Serialize for OpenEnum<E> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl<'de, E: Constants> Deserialize<'de> for OpenEnum<E> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_option(TextVisitor(PhantomData))
    }
}

struct TextVisitor<E>(PhantomData<E>);

impl<'de, E: Constants> Visitor<'de> for TextVisitor<E> {
    type Value = OpenEnum<E>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<OpenEnum<E>, D::Error> {
        from.deserialize_str(self)
    }

    fn visit_str<X: Error>(self, text: &str) -> Result<OpenEnum<E>, X> {
        Ok(text.into())
    }

    fn visit_none<X: Error>(self) -> Result<OpenEnum<E>, X> {
        Ok(OpenEnum::default())
    }

    fn visit_unit<X: Error>(self) -> Result<OpenEnum<E>, X> {
        Ok(OpenEnum::default())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::core_v1::{HostPathType, PodPhase};

    #[test]
    fn any_text_is_decoded_and_written_back() {
        let text = r#"["Running", "\u0046ailed", "running", "", null]"#;
        let phases: Vec<OpenEnum<PodPhase>> = serde_json::from_str(text).expect("any text");
        let known = [Some(PodPhase::Running), Some(PodPhase::Failed), None];
        assert!(phases.iter().map(OpenEnum::variant).take(3).eq(known));
        assert!(!phases[2].is_empty() && phases[3].is_empty() && phases[4].is_empty());
        let written = json!(phases);
        assert_eq!(written, json!(["Running", "Failed", "running", "", ""]));
        let read: Vec<OpenEnum<PodPhase>> = kontiki_json::from_value(written).expect("any text");
        assert_eq!(read, phases);
    }

    #[test]
    fn a_constant_for_empty_text_is_empty() {
        let empty = OpenEnum::from(HostPathType::Empty);
        assert!(empty == HostPathType::Empty && empty == OpenEnum::default());
    }

    #[test]
    fn it_is_smaller_than_a_string() {
        assert!(size_of::<OpenEnum<PodPhase>>() < size_of::<String>());
        assert!(size_of::<Option<OpenEnum<PodPhase>>>() <= size_of::<String>());
    }
}

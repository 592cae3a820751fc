//! The types of fields that are not generated. `str`, `i64` and `bool` stand for themselves.

pub use kontiki_api::Quantity;
pub use kontiki_api::view_of::{Bytes, IntOrString, Json, List, Map, Time};
use kontiki_json::Value;

/// The type of a field. No value of such a type is built, other than of enums and scalars.
pub trait FieldType {
    /// What an error shows for a field that is not set.
    fn zero() -> Value {
        Value::Null
    }
}

/// A type whose values are JSON strings.
pub trait Text: FieldType {}

/// Text for which upstream declares constants. A field may hold other text too: validation refuses
/// it for closed sets such as `Protocol`, and not for open ones such as `PodConditionType`.
pub trait Enum: Text + Copy + PartialEq + 'static {
    /// The constants in upstream's order.
    const ALL: &'static [Self];

    /// The text in JSON.
    fn as_str(self) -> &'static str;

    /// The constant with this text.
    fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|v| v.as_str() == text)
    }
}

impl FieldType for str {
    fn zero() -> Value {
        "".into()
    }
}

impl FieldType for i64 {
    fn zero() -> Value {
        0.into()
    }
}

impl FieldType for IntOrString {
    fn zero() -> Value {
        0.into()
    }
}

impl FieldType for bool {
    fn zero() -> Value {
        false.into()
    }
}

impl FieldType for Quantity {
    fn zero() -> Value {
        "0".into()
    }
}

impl<T: ?Sized> FieldType for List<T> {}
impl<T: ?Sized> FieldType for Map<T> {}
impl FieldType for Bytes {}
impl FieldType for Time {}
impl FieldType for Json {}

impl Text for str {}
impl Text for Bytes {}
impl Text for Time {}

//! [`SettingValue`]: the types that settings can have, with their forms in documents and flags.

pub(crate) mod documents;
pub(crate) mod kinds;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_api::Quantity;
use kontiki_api::go_duration::{self, DAY, HOUR, MILLISECOND, MINUTE, SECOND};
use kontiki_base::DualStack;
use kontiki_base::logging::LogFormat;
use kontiki_json::{Map, Value, json};

use crate::field_error::{FieldErrors, field_path};
use crate::secret::SecretString;

/// A hundred years: timestamps that are further ahead may not be representable.
const DURATION_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// The type of a setting.
pub trait SettingValue: Sized {
    /// What stands for the value in `--help`.
    const PLACEHOLDER: &'static str;

    /// Reads the value of a document, or the text of a flag as a string.
    ///
    /// # Errors
    /// It has another form. The paths start at the value.
    fn read(value: &Value) -> Result<Self, FieldErrors>;

    /// The value in the form of [`SettingValue::schema`]; `null` for none.
    fn write(&self) -> Value;

    /// A structural JSON Schema.
    fn schema() -> Value;

    /// The value of a setting that has no default and is not set.
    fn unset() -> Option<Self> {
        None
    }

    /// What a flag gives to [`SettingValue::read`].
    ///
    /// # Errors
    /// The flag names a file that cannot be read.
    fn from_flag(text: &str) -> Result<Value, FieldErrors> {
        Ok(text.into())
    }
}

/// The error for a value that does not have a form.
pub(crate) fn is_not(value: &Value, form: &str) -> FieldErrors {
    FieldErrors::at("", format!("{value} is not {form}"))
}

/// A string, or an integer without quotes. Other numbers have lost their notation.
pub(crate) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        _ => (value.is_i64() || value.is_u64()).then(|| value.to_string()),
    }
}

/// Implements [`SettingValue`] for a type that documents have as a string.
macro_rules! text_value {
    ($type:ty, $placeholder:literal, $form:literal, $parse:expr, $print:expr) => {
        text_value!($type, $placeholder, $form, $parse, $print, {"type": "string"});
    };
    ($type:ty, $placeholder:literal, $form:literal, $parse:expr, $print:expr, $schema:tt) => {
        impl $crate::value::SettingValue for $type {
            const PLACEHOLDER: &'static str = $placeholder;

            fn read(value: &kontiki_json::Value) -> Result<Self, $crate::field_error::FieldErrors> {
                let parse: fn(&str) -> Option<Self> = $parse;
                let parsed = $crate::value::text_of(value).as_deref().and_then(parse);
                parsed.ok_or_else(|| $crate::value::is_not(value, $form))
            }

            fn write(&self) -> kontiki_json::Value {
                let print: fn(&Self) -> String = $print;
                print(self).into()
            }

            fn schema() -> kontiki_json::Value {
                kontiki_json::json!($schema)
            }
        }
    };
}
pub(crate) use text_value;

/// Implements [`SettingValue`] for a type with a fixed set of names.
macro_rules! named_value {
    ($type:ty, $placeholder:literal, [$($name:literal => $value:expr,)+]) => {
        impl $crate::value::SettingValue for $type {
            const PLACEHOLDER: &'static str = $placeholder;

            fn read(value: &kontiki_json::Value) -> Result<Self, $crate::field_error::FieldErrors> {
                match value.as_str() {
                    $(Some($name) => Ok($value),)+
                    _ => {
                        let form = format!("a valid value; use one of {}", [$($name),+].join(", "));
                        Err($crate::value::is_not(value, &form))
                    }
                }
            }

            fn write(&self) -> kontiki_json::Value {
                let mut all = [$(($name, $value)),+].into_iter();
                let found = all.find(|(_, value)| value == self);
                found.map(|(name, _)| name.into()).unwrap_or_default()
            }

            fn schema() -> kontiki_json::Value {
                kontiki_json::json!({"type": "string", "enum": [$($name),+]})
            }
        }
    };
}
pub(crate) use named_value;

/// Declares an enum whose variants have these names in documents, flags and messages.
macro_rules! choice {
    (
        $(#[$meta:meta])*
        pub enum $type:ident as $placeholder:literal {
            $($(#[$variant_meta:meta])* $variant:ident = $name:literal,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        pub enum $type {
            $(#[doc = concat!("`", $name, "`.")] $(#[$variant_meta])* #[serde(rename = $name)]
            $variant,)+
        }

        impl $type {
            /// All values.
            pub const ALL: &[$type] = &[$($type::$variant),+];

            /// The name in documents.
            pub fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)+
                }
            }

            /// The value with a name.
            pub fn from_name(name: &str) -> Option<$type> {
                $type::ALL.iter().copied().find(|value| value.name() == name)
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }

        $crate::value::named_value!($type, $placeholder, [$($name => $type::$variant,)+]);
    };
}
pub(crate) use choice;

macro_rules! integer_value {
    ($($type:ty: $placeholder:literal),+) => {$(
        impl SettingValue for $type {
            const PLACEHOLDER: &'static str = $placeholder;

            fn read(value: &Value) -> Result<Self, FieldErrors> {
                let number = text_of(value).and_then(|text| text.parse::<i128>().ok());
                let number = number.ok_or_else(|| is_not(value, "a number"))?;
                let range = format!("between {} and {}", Self::MIN, Self::MAX);
                Self::try_from(number).map_err(|_| is_not(value, &range))
            }

            fn write(&self) -> Value {
                json!(self)
            }

            fn schema() -> Value {
                json!({"type": "integer", "minimum": Self::MIN, "maximum": Self::MAX})
            }
        }
    )+};
}

integer_value!(u8: "N", u16: "PORT", u32: "N", i32: "N");

/// Reads `1h30m`, `70ms`, `2d` or `0`; `None` for another text, or more than a hundred years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let parsed = go_duration::parse(text, &[DAY, HOUR, MINUTE, SECOND, MILLISECOND]);
    parsed.filter(|duration| *duration <= DURATION_MAX)
}

/// As Go prints it, without final zeros: `12h`.
fn print_duration(duration: &Duration) -> String {
    let text = go_duration::format(*duration).replace("m0s", "m");
    let hours = text.strip_suffix("h0m").map(|hours| format!("{hours}h"));
    hours.unwrap_or(text)
}

fn parse<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

#[rustfmt::skip]
mod texts {
    use super::*;

    text_value!(String, "TEXT", "a string; write it in quotes", parse, String::clone);
    text_value!(Duration, "DURATION", "a duration; write it as 12h, 1m30s or 200ms",
        parse_duration, print_duration);
    text_value!(IpAddr, "IP", "an address such as 192.0.2.10", parse, IpAddr::to_string);
    text_value!(SocketAddr, "IP:PORT", "an address with a port, such as 127.0.0.1:10249",
        parse, SocketAddr::to_string);
    text_value!(IpNet, "CIDR", "a range such as 192.0.2.0/24, or an address",
        |text| parse::<IpAddr>(text).map(IpNet::from).or_else(|| parse(text)), IpNet::to_string);
    text_value!(DualStack<IpAddr>, "IP[,IP]",
        "an address such as 192.0.2.10, or one of each family with a comma between them",
        parse, DualStack::to_string);
    text_value!(DualStack<IpNet>, "CIDR[,CIDR]",
        "a range such as 192.0.2.0/24, or one of each family with a comma between them",
        |text| Some(parse::<Self>(text)?.map(|range| range.trunc())), DualStack::to_string);
    text_value!(Quantity, "QUANTITY", "a quantity such as 100m or 500Mi",
        |text| parse::<Self>(text).filter(|amount| !amount.is_negative()), Quantity::to_string,
        {"x-kubernetes-int-or-string": true});
    named_value!(LogFormat, "FORMAT", ["text" => LogFormat::Text, "json" => LogFormat::Json,]);
}

impl SettingValue for bool {
    const PLACEHOLDER: &'static str = "BOOL";

    fn read(value: &Value) -> Result<bool, FieldErrors> {
        let found = value.as_bool().or_else(|| parse(value.as_str()?));
        found.ok_or_else(|| is_not(value, "true or false"))
    }

    fn write(&self) -> Value {
        (*self).into()
    }

    fn schema() -> Value {
        json!({"type": "boolean"})
    }
}

impl SettingValue for SecretString {
    const PLACEHOLDER: &'static str = "SECRET";

    fn read(value: &Value) -> Result<SecretString, FieldErrors> {
        let text = value.as_str().map(SecretString::from);
        text.ok_or_else(|| FieldErrors::at("", "not a string; write it in quotes"))
    }

    fn write(&self) -> Value {
        self.expose().into()
    }

    fn schema() -> Value {
        crate::json_schema::of::<SecretString>()
    }
}

impl SettingValue for PathBuf {
    const PLACEHOLDER: &'static str = "PATH";

    fn read(value: &Value) -> Result<PathBuf, FieldErrors> {
        let path = value.as_str().filter(|text| text.starts_with('/'));
        Ok(path
            .ok_or_else(|| is_not(value, "an absolute path"))?
            .into())
    }

    fn write(&self) -> Value {
        self.to_string_lossy().as_ref().into()
    }

    fn schema() -> Value {
        String::schema()
    }

    /// A service has another working directory than the command that installs it.
    fn from_flag(text: &str) -> Result<Value, FieldErrors> {
        let path = std::path::absolute(text).map_err(|e| FieldErrors::at("", e))?;
        Ok(path.write())
    }
}

impl<T: SettingValue> SettingValue for Option<T> {
    const PLACEHOLDER: &'static str = T::PLACEHOLDER;

    fn read(value: &Value) -> Result<Self, FieldErrors> {
        T::read(value).map(Some)
    }

    fn write(&self) -> Value {
        self.as_ref().map_or_default(T::write)
    }

    fn schema() -> Value {
        T::schema()
    }

    fn unset() -> Option<Self> {
        Some(None)
    }

    fn from_flag(text: &str) -> Result<Value, FieldErrors> {
        T::from_flag(text)
    }
}

/// The items of a list, or those of a string with commas.
fn items(value: &Value) -> Option<Vec<Value>> {
    let Some(text) = value.as_str() else {
        return value.as_array().cloned();
    };
    let items = text.split(',').map(str::trim);
    Some(items.filter(|t| !t.is_empty()).map(Value::from).collect())
}

impl<T: SettingValue> SettingValue for Vec<T> {
    const PLACEHOLDER: &'static str = "LIST";

    fn read(value: &Value) -> Result<Self, FieldErrors> {
        let (mut all, mut errors) = (Vec::new(), FieldErrors::default());
        let items = items(value).ok_or_else(|| is_not(value, "a list"))?;
        for (index, item) in items.iter().enumerate() {
            all.extend(errors.collect(T::read(item).map_err(|e| e.below(format!("[{index}]")))));
        }
        errors.or(all)
    }

    fn write(&self) -> Value {
        self.iter().map(T::write).collect()
    }

    fn schema() -> Value {
        json!({"type": "array", "items": T::schema(), "x-kubernetes-list-type": "atomic"})
    }

    fn unset() -> Option<Self> {
        Some(Vec::new())
    }
}

impl<T: SettingValue + Ord> SettingValue for BTreeSet<T> {
    const PLACEHOLDER: &'static str = "LIST";

    fn read(value: &Value) -> Result<Self, FieldErrors> {
        Vec::read(value).map(BTreeSet::from_iter)
    }

    fn write(&self) -> Value {
        self.iter().map(T::write).collect()
    }

    fn schema() -> Value {
        json!({"type": "array", "items": T::schema(), "x-kubernetes-list-type": "set"})
    }

    fn unset() -> Option<Self> {
        Some(BTreeSet::new())
    }
}

/// The fields of an object, or items of the form `KEY=VALUE`. Upstream's flags write thresholds as
/// `KEY<VALUE`.
fn entries(value: &Value) -> Option<Map> {
    let entry = |item: &Value| {
        let (key, value) = item.as_str()?.split_once(['=', '<'])?;
        Some((key.trim().to_owned(), Value::from(value.trim())))
    };
    let of_items = || items(value)?.iter().map(entry).collect();
    value.as_object().cloned().or_else(of_items)
}

impl<K: SettingValue + Ord, V: SettingValue> SettingValue for BTreeMap<K, V> {
    const PLACEHOLDER: &'static str = "KEY=VALUE,...";

    fn read(value: &Value) -> Result<Self, FieldErrors> {
        let (mut all, mut errors) = (BTreeMap::new(), FieldErrors::default());
        let entries = entries(value).ok_or_else(|| is_not(value, "a map, or KEY=VALUE"))?;
        for (key, value) in &entries {
            let entry = K::read(&key.as_str().into()).and_then(|k| Ok((k, V::read(value)?)));
            all.extend(errors.collect(entry.map_err(|e| e.below(field_path("", key)))));
        }
        errors.or(all)
    }

    fn write(&self) -> Value {
        let entry = |(key, value): (&K, &V)| Some((text_of(&key.write())?, value.write()));
        Value::Object(self.iter().filter_map(entry).collect())
    }

    fn schema() -> Value {
        let keys = K::schema();
        let Some(names) = keys.get("enum").and_then(Value::as_array) else {
            return json!({"type": "object", "additionalProperties": V::schema()});
        };
        let fields = names.iter().filter_map(text_of).map(|n| (n, V::schema()));
        json!({"type": "object", "properties": Map::from_iter(fields)})
    }

    fn unset() -> Option<Self> {
        Some(BTreeMap::new())
    }
}

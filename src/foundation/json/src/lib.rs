//! The JSON tree in which all components hold API objects. No I/O.
//!
//! [`Value`], [`Map`] and [`json!`] are used like those of `serde_json`, which still reads and
//! writes structs. They differ in what they cost
//! (`docs/decisions/0079-objects-are-shared-and-decoded-on-demand.md`):
//!
//! - A clone of a [`Map`] shares it. A change copies the maps on its path, and nothing else.
//! - [`Value::from_encoded`] decodes an object's fields when the first of them is read.
//! - [`Value::write_to`] and `Display` copy the text of objects that have not changed since then,
//!   and `==` does not look into objects that are shared or have the same text.
//!
//! The fields of a [`Map`] are sorted by name.

// Reads Rust values from a tree.
mod deserializer;
// Finds the objects and the scalars in a text.
mod encoded;
// The fields of a decoded object.
mod fields;
mod macros;
mod raw;
// Builds a tree from Rust values.
mod serializer;
mod value;

pub use deserializer::from_value;
pub use encoded::Malformed;
pub use raw::{RawJson, objects_on_demand};
pub use serde_json::Number;
pub use serializer::to_value;
pub use value::Value;
pub use value::index::Index;
pub use value::map::{Entry, Map};

/// The name under which `serde_json`'s `RawValue` passes its text to a serializer, and asks a
/// deserializer for it.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

#[cfg(test)]
mod tests;

//! Depth and memory limits for decoded documents. Every decoder charges a [`DecodeBudget`] before
//! it allocates, because a few bytes of YAML, protobuf or a patch can expand to gigabytes.

use kontiki_json::Value;

/// The maximum nesting of lists and objects. It leaves room for managed fields, which nest a few
/// levels deeper than the object, within the limits of common JSON parsers.
pub const DEPTH_MAX: usize = 120;

/// The maximum memory of a document's values. Each value is charged with its path, because managed
/// fields and errors contain paths. The largest storable objects use less than half of this.
pub const MEMORY_BYTES_MAX: usize = 128 << 20;

/// The memory of a value in an existing list or object.
const VALUE_BYTES: usize = 128;

/// The memory of an object with one field.
const OBJECT_BYTES: usize = 640;

/// How much deeper than an object its managed fields nest.
const MANAGED_FIELDS_DEPTH: usize = 5;
/// serde_json reads an object whose first key is this as JSON in a string, and fails on any other
/// value. Clients in Rust read objects with serde_json.
pub const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// The document exceeds the limits of depth or memory, or has a key that cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// The document is nested deeper than [`DEPTH_MAX`].
    #[error("exceeded max depth")]
    Depth,
    /// The values take more than [`MEMORY_BYTES_MAX`].
    #[error("the document has too many values")]
    Memory,
    /// An object has the one key that cannot be stored.
    #[error("the key {RESERVED_KEY:?} is reserved: use another one")]
    ReservedKey,
}

/// Checks the key of a field.
pub(crate) fn check_key(key: &str) -> Result<(), LimitExceeded> {
    if key == RESERVED_KEY {
        return Err(LimitExceeded::ReservedKey);
    }
    Ok(())
}

/// Checks that an object can be read again once it is stored. The decoders ensure that for what
/// they accept, but policies and the scale subresource add fields that no decoder has seen.
///
/// # Errors
/// The object nests too deeply, or has the reserved key.
pub fn check_storable(object: &Value) -> Result<(), LimitExceeded> {
    fn check(value: &Value, levels_left: usize) -> Result<(), LimitExceeded> {
        let below = || levels_left.checked_sub(1).ok_or(LimitExceeded::Depth);
        match value {
            Value::Array(items) => {
                let below = below()?;
                items.iter().try_for_each(|item| check(item, below))
            }
            Value::Object(fields) => {
                // Stored text has passed this check, but may have moved to a deeper place.
                if let Some(depth) = fields.encoded_depth() {
                    return levels_left
                        .checked_sub(depth)
                        .map(drop)
                        .ok_or(LimitExceeded::Depth);
                }
                let below = below()?;
                let mut fields = fields.iter();
                fields
                    .try_for_each(|(key, field)| check_key(key).and_then(|()| check(field, below)))
            }
            _ => Ok(()),
        }
    }
    check(object, DEPTH_MAX + MANAGED_FIELDS_DEPTH)
}

/// The remaining memory and depth while a document is decoded.
#[derive(Debug)]
pub(crate) struct DecodeBudget {
    remaining_bytes: usize,
    path_bytes: usize,
    depth: usize,
}

impl Default for DecodeBudget {
    fn default() -> DecodeBudget {
        DecodeBudget {
            remaining_bytes: MEMORY_BYTES_MAX,
            path_bytes: 0,
            depth: 0,
        }
    }
}

impl DecodeBudget {
    fn charge_bytes(&mut self, bytes: usize) -> Result<(), LimitExceeded> {
        let left = self.remaining_bytes.checked_sub(bytes);
        self.remaining_bytes = left.ok_or(LimitExceeded::Memory)?;
        Ok(())
    }

    /// Charges for a value.
    pub(crate) fn charge_value(&mut self) -> Result<(), LimitExceeded> {
        kontiki_cost::step();
        self.charge_bytes(VALUE_BYTES + self.path_bytes)
    }

    /// Charges for an object with one field.
    pub(crate) fn charge_object(&mut self) -> Result<(), LimitExceeded> {
        self.charge_bytes(OBJECT_BYTES)
    }

    /// Enters a list or object whose name has this length.
    pub(crate) fn enter(&mut self, name_bytes: usize) -> Result<(), LimitExceeded> {
        self.depth += 1;
        self.path_bytes += name_bytes;
        if self.depth > DEPTH_MAX {
            return Err(LimitExceeded::Depth);
        }
        Ok(())
    }

    /// Leaves the list or object that was entered last.
    pub(crate) fn leave(&mut self, name_bytes: usize) {
        self.depth -= 1;
        self.path_bytes -= name_bytes;
    }

    /// Charges for a copy of a value under a name of this length.
    pub(crate) fn charge_copy(
        &mut self,
        name_bytes: usize,
        value: &Value,
    ) -> Result<(), LimitExceeded> {
        self.charge_value()?;
        match value {
            Value::String(text) => self.charge_bytes(text.len()),
            Value::Array(items) => {
                self.enter(name_bytes)?;
                items
                    .iter()
                    .try_for_each(|item| self.charge_copy(0, item))?;
                self.leave(name_bytes);
                Ok(())
            }
            Value::Object(map) if !map.is_empty() => {
                self.enter(name_bytes)?;
                self.charge_object()?;
                for (name, value) in map {
                    self.charge_bytes(name.len())?;
                    self.charge_copy(name.len(), value)?;
                }
                self.leave(name_bytes);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn paths_count_for_the_memory_of_values() {
        let leaves = |name: &str| {
            let leaves: kontiki_json::Map = (0..1000).map(|i| (i.to_string(), 1.into())).collect();
            json!({name: leaves})
        };
        assert_eq!(
            DecodeBudget::default().charge_copy(0, &leaves("short")),
            Ok(())
        );
        let long = leaves(&"x".repeat(MEMORY_BYTES_MAX / 1000));
        assert_eq!(
            DecodeBudget::default().charge_copy(0, &long),
            Err(LimitExceeded::Memory)
        );
    }

    #[test]
    fn a_storable_object_can_be_read_as_an_item_of_a_list() {
        let nested = |depth| (0..depth).fold(Value::Null, |value, _| json!({"a": value}));
        let deepest = nested(DEPTH_MAX + MANAGED_FIELDS_DEPTH);
        assert_eq!(check_storable(&deepest), Ok(()));
        let list = json!({"items": [deepest]});
        assert_eq!(list.to_string().parse::<Value>().unwrap(), list);
        assert_eq!(check_storable(&list["items"]), Err(LimitExceeded::Depth));
    }

    #[test]
    fn the_key_that_serde_json_misreads_is_not_storable() {
        let object = json!({"a": [{RESERVED_KEY: 1}]});
        assert!(object.to_string().parse::<serde_json::Value>().is_err());
        assert_eq!(check_storable(&object), Err(LimitExceeded::ReservedKey));
    }

    #[test]
    fn stored_text_counts_with_its_depth() {
        let stored = format!("{}1{}", r#"{"a":"#.repeat(125), "}".repeat(125));
        let stored = Value::from_encoded(stored.into()).unwrap();
        assert_eq!(check_storable(&stored), Ok(()));
        assert_eq!(
            check_storable(&vec![stored].into()),
            Err(LimitExceeded::Depth)
        );
    }
}

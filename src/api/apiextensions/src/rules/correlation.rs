//! Pairs the values of an updated custom resource with their old values, for `oldSelf` and for
//! ratcheting of CEL validation rules. No I/O.

use std::cell::OnceCell;
use std::collections::HashMap;

use kontiki_json::Value;

/// A new value with its old value.
#[derive(Debug)]
pub(super) struct NewAndOldValue<'a> {
    new: &'a Value,
    old: &'a Value,
    is_equal: OnceCell<bool>,
}

impl<'a> NewAndOldValue<'a> {
    pub(super) fn new(new: &'a Value, old: &'a Value) -> NewAndOldValue<'a> {
        let is_equal = OnceCell::new();
        NewAndOldValue { new, old, is_equal }
    }

    pub(super) fn old(&self) -> &'a Value {
        self.old
    }

    /// Whether the new value equals the old one. The result is cached.
    pub(super) fn is_unchanged(&self) -> bool {
        *self.is_equal.get_or_init(|| self.new == self.old)
    }
}

/// The old/new pair of a value, or else the pair of its nearest ancestor that has one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Correlation<'a, 'c> {
    pub(super) pair: Option<&'c NewAndOldValue<'a>>,
    pub(super) ancestor_pair: Option<&'c NewAndOldValue<'a>>,
}

impl<'a, 'c> Correlation<'a, 'c> {
    /// The correlation of a direct child value.
    pub(super) fn child(&self, own: Option<&'c NewAndOldValue<'a>>) -> Correlation<'a, 'c> {
        Correlation {
            pair: own,
            ancestor_pair: self.pair.or(self.ancestor_pair),
        }
    }

    /// Whether the update left the value unchanged.
    pub(super) fn is_unchanged(&self) -> bool {
        (self.pair.or(self.ancestor_pair)).is_some_and(NewAndOldValue::is_unchanged)
    }
}

/// The items of the old list by their keys.
pub(super) fn items_by_map_keys<'a>(
    old: Option<&'a Value>,
    keys: &[String],
) -> HashMap<Vec<&'a Value>, &'a Value> {
    let items = old.and_then(Value::as_array).filter(|_| !keys.is_empty());
    let items = items.into_iter().flatten();
    items.map(|item| (map_keys_of(item, keys), item)).collect()
}

pub(super) fn map_keys_of<'a>(item: &'a Value, keys: &[String]) -> Vec<&'a Value> {
    keys.iter()
        .map(|key| item.get(key).unwrap_or(&Value::Null))
        .collect()
}

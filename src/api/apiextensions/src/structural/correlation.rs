//! Matches the values of an updated custom resource with their old values, for validation
//! ratcheting: errors in unchanged values are tolerated. No I/O.

use std::collections::HashMap;

use kontiki_json::Value;
use kontiki_schema::ListType;

use super::node::StructuralNode;

/// The items of an old list, by their keys. Only lists of type map have keys.
pub(crate) struct OldItems<'a> {
    keys: &'a [Box<str>],
    items: HashMap<String, &'a Value>,
}

impl<'a> OldItems<'a> {
    pub(crate) fn new(node: &'a StructuralNode, old: &'a Value) -> OldItems<'a> {
        let mut items = HashMap::new();
        let keys = &node.list_map_keys;
        if node.list_type == ListType::Map && !keys.is_empty() {
            for item in old.as_array().into_iter().flatten() {
                if let Some(key) = key(keys, item) {
                    items.entry(key).or_insert(item);
                }
            }
        }
        OldItems { keys, items }
    }

    /// The old item with the same keys as this item.
    pub(crate) fn find(&self, item: &Value) -> Option<&'a Value> {
        if self.items.is_empty() {
            return None;
        }
        self.items.get(&key(self.keys, item)?).copied()
    }
}

/// The values of the keys as text; `None` if one is missing or not a scalar.
fn key(keys: &[Box<str>], item: &Value) -> Option<String> {
    let mut text = String::new();
    for key in keys {
        let value = item.get(&**key)?;
        if value.is_null() || value.is_array() || value.is_object() {
            return None;
        }
        text.push_str(&format!("{value},"));
    }
    Some(text)
}

/// Whether an update leaves a value as it was. The order of lists of type map does not matter.
/// Objects with fields that the schema does not specify always count as changed, as upstream cannot
/// correlate these.
pub(crate) fn is_unchanged(node: &StructuralNode, new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            let is_same = |(name, new): (&String, &Value)| {
                let field_schema = node.field(name).zip(old.get(name));
                field_schema.is_some_and(|(node, old)| is_unchanged(node, new, old))
            };
            new.len() == old.len() && new.iter().all(is_same)
        }
        (Value::Array(items), Value::Array(old_items)) if node.list_type == ListType::Map => {
            let Some(node_of_items) = node.items.as_deref() else {
                return new == old;
            };
            let old_by_key = OldItems::new(node, old);
            let is_same = |item: &Value| {
                let old = old_by_key.find(item);
                old.is_some_and(|old| is_unchanged(node_of_items, item, old))
            };
            items.len() == old_items.len() && items.iter().all(is_same)
        }
        (new, old) => new == old,
    }
}

//! Validates that the items of a custom resource's lists of type `set` and `map` are unique. No
//! I/O.

use std::collections::HashMap;
use std::hash::Hash;

use kontiki_api::field::{ERRORS_MAX, Error, FieldPath};
use kontiki_json::{Map, Value};
use kontiki_schema::ListType;

use super::node::{AdditionalProperties, StructuralNode};

/// Up to this number of items, pairwise comparison is faster than a hash map.
const PAIRWISE_ITEMS_MAX: usize = 16;

/// The errors of the lists of an object.
pub(super) fn validate(root: &StructuralNode, object: &Value) -> Vec<Error> {
    let mut errors = Vec::new();
    validate_value(root, object, &FieldPath::root(), &mut errors);
    errors
}

fn validate_value(
    node: &StructuralNode,
    value: &Value,
    at: &FieldPath<'_>,
    errors: &mut Vec<Error>,
) {
    if !node.contains_set_or_map_lists || errors.len() >= ERRORS_MAX {
        return;
    }
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                let (node, at) = match (node.property(name), &node.additional) {
                    (Some(property), _) => (property, at.child(name)),
                    (None, AdditionalProperties::Schema(node)) => (&**node, at.key(name)),
                    _ => continue,
                };
                validate_value(node, value, &at, errors);
            }
        }
        Value::Array(items) => {
            match node.list_type {
                ListType::Set => validate_set(items, at, errors),
                ListType::Map => validate_map_list(&node.list_map_keys, items, at, errors),
                _ => {}
            }
            if let Some(item) = node
                .items
                .as_deref()
                .filter(|n| n.contains_set_or_map_lists)
            {
                for (i, value) in items.iter().enumerate() {
                    validate_value(item, value, &at.index(i), errors);
                }
            }
        }
        _ => {}
    }
}

/// The indices of items whose keys occur for the second time, up to [`ERRORS_MAX`].
fn duplicate_indices<'a, K: Hash + Eq>(
    items: &'a [Value],
    key: impl Fn(&'a Value) -> K,
) -> Vec<usize> {
    let mut repeated = Vec::new();
    if items.len() <= PAIRWISE_ITEMS_MAX {
        for (i, item) in items.iter().enumerate() {
            let before = items[..i].iter().filter(|other| key(other) == key(item));
            if before.count() == 1 {
                repeated.push(i);
            }
        }
        return repeated;
    }
    let mut times: HashMap<K, usize> = HashMap::with_capacity(items.len());
    for (i, item) in items.iter().enumerate() {
        let times = times.entry(key(item)).or_default();
        *times += 1;
        if *times == 2 {
            repeated.push(i);
        }
    }
    repeated.truncate(ERRORS_MAX);
    repeated
}

fn validate_set(items: &[Value], at: &FieldPath<'_>, errors: &mut Vec<Error>) {
    for i in duplicate_indices(items, |item| item) {
        errors.push(Error::duplicate(&at.index(i).path(), items[i].clone()));
    }
}

fn validate_map_list(
    keys: &[Box<str>],
    items: &[Value],
    at: &FieldPath<'_>,
    errors: &mut Vec<Error>,
) {
    let is_item = |v: &Value| v.is_object() || v.is_null();
    if let Some(i) = items.iter().position(|v| !is_item(v)) {
        let detail = "must be an object for an array of list-type map";
        let path = at.index(i).path();
        errors.push(Error::invalid(&path, items[i].clone(), detail));
        return;
    }
    let repeated = match keys {
        [key] => duplicate_indices(items, |item| item.get(&**key)),
        keys => duplicate_indices(items, |item| -> Vec<Option<&Value>> {
            let keys = keys.iter().inspect(|_| kontiki_cost::step());
            keys.map(|key| item.get(&**key)).collect()
        }),
    };
    for i in repeated {
        let present = keys.iter().filter_map(|key| {
            let value = items[i].get(&**key)?;
            Some((key.to_string(), value.clone()))
        });
        let key: Map = present.collect();
        errors.push(Error::duplicate(&at.index(i).path(), key));
    }
}

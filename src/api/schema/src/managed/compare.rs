//! Compares an old and a new object for field ownership, and returns the removed, modified and
//! added fields. A *step* is one element of a `fieldsV1` path, such as `f:spec` or
//! `k:{"name":"c"}`. No I/O.

use std::collections::BTreeMap;

use kontiki_json::{Map, Value};

use super::fields::{FieldSet, field_path_element};
use super::list_items::{is_atomic_list, is_atomic_map, item_step};
use crate::cursor::SchemaCursor;

/// The differences between an old and a new value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Comparison {
    /// Fields that only the old value has.
    pub(super) removed: FieldSet,
    /// Leaf fields with different values.
    pub(super) modified: FieldSet,
    /// Fields that only the new value has.
    pub(super) added: FieldSet,
}

impl Comparison {
    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.modified.is_empty() && self.added.is_empty()
    }

    fn subtract_subtrees(&mut self, ignored: &FieldSet) {
        for set in [&mut self.removed, &mut self.modified, &mut self.added] {
            set.subtract_subtrees(ignored);
        }
    }

    fn insert_child(&mut self, step: String, child: Comparison) {
        if !child.removed.is_empty() {
            self.removed.insert_child(step.clone(), child.removed);
        }
        if !child.modified.is_empty() {
            self.modified.insert_child(step.clone(), child.modified);
        }
        self.added.insert_child(step, child.added);
    }
}

/// Fields that no manager can own, because the server sets them or they identify the object.
const UNOWNABLE_FIELDS: [&str; 2] = ["apiVersion", "kind"];
const UNOWNABLE_METADATA_FIELDS: [&str; 9] = [
    "clusterName",
    "creationTimestamp",
    "generation",
    "managedFields",
    "name",
    "namespace",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// Removes the fields that no manager can own.
pub(super) fn strip_unownable_fields(set: &mut FieldSet) {
    for name in UNOWNABLE_FIELDS {
        set.children.remove(&field_path_element(name));
    }
    if let Some(metadata) = set.children.get_mut("f:metadata") {
        metadata.contains_self = false;
        for name in UNOWNABLE_METADATA_FIELDS {
            metadata.children.remove(&field_path_element(name));
        }
        if metadata.is_empty() {
            set.children.remove("f:metadata");
        }
    }
}

/// Compares two objects, except for the `ignored` fields and those that no manager can own.
pub(super) fn compare_objects(
    cursor: SchemaCursor<'_>,
    old: &Value,
    new: &Value,
    ignored: Option<&FieldSet>,
) -> Comparison {
    let mut comparison = Comparison::default();
    compare_fields(
        Some(cursor),
        as_map(Some(old)),
        as_map(Some(new)),
        &mut comparison,
        |name| UNOWNABLE_FIELDS.contains(&name) || name == "metadata",
    );
    let cursor = cursor.field("metadata");
    let mut metadata = Comparison::default();
    compare_fields(
        cursor,
        as_map(old.get("metadata")),
        as_map(new.get("metadata")),
        &mut metadata,
        |name| UNOWNABLE_METADATA_FIELDS.contains(&name),
    );
    comparison.insert_child(field_path_element("metadata"), metadata);
    if let Some(ignored) = ignored {
        comparison.subtract_subtrees(ignored);
    }
    comparison
}

static NO_FIELDS: Map = Map::new();

fn as_map(value: Option<&Value>) -> &Map {
    value.and_then(Value::as_object).unwrap_or(&NO_FIELDS)
}

fn compare(
    cursor: Option<SchemaCursor<'_>>,
    old: Option<&Value>,
    new: Option<&Value>,
    comparison: &mut Comparison,
) {
    kontiki_cost::step();
    let (old, new) = match (old, new) {
        (Some(old), Some(new)) => (old, new),
        (None, Some(new)) => return add_all_fields(cursor, new, &mut comparison.added),
        (Some(old), None) => return add_all_fields(cursor, old, &mut comparison.removed),
        (None, None) => return,
    };
    match (old, new) {
        (Value::Object(o), Value::Object(n)) if o.is_same_as(n) => {}
        // Empty maps and lists are leaves, unlike null.
        (Value::Object(o), Value::Object(n))
            if !is_atomic_map(cursor) && (!o.is_empty() || !n.is_empty()) =>
        {
            compare_fields(cursor, o, n, comparison, |_| false);
        }
        // A field without a type can change between an object and any other value.
        (Value::Object(m), other) | (other, Value::Object(m))
            if !is_atomic_map(cursor) && !m.is_empty() =>
        {
            comparison.modified.contains_self = !other.is_null();
            let [old, new] = [Some(old), Some(new)].map(as_map);
            compare_fields(cursor, old, new, comparison, |_| false);
        }
        (Value::Array(o), Value::Array(n))
            if !is_atomic_list(cursor) && (!o.is_empty() || !n.is_empty()) =>
        {
            compare_items(cursor, o, n, comparison);
        }
        (Value::Null, Value::Array(n)) if !is_atomic_list(cursor) && !n.is_empty() => {
            compare_items(cursor, &[], n, comparison);
        }
        (Value::Array(o), Value::Null) if !is_atomic_list(cursor) && !o.is_empty() => {
            compare_items(cursor, o, &[], comparison);
        }
        (old, new) => comparison.modified.contains_self = old != new,
    }
}

/// Adds all fields of a value that exists on only one side of the comparison.
fn add_all_fields(cursor: Option<SchemaCursor<'_>>, value: &Value, set: &mut FieldSet) {
    set.contains_self = true;
    match value {
        Value::Object(map) if !is_atomic_map(cursor) => {
            for (name, value) in map {
                let child = set.children.entry(field_path_element(name)).or_default();
                add_all_fields(cursor.and_then(|s| s.field(name)), value, child);
            }
        }
        Value::Array(items) if !is_atomic_list(cursor) => {
            let mut comparison = Comparison::default();
            compare_items(cursor, &[], items, &mut comparison);
            set.children = comparison.added.children;
        }
        _ => {}
    }
}

fn compare_fields(
    cursor: Option<SchemaCursor<'_>>,
    old: &Map,
    new: &Map,
    comparison: &mut Comparison,
    skipped: impl Fn(&str) -> bool,
) {
    let mut compare_field = |name: &str, old: Option<&Value>, new: Option<&Value>| {
        if skipped(name) {
            return;
        }
        let mut child = Comparison::default();
        compare(cursor.and_then(|s| s.field(name)), old, new, &mut child);
        if !child.is_empty() {
            comparison.insert_child(field_path_element(name), child);
        }
    };
    let (mut olds, mut news) = (old.iter().peekable(), new.iter().peekable());
    loop {
        match (olds.peek(), news.peek()) {
            (None, None) => return,
            (Some((o, _)), Some((n, _))) if o == n => {
                if let (Some((name, old)), Some((_, new))) = (olds.next(), news.next()) {
                    compare_field(name, Some(old), Some(new));
                }
            }
            (Some((o, _)), n) if n.is_none_or(|(n, _)| o < n) => {
                olds.next()
                    .into_iter()
                    .for_each(|(name, old)| compare_field(name, Some(old), None));
            }
            _ => news
                .next()
                .into_iter()
                .for_each(|(name, new)| compare_field(name, None, Some(new))),
        }
    }
}

/// The old and the new items with one key. Duplicate keys are a client error that is tolerated.
type ItemsWithKey<'a> = (Vec<&'a Value>, Vec<&'a Value>);

fn compare_items(
    cursor: Option<SchemaCursor<'_>>,
    old: &[Value],
    new: &[Value],
    comparison: &mut Comparison,
) {
    let Some(list) = cursor else { return };
    let mut items: BTreeMap<String, ItemsWithKey<'_>> = BTreeMap::new();
    // Items without keys have no owner; validation reports them.
    for item in old {
        if let Ok(step) = item_step(list, item) {
            items.entry(step).or_default().0.push(item);
        }
    }
    for item in new {
        if let Ok(step) = item_step(list, item) {
            items.entry(step).or_default().1.push(item);
        }
    }
    for (step, (old, new)) in items {
        let mut child = Comparison::default();
        let mut compare_item =
            |old: Option<&Value>, new: Option<&Value>| compare(list.items(), old, new, &mut child);
        match (old.as_slice(), new.as_slice()) {
            ([] | [_], [] | [_]) => compare_item(old.first().copied(), new.first().copied()),
            // Duplicates are owned as a whole.
            ([_, _, ..], [_, _, ..]) => child.modified.contains_self = old != new,
            ([_, _, ..], _) => {
                compare_item(None, new.first().copied());
                child.removed.contains_self = true;
            }
            (_, _) => {
                compare_item(old.first().copied(), None);
                child.added.contains_self = true;
            }
        }
        comparison.insert_child(step, child);
    }
}

/// The fields of an apply configuration, which its field manager owns.
pub(super) fn applied_fields(cursor: Option<SchemaCursor<'_>>, value: &Value) -> FieldSet {
    let mut set = FieldSet::default();
    match value {
        Value::Object(map) if !is_atomic_map(cursor) => {
            for (name, value) in map {
                let mut child = applied_fields(cursor.and_then(|s| s.field(name)), value);
                let declared = cursor.and_then(|s| s.declared_property(name)).is_some();
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                child.contains_self |= empty || !declared;
                set.insert_child(field_path_element(name), child);
            }
        }
        Value::Array(items) if !is_atomic_list(cursor) => {
            let Some(list) = cursor else { return set };
            for item in items {
                let Ok(step) = item_step(list, item) else {
                    continue;
                };
                let child = match set.children.get(&step) {
                    // For duplicate items only the item is owned, not its fields.
                    Some(_) => FieldSet::default(),
                    None => applied_fields(list.items(), item),
                };
                set.children.insert(
                    step,
                    FieldSet {
                        contains_self: true,
                        ..child
                    },
                );
            }
        }
        Value::Null if cursor.is_some_and(SchemaCursor::is_granular) => {}
        _ => set.contains_self = true,
    }
    set
}

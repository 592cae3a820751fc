//! The merge of server-side apply: merges a configuration into the live object, and removes sets of
//! fields from an object. A *step* is the `fieldsV1` path element of a list item, such as
//! `k:{"name":"c"}`. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_json::{Map, Value};

use super::fields::{FieldSet, field_path_element};
use super::list_items::{is_atomic_list, is_atomic_map, item_step};
use crate::cursor::SchemaCursor;

/// The live value with the fields of the configuration, which takes precedence.
pub(super) fn merge(
    cursor: Option<SchemaCursor<'_>>,
    live: Option<&Value>,
    config: &Value,
) -> Value {
    kontiki_cost::step();
    match (live, config) {
        (Some(Value::Object(live)), Value::Object(config)) if !is_atomic_map(cursor) => {
            merge_fields(cursor, live, config)
        }
        (_, Value::Object(config)) if !is_atomic_map(cursor) => {
            merge_fields(cursor, &Map::new(), config)
        }
        (Some(Value::Object(live)), Value::Null) if !is_atomic_map(cursor) && !live.is_empty() => {
            Value::Object(live.clone())
        }
        (live, Value::Array(config)) if !is_atomic_list(cursor) => {
            let live = live.and_then(Value::as_array).map_or_default(Vec::as_slice);
            merge_items(cursor, live, config)
        }
        (Some(Value::Array(live)), Value::Null) if !is_atomic_list(cursor) && !live.is_empty() => {
            Value::Array(live.clone())
        }
        (_, config) => config.clone(),
    }
}

fn merge_fields(cursor: Option<SchemaCursor<'_>>, live: &Map, config: &Map) -> Value {
    let mut merged = Map::new();
    for (name, value) in live {
        if !config.contains_key(name) {
            merged.insert(name.clone(), value.clone());
        }
    }
    for (name, value) in config {
        merged.insert(
            name.clone(),
            merge(cursor.and_then(|s| s.field(name)), live.get(name), value),
        );
    }
    Value::Object(merged)
}

/// Merges two lists by the keys of their items. Common items have the order of the configuration;
/// other live items keep their places between them, and new ones are placed as in the
/// configuration.
fn merge_items(cursor: Option<SchemaCursor<'_>>, live: &[Value], config: &[Value]) -> Value {
    let Some(list) = cursor else {
        return Value::Array(config.to_vec());
    };
    // A live item without keys gets the empty step, which no configuration has, and so it stays.
    let keyed = |items: &'_ [Value]| -> Vec<(String, usize)> {
        let steps = items.iter().map(|i| item_step(list, i).unwrap_or_default());
        steps.zip(0..).collect()
    };
    let (live_steps, config_steps) = (keyed(live), keyed(config));
    let in_config: BTreeMap<&str, usize> =
        config_steps.iter().map(|(s, i)| (s.as_str(), *i)).collect();
    // Live items with duplicate keys are ambiguous, and replaced.
    let mut in_live: BTreeMap<&str, Option<usize>> = BTreeMap::new();
    for (step, i) in &live_steps {
        in_live
            .entry(step)
            .and_modify(|at| *at = None)
            .or_insert(Some(*i));
    }
    let mut shared = config_steps
        .iter()
        .map(|(s, _)| s.as_str())
        .filter(|s| in_live.contains_key(s));
    let mut next_shared = shared.next();
    let mut done: BTreeSet<&str> = BTreeSet::new();
    let mut merged = Vec::with_capacity(live_steps.len().max(config_steps.len()));
    let merge_item = |step: &str, i: usize| {
        let live = in_live
            .get(step)
            .copied()
            .flatten()
            .map(|live_at| &live[live_at]);
        merge(list.items(), live, &config[i])
    };

    let (mut live_at, mut config_at) = (0, 0);
    while live_at < live_steps.len() || config_at < config_steps.len() {
        if let (Some((live_step, _)), Some((config_step, i))) =
            (live_steps.get(live_at), config_steps.get(config_at))
        {
            if live_step == config_step {
                merged.push(merge_item(config_step, *i));
                done.insert(config_step);
                next_shared = shared.next();
                (live_at, config_at) = (live_at + 1, config_at + 1);
                continue;
            }
            if in_config.contains_key(live_step.as_str())
                && next_shared.is_some_and(|n| n != live_step)
            {
                // The item is in both lists, but another item comes first.
                live_at += 1;
                continue;
            }
        }
        if let Some((live_step, i)) = live_steps.get(live_at) {
            if !in_config.contains_key(live_step.as_str()) {
                merged.push(live[*i].clone());
                live_at += 1;
                continue;
            }
            if done.contains(live_step.as_str()) {
                live_at += 1;
            }
        }
        if let Some((config_step, i)) = config_steps.get(config_at) {
            merged.push(merge_item(config_step, *i));
            done.insert(config_step);
            config_at += 1;
            if next_shared == Some(config_step) {
                next_shared = shared.next();
            }
        }
    }
    Value::Array(merged)
}

/// The value without these fields. A list or a map that loses all of its items stays, empty.
pub(super) fn without_fields(
    cursor: Option<SchemaCursor<'_>>,
    value: &Value,
    fields: &FieldSet,
) -> Value {
    match value {
        Value::Object(map) if !map.is_empty() => {
            let mut kept = Map::new();
            for (name, value) in map {
                match fields.children.get(&field_path_element(name)) {
                    Some(child) if child.contains_self => {}
                    Some(child) => {
                        kept.insert(
                            name.clone(),
                            without_fields(cursor.and_then(|s| s.field(name)), value, child),
                        );
                    }
                    None => {
                        kept.insert(name.clone(), value.clone());
                    }
                }
            }
            Value::Object(kept)
        }
        Value::Array(items) if !items.is_empty() => {
            let Some(list) = cursor.filter(|s| !is_atomic_list(Some(*s))) else {
                return value.clone();
            };
            let mut kept = Vec::with_capacity(items.len());
            for item in items {
                match item_step(list, item)
                    .ok()
                    .and_then(|s| fields.children.get(&s))
                {
                    Some(child) if child.contains_self => {}
                    Some(child) => kept.push(without_fields(list.items(), item, child)),
                    None => kept.push(item.clone()),
                }
            }
            Value::Array(kept)
        }
        other => other.clone(),
    }
}

/// Removes the applied nulls of declared fields that are not nullable. Without a schema, null is
/// data. A null in a map is decoded as in any other write: `labels: {a: null}` is `""`.
pub(super) fn drop_nulls(cursor: Option<SchemaCursor<'_>>, value: &mut Value) {
    let Some(cursor) = cursor else { return };
    match value {
        Value::Object(map) => map.retain(|name, value| {
            drop_nulls(cursor.field(name), value);
            let declared = || cursor.declared_property(name);
            !value.is_null() || declared().is_none_or(SchemaCursor::is_nullable)
        }),
        Value::Array(items) => items.iter_mut().for_each(|i| drop_nulls(cursor.items(), i)),
        _ => {}
    }
}

/// An empty object with the fields that are always encoded.
pub(super) fn empty_object(cursor: SchemaCursor<'_>) -> Value {
    let fields = cursor.never_omitted_fields().map(|(name, cursor, empty)| {
        let value = if empty.is_object() {
            empty_object(cursor)
        } else {
            empty.clone()
        };
        (name.to_owned(), value)
    });
    Value::Object(fields.collect())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;
    use crate::cursor::tests::workload_schema;

    fn list(names: &[&str]) -> Value {
        Value::from(
            names
                .iter()
                .map(|n| json!({ "name": n }))
                .collect::<Vec<_>>(),
        )
    }

    fn merged_names(live: &[&str], config: &[&str]) -> Vec<String> {
        let schema = workload_schema();
        let object = |names: &[&str]| json!({"spec": {"containers": list(names)}});
        let merged = merge(
            Some(SchemaCursor::root(&schema)),
            Some(&object(live)),
            &object(config),
        );
        let items = merged["spec"]["containers"].as_array().unwrap().clone();
        items
            .iter()
            .map(|i| i["name"].as_str().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn lists_are_merged_in_the_order_of_the_configuration() {
        assert_eq!(merged_names(&["a", "b"], &["c"]), ["a", "b", "c"]);
        assert_eq!(merged_names(&["a", "b", "c"], &["c", "a"]), ["b", "c", "a"]);
        assert_eq!(
            merged_names(&["a", "b", "c"], &["a", "x", "c"]),
            ["a", "b", "x", "c"]
        );
        assert_eq!(merged_names(&["x", "a"], &["a", "b"]), ["x", "a", "b"]);
        assert_eq!(merged_names(&[], &["b", "a"]), ["b", "a"]);
    }

    #[test]
    fn live_items_without_keys_stay() {
        let schema = workload_schema();
        let object = |items: Value| json!({"spec": {"containers": items}});
        let live = object(json!([{"image": "a"}, {"image": "b"}]));
        let cursor = Some(SchemaCursor::root(&schema));
        assert_eq!(
            merge(cursor, Some(&live), &object(list(&["c"]))),
            object(json!([{"image": "a"}, {"image": "b"}, {"name": "c"}]))
        );
    }

    #[test]
    fn removing_all_fields_leaves_an_empty_map() {
        let schema = workload_schema();
        let cursor = Some(SchemaCursor::root(&schema));
        let object = json!({"metadata": {"labels": {"a": "1"}, "finalizers": ["x", "y"]}, "data": {"k": "v"}});
        let fields = json!({"f:metadata": {"f:labels": {"f:a": {}}, "f:finalizers": {"v:\"x\"": {}}}, "f:data": {}});
        let got = without_fields(cursor, &object, &FieldSet::from_value(fields).unwrap());
        assert_eq!(
            got,
            json!({"metadata": {"labels": {}, "finalizers": ["y"]}})
        );
    }

    #[test]
    fn empty_objects_have_the_fields_that_are_never_omitted() {
        let schema = workload_schema();
        let empty = empty_object(SchemaCursor::root(&schema));
        assert_eq!(
            empty,
            json!({"metadata": {}, "spec": {"strategy": {}}, "status": {}})
        );
    }

    proptest! {
        /// Each name occurs once. Names in the configuration keep its order, and the other names
        /// keep the live order.
        #[test]
        fn merged_lists_keep_both_orders(
            live in prop::sample::subsequence(vec!["a", "b", "c", "d", "e"], 0..=5).prop_shuffle(),
            config in prop::sample::subsequence(vec!["a", "b", "c", "d", "e"], 0..=5).prop_shuffle(),
        ) {
            let merged = merged_names(&live, &config);
            let only = |wanted: &dyn Fn(&str) -> bool| merged.iter().map(String::as_str).filter(|n| wanted(n)).collect::<Vec<_>>();
            prop_assert_eq!(only(&|n| config.contains(&n)), config.clone());
            let rest: Vec<&str> = live.iter().copied().filter(|n| !config.contains(n)).collect();
            prop_assert_eq!(only(&|n| !config.contains(&n)), rest);
        }
    }
}

//! Merges and orders the lists of a strategic merge patch: by merge key, or as sets of scalars.

use std::collections::{HashMap, HashSet};

use kontiki_json::Value;

use super::{
    PATCH_DIRECTIVE, bad_directive, bad_type, merge_map, no_merge_key, remove_null_fields,
    strategic_error, without_directives,
};
use crate::cursor::SchemaCursor;
use crate::patch::{PatchError, format_like_go};

/// The work for each byte of an item that a patch merges into again, however little the patch says.
const REMERGE_WORK: usize = 64;

/// Merges or replaces a list according to its patch strategy; with `is_deletion`, the patch lists
/// scalars to delete.
pub(super) fn merge(
    cursor: Option<SchemaCursor<'_>>,
    original: Vec<Value>,
    patch: Vec<Value>,
    is_deletion: bool,
) -> Result<Vec<Value>, PatchError> {
    if is_deletion {
        let deleted: HashSet<String> = patch.iter().map(Value::to_string).collect();
        let kept = original.into_iter();
        return Ok(kept.filter(|v| !deleted.contains(&v.to_string())).collect());
    }
    if !cursor.is_some_and(SchemaCursor::has_merge_strategy) {
        return Ok(replacement(patch));
    }
    if original.is_empty() && patch.is_empty() {
        return Ok(original);
    }
    let key = merge_key_of(cursor, &original, &patch)?;
    let combined = merge_unordered(cursor, original, patch, key.as_deref())?;
    order_items(
        combined.merged,
        &combined.order,
        &combined.live,
        key.as_deref(),
    )
}

/// The new value of a list without the strategy `merge`: the items of the patch, without directives
/// and null fields.
fn replacement(mut patch: Vec<Value>) -> Vec<Value> {
    patch.iter_mut().for_each(remove_null_fields);
    match without_directives(Value::Array(patch)) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// Merges a list and orders it by a `$setElementOrder` directive, which has to match the order of
/// the patch.
pub(super) fn merge_in_order(
    cursor: Option<SchemaCursor<'_>>,
    original: Option<Vec<Value>>,
    patch: Option<Vec<Value>>,
    order: &[Value],
) -> Result<Vec<Value>, PatchError> {
    let items = patch.as_deref().unwrap_or_default();
    let key = if order.iter().any(Value::is_object) {
        merge_key_of(cursor, order, items)?
    } else {
        None
    };
    validate_order(items, order, key.as_deref())?;
    let live = match (&original, &key) {
        (Some(original), Some(key)) => live_order(original, items, key),
        _ => original.clone().unwrap_or_default(),
    };
    let merged = match (original, patch) {
        (Some(original), Some(patch)) => merge(cursor, original, patch, false)?,
        (None, Some(patch)) => replacement(patch),
        (original, None) => original.unwrap_or_default(),
    };
    order_items(merged, order, &live, key.as_deref())
}

/// The live items for ordering. Upstream merges in place, so added items take the room of deleted
/// ones at the end, and stay behind the items of other clients. `$(VAR)` can depend on that.
fn live_order(original: &[Value], patch: &[Value], key: &str) -> Vec<Value> {
    let identity = |item: &Value| item[key].to_string();
    let deletions = patch
        .iter()
        .filter(|item| item[PATCH_DIRECTIVE] == "delete");
    let deleted: HashSet<String> = deletions.map(identity).collect();
    let kept = original
        .iter()
        .filter(|item| !deleted.contains(&identity(item)));
    let mut known: HashSet<String> = kept.clone().map(identity).collect();
    let added = patch
        .iter()
        .filter(|item| item[PATCH_DIRECTIVE].is_null() && known.insert(identity(item)));
    kept.chain(added).take(original.len()).cloned().collect()
}

/// The merge key of a list of objects; `None` for scalars.
fn merge_key_of(
    cursor: Option<SchemaCursor<'_>>,
    a: &[Value],
    b: &[Value],
) -> Result<Option<String>, PatchError> {
    let mut objects = 0;
    for item in a.iter().chain(b) {
        match item {
            Value::Object(_) => objects += 1,
            Value::Array(_) => return Err(strategic_error("lists of lists are not supported")),
            _ => {}
        }
    }
    if objects == 0 {
        return Ok(None);
    }
    if objects != a.len() + b.len() {
        return Err(strategic_error("list element types are not identical"));
    }
    let key = cursor.and_then(SchemaCursor::merge_key).map(str::to_owned);
    key.map(Some)
        .ok_or_else(|| strategic_error("cannot merge lists without merge key"))
}

/// A merged list that is not ordered yet.
struct UnorderedMerge {
    /// All items, without an order.
    merged: Vec<Value>,
    /// The items that come from the live list.
    live: Vec<Value>,
    /// The items of the patch, which define the order.
    order: Vec<Value>,
}

fn merge_unordered(
    cursor: Option<SchemaCursor<'_>>,
    mut original: Vec<Value>,
    patch: Vec<Value>,
    key: Option<&str>,
) -> Result<UnorderedMerge, PatchError> {
    let Some(key) = key else {
        let mut seen = HashSet::new();
        let all = original.iter().chain(&patch);
        let merged = all.filter(|item| seen.insert(item.to_string()));
        let merged = merged.cloned().collect();
        return Ok(UnorderedMerge {
            merged,
            live: original,
            order: patch,
        });
    };
    let mut items = Vec::with_capacity(patch.len());
    let mut deleted = HashSet::new();
    let mut replace = false;
    for item in patch {
        let Value::Object(map) = &item else {
            return Err(bad_type("map", &item));
        };
        match map.get(PATCH_DIRECTIVE).map(|d| (d, d.as_str())) {
            None => items.push(item),
            Some((_, Some("delete"))) => {
                let value = map.get(key).ok_or_else(|| no_merge_key(map, key))?;
                deleted.insert(value.to_string());
            }
            Some((_, Some("replace"))) => replace = true,
            Some((_, Some("merge"))) => {
                return Err(strategic_error(
                    "merging lists cannot yet be specified in the patch",
                ));
            }
            Some((directive, _)) => return Err(bad_directive(directive, map)),
        }
    }
    if replace {
        return Ok(UnorderedMerge {
            merged: items.clone(),
            live: items,
            order: Vec::new(),
        });
    }
    if !deleted.is_empty() {
        let is_deleted = |v: &Value| deleted.contains(&v.to_string());
        original.retain(|o| !o.get(key).is_some_and(is_deleted));
    }
    let live = original.clone();
    let order = items.clone();
    let item_cursor = cursor.and_then(SchemaCursor::items);
    let mut indexes = ItemIndexes::new(&original, Some(key));
    let mut merged_into = HashSet::new();
    for item in items {
        let Value::Object(map) = item else {
            return Err(bad_type("map", &item));
        };
        let value = map.get(key).ok_or_else(|| no_merge_key(&map, key))?;
        let index = *indexes.0.entry(value.to_string()).or_insert(original.len());
        if !merged_into.insert(index) {
            let bytes = original.get(index).map_or(0, |item| item.to_string().len());
            kontiki_cost::charge(bytes * REMERGE_WORK);
        }
        match original.get_mut(index) {
            Some(Value::Object(found)) => {
                *found = merge_map(item_cursor, std::mem::take(found), map)?;
            }
            _ => {
                let mut added = Value::Object(map);
                remove_null_fields(&mut added);
                original.extend(without_directives(added));
            }
        }
    }
    Ok(UnorderedMerge {
        merged: original,
        live,
        order,
    })
}

/// The identity of an item: its merge key or its value.
fn identity(item: &Value, key: Option<&str>) -> String {
    match key {
        Some(key) => item.get(key).map_or_default(Value::to_string),
        None => item.to_string(),
    }
}

/// The first index of each item in a list, by [`identity`].
struct ItemIndexes(HashMap<String, usize>);

impl ItemIndexes {
    fn new(list: &[Value], key: Option<&str>) -> ItemIndexes {
        let mut indexes = HashMap::with_capacity(list.len());
        for (index, item) in list.iter().enumerate() {
            indexes.entry(identity(item, key)).or_insert(index);
        }
        ItemIndexes(indexes)
    }
}

/// Orders items as in `order`, and places each other item before the first one that follows it in
/// `live`.
fn order_items(
    merged: Vec<Value>,
    order: &[Value],
    live: &[Value],
    key: Option<&str>,
) -> Result<Vec<Value>, PatchError> {
    if let Some(key) = key {
        for item in merged.iter().chain(order) {
            let map = item.as_object().ok_or_else(|| bad_type("map", item))?;
            if !map.contains_key(key) {
                return Err(no_merge_key(map, key));
            }
        }
    }
    let (in_order, in_live) = (ItemIndexes::new(order, key), ItemIndexes::new(live, key));
    let mut ordered = Vec::with_capacity(merged.len());
    let mut others = Vec::new();
    for item in merged {
        let identity = identity(&item, key);
        let index = in_live.0.get(&identity).copied();
        match in_order.0.get(&identity) {
            Some(order_index) => ordered.push((*order_index, index, item)),
            None => others.push((index, item)),
        }
    }
    ordered.sort_by_key(|(order_index, ..)| *order_index);
    others.sort_by_key(|(index, _)| *index);

    let mut arranged = Vec::with_capacity(ordered.len() + others.len());
    let mut others = others.into_iter().peekable();
    for (_, index, item) in ordered {
        let is_before = |other: &(Option<usize>, Value)| matches!((other.0, index), (Some(o), Some(p)) if o < p);
        while let Some((_, other)) = others.next_if(is_before) {
            arranged.push(other);
        }
        arranged.push(item);
    }
    arranged.extend(others.map(|(_, other)| other));
    Ok(arranged)
}

/// The order directive has to contain the items of the patch, in the same order.
fn validate_order(patch: &[Value], order: &[Value], key: Option<&str>) -> Result<(), PatchError> {
    if patch.is_empty() || order.is_empty() {
        return Ok(());
    }
    let mut wanted = order.iter();
    for item in patch.iter().filter(|i| i.get(PATCH_DIRECTIVE).is_none()) {
        if let (Some(key), Some(map)) = (key, item.as_object())
            && !map.contains_key(key)
        {
            return Err(no_merge_key(map, key));
        }
        let same = |w: &Value| match key {
            Some(key) => w.get(key) == item.get(key),
            None => w == item,
        };
        if !wanted.any(same) {
            let text = |list: &[Value]| format_like_go(&Value::Array(list.to_vec()));
            return Err(strategic_error(format!(
                "The order in patch list:\n{}\n doesn't match $setElementOrder list:\n{}\n",
                text(patch),
                text(order)
            )));
        }
    }
    Ok(())
}

//! The fields in which two versions of an object differ.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_json::{Map, Value};
use kontiki_reconcile::history::{FieldChange, HIDDEN};

/// Gets a random value with each change of the spec of a kind of `kontiki.dev`. Backup tools drop
/// the UID and the resourceVersion of an object, but keep its annotations.
pub const SPEC_ID_ANNOTATION: &str = "kontiki.dev/spec-id";
/// The annotations that the cluster sets after a change.
pub const SERVER_ANNOTATIONS: [&str; 4] = [
    SPEC_ID_ANNOTATION,
    "kontiki.dev/reload-record",
    kontiki_api::own_kinds::AUTHOR_ANNOTATION,
    "deployment.kubernetes.io/revision",
];
/// What else the server and kubectl keep for themselves.
const IGNORED_PATHS: [&str; 5] = [
    "status",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration",
];
/// Where a Secret or an Addon has its values. Tools keep copies of them in annotations.
const SECRET_PARTS: [&str; 3] = ["data", "spec", "metadata.annotations"];

/// The changed fields, in the order of their paths.
pub fn fields(before: &Value, after: &Value) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    compare("", Some(before), Some(after), &mut changes);
    changes
}

/// The names of the items of a list, if all have different ones.
fn item_names(list: Option<&Value>) -> Option<Vec<&str>> {
    let items = list.map_or(Some(&[][..]), |list| Some(list.as_array()?))?;
    let names = items.iter().map(|item| item.get("name")?.as_str());
    let names: Vec<&str> = names.collect::<Option<_>>()?;
    (BTreeSet::from_iter(&names).len() == names.len()).then_some(names)
}

/// The pairs of items of two lists, unless only the whole lists can show the change.
fn pair_items<'a>(
    before: Option<&'a Value>,
    after: Option<&'a Value>,
) -> Option<BTreeMap<&'a str, [Option<&'a Value>; 2]>> {
    let (old, new) = (item_names(before)?, item_names(after)?);
    let mut pairs = BTreeMap::<_, [_; 2]>::new();
    for (side, (names, list)) in [(&old, before), (&new, after)].into_iter().enumerate() {
        for (at, name) in names.iter().enumerate() {
            pairs.entry(*name).or_default()[side] = list.and_then(|list| list.get(at));
        }
    }
    let is_in_both = |name: &&&str| pairs[**name].iter().all(Option::is_some);
    let has_same_order = (old.iter().filter(is_in_both)).eq(new.iter().filter(is_in_both));
    (has_same_order && !pairs.is_empty()).then_some(pairs)
}

fn whole(path: String, before: Option<&Value>, after: Option<&Value>) -> FieldChange {
    FieldChange {
        path,
        before: before.cloned(),
        after: after.cloned(),
    }
}

fn compare(path: &str, before: Option<&Value>, after: Option<&Value>, out: &mut Vec<FieldChange>) {
    let annotation = path.strip_prefix("metadata.annotations.");
    let is_of_server = annotation.is_some_and(|key| SERVER_ANNOTATIONS.contains(&key));
    if before == after || is_of_server || IGNORED_PATHS.contains(&path) {
        return;
    }
    let present = || [before, after].into_iter().flatten();
    let maps = present().filter_map(Value::as_object);
    let names = BTreeSet::from_iter(maps.flat_map(Map::keys));
    if present().all(Value::is_object) && !names.is_empty() {
        let dot = if path.is_empty() { "" } else { "." };
        for name in names {
            let [old, new] = [before, after].map(|side| side?.get(name.as_str()));
            compare(&format!("{path}{dot}{name}"), old, new, out);
        }
    } else if let Some(pairs) = pair_items(before, after) {
        for (name, [old, new]) in pairs {
            let path = format!("{path}[{name}]");
            match (old, new) {
                (Some(_), Some(_)) => compare(&path, old, new, out),
                _ => out.push(whole(path, old, new)),
            }
        }
    } else {
        out.push(whole(path.to_owned(), before, after));
    }
}

/// Hides the values in the changes of a Secret or an Addon.
pub fn hide_in_fields(fields: &mut [FieldChange]) {
    let is_secret = |path: &str| SECRET_PARTS.iter().any(|part| path.starts_with(part));
    for field in fields.iter_mut().filter(|field| is_secret(&field.path)) {
        for value in [&mut field.before, &mut field.after].into_iter().flatten() {
            *value = HIDDEN.into();
        }
    }
}

/// Hides the values of a Secret or an Addon.
pub fn hide_in_object(object: &mut Value) {
    for part in SECRET_PARTS {
        let fields = object.pointer_mut(&format!("/{}", part.replace('.', "/")));
        let values = fields.and_then(Value::as_object_mut).into_iter();
        for value in values.flat_map(Map::values_mut) {
            *value = HIDDEN.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn lines(before: &Value, after: &Value) -> Vec<String> {
        let text = |value: &Option<Value>| value.as_ref().map_or("-".into(), Value::to_string);
        let line = |f: &FieldChange| format!("{} {} {}", f.path, text(&f.before), text(&f.after));
        fields(before, after).iter().map(line).collect()
    }

    #[test]
    fn fields_are_named_down_to_the_values_and_items_by_their_names() {
        let before = json!({
            "metadata": {"generation": 1}, "status": 1, "args": ["a"],
            "containers": [{"name": "web", "image": "1"}, {"name": "old"}],
        });
        let after = json!({
            "metadata": {"generation": 2}, "status": 2, "args": ["b"], "selector": {},
            "containers": [{"name": "web", "image": "1", "limits": {"cpu": "5m"}}],
        });
        let wanted = [
            r#"args ["a"] ["b"]"#,
            r#"containers[old] {"name":"old"} -"#,
            r#"containers[web].limits.cpu - "5m""#,
            "selector - {}",
        ];
        assert_eq!(lines(&before, &after), wanted);
    }

    #[test]
    fn another_order_of_named_items_is_a_change() {
        let list = |names: [&str; 2]| json!({"env": names.map(|name| json!({"name": name}))});
        assert_eq!(fields(&list(["a", "b"]), &list(["b", "a"]))[0].path, "env");
    }

    #[test]
    fn no_value_of_a_secret_stays() {
        let secret =
            |value| json!({"metadata": {"annotations": {"copy": value}}, "data": {"k": value}});
        let mut changed = fields(&secret("old"), &secret("new"));
        hide_in_fields(&mut changed);
        let mut object = secret("old");
        hide_in_object(&mut object);
        let text = format!("{changed:?}{object}");
        assert!(changed.len() == 2 && !text.contains("old") && !text.contains("new"));
    }
}

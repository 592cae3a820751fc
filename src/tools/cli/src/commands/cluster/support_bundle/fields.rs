//! What a support bundle keeps of objects and options: numbers, booleans, and the fields in
//! `fields.txt`. Of any other field it keeps the name.

use std::collections::HashMap;
use std::sync::LazyLock;

use kontiki_json::Value;

use super::texts::{LEFT_OUT, Vocabulary, is_name};

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldKind {
    Structure,
    Name,
    Names,
    Message,
}

static FIELDS: LazyLock<HashMap<String, FieldKind>> = LazyLock::new(|| {
    let lines = include_str!("fields.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let mut fields = HashMap::new();
    let mut kind = FieldKind::Structure;
    for word in lines.flat_map(str::split_whitespace) {
        match word {
            "[structure]" => kind = FieldKind::Structure,
            "[name]" => kind = FieldKind::Name,
            "[names]" => kind = FieldKind::Names,
            "[message]" => kind = FieldKind::Message,
            _ => fields.extend([(normalize(word), kind)]),
        }
    }
    fields
});

/// An option has one entry for its spellings `node-ip` and `nodeIP`.
fn normalize(field: &str) -> String {
    field.replace(['-', '_'], "").to_lowercase()
}

fn kind_of(parent: &str, field: &str) -> Option<FieldKind> {
    let find = |name: &str| FIELDS.get(&normalize(name)).copied();
    let is_own_list = ["annotations", "terminated"].contains(&parent);
    find(&format!("{parent}:{field}")).or_else(|| find(field).filter(|_| !is_own_list))
}

/// Leaves out what is not listed, and calls `visit` with each other text and whether it is a name.
fn walk(
    value: &mut Value,
    field: &str,
    kind: Option<FieldKind>,
    visit: &mut dyn FnMut(&mut String, bool),
) {
    match (value, kind) {
        (Value::Null | Value::Bool(_) | Value::Number(_), _) => {}
        (Value::Array(items), Some(_)) => {
            for item in items {
                walk(item, field, kind, visit);
            }
        }
        (Value::Object(fields), Some(_)) => {
            for (key, value) in fields {
                let inherited = kind.filter(|kind| *kind == FieldKind::Names);
                let kind = inherited.or_else(|| kind_of(field, key.as_str()));
                walk(value, key.as_str(), kind, visit);
            }
        }
        (Value::String(text), Some(FieldKind::Name | FieldKind::Names)) => {
            let is_plain = is_name(text);
            visit(text, is_plain);
        }
        (Value::String(text), Some(FieldKind::Message)) => visit(text, false),
        (value, _) => *value = LEFT_OUT.into(),
    }
}

/// Leaves out the fields that are not listed, and allows the names in the others in messages.
pub(super) fn collect_names(value: &mut Value, vocabulary: &mut Vocabulary) {
    walk(
        value,
        "",
        Some(FieldKind::Structure),
        &mut |text, is_name| {
            if is_name {
                vocabulary.add(text);
            }
        },
    );
}

/// Leaves out the fields that are not listed, and filters the messages.
pub(super) fn filter(mut value: Value, vocabulary: &Vocabulary) -> Value {
    walk(
        &mut value,
        "",
        Some(FieldKind::Structure),
        &mut |text, is_name| {
            if !is_name {
                *text = vocabulary.filter(text);
            }
        },
    );
    value
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn only_listed_fields_are_in_a_bundle() {
        let object = |text: &str| {
            json!({
                "metadata": {"labels": {"a": "xq7zk"}, "annotations": {"name": text, "kontiki.dev/new": text}},
                "spec": {"newField": text, "env": [{"name": "A", "value": text}]},
                "state": {"terminated": {"exitCode": 7, "reason": "Error", "message": text}},
            })
        };
        let vocabulary = Vocabulary::default();
        assert_eq!(filter(object("word"), &vocabulary), object(LEFT_OUT));
        assert_eq!(
            filter(json!({"parameters": {"name": "a"}}), &vocabulary),
            json!({"parameters": LEFT_OUT})
        );
    }
}

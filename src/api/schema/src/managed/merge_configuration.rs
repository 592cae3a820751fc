//! Merges an apply configuration into an object without changing `managedFields`, for mutating
//! admission policies (upstream's `policy/mutating/patch`). No I/O.

use kontiki_json::Value;

use super::config::type_errors;
use super::list_items::is_atomic_list;
use super::merge::{drop_nulls, merge};
use crate::cursor::SchemaCursor;
use crate::schema::{Schema, SchemaType};

/// Why a configuration is not merged, in upstream's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    /// It does not match the schema. The text has the fields and their errors.
    #[error("failed to convert patch object to typed object: {0}")]
    SchemaMismatch(String),
    /// It has atomic lists or objects at these paths, whose replacement could lose data.
    #[error(
        "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
        .0.join(", ")
    )]
    Atomic(Vec<String>),
}

/// Merges a configuration into an object. Lists and maps are merged as in server-side apply.
///
/// # Errors
/// See [`MergeError`].
pub fn merge_configuration(
    schema: &Schema,
    object: &Value,
    configuration: &Value,
) -> Result<Value, MergeError> {
    let cursor = SchemaCursor::root(schema);
    if let Some(why) = type_errors(cursor, configuration) {
        return Err(MergeError::SchemaMismatch(why));
    }
    let mut atomic = Vec::new();
    find_atomic(cursor, configuration, "", &mut atomic);
    if !atomic.is_empty() {
        return Err(MergeError::Atomic(atomic));
    }
    let mut merged = merge(Some(cursor), Some(object), configuration);
    drop_nulls(Some(cursor), &mut merged);
    Ok(merged)
}

/// Collects the paths of atomic lists and objects.
fn find_atomic(cursor: SchemaCursor<'_>, value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            if cursor.is_atomic_map() {
                found.push(path.to_owned());
            }
            for (name, value) in fields {
                if let Some(field_schema) = cursor.declared_property(name) {
                    find_atomic(field_schema, value, &format!("{path}.{name}"), found);
                }
            }
        }
        Value::Array(items) if cursor.ty() == SchemaType::Array => {
            if is_atomic_list(Some(cursor)) {
                found.push(path.to_owned());
            }
            for (i, item) in items.iter().enumerate() {
                if let Some(items) = cursor.items() {
                    find_atomic(items, item, &format!("{path}[{i}]"), found);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::cursor::tests::workload_schema;

    fn merged(configuration: &Value) -> Result<Value, MergeError> {
        let object = json!({
            "metadata": {"labels": {"a": "1"}},
            "spec": {"replicas": 1, "containers": [{"name": "a", "image": "i"}, {"name": "b"}]},
        });
        merge_configuration(&workload_schema(), &object, configuration)
    }

    #[test]
    fn configurations_add_to_lists_and_maps() {
        let configuration = json!({
            "metadata": {"labels": {"b": "2"}},
            "spec": {"replicas": null, "containers": [{"name": "a", "env": [{"name": "e"}]}]},
        });
        assert_eq!(
            merged(&configuration),
            Ok(json!({
                "metadata": {"labels": {"a": "1", "b": "2"}},
                "spec": {"containers": [{"name": "a", "image": "i", "env": [{"name": "e"}]}, {"name": "b"}]},
            }))
        );
    }

    #[test]
    fn atomic_parts_are_not_changed() {
        let refused =
            |configuration: Value| merged(&configuration).expect_err("refused").to_string();
        let invalid = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: ";
        let containers = json!([{"name": "a", "args": ["x"]}]);
        assert_eq!(
            refused(json!({"spec": {"containers": containers, "nodeSelector": {"a": "b"}}})),
            format!("{invalid}.spec.containers[0].args, .spec.nodeSelector")
        );
        assert_eq!(
            refused(json!({"spec": {"nope": 1}})),
            "failed to convert patch object to typed object: .spec.nope: field not declared in schema"
        );
    }
}

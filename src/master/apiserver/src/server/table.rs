//! Converts objects and lists to the `meta.k8s.io` representations `Table` (which `kubectl get`
//! prints) and `PartialObjectMetadata`. No I/O.

use kontiki_api::object;
use kontiki_json::{Map, Value, json};
use kontiki_registry::{Printer, Strategy};

use crate::kinds::kind::Kind;
use crate::server::negotiate::{AcceptedMediaType, IncludeObject, Transform};

/// Whether a table describes its columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnDefinitions {
    Included,
    Omitted,
}

/// A table of these objects. `meta` is the list's metadata.
pub(crate) fn table(
    printer: Printer<'_>,
    objects: impl IntoIterator<Item = Value>,
    meta: &Value,
    accepted: &AcceptedMediaType,
    now: jiff::Timestamp,
    column_definitions: ColumnDefinitions,
) -> Value {
    let rows = objects.into_iter().map(|o| row(printer, o, accepted, now));
    let table = without_rows(printer, meta, accepted, column_definitions);
    with_field(table, "rows", rows.collect())
}

fn without_rows(
    printer: Printer<'_>,
    meta: &Value,
    accepted: &AcceptedMediaType,
    column_definitions: ColumnDefinitions,
) -> Value {
    let column_definitions = match column_definitions {
        ColumnDefinitions::Included => json!(printer.columns()),
        ColumnDefinitions::Omitted => Value::Null,
    };
    json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{}", accepted.meta_version),
        "metadata": meta,
        "columnDefinitions": column_definitions,
    })
}

/// Moves a value into an object. `json!` would copy it.
fn with_field(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

fn row(
    printer: Printer<'_>,
    object: Value,
    accepted: &AcceptedMediaType,
    now: jiff::Timestamp,
) -> Value {
    let strategy = printer.strategy;
    let cells = printer.row(&object, now);
    let mut row = with_field(json!({}), "cells", cells.into());
    let conditions = strategy.row_conditions(&object);
    if !conditions.is_empty() {
        row["conditions"] = conditions.into();
    }
    match accepted.include_object {
        IncludeObject::None => row["object"] = Value::Null,
        IncludeObject::Metadata => row["object"] = partial_metadata(strategy, object, accepted),
        IncludeObject::Object => row["object"] = object,
    }
    row
}

/// The object's metadata alone.
fn partial_metadata(
    strategy: &dyn Strategy,
    mut object: Value,
    accepted: &AcceptedMediaType,
) -> Value {
    let meta = object.get_mut("metadata");
    let mut meta = meta.map_or_else(|| Value::Object(Map::new()), Value::take);
    // Upstream adds these annotations only when it encodes a whole object, so its
    // `PartialObjectMetadata` lacks them.
    for annotation in strategy.annotations_not_in_partial_metadata() {
        remove_annotation(&mut meta, annotation);
    }
    let partial = json!({"kind": "PartialObjectMetadata", "apiVersion": format!("meta.k8s.io/{}", accepted.meta_version)});
    with_field(partial, "metadata", meta)
}

fn remove_annotation(meta: &mut Value, key: &str) {
    let Some(annotations) = meta.get_mut("annotations").and_then(Value::as_object_mut) else {
        return;
    };
    if annotations.remove(key).is_some()
        && annotations.is_empty()
        && let Some(meta) = meta.as_object_mut()
    {
        meta.remove("annotations");
    }
}

/// The requested representation of an object.
pub(crate) fn in_requested_representation(
    printer: Printer<'_>,
    value: Value,
    accepted: &AcceptedMediaType,
    now: jiff::Timestamp,
) -> Value {
    match accepted.transform {
        Transform::None => value,
        Transform::Reduced(reduction) => reduction.apply(&value),
        Transform::PartialMetadata | Transform::PartialMetadataList => {
            partial_metadata(printer.strategy, value, accepted)
        }
        Transform::Table => {
            let revision = object::text(&value, &["metadata", "resourceVersion"]);
            let meta = if revision.is_empty() {
                json!({})
            } else {
                json!({"resourceVersion": revision})
            };
            table(
                printer,
                [value],
                &meta,
                accepted,
                now,
                ColumnDefinitions::Included,
            )
        }
    }
}

/// The requested representation of a list without its items, and the name of their field.
pub(crate) fn list_without_items(
    kind: &Kind,
    meta: &Value,
    accepted: &AcceptedMediaType,
) -> (Value, &'static str) {
    let (list_kind, api_version) = match accepted.transform {
        Transform::Table => {
            let columns = ColumnDefinitions::Included;
            return (
                without_rows(kind.printer(), meta, accepted, columns),
                "rows",
            );
        }
        Transform::PartialMetadata | Transform::PartialMetadataList => (
            "PartialObjectMetadataList".to_owned(),
            format!("meta.k8s.io/{}", accepted.meta_version),
        ),
        Transform::None | Transform::Reduced(_) => (
            kind.list_kind().to_string(),
            kind.resource.api_version().to_string(),
        ),
    };
    let list = json!({"kind": list_kind, "apiVersion": api_version, "metadata": meta});
    (list, "items")
}

/// The requested representation of an object in a list.
pub(crate) fn list_item(
    kind: &Kind,
    mut object: Value,
    accepted: &AcceptedMediaType,
    now: jiff::Timestamp,
) -> Value {
    match accepted.transform {
        Transform::Table => row(kind.printer(), object, accepted, now),
        Transform::None => {
            // Only the list items of built-in kinds omit `apiVersion` and `kind`.
            if let (None, Some(fields)) = (kind.custom_resource(), object.as_object_mut()) {
                fields.remove("apiVersion");
                fields.remove("kind");
            }
            object
        }
        _ => in_requested_representation(kind.printer(), object, accepted, now),
    }
}

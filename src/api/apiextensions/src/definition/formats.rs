//! Produces warnings for what has no effect in a CRD's schemas: `format` values that the API server
//! does not validate, and sets of objects or lists. No I/O.

use std::collections::BTreeSet;

use kontiki_api::object::{get, list};
use kontiki_json::Value;
use kontiki_schema::DEPTH_MAX;

use super::node::{SchemaNode, is_deeper_than};
use crate::structural::text_format;

/// The warnings that `old` did not already cause.
pub fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map_or_default(all_warnings);
    all_warnings(new).difference(&known).cloned().collect()
}

fn all_warnings(definition: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    if is_deeper_than(definition, DEPTH_MAX) {
        return found;
    }
    for version in list(definition, &["spec", "versions"]) {
        if let Some(schema) = get(version, &["schema", "openAPIV3Schema"]) {
            collect(&mut found, SchemaNode(schema));
        }
    }
    found
}

fn collect(found: &mut BTreeSet<String>, schema: SchemaNode<'_>) {
    let format = schema.text("format");
    let is_known = match schema.text("type") {
        "" | "string" => text_format(format).is_some(),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    };
    if !format.is_empty() && !is_known {
        found.insert(format!("unrecognized format {format:?}"));
    }
    if schema.text("x-kubernetes-list-type") == "set"
        && let Some(items) = schema.object_field("items")
        && let kind @ ("object" | "array") = items.text("type")
    {
        found.insert(format!(
            "x-kubernetes-list-type: set for items of type {kind:?} is not supported by \
             server-side apply or CEL validation rules"
        ));
    }
    for child in schema.children() {
        collect(found, child);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn unknown_formats_are_reported_once() {
        let definition = |format: &str| {
            let field = json!({"type": "string", "format": format});
            let schema = json!({"properties": {"a": field, "b": {"items": field}, "c": {"type": "integer", "format": "int32"}}});
            json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}})
        };
        let (known, unknown) = (definition("date-time"), definition("color"));
        assert_eq!(warnings(&known, None), [""; 0]);
        assert_eq!(
            warnings(&unknown, Some(&known)),
            ["unrecognized format \"color\""]
        );
        assert_eq!(warnings(&unknown, Some(&unknown)), [""; 0]);
    }

    #[test]
    fn sets_of_objects_are_reported() {
        let count = |kind: &str| {
            let schema = json!({"x-kubernetes-list-type": "set", "items": {"type": kind}});
            let version = json!({"schema": {"openAPIV3Schema": schema}});
            warnings(&json!({"spec": {"versions": [version]}}), None).len()
        };
        assert_eq!(["string", "object", "array"].map(count), [0, 1, 1]);
    }
}

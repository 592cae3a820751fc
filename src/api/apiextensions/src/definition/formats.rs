//! Produces warnings for `format` values in a CRD's schemas that the API server does not validate.
//! No I/O.

use std::collections::BTreeSet;

use kontiki_api::object::{get, list};
use kontiki_json::Value;
use kontiki_schema::DEPTH_MAX;

use super::node::{SchemaNode, is_deeper_than};
use crate::structural::text_format;

/// The warnings for unrecognized formats that `old` did not already use.
pub fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map(unrecognized_formats).unwrap_or_default();
    let formats = unrecognized_formats(new)
        .into_iter()
        .filter(|f| !known.contains(f));
    formats
        .map(|f| format!("unrecognized format {f:?}"))
        .collect()
}

fn unrecognized_formats(definition: &Value) -> BTreeSet<&str> {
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

fn collect<'a>(found: &mut BTreeSet<&'a str>, schema: SchemaNode<'a>) {
    let format = schema.text("format");
    let is_known = match schema.text("type") {
        "" | "string" => text_format(format).is_some(),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    };
    if !format.is_empty() && !is_known {
        found.insert(format);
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
}

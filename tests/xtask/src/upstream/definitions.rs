//! The types and descriptions of the definitions in upstream's OpenAPI document.

use anyhow::{Context, Result};
use serde_json::Value;

use super::source::Source;

const DOCUMENT: &str = "api/openapi-spec/swagger.json";

/// The rows of `definitions.tsv`: one for each definition, with an empty property, and one for each
/// of its properties. A description is a JSON string.
pub(super) fn table(source: &Source) -> Result<Vec<String>> {
    let bytes = std::fs::read(source.root.join(DOCUMENT)).context(DOCUMENT)?;
    rows(&serde_json::from_slice(&bytes).context(DOCUMENT)?).context(DOCUMENT)
}

fn rows(document: &Value) -> Result<Vec<String>> {
    let definitions = document["definitions"].as_object();
    let mut rows = Vec::new();
    for (name, definition) in definitions.context("no definitions")? {
        rows.push(row(name, "", definition));
        let properties = definition["properties"].as_object().into_iter().flatten();
        rows.extend(properties.map(|(property, schema)| row(name, property, schema)));
    }
    rows.sort();
    Ok(rows)
}

fn row(definition: &str, property: &str, schema: &Value) -> String {
    let ty = type_expression(schema);
    let description = Value::from(schema["description"].as_str().unwrap_or_default());
    format!("{definition}\t{property}\t{ty}\t{description}")
}

/// The name of a definition, `[]T`, `map[string]T`, or else the format, the type or `any`.
fn type_expression(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        reference.trim_start_matches("#/definitions/").into()
    } else if let Some(items) = schema.get("items") {
        format!("[]{}", type_expression(items))
    } else if let Some(values) = schema.get("additionalProperties") {
        format!("map[string]{}", type_expression(values))
    } else {
        let name = schema["format"].as_str().or(schema["type"].as_str());
        name.unwrap_or("any").into()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_definition_and_property_is_one_line() -> Result<()> {
        let document = json!({"definitions": {
            "A": {"type": "object", "description": "a\n\tb", "properties": {
                "list": {"type": "array", "items": {"$ref": "#/definitions/B"}},
                "map": {"additionalProperties": {"type": "string", "format": "byte"}},
            }},
            "B": {},
        }});
        let expected = [
            "A\t\tobject\t\"a\\n\\tb\"",
            "A\tlist\t[]B\t\"\"",
            "A\tmap\tmap[string]byte\t\"\"",
            "B\t\tany\t\"\"",
        ];
        assert_eq!(rows(&document)?, expected);
        Ok(())
    }
}

//! Parses `facts/definitions.tsv`: the types and descriptions of upstream's OpenAPI definitions.

use std::collections::BTreeMap;

use crate::facts::Version;

/// A definition, or a property of one.
#[derive(Default)]
pub(crate) struct SchemaFact {
    /// The name of a definition, `[]T`, `map[string]T`, or a format or type of OpenAPI.
    pub(crate) ty: String,
    pub(crate) description: String,
    pub(crate) properties: BTreeMap<String, SchemaFact>,
}

/// All definitions by their upstream names.
pub(crate) fn load(version: Version) -> BTreeMap<String, SchemaFact> {
    let mut definitions = BTreeMap::<String, SchemaFact>::new();
    for row in version.rows("definitions") {
        let mut schema = definitions.entry(row[0].clone()).or_default();
        if !row[1].is_empty() {
            schema = schema.properties.entry(row[1].clone()).or_default();
        }
        schema.ty.clone_from(&row[2]);
        schema.description = serde_json::from_str(&row[3])
            .unwrap_or_else(|e| panic!("the description in {row:?} is not a JSON string: {e}"));
    }
    for (name, definition) in &mut definitions {
        override_descriptions(name, definition);
    }
    definitions
}

/// Lists and watch events have Kontiki's own descriptions.
fn override_descriptions(name: &str, definition: &mut SchemaFact) {
    let kind = name.rsplit('.').next().unwrap_or(name);
    let has_items = definition.properties.contains_key("items");
    let mut describe = |property: &str, text: &str| {
        if let Some(schema) = definition.properties.get_mut(property) {
            schema.description = text.into();
        }
    };
    if let Some(item) = kind.strip_suffix("List").filter(|_| has_items) {
        describe("items", &format!("The {item} objects."));
        describe("metadata", "Standard list metadata.");
        definition.description = format!("{kind} is a list of {item} objects.");
    } else if kind == "WatchEvent" {
        let text = "The new state of the object; on deletion its last state; on an error a Status.";
        describe("object", text);
    }
}

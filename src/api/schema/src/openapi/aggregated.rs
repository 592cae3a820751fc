//! [`AggregatedApiDocument`]: extracts the part of an aggregated API server's OpenAPI v2 document
//! that is merged into this server's document. No I/O.

use kontiki_json::{Map, Value};

/// The operations of one group version and the definitions that they refer to.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AggregatedApiDocument {
    pub(super) paths: Map,
    pub(super) definitions: Map,
    pub(super) parameters: Map,
}

impl AggregatedApiDocument {
    /// The part of a document whose paths begin with `prefix`, such as `/apis/example.com/v1/`.
    pub fn from_paths_with_prefix(mut document: Value, prefix: &str) -> AggregatedApiDocument {
        let mut fields = |key: &str| match document.get_mut(key).map(Value::take) {
            Some(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        let (mut definitions, mut parameters) = (fields("definitions"), fields("parameters"));
        let mut out = AggregatedApiDocument {
            paths: fields("paths"),
            ..AggregatedApiDocument::default()
        };
        out.paths.retain(|path, _| path.starts_with(prefix));
        let mut references = Vec::new();
        out.paths
            .values()
            .for_each(|v| collect_references(v, &mut references));
        while let Some(reference) = references.pop() {
            let (from, to, name) = match reference.rsplit_once('/') {
                Some(("#/definitions", name)) => (&mut definitions, &mut out.definitions, name),
                Some(("#/parameters", name)) => (&mut parameters, &mut out.parameters, name),
                _ => continue,
            };
            if let Some(value) = from.remove(name) {
                collect_references(&value, &mut references);
                to.insert(name.to_owned(), value);
            }
        }
        out
    }
}

/// Collects the references in a value. The JSON parser's depth limit bounds the recursion.
fn collect_references(value: &Value, references: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(reference)) = fields.get("$ref") {
                references.push(reference.clone());
            }
            fields
                .values()
                .for_each(|v| collect_references(v, references));
        }
        Value::Array(items) => items.iter().for_each(|v| collect_references(v, references)),
        _ => {}
    }
}

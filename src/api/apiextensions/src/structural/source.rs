//! [`SchemaSource`]: holds a CRD's schema as compact JSON until it is first used, to save memory.

use kontiki_json::{Map, Value};

/// A schema as JSON, without the keywords that only serve as documentation. Most CRDs of a cluster
/// have no objects, and their parsed schemas would take twenty times the memory.
#[derive(Debug, Default)]
pub(super) struct SchemaSource(Box<[u8]>);

impl SchemaSource {
    pub(super) fn new(schema: &Value) -> SchemaSource {
        let mut text = Vec::new();
        write(schema, &mut text);
        SchemaSource(text.into())
    }

    /// Parses the JSON. A schema that is nested too deeply allows any value.
    pub(super) fn schema(&self) -> Value {
        serde_json::from_slice(&self.0).unwrap_or_default()
    }
}

fn write_json(value: &Value, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a JSON value can be written to memory");
}

fn write_fields<'a>(
    fields: impl Iterator<Item = (&'a String, &'a Value)>,
    out: &mut Vec<u8>,
    value: impl Fn(&str, &Value, &mut Vec<u8>),
) {
    out.push(b'{');
    for (i, (key, v)) in fields.enumerate() {
        if i > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, key).expect("a string can be written to memory");
        out.push(b':');
        value(key, v, out);
    }
    out.push(b'}');
}

fn write(schema: &Value, out: &mut Vec<u8>) {
    let Value::Object(map) = schema else {
        return write_json(schema, out);
    };
    let is_documentation =
        |key: &str| matches!(key, "description" | "title" | "example" | "externalDocs");
    let fields = map.iter().filter(|(key, _)| !is_documentation(key));
    write_fields(fields, out, |key, v, out| match (key, v) {
        ("properties", Value::Object(properties)) => write_properties(properties, out),
        ("items" | "additionalProperties" | "not", v) => write(v, out),
        (_, v) => write_json(v, out),
    });
}

fn write_properties(properties: &Map, out: &mut Vec<u8>) {
    write_fields(properties.iter(), out, |_, schema, out| write(schema, out));
}

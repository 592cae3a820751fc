//! Encodes an OpenAPI v2 document as protobuf (`openapi.v2.Document` of gnostic's
//! `OpenAPIv2.proto`).
//!
//! The messages are encoded directly from the JSON of each part, with the field numbers of that
//! file.

use kontiki_json::Value;
use prost::encoding::{WireType, encode_key, encode_varint};

/// A message that is being encoded.
#[derive(Default)]
struct GnosticMessage(Vec<u8>);

impl GnosticMessage {
    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(bytes.len() as u64, &mut self.0);
        self.0.extend_from_slice(bytes);
    }

    fn text(&mut self, field: u32, value: &Value) {
        if let Some(s) = value.as_str().filter(|s| !s.is_empty()) {
            self.bytes(field, s.as_bytes());
        }
    }

    fn texts(&mut self, field: u32, value: &Value) {
        for s in value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            self.bytes(field, s.as_bytes());
        }
    }

    fn boolean(&mut self, field: u32, value: &Value) {
        if value.as_bool() == Some(true) {
            encode_key(field, WireType::Varint, &mut self.0);
            encode_varint(1, &mut self.0);
        }
    }

    fn message(&mut self, field: u32, m: &GnosticMessage) {
        self.bytes(field, &m.0);
    }

    /// A repeated field of `{name = 1, value = 2}` entries.
    fn named_entry(&mut self, field: u32, name: &str, value: &GnosticMessage) {
        let mut entry = GnosticMessage::default();
        entry.bytes(1, name.as_bytes());
        entry.message(2, value);
        self.message(field, &entry);
    }

    /// Encodes the `x-` extensions. gnostic expects YAML, and JSON is valid YAML.
    fn extensions(&mut self, field: u32, json: &Value) {
        for (name, value) in json
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(k, _)| k.starts_with("x-"))
        {
            self.named_entry(field, name, &any_message(value));
        }
    }
}

fn any_message(value: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    m.bytes(2, format!("{value}\n").as_bytes());
    m
}

/// A document that is being encoded; its parts can be added in any order.
pub(super) struct GnosticDocument {
    out: GnosticMessage,
    paths: GnosticMessage,
    definitions: GnosticMessage,
    parameters: GnosticMessage,
}

impl GnosticDocument {
    pub(super) fn new(swagger: &str, info: &Value) -> GnosticDocument {
        let mut out = GnosticMessage::default();
        out.bytes(1, swagger.as_bytes());
        let mut m = GnosticMessage::default();
        m.text(1, &info["title"]);
        m.text(2, &info["version"]);
        out.message(2, &m);
        GnosticDocument {
            out,
            paths: GnosticMessage::default(),
            definitions: GnosticMessage::default(),
            parameters: GnosticMessage::default(),
        }
    }

    pub(super) fn path(&mut self, path: &str, item: &Value) {
        self.paths.named_entry(2, path, &path_item(item));
    }

    pub(super) fn definition(&mut self, name: &str, value: &Value) {
        self.definitions.named_entry(1, name, &schema(value));
    }

    pub(super) fn parameter(&mut self, name: &str, value: &Value) {
        self.parameters.named_entry(1, name, &parameter(value));
    }

    /// The encoded document, with one security scheme.
    pub(super) fn finish_with_security_scheme(mut self, scheme: &str, value: &Value) -> Vec<u8> {
        self.out.message(8, &self.paths);
        self.out.message(9, &self.definitions);
        self.out.message(10, &self.parameters);
        let mut requirement = GnosticMessage::default();
        requirement.named_entry(1, scheme, &GnosticMessage::default());
        self.out.message(12, &requirement);
        let mut key = GnosticMessage::default();
        for (field, name) in [(1, "type"), (2, "name"), (3, "in"), (4, "description")] {
            key.text(field, &value[name]);
        }
        let mut item = GnosticMessage::default();
        item.message(2, &key);
        let mut definitions = GnosticMessage::default();
        definitions.named_entry(1, scheme, &item);
        self.out.message(13, &definitions);
        self.out.0
    }
}

fn path_item(value: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    let methods = [
        (2, "get"),
        (3, "put"),
        (4, "post"),
        (5, "delete"),
        (6, "options"),
        (7, "head"),
        (8, "patch"),
    ];
    for (field, method) in methods {
        if let Some(o) = value.get(method) {
            m.message(field, &operation(o));
        }
    }
    for p in value["parameters"].as_array().into_iter().flatten() {
        m.message(9, &parameters_item(p));
    }
    m
}

fn operation(json: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    m.texts(1, &json["tags"]);
    m.text(3, &json["description"]);
    m.text(5, &json["operationId"]);
    m.texts(6, &json["produces"]);
    m.texts(7, &json["consumes"]);
    for p in json["parameters"].as_array().into_iter().flatten() {
        m.message(8, &parameters_item(p));
    }
    let mut responses = GnosticMessage::default();
    for (code, r) in json["responses"].as_object().into_iter().flatten() {
        let mut response = GnosticMessage::default();
        response.text(1, &r["description"]);
        if let Some(s) = r.get("schema") {
            let mut item = GnosticMessage::default();
            item.message(1, &schema(s));
            response.message(2, &item);
        }
        let mut value = GnosticMessage::default();
        value.message(1, &response);
        responses.named_entry(1, code, &value);
    }
    m.message(9, &responses);
    m.texts(10, &json["schemes"]);
    m.extensions(13, json);
    m
}

fn parameters_item(value: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    if value.get("$ref").is_some() {
        let mut reference = GnosticMessage::default();
        reference.text(1, &value["$ref"]);
        m.message(2, &reference);
    } else {
        m.message(1, &parameter(value));
    }
    m
}

fn parameter(value: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    let mut inner = GnosticMessage::default();
    let location = value["in"].as_str().unwrap_or_default();
    if location == "body" {
        inner.text(1, &value["description"]);
        inner.text(2, &value["name"]);
        inner.text(3, &value["in"]);
        inner.boolean(4, &value["required"]);
        inner.message(5, &schema(&value["schema"]));
        m.message(1, &inner);
        return m;
    }
    inner.boolean(1, &value["required"]);
    inner.text(2, &value["in"]);
    inner.text(3, &value["description"]);
    inner.text(4, &value["name"]);
    // Query parameters have `allow_empty_value` as field 5, which shifts the following numbers.
    let (field, ty, unique) = if location == "path" {
        (4, 5, 19)
    } else {
        (3, 6, 20)
    };
    inner.text(ty, &value["type"]);
    inner.boolean(unique, &value["uniqueItems"]);
    let mut non_body = GnosticMessage::default();
    non_body.message(field, &inner);
    m.message(2, &non_body);
    m
}

fn schema(json: &Value) -> GnosticMessage {
    let mut m = GnosticMessage::default();
    m.text(1, &json["$ref"]);
    m.text(2, &json["format"]);
    m.text(4, &json["description"]);
    if let Some(default) = json.get("default") {
        m.message(5, &any_message(default));
    }
    m.texts(19, &json["required"]);
    for value in json["enum"].as_array().into_iter().flatten() {
        m.message(20, &any_message(value));
    }
    if let Some(additional) = json.get("additionalProperties") {
        let mut item = GnosticMessage::default();
        item.message(1, &schema(additional));
        m.message(21, &item);
    }
    if json.get("type").is_some() {
        let mut item = GnosticMessage::default();
        item.text(1, &json["type"]);
        m.message(22, &item);
    }
    if let Some(items) = json.get("items") {
        let mut item = GnosticMessage::default();
        item.message(1, &schema(items));
        m.message(23, &item);
    }
    if let Some(properties) = json["properties"].as_object() {
        let mut named_schemas = GnosticMessage::default();
        for (name, p) in properties {
            named_schemas.named_entry(1, name, &schema(p));
        }
        m.message(25, &named_schemas);
    }
    m.extensions(31, json);
    m
}

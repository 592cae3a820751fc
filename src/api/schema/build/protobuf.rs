//! Generates the table of protobuf messages: one line for each, with the number and type of each
//! field.
//!
//! A line is the name of a definition and `name:number:type` for each field. Types are a letter for
//! a scalar or for a message with another JSON form, or `M` and a line number for other messages;
//! the prefix `*` is a list, `%` a map with string keys, and `+` a message whose fields are inlined
//! in JSON.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;

use crate::definitions::SchemaFact;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";

/// Messages whose JSON form is not an object, by name suffix.
const NON_OBJECT_MESSAGES: [(&str, char); 12] = [
    (".api.resource.Quantity", 'Q'),
    (".meta.v1.Time", 'T'),
    (".meta.v1.MicroTime", 'U'),
    (".intstr.IntOrString", 'I'),
    (".runtime.RawExtension", 'R'),
    (".meta.v1.FieldsV1", 'J'),
    (".apiextensions.v1.JSON", 'J'),
    (".apiextensions.v1.JSONSchemaPropsOrArray", 'A'),
    (".apiextensions.v1.JSONSchemaPropsOrBool", 'B'),
    (".apiextensions.v1.JSONSchemaPropsOrStringArray", 'S'),
    (".ExtraValue", 'E'),
    (".meta.v1.Verbs", 'E'),
];

struct Row {
    field: String,
    number: String,
    label: String,
    ty: String,
}

/// Generates the table for all messages that the OpenAPI definitions (the schemas of types, by
/// name) refer to.
pub(crate) fn table(definitions: &BTreeMap<String, SchemaFact>) -> String {
    let messages = messages();
    let mut pending: Vec<String> = definitions.keys().map(|d| message_of(d)).collect();
    pending.extend(
        messages
            .keys()
            .filter(|m| definition_of(m).starts_with(META))
            .cloned(),
    );
    let mut lines: BTreeMap<String, Option<String>> = BTreeMap::new();
    while let Some(message) = pending.pop() {
        if lines.contains_key(&message) || non_object_code(&message).is_some() {
            continue;
        }
        lines.insert(message.clone(), None);
        let rows = messages.get(&message).map_or_default(Vec::as_slice);
        pending.extend(
            rows.iter()
                .filter_map(|r| resolve_message(&message, &r.ty, &messages)),
        );
    }
    let line_numbers: HashMap<String, usize> = lines
        .keys()
        .enumerate()
        .map(|(i, m)| (m.clone(), i))
        .collect();
    let mut text = String::new();
    for message in lines.keys() {
        text += &definition_of(message);
        let properties = definitions
            .get(&definition_of(message))
            .map(|d| &d.properties)
            .filter(|p| !p.is_empty());
        for row in messages.get(message).map_or_default(Vec::as_slice) {
            let property = properties.and_then(|p| {
                p.keys()
                    .find(|k| normalized_name(k) == normalized_name(&row.field))
            });
            let reference = resolve_message(message, &row.ty, &messages);
            let shape = match (&reference, property) {
                (Some(_), None) if properties.is_some() => "+",
                _ if row.ty.starts_with("map<") => "%",
                _ if row.label == "repeated" => "*",
                _ => "",
            };
            let ty = match &reference {
                Some(m) => {
                    non_object_code(m).map_or_else(|| format!("M{}", line_numbers[m]), String::from)
                }
                None => scalar_code(&row.ty).to_string(),
            };
            let name = property.unwrap_or(&row.field);
            let _ = write!(text, "\t{name}:{}:{shape}{ty}", row.number);
        }
        text.push('\n');
    }
    text
}

fn messages() -> HashMap<String, Vec<Row>> {
    let path = "facts/protobuf-fields.tsv";
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("cannot read {path}: {e}"));
    let mut messages: HashMap<String, Vec<Row>> = HashMap::new();
    let number = |r: &Row| -> u32 {
        r.number
            .parse()
            .unwrap_or_else(|_| panic!("{path}: no number: {}", r.number))
    };
    for line in text.lines().skip(1) {
        let columns: Vec<String> = line.split('\t').map(str::to_owned).collect();
        let [message, field, number, label, ty]: [String; 5] = columns
            .try_into()
            .unwrap_or_else(|_| panic!("{path}: a line has five columns: {line}"));
        messages.entry(message).or_default().push(Row {
            field,
            number,
            label,
            ty,
        });
    }
    // Go encodes fields in the order of their numbers.
    messages
        .values_mut()
        .for_each(|rows| rows.sort_by_key(number));
    messages
}

fn message_of(definition: &str) -> String {
    definition
        .replacen("io.k8s.", "k8s.io.", 1)
        .replace('-', "_")
}

fn definition_of(message: &str) -> String {
    message
        .replacen("k8s.io.", "io.k8s.", 1)
        .replace("apiextensions_apiserver", "apiextensions-apiserver")
        .replace("kube_aggregator", "kube-aggregator")
}

/// Normalizes a name, so that its JSON and protobuf spellings compare equal.
fn normalized_name(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_alphanumeric)
        .map(|c| c.to_ascii_lowercase())
        .collect()
}

fn non_object_code(message: &str) -> Option<char> {
    let found = NON_OBJECT_MESSAGES
        .iter()
        .find(|(end, _)| message.ends_with(end));
    found.map(|(_, letter)| *letter)
}

/// The type of a field, or of the values of a map.
fn element_type(ty: &str) -> &str {
    let inner = ty
        .strip_prefix("map<string, ")
        .and_then(|t| t.strip_suffix('>'))
        .unwrap_or(ty);
    inner.trim_start_matches('.')
}

fn is_scalar(ty: &str) -> bool {
    matches!(
        element_type(ty),
        "string" | "int32" | "int64" | "bool" | "bytes" | "double"
    )
}

fn scalar_code(ty: &str) -> char {
    match element_type(ty) {
        "string" => 's',
        "int32" | "int64" => 'i',
        "bool" => 'b',
        "bytes" => 'y',
        "double" => 'd',
        other => panic!("protobuf-fields.tsv: no such type: {other}"),
    }
}

/// The message of a type name, qualified or relative to its package. Messages without fields have
/// no rows.
fn resolve_message(from: &str, ty: &str, messages: &HashMap<String, Vec<Row>>) -> Option<String> {
    if is_scalar(ty) {
        return None;
    }
    let name = element_type(ty);
    if messages.contains_key(name) || name.starts_with("k8s.io.") {
        return Some(name.to_owned());
    }
    let package = from.rsplit_once('.').map_or("", |(package, _)| package);
    Some(format!("{package}.{name}"))
}

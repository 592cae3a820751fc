//! The protobuf message descriptors of the built-in kinds, parsed from a table that is generated at
//! build time.

use std::collections::HashMap;

use kontiki_api::KubernetesVersion;
use kontiki_cost::Lazy;

use crate::builtin::Schemas;
use crate::schema::SchemaDefinition;
use crate::schema::{Omit, Property};

static TEXT: &str = include_str!(concat!(env!("OUT_DIR"), "/protobuf.tsv"));

static MESSAGES: Lazy<Vec<MessageDescriptor>> = Lazy::new(|| {
    let mut messages: Vec<MessageDescriptor> = TEXT.lines().map(parse).collect();
    mark_encoded_when_empty(&mut messages);
    messages
});

/// A message: its definition's name and its fields in the order of the table.
#[derive(Debug)]
pub(super) struct MessageDescriptor {
    name: &'static str,
    pub(super) fields: Vec<Field>,
}

impl MessageDescriptor {
    /// The field of this number.
    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        self.fields.iter().find(|f| f.number == number)
    }
}

/// A field of a message.
#[derive(Debug)]
pub(super) struct Field {
    /// The field's name in JSON.
    pub(super) name: &'static str,
    pub(super) number: u32,
    pub(super) cardinality: Cardinality,
    pub(super) kind: FieldType,
    /// Whether the field is not a pointer in Go, and is therefore always encoded.
    pub(super) encoded_when_empty: bool,
}

/// How often a field can occur in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cardinality {
    Single,
    List,
    /// A map with string keys.
    Map,
    /// A message whose fields are inlined into the surrounding JSON object.
    Inline,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldType {
    String,
    Int,
    Bool,
    Bytes,
    Double,
    Quantity,
    Time,
    MicroTime,
    IntOrString,
    RawExtension,
    /// JSON as bytes.
    Json,
    JsonSchemaPropsOrArray,
    JsonSchemaPropsOrBool,
    JsonSchemaPropsOrStringArray,
    /// A list of strings as a message of its own.
    StringListMessage,
    /// Another message, by its index in the table.
    Message(usize),
}

/// The message of this definition.
pub(super) fn message_by_name(name: &str) -> Option<&'static MessageDescriptor> {
    MESSAGES
        .binary_search_by(|m| m.name.cmp(name))
        .ok()
        .map(|i| &MESSAGES[i])
}

/// The message with this index.
pub(super) fn message_at(index: usize) -> &'static MessageDescriptor {
    &MESSAGES[index]
}

/// The message of a JSON schema, for the types `JSONSchemaPropsOr…`.
pub(super) fn json_schema_props_message() -> &'static MessageDescriptor {
    const NAME: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    message_by_name(NAME).expect("the table is made by the build script, with this message")
}

/// Finds the fields that are always encoded. Fields of inline messages are described by the
/// surrounding definition.
fn mark_encoded_when_empty(messages: &mut [MessageDescriptor]) {
    let mut described: HashMap<usize, &'static SchemaDefinition> = HashMap::new();
    for (index, message) in messages.iter().enumerate() {
        described.extend(
            Schemas::builtin()
                .definition(message.name)
                .map(|d| (index, d)),
        );
    }
    for (index, message) in messages.iter().enumerate() {
        let inline = message
            .fields
            .iter()
            .filter(|f| f.cardinality == Cardinality::Inline);
        for field in inline {
            if let (FieldType::Message(inner), Some(outer)) =
                (field.kind, described.get(&index).copied())
            {
                described.entry(inner).or_insert(outer);
            }
        }
    }
    for (index, message) in messages.iter_mut().enumerate() {
        let schema = described.get(&index).map(|d| d.schema());
        let earlier = Schemas::of(KubernetesVersion::OLDEST).definition(message.name);
        for field in message
            .fields
            .iter_mut()
            .filter(|f| f.cardinality == Cardinality::Single && f.kind != FieldType::Bytes)
        {
            let property = schema.and_then(|s| s.property(field.name));
            // Messages without a definition are options and lists, whose scalar fields are not
            // pointers.
            field.encoded_when_empty = match property {
                // An object has such a struct only in the versions that know it.
                Some(_)
                    if matches!(field.kind, FieldType::Message(_))
                        && earlier.is_some_and(|d| d.schema().property(field.name).is_none()) =>
                {
                    false
                }
                Some(property) => is_encoded_when_empty(property, field.kind),
                None => matches!(field.kind, FieldType::String | FieldType::Bool),
            };
        }
    }
}

fn is_encoded_when_empty(property: &Property, kind: FieldType) -> bool {
    match property.omit {
        // JSON omits the zero value of this time, although it is not a pointer.
        Omit::IfNull => property.name == "creationTimestamp",
        Omit::IfZero => true,
        // A nil pointer that JSON always contains is null there, and so is a zero time.
        Omit::Never => {
            matches!(kind, FieldType::Time | FieldType::MicroTime)
                || property
                    .json_when_empty
                    .as_ref()
                    .is_some_and(|e| !e.is_null())
        }
    }
}

fn parse(line: &'static str) -> MessageDescriptor {
    let mut columns = line.split('\t');
    let name = columns.next().unwrap_or_default();
    MessageDescriptor {
        name,
        fields: columns.map(parse_field).collect(),
    }
}

fn parse_field(text: &'static str) -> Field {
    let mut parts = text.split(':');
    let mut part = || {
        parts
            .next()
            .expect("the table is made by the build script, with three parts a field")
    };
    let (name, number, ty) = (part(), part(), part());
    let (cardinality, ty) = match ty.split_at(1) {
        ("*", ty) => (Cardinality::List, ty),
        ("%", ty) => (Cardinality::Map, ty),
        ("+", ty) => (Cardinality::Inline, ty),
        _ => (Cardinality::Single, ty),
    };
    let integer = |s: &str| {
        s.parse()
            .expect("the table is made by the build script, with numbers where they belong")
    };
    let kind = match ty.split_at(1) {
        ("s", _) => FieldType::String,
        ("i", _) => FieldType::Int,
        ("b", _) => FieldType::Bool,
        ("y", _) => FieldType::Bytes,
        ("d", _) => FieldType::Double,
        ("Q", _) => FieldType::Quantity,
        ("T", _) => FieldType::Time,
        ("U", _) => FieldType::MicroTime,
        ("I", _) => FieldType::IntOrString,
        ("R", _) => FieldType::RawExtension,
        ("J", _) => FieldType::Json,
        ("A", _) => FieldType::JsonSchemaPropsOrArray,
        ("B", _) => FieldType::JsonSchemaPropsOrBool,
        ("S", _) => FieldType::JsonSchemaPropsOrStringArray,
        ("E", _) => FieldType::StringListMessage,
        ("M", index) => FieldType::Message(integer(index) as usize),
        (other, _) => unreachable!("the build script writes no type {other}"),
    };
    Field {
        name,
        number: integer(number),
        cardinality,
        kind,
        encoded_when_empty: cardinality == Cardinality::Inline,
    }
}

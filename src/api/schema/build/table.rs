//! Generates the table of definitions, which the crate parses lazily: a block for each, with a line
//! for each property.
//!
//! The index has `name, start, end` of each block. A block's first line is
//! `type, map type, union, description`; a property's line is
//! `name, type, flags, default, empty, values, map type, patch strategy, merge key,
//! description`. `Facts` holds the details of the upstream API that `k8s-openapi` lacks, from the
//! TSV files under `facts/`. A description is `start:length` in the text of descriptions. A type is
//! `s` (string), `i` (int32), `l` (int64), `d` (double), `b` (boolean), `y` (bytes; `ya` if
//! annotated as an atomic list), `?` (any), `o` (struct), `Rn` (definition n), `{}T` (map) or
//! `[list type=keys]T`.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::Value;

use crate::facts::{Facts, ListFact};

/// The files that are compiled into the crate.
#[derive(Default)]
pub(crate) struct SchemaTableFiles {
    pub(crate) index: String,
    pub(crate) schemas: String,
    pub(crate) descriptions: String,
}

struct SchemaTableWriter<'a> {
    definition_indices: BTreeMap<&'a str, usize>,
    facts: &'a Facts,
    descriptions: String,
    description_offsets: BTreeMap<String, usize>,
}

/// Generates the table.
pub(crate) fn write(all: &BTreeMap<String, Value>, facts: &Facts) -> SchemaTableFiles {
    let numbers = all
        .keys()
        .enumerate()
        .map(|(i, n)| (n.as_str(), i))
        .collect();
    let mut w = SchemaTableWriter {
        definition_indices: numbers,
        facts,
        descriptions: String::new(),
        description_offsets: BTreeMap::new(),
    };
    let mut table = SchemaTableFiles::default();
    for (name, definition) in all {
        let start = table.schemas.len();
        w.definition(name, definition, &mut table.schemas);
        writeln!(table.index, "{name}\t{start}\t{}", table.schemas.len())
            .expect("writing to a string succeeds");
    }
    table.descriptions = w.descriptions;
    table
}

impl SchemaTableWriter<'_> {
    fn definition(&mut self, name: &str, definition: &Value, out: &mut String) {
        // The empty property name selects the row of the definition itself.
        let list = self.facts.list_fact(name, "");
        let map_type = map_type(&list);
        let union = self.facts.unions.get(name).cloned().unwrap_or_default();
        let description = self.intern_description(definition);
        let ty = match custom_json_type(name) {
            Some(ty) => ty.to_owned(),
            // A struct without fields still drops unknown fields.
            None if definition["type"] == "object" => "o".to_owned(),
            None => self.type_code(definition, &ListFact::default()),
        };
        writeln!(out, "{ty}\t{map_type}\t{union}\t{description}")
            .expect("writing to a string succeeds");
        let required: Vec<&str> = definition["required"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        let Some(properties) = definition.get("properties").and_then(Value::as_object) else {
            return;
        };
        let mut sorted: Vec<(&String, &Value)> = properties.iter().collect();
        sorted.sort_by_key(|(p, _)| p.as_str());
        for (p, schema) in sorted {
            let required_index = required.iter().position(|r| r == p);
            self.property(name, p, schema, required_index, out);
        }
    }

    fn property(
        &mut self,
        name: &str,
        property_name: &str,
        schema: &Value,
        required_index: Option<usize>,
        out: &mut String,
    ) {
        let (go, list) = (
            self.facts.go_field_facts(name, property_name),
            self.facts.list_fact(name, property_name),
        );
        let (default, empty) = (&go.default, &go.empty);
        let mut flags = go.omit.clone();
        if let Some(n) = required_index {
            write!(flags, "r{n}").expect("writing to a string succeeds");
        }
        let ty = self.type_code(schema, &list);
        let description = self.intern_description(schema);
        let (values, map, patch, key) = (
            &go.enum_values,
            map_type(&list),
            &list.patch_strategy,
            &list.merge_key,
        );
        writeln!(
            out,
            "{property_name}\t{ty}\t{flags}\t{default}\t{empty}\t{values}\t{map}\t{patch}\t{key}\t{description}"
        )
        .expect("writing to a string succeeds");
    }

    fn type_code(&self, schema: &Value, list: &ListFact) -> String {
        if let Some(r) = reference(schema) {
            return format!("R{}", self.definition_indices[r]);
        }
        match (schema["type"].as_str(), schema["format"].as_str()) {
            (Some("string"), Some("byte")) if list.list_type == "atomic" => "ya".into(),
            (Some("string"), Some("byte")) => "y".into(),
            (Some("string"), _) => "s".into(),
            (Some("boolean"), _) => "b".into(),
            (Some("integer"), Some("int64")) => "l".into(),
            (Some("integer"), _) => "i".into(),
            (Some("number"), _) => "d".into(),
            (Some("array"), _) => {
                let ty = self.type_code(&schema["items"], &ListFact::default());
                format!("[{}={}]{ty}", list.list_type, list.map_keys)
            }
            (Some("object"), _) if schema["additionalProperties"].is_object() => {
                format!(
                    "{{}}{}",
                    self.type_code(&schema["additionalProperties"], &ListFact::default())
                )
            }
            (Some("object"), _) if schema.get("properties").is_some() => "o".into(),
            _ => "?".into(),
        }
    }

    /// Adds the description to the text of descriptions, without duplicates.
    fn intern_description(&mut self, schema: &Value) -> String {
        let Some(text) = schema["description"].as_str().filter(|t| !t.is_empty()) else {
            return String::new();
        };
        let at = match self.description_offsets.get(text) {
            Some(at) => *at,
            None => {
                let at = self.descriptions.len();
                self.descriptions.push_str(text);
                self.description_offsets.insert(text.to_owned(), at);
                at
            }
        };
        format!("{at}:{}", text.len())
    }
}

fn reference(schema: &Value) -> Option<&str> {
    schema["$ref"]
        .as_str()
        .map(|r| r.rsplit('/').next().unwrap_or(r))
}

/// The `x-kubernetes-map-type`, which `list-facts.tsv` has in the column of the list type, as in
/// `map=atomic`.
fn map_type(list: &ListFact) -> &str {
    list.list_type.strip_prefix("map=").unwrap_or("")
}

/// Definitions whose JSON form does not follow from their Go fields.
fn custom_json_type(name: &str) -> Option<&'static str> {
    Some(match name.strip_prefix("io.k8s.")? {
        "apimachinery.pkg.api.resource.Quantity" => "Quantity",
        "apimachinery.pkg.util.intstr.IntOrString" => "IntOrString",
        "apimachinery.pkg.apis.meta.v1.Time" => "Time",
        "apimachinery.pkg.apis.meta.v1.MicroTime" => "MicroTime",
        "apimachinery.pkg.apis.meta.v1.FieldsV1" | "apimachinery.pkg.apis.meta.v1.Patch" => {
            "RawObject"
        }
        "apimachinery.pkg.runtime.RawExtension" => "RawObject",
        "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON" => "Json",
        "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrArray"
        | "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrBool"
        | "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrStringArray" => {
            "PropsOr"
        }
        _ => return None,
    })
}

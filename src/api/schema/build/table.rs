//! Generates the table of definitions, which the crate parses lazily: a block for each, with a line
//! for each property.
//!
//! The index has the name of each definition, and `start, end` of its block in the earlier and in
//! the newest version. A block's first line is
//! `type, map type, union, description`; a property's line is
//! `since, name, type, flags, default, empty, values, map type, patch strategy, merge key,
//! description, gates`; `gates` is `*` if only fields within it have some. A description is
//! `start:length` in the text of descriptions. A type is `s` (string), `i` (int32), `l` (int64),
//! `d` (double), `b` (boolean), `y` (bytes; `ya` if annotated as an atomic list), `?` (any), `o`
//! (struct), `Rn` (definition n), `{}T` (map) or `[list type=keys]T`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use crate::definitions::SchemaFact;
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
    with_gated_fields: BTreeSet<&'a str>,
    descriptions: String,
    description_offsets: BTreeMap<String, usize>,
}

/// Generates the table from the definitions and facts of each version. The first has all names.
pub(crate) fn write(versions: &[(BTreeMap<String, SchemaFact>, Facts); 2]) -> SchemaTableFiles {
    let (all, facts) = &versions[0];
    let numbers = all.keys().enumerate().map(|(i, n)| (n.as_str(), i));
    let mut w = SchemaTableWriter {
        definition_indices: numbers.collect(),
        facts,
        with_gated_fields: BTreeSet::new(),
        descriptions: String::new(),
        description_offsets: BTreeMap::new(),
    };
    let mut table = SchemaTableFiles::default();
    let mut lines = Vec::from_iter(all.keys().cloned());
    let mut offsets = BTreeMap::new();
    for (definitions, facts) in versions {
        w.facts = facts;
        w.with_gated_fields = with_gated_fields(definitions, facts);
        for (name, line) in all.keys().zip(&mut lines) {
            let mut block = String::new();
            // Nothing refers to a definition that is gone.
            let gone = SchemaFact {
                ty: "object".into(),
                ..SchemaFact::default()
            };
            w.definition(name, definitions.get(name).unwrap_or(&gone), &mut block);
            let length = block.len();
            let start = *offsets.entry(block).or_insert_with_key(|block| {
                table.schemas.push_str(block);
                table.schemas.len() - length
            });
            write!(line, "\t{start}\t{}", start + length).expect("writing to a string succeeds");
        }
    }
    table.index = lines.join("\n");
    table.descriptions = w.descriptions;
    table
}

/// The definitions that have a field with a feature gate, at any depth.
fn with_gated_fields<'a>(
    all: &'a BTreeMap<String, SchemaFact>,
    facts: &Facts,
) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    loop {
        let count = found.len();
        for (name, definition) in all {
            let is_gated = |(property, schema): (&String, &SchemaFact)| {
                !facts.go_field_facts(name, property).gates.is_empty()
                    || found.contains(element_type(&schema.ty))
            };
            if definition.properties.iter().any(is_gated) {
                found.insert(name.as_str());
            }
        }
        if found.len() == count {
            return found;
        }
    }
}

/// The type of the innermost items of lists and maps, or else the type itself.
fn element_type(ty: &str) -> &str {
    ty.rsplit(']').next().unwrap_or(ty)
}

impl SchemaTableWriter<'_> {
    fn definition(&mut self, name: &str, definition: &SchemaFact, out: &mut String) {
        // The empty property name selects the row of the definition itself.
        let list = self.facts.list_fact(name, "");
        let map_type = map_type(&list);
        let union = self.facts.unions.get(name).cloned().unwrap_or_default();
        let description = self.intern_description(definition);
        let ty = match custom_json_type(name) {
            Some(ty) => ty.to_owned(),
            // A struct without fields still drops unknown fields.
            None if definition.ty == "object" => "o".to_owned(),
            None => self.type_code(&definition.ty, &ListFact::default()),
        };
        writeln!(out, "{ty}\t{map_type}\t{union}\t{description}")
            .expect("writing to a string succeeds");
        let mut required = Vec::from_iter(definition.properties.keys());
        required.retain(|p| self.facts.go_field_facts(name, p).is_required);
        required.sort_by_key(|p| self.facts.field_order(name, p));
        for (p, schema) in &definition.properties {
            let required_index = required.iter().position(|r| *r == p);
            self.property(name, p, schema, required_index, out);
        }
    }

    fn property(
        &mut self,
        name: &str,
        property_name: &str,
        schema: &SchemaFact,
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
        let ty = self.type_code(&schema.ty, &list);
        let description = self.intern_description(schema);
        let (values, map, patch, key) = (
            &go.enum_values,
            map_type(&list),
            &list.patch_strategy,
            &list.merge_key,
        );
        let since = &go.since;
        let gates = match go.gates.as_str() {
            "" if self.with_gated_fields.contains(element_type(&schema.ty)) => "*",
            gates => gates,
        };
        writeln!(
            out,
            "{since}\t{property_name}\t{ty}\t{flags}\t{default}\t{empty}\t{values}\t{map}\t{patch}\t{key}\t{description}\t{gates}"
        )
        .expect("writing to a string succeeds");
    }

    fn type_code(&self, ty: &str, list: &ListFact) -> String {
        if let Some(items) = ty.strip_prefix("[]") {
            let items = self.type_code(items, &ListFact::default());
            return format!("[{}={}]{items}", list.list_type, list.map_keys);
        }
        if let Some(values) = ty.strip_prefix("map[string]") {
            return format!("{{}}{}", self.type_code(values, &ListFact::default()));
        }
        match ty {
            "byte" if list.list_type == "atomic" => "ya".into(),
            "byte" => "y".into(),
            "string" => "s".into(),
            "boolean" => "b".into(),
            "int32" => "i".into(),
            "int64" => "l".into(),
            "double" => "d".into(),
            "any" | "object" => "?".into(),
            _ => match self.definition_indices.get(ty) {
                Some(index) => format!("R{index}"),
                None => panic!("definitions.tsv has the unknown type {ty}"),
            },
        }
    }

    /// Adds the description to the text of descriptions, without duplicates.
    fn intern_description(&mut self, schema: &SchemaFact) -> String {
        let text = &schema.description;
        if text.is_empty() {
            return String::new();
        }
        let at = match self.description_offsets.get(text) {
            Some(at) => *at,
            None => {
                let at = self.descriptions.len();
                self.descriptions.push_str(text);
                self.description_offsets.insert(text.clone(), at);
                at
            }
        };
        format!("{at}:{}", text.len())
    }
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

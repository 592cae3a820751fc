//! Generates CustomResourceDefinitions from a compact text format. No I/O.
//!
//! `resource KIND PLURAL SHORT,NAMES SCOPE VERSION...` starts a resource; `-` stands for no short
//! name, and the stored version ends with `*`. Below it are its fields, `annotation KEY VALUE`,
//! `label KEY VALUE`, and `column NAME TYPE PATH` (`wide-column` for `kubectl get -o wide`).
//!
//! A field is `NAME[!] TYPE [~ PATTERN] [= DEFAULT] [# DESCRIPTION]`, with `!` if it is required.
//! The types are in [`scalar_schema`]; a field without a type is an object. `NAME[16]` is a list of
//! at most 16 items, `NAME[1..16]` one that is not empty, `NAME[]` one without a limit,
//! `NAME[16,key]` one that is merged by this key, `NAME[16,set]` a set, and `NAME{16}` a map.
//!
//! Indented below a field are:
//! - the fields of an object, and `# TEXT` for more of the description;
//! - `rule MESSAGE: CEL` for the value or for each item, and `list-rule` for a whole list or map.
//!   Lines that are indented further continue a rule;
//! - `with KEYWORD JSON` for any other keyword of the schema of the value or of the items;
//! - `@NAME` for the lines below `group NAME`, and `version NAME` above lines for one version.
//!
//! After `let NAME TEXT`, `<NAME>` stands for the text.

#![allow(clippy::disallowed_macros, reason = "it generates JSON schemas")]

use std::collections::BTreeMap;

use kontiki_json::{Value, json};

use super::DefinitionBundle;

#[derive(Clone, Copy)]
struct DescriptionLine<'a> {
    indent: usize,
    text: &'a str,
}

/// A line, and the lines that are indented below it.
type Section<'a> = (&'a str, &'a [DescriptionLine<'a>]);
type Groups<'a> = BTreeMap<&'a str, &'a [DescriptionLine<'a>]>;

/// The CustomResourceDefinitions of a bundle (one API group), in the order of its
/// `definition_source`, which is in the format above.
pub(super) fn definitions(bundle: &DefinitionBundle) -> Vec<Value> {
    let lines = expand_constants(bundle.definition_source);
    let lines: Vec<DescriptionLine<'_>> = lines
        .iter()
        .map(|line| {
            let text = line.trim_start();
            let indent = line.len() - text.len();
            DescriptionLine { indent, text }
        })
        .collect();
    let (mut groups, mut out) = (Groups::new(), Vec::new());
    for (head, body) in sections(&lines) {
        match head.split_once(' ') {
            Some(("group", name)) => {
                groups.insert(name, body);
            }
            Some(("resource", names)) => out.push(definition(bundle, names, body, &groups)),
            _ => panic!("{head:?} is neither a group nor a resource"),
        }
    }
    out
}

/// The lines with each `<NAME>` replaced, and without `let`, comments and empty lines.
fn expand_constants(source: &str) -> Vec<String> {
    let mut constants: Vec<(String, String)> = Vec::new();
    let mut out = Vec::new();
    let lines = source.lines();
    for line in lines.filter(|l| !l.is_empty() && !l.starts_with('#')) {
        let mut line = line.to_owned();
        for (name, text) in &constants {
            if !line.contains('<') {
                break;
            }
            line = line.replace(name, text);
        }
        match line.strip_prefix("let ").and_then(|l| l.split_once(' ')) {
            Some((name, text)) => constants.push((format!("<{name}>"), text.to_owned())),
            None => out.push(line),
        }
    }
    out
}

/// The lines with the smallest indentation, each with the lines below it.
fn sections<'a>(lines: &'a [DescriptionLine<'a>]) -> Vec<Section<'a>> {
    let mut out = Vec::new();
    let mut rest = lines;
    while let [head, after @ ..] = rest {
        let end = after.iter().position(|l| l.indent <= head.indent);
        let (body, next) = after.split_at(end.unwrap_or(after.len()));
        out.push((head.text, body));
        rest = next;
    }
    out
}

fn definition<'a>(
    bundle: &DefinitionBundle,
    names: &'a str,
    body: &'a [DescriptionLine<'a>],
    groups: &Groups<'a>,
) -> Value {
    let mut words = names.split(' ');
    let mut word = || words.next().expect("KIND PLURAL SHORT SCOPE VERSION...");
    let (kind, plural, short, scope) = (word(), word(), word(), word());
    let mut metadata = json!({
        "name": format!("{plural}.{}", bundle.group),
        "annotations": bundle.annotations(),
    });
    let versions = words.map(|word| {
        let version = word.trim_end_matches('*');
        let mut entry = VersionGenerator { groups, version }.entry(body, &mut metadata);
        entry["storage"] = word.ends_with('*').into();
        entry
    });
    let versions: Vec<Value> = versions.collect();
    let mut names = json!({
        "kind": kind,
        "listKind": format!("{kind}List"),
        "plural": plural,
        "singular": kind.to_lowercase(),
    });
    if !bundle.categories.is_empty() {
        names["categories"] = json!(bundle.categories);
    }
    if short != "-" {
        names["shortNames"] = short.split(',').collect();
    }
    let mut definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": metadata,
        "spec": {
            "group": bundle.group,
            "scope": if scope == "cluster" { "Cluster" } else { "Namespaced" },
            "names": names,
        },
    });
    definition["spec"]["versions"] = versions.into();
    definition
}

/// Generates one version of a resource.
struct VersionGenerator<'a, 'g> {
    groups: &'g Groups<'a>,
    version: &'a str,
}

impl<'a> VersionGenerator<'a, '_> {
    /// The entry of `spec.versions`. Labels and annotations are added to `metadata`.
    fn entry(&self, body: &'a [DescriptionLine<'a>], metadata: &mut Value) -> Value {
        let (mut columns, mut fields) = (Vec::new(), Vec::new());
        for (head, body) in self.resolved_sections(body) {
            match head.splitn(4, ' ').collect::<Vec<_>>()[..] {
                ["annotation", key, value] => metadata["annotations"][key] = value.into(),
                ["label", key, value] => metadata["labels"][key] = value.into(),
                ["column", name, kind, path] => {
                    columns.push(json!({"name": name, "type": kind, "jsonPath": path}));
                }
                ["wide-column", name, kind, path] => columns
                    .push(json!({"name": name, "type": kind, "jsonPath": path, "priority": 1})),
                _ => fields.push((head, body)),
            }
        }
        let mut schema = self.schema(json!({"type": "object"}), None, "", &fields);
        for (name, kind) in [
            ("apiVersion", "string"),
            ("kind", "string"),
            ("metadata", "object"),
        ] {
            schema["properties"][name] = json!({"type": kind});
        }
        let mut entry = json!({
            "name": self.version,
            "served": true,
            "additionalPrinterColumns": columns,
            "subresources": {},
        });
        if schema["properties"].get("status").is_some() {
            entry["subresources"]["status"] = json!({});
        }
        entry["schema"]["openAPIV3Schema"] = schema;
        entry
    }

    /// The sections, with those of groups and of this version in their places.
    fn resolved_sections(&self, lines: &'a [DescriptionLine<'a>]) -> Vec<Section<'a>> {
        let mut out = Vec::new();
        for (head, body) in sections(lines) {
            if let Some(group) = head.strip_prefix('@') {
                // The recursion terminates unless groups refer to each other in a cycle.
                // Descriptions are built into the program.
                let lines = self.groups.get(group);
                let lines = lines.unwrap_or_else(|| panic!("there is no group {group}"));
                out.extend(self.resolved_sections(lines));
            } else if let Some(number) = head.strip_prefix("version v") {
                // No type begins with `v`, so a field can have the name `version`.
                if Some(number) == self.version.strip_prefix('v') {
                    out.extend(self.resolved_sections(body));
                }
            } else {
                out.push((head, body));
            }
        }
        out
    }

    /// The schema of a field with these sections below it. `value` is the schema of its type, and
    /// `brackets` are those of a list or map.
    fn schema(
        &self,
        mut value: Value,
        brackets: Option<&str>,
        description: &str,
        sections: &[Section<'a>],
    ) -> Value {
        let (mut description, mut list_rules) = (description.to_owned(), Vec::new());
        for &(head, body) in sections {
            match head.split_once(' ') {
                Some(("#", text)) => description = format!("{description} {text}"),
                Some(("rule", text)) => {
                    push(&mut value["x-kubernetes-validations"], rule(text, body));
                }
                Some(("list-rule", text)) => list_rules.push(rule(text, body)),
                Some(("with", text)) => {
                    let (keyword, text) = text.split_once(' ').expect("with KEYWORD JSON");
                    value[keyword] = parse_json(&continued(text, body));
                }
                _ => self.add_field(&mut value, head, body),
            }
        }
        let mut schema = match brackets {
            Some(brackets) => collection_schema(brackets, value),
            None => value,
        };
        for rule in list_rules {
            push(&mut schema["x-kubernetes-validations"], rule);
        }
        if !description.is_empty() {
            schema["description"] = description.trim_start().into();
        }
        schema
    }

    fn add_field(&self, object: &mut Value, line: &str, body: &'a [DescriptionLine<'a>]) {
        let (line, description) = split_off(line, " # ");
        let (line, default) = split_off(line, " = ");
        let (line, pattern) = split_off(line, " ~ ");
        let (declared, kind) = split_off(line, " ");
        let name = declared.trim_end_matches('!');
        let (name, brackets) = name
            .find(['[', '{'])
            .map_or((name, None), |i| (&name[..i], Some(&name[i..])));
        let mut value = kind.map_or_else(|| json!({"type": "object"}), scalar_schema);
        if let Some(pattern) = pattern {
            value["pattern"] = pattern.into();
        }
        let (description, body) = (description.unwrap_or(""), self.resolved_sections(body));
        let mut schema = self.schema(value, brackets, description, &body);
        if let Some(default) = default {
            schema["default"] = parse_json(default);
        }
        if declared.ends_with('!') {
            push(&mut object["required"], name.into());
        }
        object["properties"][name] = schema;
    }
}

/// The text before a separator, and the text after it if there is one.
fn split_off<'a>(text: &'a str, separator: &str) -> (&'a str, Option<&'a str>) {
    let parts = text.split_once(separator);
    parts.map_or((text, None), |(before, after)| (before, Some(after)))
}

/// Appends to a list, which `null` stands for as long as it is empty.
fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = Value::Array(vec![item]),
    }
}

fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|e| panic!("{text} is not JSON: {e}"))
}

/// A text with the lines that continue it.
fn continued(text: &str, body: &[DescriptionLine<'_>]) -> String {
    body.iter()
        .fold(text.to_owned(), |all, line| all + " " + line.text)
}

fn rule(text: &str, body: &[DescriptionLine<'_>]) -> Value {
    let text = continued(text, body);
    let (message, rule) = text.split_once(": ").expect("rule MESSAGE: CEL");
    json!({"rule": rule, "message": message})
}

/// Sets the two keywords from `MAX` or `MIN..MAX`. An empty bound is no limit.
fn set_bounds(schema: &mut Value, keywords: [&str; 2], bounds: &str) {
    let (min, max) = bounds.split_once("..").unwrap_or(("", bounds));
    for (keyword, bound) in keywords.into_iter().zip([min, max]) {
        if !bound.is_empty() {
            schema[keyword] = parse_json(bound);
        }
    }
}

/// The schema of a list or map whose items have the schema `value`.
fn collection_schema(brackets: &str, value: Value) -> Value {
    let (bounds, kind) = split_off(brackets.trim_matches(['[', ']', '{', '}']), ",");
    if brackets.starts_with('{') {
        let mut schema = json!({"type": "object"});
        schema["additionalProperties"] = value;
        set_bounds(&mut schema, ["minProperties", "maxProperties"], bounds);
        return schema;
    }
    let mut schema = json!({"type": "array"});
    schema["items"] = value;
    set_bounds(&mut schema, ["minItems", "maxItems"], bounds);
    schema["x-kubernetes-list-type"] = match kind.unwrap_or("atomic") {
        kind @ ("atomic" | "set") => kind.into(),
        key => {
            schema["x-kubernetes-list-map-keys"] = json!([key]);
            "map".into()
        }
    };
    schema
}

/// The schema of a named type, of `A|B` (an enumeration), of `textMAX` or `textMIN..MAX` (a string
/// of this length), or of `MIN..MAX` (an integer of 32 bits).
fn scalar_schema(kind: &str) -> Value {
    match kind {
        "bool" => json!({"type": "boolean"}),
        "string" => json!({"type": "string"}),
        "document" => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        "quantity" => json!({"x-kubernetes-int-or-string": true}),
        "time" => json!({"type": "string", "format": "date-time"}),
        "int32" => json!({"type": "integer", "format": kind}),
        "int64" => json!({"type": "integer", "format": kind, "minimum": 0}),
        "subdomain" => {
            let label = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
            let pattern = format!("^{label}(\\.{label})*$");
            json!({"type": "string", "maxLength": 253, "pattern": pattern})
        }
        _ if kind.contains('|') => {
            let numbers: Result<Vec<i64>, _> = kind.split('|').map(str::parse).collect();
            match numbers {
                Ok(numbers) => json!({"type": "integer", "enum": numbers}),
                Err(_) => json!({"type": "string", "enum": kind.split('|').collect::<Value>()}),
            }
        }
        _ => {
            let (mut schema, keywords, bounds) = match kind.strip_prefix("text") {
                Some(bounds) => (scalar_schema("string"), ["minLength", "maxLength"], bounds),
                None => (scalar_schema("int32"), ["minimum", "maximum"], kind),
            };
            set_bounds(&mut schema, keywords, bounds);
            schema
        }
    }
}

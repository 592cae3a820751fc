//! Collects the OpenAPI definitions of `k8s-openapi` at build time, and adds the missing ones.
//! `Facts` holds the details of the upstream API that `k8s-openapi` lacks, from the TSV files under
//! `facts/`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::facts::Facts;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

/// All definitions by their upstream names.
pub(crate) fn collect(facts: &Facts) -> BTreeMap<String, Value> {
    let mut generator = schemars::SchemaGenerator::default();
    // Adds the root types (the built-in kinds and the types of the API machinery), and all types
    // that they refer to.
    crate::roots::register(&mut generator);
    let mut definitions: BTreeMap<String, Value> =
        generator.take_definitions(false).into_iter().collect();
    definitions.insert(
        format!("{META}.WatchEvent"),
        json!({
            "description": "Event represents a single event to a watched resource.",
            "type": "object",
            "required": ["type", "object"],
            "properties": {
                "type": {"type": "string"},
                "object": {
                    "description": "The new state of the object; on deletion its last state; on an error a Status.",
                    "$ref": "io.k8s.apimachinery.pkg.runtime.RawExtension",
                },
            },
        }),
    );
    for kind in facts.kinds.iter().filter(|k| k.has_list_verb) {
        let item = name_of(&definitions, &kind.group, &kind.version, &kind.kind);
        definitions.insert(
            format!("{item}List"),
            list_definition(&definitions[&item], &item, &kind.kind),
        );
    }
    for (name, definition) in &mut definitions {
        correct_required(name, definition, facts);
    }
    definitions
}

/// The name of the definition of a kind.
pub(crate) fn name_of(
    definitions: &BTreeMap<String, Value>,
    group: &str,
    version: &str,
    kind: &str,
) -> String {
    let short = match group {
        "" => "core",
        "internal.apiserver.k8s.io" => "apiserverinternal",
        g => g.split('.').next().expect("split yields at least one part"),
    };
    let prefix = match group {
        "apiextensions.k8s.io" => "io.k8s.apiextensions-apiserver.pkg.apis",
        "apiregistration.k8s.io" => "io.k8s.kube-aggregator.pkg.apis",
        _ => "io.k8s.api",
    };
    let name = format!("{prefix}.{short}.{version}.{kind}");
    assert!(
        definitions.contains_key(&name),
        "the catalogue has {group}/{version} {kind}, but there is no definition {name}"
    );
    name
}

fn list_definition(item: &Value, name: &str, kind: &str) -> Value {
    let description_of = |p: &str| item["properties"][p]["description"].clone();
    json!({
        "description": format!("{kind}List is a list of {kind} objects."),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": {"type": "string", "description": description_of("apiVersion")},
            "kind": {"type": "string", "description": description_of("kind")},
            "items": {"type": "array", "items": {"$ref": name}, "description": format!("The {kind} objects.")},
            "metadata": {"$ref": format!("{META}.ListMeta"), "description": "Standard list metadata."},
        },
    })
}

/// Corrects `required`, which differs from upstream for `metadata` and a few other fields.
fn correct_required(name: &str, definition: &mut Value, facts: &Facts) {
    let Some(properties) = definition.get("properties").and_then(Value::as_object) else {
        return;
    };
    let mut required: Vec<String> = properties
        .keys()
        .filter(|p| facts.go_field_facts(name, p).is_required)
        .cloned()
        .collect();
    required.sort_by_key(|p| facts.field_order(name, p));
    definition["required"] = required.into();
}

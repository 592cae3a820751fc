//! Explores custom resources under schemas that are composed of the shapes in `schemas.yaml`.
//!
//! Each definition has its schema in `v2`, and in `v1` the same without constraints. An object that
//! is created in `v1` and updated in `v2` is thus like one whose schema has become stricter.

use std::sync::LazyLock;

use anyhow::Result;
use kontiki_api::object::{list, map_mut};
use kontiki_json::{Map, Value, json};
use kontiki_schema::yaml;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde::Deserialize;

use super::findings::Findings;
use super::request::{APPLY, DRY_RUN, JSON, JSON_PATCH, MERGE_PATCH, Request};
use super::servers::Servers;

/// How deep objects and lists are nested.
const DEPTH_MAX: usize = 3;

const CASES_PER_SCHEMA: usize = 6;
const UPDATES_PER_CASE: usize = 6;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Shape {
    schema: Map,
    /// Empty if values are composed of those of the nested schemas.
    values: Vec<Value>,
    /// Keywords that change how values are pruned and merged.
    variants: Vec<Map>,
    /// Keywords that only refuse values.
    constraints: Vec<Map>,
}

static SHAPES: LazyLock<Vec<Shape>> =
    LazyLock::new(|| yaml::decode(include_str!("schemas.yaml")).expect("the shapes are valid"));

/// The request that defines the kind Widget, with a version for each schema of its `spec`.
pub(super) fn create_definition(group: &str, schemas: &[Value]) -> Request {
    let versions = schemas.iter().zip(1..).map(|(spec, number)| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        json!({"name": format!("v{number}"), "served": true, "storage": number == 1, "schema": schema})
    });
    let definition = json!({
        "metadata": {"name": format!("widgets.{group}")},
        "spec": {
            "group": group,
            "names": {"kind": "Widget", "plural": "widgets"},
            "scope": "Cluster",
            "versions": Vec::from_iter(versions),
        },
    });
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    Request::new("POST", path).with_body(JSON, definition)
}

/// Sends `count` definitions, and objects of those that both servers accept.
pub(super) fn explore(
    servers: &mut Servers,
    findings: &mut Findings,
    rng: &mut StdRng,
    count: usize,
) -> Result<()> {
    // All are created first, as upstream delays the writes of a definition's first seconds.
    let mut defined = Vec::new();
    for number in 0..count {
        let group = format!("g{number}.example.com");
        let schemas = generate_schemas(rng, 0);
        let request = create_definition(&group, &schemas);
        let dry_run = request.clone().with_option(DRY_RUN);
        let exchange = servers.send(&dry_run)?;
        let is_equal = findings.record("CustomResourceDefinition", &[], &dry_run, &exchange);
        if is_equal && exchange.answers.upstream.is_success() && !exchange.answers.diverges {
            servers.create_fixtures(&[request])?;
            let [_, strict] = schemas;
            findings.add_schema(&group, &strict);
            defined.push((group, strict));
        }
    }
    for (group, schema) in defined {
        let list = |version| Request::new("GET", format!("/apis/{group}/{version}/widgets"));
        servers.create_fixtures(&["v1", "v2"].map(list))?;
        for _ in 0..CASES_PER_SCHEMA {
            run_case(servers, findings, rng, &group, &schema)?;
            servers.reset()?;
        }
    }
    Ok(())
}

/// Creates an object, and changes one part of it at a time.
fn run_case(
    servers: &mut Servers,
    findings: &mut Findings,
    rng: &mut StdRng,
    group: &str,
    schema: &Value,
) -> Result<()> {
    let mut history = Vec::new();
    let mut stored = Value::Null;
    for _ in 0..=UPDATES_PER_CASE {
        let mut spec = stored.clone();
        change(rng, schema, &mut spec);
        let request = write(rng, group, spec, history.is_empty());
        let exchange = servers.send(&request)?;
        if !findings.record("Widget", &history, &request, &exchange) || exchange.answers.diverges {
            break;
        }
        if exchange.answers.upstream.is_success() {
            stored = exchange.object["spec"].clone();
            history.push(request);
        }
    }
    Ok(())
}

fn write(rng: &mut StdRng, group: &str, spec: Value, is_new: bool) -> Request {
    let version = if is_new && rng.random() { "v1" } else { "v2" };
    let collection = format!("/apis/{group}/{version}/widgets");
    let patch = Request::new("PATCH", format!("{collection}/a"));
    let operations = json!([{"op": "add", "path": "/spec", "value": spec}]);
    let mut object = json!({"apiVersion": format!("{group}/{version}"), "kind": "Widget", "metadata": {"name": "a"}});
    object["spec"] = spec;
    let request = match rng.random_range(0..5) {
        0 => patch.with_body(APPLY, object),
        1 => patch.with_body(APPLY, object).with_option("force=true"),
        _ if is_new => Request::new("POST", collection).with_body(JSON, object),
        2 => patch.with_body(MERGE_PATCH, object),
        _ => patch.with_body(JSON_PATCH, operations),
    };
    request.with_option(format!("fieldManager=m{}", rng.random_range(0..2)))
}

/// A schema without constraints, and with them.
pub(super) fn generate_schemas(rng: &mut StdRng, depth: usize) -> [Value; 2] {
    let is_composed = rng.random_range(0..DEPTH_MAX) >= depth;
    let shapes = SHAPES.iter().filter(|s| s.values.is_empty() == is_composed);
    let shape = shapes.choose(rng).expect("there are shapes of both sorts");
    let mut keywords = shape.schema.clone();
    if rng.random_bool(0.4) {
        keywords.extend(shape.variants.choose(rng).cloned().unwrap_or_default());
    }
    if rng.random_bool(0.15) {
        keywords.insert("nullable".into(), true.into());
    }
    let [mut lax, mut strict] = expand(rng, &keywords.into(), depth);
    if rng.random_bool(0.15) {
        lax["default"] = generate_value(rng, &lax);
        strict["default"] = lax["default"].clone();
    }
    if rng.random_bool(0.1) {
        strict["x-kubernetes-validations"] = json!([{"rule": "self == oldSelf"}]);
    }
    while rng.random_bool(0.4) {
        let constraint = shape.constraints.choose(rng).cloned();
        map_mut(&mut strict, &[]).extend(constraint.unwrap_or_default());
    }
    [lax, strict]
}

/// Replaces each `$` by generated schemas.
fn expand(rng: &mut StdRng, template: &Value, depth: usize) -> [Value; 2] {
    if template == "$" {
        return generate_schemas(rng, depth + 1);
    }
    let [mut lax, mut strict] = [template.clone(), template.clone()];
    for (key, part) in template.as_object().into_iter().flatten() {
        [lax[key], strict[key]] = expand(rng, part, depth);
    }
    [lax, strict]
}

/// Mostly a value of the schema's type; sometimes a null, another type or an unknown field.
pub(super) fn generate_value(rng: &mut StdRng, schema: &Value) -> Value {
    let pick = |rng: &mut StdRng, values: &[Value]| values.choose(rng).cloned().unwrap_or_default();
    if schema.is_null() || rng.random_bool(0.02) {
        return pick(rng, &[json!("a"), json!(1), json!({})]);
    }
    if rng.random_bool(if schema["nullable"] == true {
        0.2
    } else {
        0.03
    }) {
        return Value::Null;
    }
    if schema["type"] == "array" {
        let items = 0..rng.random_range(0..4);
        return items
            .map(|_| generate_value(rng, &schema["items"]))
            .collect();
    }
    let mut names = match schema["properties"].as_object() {
        Some(properties) => Vec::from_iter(properties.keys().map(String::as_str)),
        None if schema["additionalProperties"].is_object() => vec!["a", "b"],
        None => {
            let fits = |s: &&Shape| s.schema.iter().all(|(key, value)| schema[key] == *value);
            let shape = SHAPES.iter().rfind(fits).expect("a schema has a shape");
            return pick(rng, &shape.values);
        }
    };
    let is_required = |name: &str| list(schema, &["required"]).iter().any(|r| r == name);
    names.retain(|name| rng.random_bool(if is_required(name) { 0.95 } else { 0.7 }));
    names.extend(rng.random_bool(0.05).then_some("other"));
    let field = |name: &str| (name.into(), generate_value(rng, field_schema(schema, name)));
    Value::Object(names.into_iter().map(field).collect())
}

fn field_schema<'a>(schema: &'a Value, name: &str) -> &'a Value {
    let property = schema["properties"].get(name);
    property.unwrap_or(&schema["additionalProperties"])
}

/// Replaces one part of a value, or reverses, extends or shortens one of its lists.
fn change(rng: &mut StdRng, schema: &Value, value: &mut Value) {
    match (rng.random_range(0..8), value) {
        (0..6, Value::Object(fields)) if !fields.is_empty() => {
            let (name, field) = fields.iter_mut().choose(rng).expect("it is not empty");
            change(rng, field_schema(schema, name), field);
        }
        (0..4, Value::Array(items)) if !items.is_empty() => {
            let index = rng.random_range(0..items.len());
            change(rng, &schema["items"], &mut items[index]);
        }
        (4, Value::Array(items)) => items.reverse(),
        (5, Value::Array(items)) => items.push(generate_value(rng, &schema["items"])),
        (6, Value::Array(items)) => drop(items.pop()),
        (_, value) => *value = generate_value(rng, schema),
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn schemas_and_values_depend_only_on_the_seed() {
        let generate = |seed| {
            let rng = &mut StdRng::seed_from_u64(seed);
            let [_, schema] = generate_schemas(rng, 0);
            (generate_value(rng, &schema), schema)
        };
        assert!((0..100).all(|seed| generate(seed) == generate(seed)));
        assert_ne!(generate(1), generate(2));
    }
}

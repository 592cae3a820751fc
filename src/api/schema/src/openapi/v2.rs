//! Writes the OpenAPI v2 document (`/openapi/v2`) as JSON or protobuf. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_json::{Map, Value, json};

use super::operations::{
    self, OpenApiOperation, OperationBody, OperationResponse, PathItem, Paths,
};
use super::parameters::Parameter;
use super::schemas::{self, OpenApiVersion};
use super::v3::{add_extensions, referenced_definitions, status_description};
use super::{
    AggregatedApiDocument, JsonObjectWriter, ServedApi, bearer_token_scheme, gnostic, info,
};

const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

fn paths(api: &ServedApi<'_>) -> Paths {
    let mut merged = Paths::new();
    for name in api.v3_document_names() {
        merged.extend(operations::non_resource_paths(api, &name));
    }
    for (group, version) in api.group_versions() {
        merged.extend(operations::group_version_paths(api, group, version));
    }
    merged
}

/// The shared parameters of operations, by the name of their definition.
fn shared_parameters(paths: &Paths) -> BTreeMap<String, Parameter> {
    let all = paths.values().flat_map(|i| {
        i.parameters
            .iter()
            .chain(i.operations.iter().flat_map(|o| &o.parameters))
    });
    all.map(|p| (parameter_key(p), *p)).collect()
}

/// The key of a shared parameter. The name `path` is used for both a path and a query parameter.
fn parameter_key(parameter: &Parameter) -> String {
    if parameter.in_path {
        format!("{}-in-path", parameter.name)
    } else {
        parameter.name.to_owned()
    }
}

/// The document as JSON.
pub(super) fn json(api: &ServedApi<'_>, aggregated: &[Arc<AggregatedApiDocument>]) -> Vec<u8> {
    let paths = paths(api);
    let mut out = JsonObjectWriter::new();
    out.object("definitions", |writer| {
        let mut existing_names = BTreeSet::new();
        definitions(api, &paths, |name, v| {
            writer.add(name, &v);
            existing_names.insert(name.to_owned());
        });
        add_aggregated(
            aggregated,
            |o| &o.definitions,
            existing_names,
            |name, v| writer.add(name, v),
        );
    });
    out.add("info", &info(api));
    out.object("parameters", |writer| {
        let shared = shared_parameters(&paths);
        for (key, p) in &shared {
            writer.add(key, &parameter(p));
        }
        let existing_names = shared.into_keys().collect();
        add_aggregated(
            aggregated,
            |o| &o.parameters,
            existing_names,
            |name, v| writer.add(name, v),
        );
    });
    out.object("paths", |writer| {
        for (path, item) in &paths {
            writer.add(path, &path_item(item));
        }
        let existing_names = paths.keys().cloned().collect();
        add_aggregated(
            aggregated,
            |o| &o.paths,
            existing_names,
            |path, v| writer.add(path, v),
        );
    });
    out.add("security", &json!([{"BearerToken": []}]));
    out.add(
        "securityDefinitions",
        &json!({"BearerToken": bearer_token_scheme()}),
    );
    out.add("swagger", &"2.0".into());
    out.finish()
}

/// The document as protobuf.
pub(super) fn protobuf(api: &ServedApi<'_>, aggregated: &[Arc<AggregatedApiDocument>]) -> Vec<u8> {
    let paths = paths(api);
    let mut document = gnostic::GnosticDocument::new("2.0", &info(api));
    for (path, item) in &paths {
        document.path(path, &path_item(item));
    }
    let existing_names = paths.keys().cloned().collect();
    add_aggregated(
        aggregated,
        |o| &o.paths,
        existing_names,
        |path, v| document.path(path, v),
    );
    let mut existing_names = BTreeSet::new();
    definitions(api, &paths, |name, v| {
        document.definition(name, &v);
        existing_names.insert(name.to_owned());
    });
    add_aggregated(
        aggregated,
        |o| &o.definitions,
        existing_names,
        |name, v| document.definition(name, v),
    );
    let shared = shared_parameters(&paths);
    for (key, p) in &shared {
        document.parameter(key, &parameter(p));
    }
    let existing_names = shared.into_keys().collect();
    add_aggregated(
        aggregated,
        |o| &o.parameters,
        existing_names,
        |name, v| document.parameter(name, v),
    );
    document.finish_with_security_scheme("BearerToken", &bearer_token_scheme())
}

/// Adds the parts of aggregated APIs' documents, skipping names that already exist.
fn add_aggregated(
    aggregated: &[Arc<AggregatedApiDocument>],
    part: fn(&AggregatedApiDocument) -> &Map,
    mut existing_names: BTreeSet<String>,
    mut add: impl FnMut(&str, &Value),
) {
    for (name, value) in aggregated.iter().flat_map(|other| part(other)) {
        if existing_names.insert(name.clone()) {
            add(name, value);
        }
    }
}

fn definitions(api: &ServedApi<'_>, paths: &Paths, mut add: impl FnMut(&str, Value)) {
    let kinds = schemas::gvks_by_definition(api);
    let (roots, custom) =
        schemas::partition_builtin_and_custom_definitions(api, referenced_definitions(paths));
    for (name, schema) in custom {
        add(name, schemas::definition_to_version_2(schema));
    }
    for (name, d) in schemas::reachable_definitions(api.version, roots) {
        let gvks = kinds.get(name).map_or(&[][..], Vec::as_slice);
        add(
            name,
            schemas::definition(name, d.schema(), gvks, OpenApiVersion::V2),
        );
    }
}

fn parameter(param: &Parameter) -> Value {
    let location = if param.in_path { "path" } else { "query" };
    let mut v = json!({"name": param.name, "in": location, "description": param.description, "type": param.ty, "uniqueItems": true});
    if param.in_path {
        v["required"] = true.into();
    }
    v
}

fn reference(parameter: &Parameter) -> Value {
    json!({"$ref": format!("#/parameters/{}", parameter_key(parameter))})
}

fn path_item(item: &PathItem) -> Value {
    let mut out = Map::new();
    for o in &item.operations {
        out.insert(o.method.into(), operation(o));
    }
    if !item.parameters.is_empty() {
        out.insert(
            "parameters".into(),
            item.parameters.iter().map(reference).collect(),
        );
    }
    Value::Object(out)
}

fn operation(op: &OpenApiOperation) -> Value {
    let (schema, produces): (Value, Vec<&str>) = match &op.response {
        OperationResponse::Object(name) | OperationResponse::Watchable(name) => {
            (OpenApiVersion::V2.reference(name), op.response_types())
        }
        OperationResponse::Text => (json!({"type": "string"}), vec!["text/plain"]),
        OperationResponse::Stream => (json!({"type": "string"}), vec!["*/*"]),
        OperationResponse::UntypedJson => (json!({"type": "string"}), vec!["application/json"]),
    };
    let mut responses: Map = op
        .success_codes
        .iter()
        .map(|code| {
            (
                code.to_string(),
                json!({"description": status_description(*code), "schema": schema}),
            )
        })
        .collect();
    responses.insert(
        "401".into(),
        json!({"description": status_description(401)}),
    );
    let body = |name: &str, required: bool| {
        let mut json_value =
            json!({"in": "body", "name": "body", "schema": OpenApiVersion::V2.reference(name)});
        if required {
            json_value["required"] = true.into();
        }
        json_value
    };
    let mut parameters = Vec::new();
    let mut consumes = vec!["*/*"];
    match &op.body {
        Some(OperationBody::Required(name)) => parameters.push(body(name, true)),
        Some(OperationBody::Optional(name)) => parameters.push(body(name, false)),
        Some(OperationBody::Patch) => {
            parameters.push(body(PATCH, true));
            consumes = op.patch_types();
        }
        None => {}
    }
    parameters.extend(op.parameters.iter().map(reference));
    let mut json_value = json!({
        "operationId": op.id, "tags": [op.tag], "description": op.description, "responses": responses,
        "schemes": ["https"], "consumes": consumes, "produces": produces,
    });
    if !parameters.is_empty() {
        json_value["parameters"] = parameters.into();
    }
    add_extensions(op, &mut json_value);
    json_value
}

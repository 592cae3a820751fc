//! Writes the OpenAPI v3 documents (`/openapi/v3/...`) as JSON. No I/O.

use std::collections::BTreeSet;

use kontiki_json::{Map, Value, json};

use super::operations::{OpenApiOperation, OperationBody, OperationResponse, PathItem, Paths};
use super::parameters::Parameter;
use super::schemas::{self, OpenApiVersion};
use super::{JsonObjectWriter, ServedApi, bearer_token_scheme, info};

const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// The document of these operations.
pub(super) fn document(api: &ServedApi<'_>, paths: &Paths) -> Vec<u8> {
    let mut out = JsonObjectWriter::new();
    out.object("components", |components| {
        components.object("schemas", |writer| {
            let kinds = schemas::gvks_by_definition(api);
            let (roots, custom) = schemas::partition_builtin_and_custom_definitions(
                api,
                referenced_definitions(paths),
            );
            for (name, schema) in custom {
                writer.add(name, schema);
            }
            for (name, d) in schemas::reachable_definitions(api.version, roots) {
                let gvks = kinds.get(name).map_or(&[][..], Vec::as_slice);
                writer.add(
                    name,
                    &schemas::definition(name, d.schema(), gvks, OpenApiVersion::V3),
                );
            }
        });
        components.add(
            "securitySchemes",
            &json!({"BearerToken": bearer_token_scheme()}),
        );
    });
    out.add("info", &info(api));
    out.add("openapi", &"3.0.0".into());
    out.object("paths", |writer| {
        for (path, item) in paths {
            writer.add(path, &path_item(item));
        }
    });
    out.finish()
}

/// The definitions that operations refer to.
pub(super) fn referenced_definitions(paths: &Paths) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for o in paths.values().flat_map(|i| &i.operations) {
        match &o.response {
            OperationResponse::Object(name) | OperationResponse::Watchable(name) => {
                names.insert(name.clone())
            }
            OperationResponse::Text
            | OperationResponse::Stream
            | OperationResponse::UntypedJson => false,
        };
        match &o.body {
            Some(OperationBody::Required(name) | OperationBody::Optional(name)) => {
                names.insert(name.clone())
            }
            Some(OperationBody::Patch) => names.insert(PATCH.to_owned()),
            None => false,
        };
    }
    names
}

fn path_item(item: &PathItem) -> Value {
    let mut out = Map::new();
    for o in &item.operations {
        out.insert(o.method.into(), operation(o));
    }
    if !item.parameters.is_empty() {
        out.insert(
            "parameters".into(),
            item.parameters.iter().map(parameter).collect(),
        );
    }
    Value::Object(out)
}

fn parameter(param: &Parameter) -> Value {
    let location = if param.in_path { "path" } else { "query" };
    let mut v = json!({
        "name": param.name, "in": location, "description": param.description, "schema": {"type": param.ty, "uniqueItems": true},
    });
    if param.in_path {
        v["required"] = true.into();
    }
    v
}

fn content(types: &[&str], schema: &Value) -> Value {
    types
        .iter()
        .map(|t| ((*t).to_owned(), json!({"schema": schema})))
        .collect()
}

fn operation(op: &OpenApiOperation) -> Value {
    let answer = match &op.response {
        OperationResponse::Object(name) | OperationResponse::Watchable(name) => {
            content(&op.response_types(), &OpenApiVersion::V3.reference(name))
        }
        OperationResponse::Text => content(&["text/plain"], &json!({"type": "string"})),
        OperationResponse::Stream => content(&["*/*"], &json!({"type": "string"})),
        OperationResponse::UntypedJson => {
            content(&["application/json"], &json!({"type": "string"}))
        }
    };
    let mut responses: Map = op
        .success_codes
        .iter()
        .map(|code| {
            (
                code.to_string(),
                json!({"description": status_description(*code), "content": answer}),
            )
        })
        .collect();
    responses.insert(
        "401".into(),
        json!({"description": status_description(401)}),
    );
    let mut json_value = json!({
        "operationId": op.id, "tags": [op.tag], "description": op.description, "responses": responses,
    });
    if !op.parameters.is_empty() {
        json_value["parameters"] = op.parameters.iter().map(parameter).collect();
    }
    match &op.body {
        Some(OperationBody::Required(name)) => {
            let content = content(&["*/*"], &OpenApiVersion::V3.reference(name));
            json_value["requestBody"] = json!({"required": true, "content": content});
        }
        Some(OperationBody::Optional(name)) => {
            json_value["requestBody"] =
                json!({"content": content(&["*/*"], &OpenApiVersion::V3.reference(name))});
        }
        Some(OperationBody::Patch) => {
            let content = content(&op.patch_types(), &OpenApiVersion::V3.reference(PATCH));
            json_value["requestBody"] = json!({"required": true, "content": content});
        }
        None => {}
    }
    add_extensions(op, &mut json_value);
    json_value
}

/// The extensions of an operation, the same in both versions.
pub(super) fn add_extensions(operation: &OpenApiOperation, value: &mut Value) {
    if !operation.action.is_empty() {
        value["x-kubernetes-action"] = operation.action.into();
    }
    if let Some(gvk) = &operation.gvk {
        value["x-kubernetes-group-version-kind"] = gvk.to_value();
    }
}

/// The description of a status code.
pub(super) fn status_description(code: u16) -> &'static str {
    match code {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        _ => "Unauthorized",
    }
}

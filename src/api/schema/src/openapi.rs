//! Generates the OpenAPI documents: one v2 document (JSON, or protobuf for older kubectl), and one
//! v3 document for each group and version.
//!
//! These are pure functions from the served resources and the built-in schemas to bytes. They take
//! some milliseconds, so the server caches each document. The parts that clients read are complete:
//! merge keys, patch strategies, list types, the kinds of schemas and operations, and the
//! parameters `dryRun` and `fieldValidation`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_api::{KubernetesVersion, Resource};
use kontiki_json::{Value, json};

mod aggregated;
// Encodes the v2 document in the protobuf format of Google's gnostic.
mod gnostic;
mod operations;
mod parameters;
mod schemas;
mod v2;
mod v3;

pub use aggregated::AggregatedApiDocument;

/// The group, version and kind of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
struct GroupVersionKind {
    group: String,
    version: String,
    kind: String,
}

impl GroupVersionKind {
    fn new(group: &str, version: &str, kind: &str) -> GroupVersionKind {
        GroupVersionKind {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// The value for the extension `x-kubernetes-group-version-kind`.
    fn to_value(&self) -> Value {
        json!({"group": self.group, "version": self.version, "kind": self.kind})
    }
}

/// The API that the documents describe.
#[derive(Clone, Copy, Debug)]
pub struct ServedApi<'a> {
    /// The resources that are served.
    pub resources: &'a [&'a Resource],
    /// The OpenAPI v3 definitions of custom resources, by name.
    pub custom_definitions: &'a BTreeMap<String, Value>,
    /// Whether a deletion returns the object, and not a `Status`.
    pub deletion_returns_object: fn(&Resource) -> bool,
    /// The version that is served.
    pub version: KubernetesVersion,
}

impl ServedApi<'_> {
    /// The groups and versions that are served, sorted.
    pub(crate) fn group_versions(&self) -> BTreeSet<(&str, &str)> {
        self.resources
            .iter()
            .map(|r| (r.group, r.version))
            .collect()
    }

    /// The OpenAPI v2 document, as JSON. It includes aggregated APIs; if a definition exists in
    /// both, this server's wins.
    pub fn v2_json(&self, aggregated: &[Arc<AggregatedApiDocument>]) -> Vec<u8> {
        v2::json(self, aggregated)
    }

    /// The OpenAPI v2 document, as `application/com.github.proto-openapi.spec.v2.v1.0+protobuf`.
    pub fn v2_protobuf(&self, aggregated: &[Arc<AggregatedApiDocument>]) -> Vec<u8> {
        v2::protobuf(self, aggregated)
    }

    /// The names of the OpenAPI v3 documents, as in `api/v1` and `apis/apps/v1`, for the index.
    pub fn v3_document_names(&self) -> Vec<String> {
        let mut names: BTreeSet<String> = [
            ".well-known/openid-configuration",
            "api",
            "apis",
            "openid/v1/jwks",
            "version",
        ]
        .into_iter()
        .map(str::to_owned)
        .collect();
        for (group, version) in self.group_versions() {
            if group.is_empty() {
                names.insert(format!("api/{version}"));
            } else {
                names.insert(format!("apis/{group}"));
                names.insert(format!("apis/{group}/{version}"));
            }
        }
        names.into_iter().collect()
    }

    /// The OpenAPI v3 document with this name, if it exists.
    pub fn v3_json(&self, name: &str) -> Option<Vec<u8>> {
        let operations = match name.split('/').collect::<Vec<_>>()[..] {
            ["api", version] => operations::group_version_paths(self, "", version),
            ["apis", group, version] => operations::group_version_paths(self, group, version),
            _ => operations::non_resource_paths(self, name),
        };
        if operations.is_empty() {
            None
        } else {
            Some(v3::document(self, &operations))
        }
    }
}

/// The title and version of every document.
fn info(api: &ServedApi<'_>) -> Value {
    json!({"title": "Kubernetes", "version": api.version.as_str()})
}

/// The security scheme.
fn bearer_token_scheme() -> Value {
    json!({
        "type": "apiKey", "name": "authorization", "in": "header", "description": "Bearer Token authentication",
    })
}

/// Serializes a JSON object field by field, so that the document is never in memory as one tree.
struct JsonObjectWriter(Vec<u8>);

impl JsonObjectWriter {
    fn new() -> JsonObjectWriter {
        JsonObjectWriter(b"{".to_vec())
    }

    fn key(&mut self, name: &str) {
        if self.0.last() != Some(&b'{') {
            self.0.push(b',');
        }
        serde_json::to_writer(&mut self.0, name).expect("a string can be written to memory");
        self.0.push(b':');
    }

    fn add(&mut self, name: &str, value: &Value) {
        self.key(name);
        serde_json::to_writer(&mut self.0, value).expect("a JSON value can be written to memory");
    }

    /// Adds a field whose value is an object, which `f` fills.
    fn object(&mut self, name: &str, f: impl FnOnce(&mut JsonObjectWriter)) {
        self.key(name);
        let mut inner = JsonObjectWriter(std::mem::take(&mut self.0));
        inner.0.push(b'{');
        f(&mut inner);
        self.0 = inner.0;
        self.0.push(b'}');
    }

    fn finish(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }
}

#[cfg(test)]
mod tests;

//! The discovery and OpenAPI documents of an extension server for one group version, and their
//! conversion to aggregated discovery. No I/O.

use std::sync::Arc;

use kontiki_api::object::{is_true, list, text};
use kontiki_json::{Value, json};
use kontiki_schema::openapi::AggregatedApiDocument;

/// The documents of an extension server for one group version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExtensionDocuments {
    /// The resources in the form of aggregated discovery.
    pub(crate) resources: Vec<Value>,
    /// Whether the last fetch failed.
    pub(crate) is_stale: bool,
    /// The path of the OpenAPI v3 document, with its hash.
    pub(crate) openapi_v3: Option<String>,
    /// The group version's part of the OpenAPI v2 document.
    pub(crate) openapi_v2: Option<Arc<AggregatedApiDocument>>,
}

impl Default for ExtensionDocuments {
    /// The state before the first fetch.
    fn default() -> ExtensionDocuments {
        ExtensionDocuments {
            resources: Vec::new(),
            is_stale: true,
            openapi_v3: None,
            openapi_v2: None,
        }
    }
}

impl ExtensionDocuments {
    /// The version in aggregated discovery.
    pub(crate) fn to_aggregated_discovery(&self, version: &str) -> Value {
        let freshness = if self.is_stale { "Stale" } else { "Current" };
        let mut out = json!({"version": version, "freshness": freshness});
        if !self.resources.is_empty() {
            out["resources"] = self.resources.clone().into();
        }
        out
    }
}

/// Converts the resources of an `APIResourceList` to the form of aggregated discovery.
///
/// # Errors
/// A subresource has another scope than its resource.
pub(crate) fn to_aggregated_discovery(resources: &[Value]) -> Result<Vec<Value>, String> {
    let scope = |r: &Value| {
        if is_true(r, &["namespaced"]) {
            "Namespaced"
        } else {
            "Cluster"
        }
    };
    let response_kind = |r: &Value| {
        let field = |key: &str| text(r, &[key]);
        json!({"group": field("group"), "version": field("version"), "kind": field("kind")})
    };
    let no_kind = || json!({"group": "", "version": "", "kind": ""});
    let name = |r| text(r, &["name"]);
    let mut out: Vec<Value> = Vec::new();
    for r in resources.iter().filter(|r| !name(r).contains('/')) {
        let mut resource = json!({
            "resource": name(r), "responseKind": response_kind(r), "scope": scope(r),
            "singularResource": text(r, &["singularName"]), "verbs": list(r, &["verbs"]),
        });
        for key in ["shortNames", "categories"] {
            if !list(r, &[key]).is_empty() {
                resource[key] = list(r, &[key]).into();
            }
        }
        out.push(resource);
    }
    for r in resources {
        let Some((parent, subresource)) = name(r).split_once('/') else {
            continue;
        };
        let known = out.iter().position(|o| o["resource"] == parent);
        let parent_index = known.unwrap_or_else(|| {
            out.push(json!({"resource": parent, "responseKind": no_kind(), "scope": scope(r), "singularResource": "", "verbs": []}));
            out.len() - 1
        });
        if out[parent_index]["scope"] != scope(r) {
            return Err(format!(
                "the scopes of {parent:?} and its subresource {subresource:?} do not match"
            ));
        }
        let has_kind = !text(r, &["kind"]).is_empty();
        let kind = if has_kind {
            response_kind(r)
        } else {
            no_kind()
        };
        let subresource =
            json!({"subresource": subresource, "responseKind": kind, "verbs": list(r, &["verbs"])});
        match &mut out[parent_index]["subresources"] {
            Value::Array(subresources) => subresources.push(subresource),
            missing => *missing = json!([subresource]),
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_lists_are_converted() {
        let list = json!([
            {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder", "verbs": ["get", "list"], "shortNames": ["fl"]},
            {"name": "flunders/status", "singularName": "", "namespaced": true, "kind": "Flunder", "verbs": ["get"]},
            {"name": "lone/scale", "namespaced": false, "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get"]},
        ]);
        let list = list.as_array().expect("a list");
        let resources = to_aggregated_discovery(list).expect("the scopes match");
        assert_eq!(resources[0]["shortNames"], json!(["fl"]));
        assert_eq!(resources[0]["subresources"][0]["subresource"], "status");
        assert_eq!(
            resources[1]["subresources"][0]["responseKind"]["group"],
            "autoscaling"
        );
        let mixed = [
            list[0].clone(),
            json!({"name": "flunders/x", "namespaced": false}),
        ];
        assert!(to_aggregated_discovery(&mixed).is_err());
    }
}

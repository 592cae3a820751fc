//! [`Request`]: one generated request, as plain data that can be shrunk and printed.

use std::fmt::{self, Write};

use kontiki_api::object::text;
use kontiki_json::Value;
use kontiki_schema::{protobuf, yaml};

/// The namespace without policies.
pub(super) const NAMESPACE: &str = "apidiff";

/// The user of most requests.
pub(super) const ADMINISTRATOR: &str = "apidiff";

pub(super) const JSON: &str = "application/json";
pub(super) const YAML: &str = "application/yaml";
pub(super) const APPLY: &str = "application/apply-patch+yaml";
pub(super) const JSON_PATCH: &str = "application/json-patch+json";
pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";
pub(super) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
pub(super) const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
pub(super) const DRY_RUN: &str = "dryRun=All";

/// A key with this suffix is sent without it, so that a body can have a key twice.
pub(super) const AGAIN: &str = "$AGAIN";

/// A request. Its query and body may have placeholders (`$UID`, `$VERSION`), which each server's
/// own values replace.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) path: String,
    /// Encoded `name=value` pairs.
    pub(super) query: Vec<String>,
    /// Empty if the header is not sent.
    pub(super) content_type: &'static str,
    pub(super) accept: &'static str,
    /// Is authorized for everything, so that only admission tells users apart.
    pub(super) user: &'static str,
    /// Null is no body, and a string is sent as it is.
    pub(super) body: Value,
}

impl Request {
    pub(super) fn new(method: &'static str, path: impl Into<String>) -> Request {
        Request {
            method,
            path: path.into(),
            query: Vec::new(),
            content_type: "",
            accept: JSON,
            user: ADMINISTRATOR,
            body: Value::Null,
        }
    }

    pub(super) fn with_body(mut self, content_type: &'static str, body: Value) -> Request {
        self.content_type = content_type;
        self.body = body;
        self
    }

    pub(super) fn with_option(mut self, option: impl Into<String>) -> Request {
        self.query.push(option.into());
        self
    }

    /// Whether the request can change what is stored.
    pub(super) fn is_write(&self) -> bool {
        // The options of a deletion are those of its body, if it has one.
        let is_dry_run = match self.method {
            "DELETE" if self.body.is_object() => self.body["dryRun"][0] == "All",
            _ => self.query.iter().any(|q| q == DRY_RUN),
        };
        !matches!(self.method, "GET" | "HEAD") && !is_dry_run
    }

    pub(super) fn path_and_query(&self) -> String {
        match self.query.as_slice() {
            [] => self.path.clone(),
            query => format!("{}?{}", self.path, query.join("&")),
        }
    }

    /// The body in its media type, after `substitute` has replaced its placeholders.
    pub(super) fn encode_body(&self, substitute: impl Fn(String) -> String) -> Vec<u8> {
        let body = substitute(match &self.body {
            Value::Null => String::new(),
            Value::String(raw) => raw.clone(),
            body if self.content_type == YAML => yaml::encode(body),
            body => body.to_string(),
        });
        let body = body.replace(AGAIN, "");
        let as_protobuf = || {
            let object: Value = serde_json::from_str(&body).ok()?;
            let api_version = text(&object, &["apiVersion"]);
            protobuf::encode(api_version, text(&object, &["kind"]), &object).ok()
        };
        let encoded = (self.content_type == protobuf::MEDIA_TYPE).then(as_protobuf);
        encoded.flatten().unwrap_or_else(|| body.into_bytes())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path_and_query())?;
        if !matches!(self.content_type, "" | JSON) {
            write!(f, " ({})", self.content_type)?;
        }
        if self.accept != JSON {
            write!(f, " (Accept: {})", self.accept)?;
        }
        if self.user != ADMINISTRATOR {
            write!(f, " (as {})", self.user)?;
        }
        match &self.body {
            Value::Null => Ok(()),
            body => write!(f, "\n    json!({body})"),
        }
    }
}

/// The path of a named object in a collection.
pub(super) fn object_path(collection: &str, name: &str) -> String {
    let mut path = format!("{collection}/");
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-.:_".contains(&byte) {
            path.push(byte.into());
        } else {
            write!(path, "%{byte:02X}").expect("a string is written to memory");
        }
    }
    path
}

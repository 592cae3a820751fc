//! The events of the audit log (`audit.k8s.io/v1`, kind `Event`), and their encoding as lines of
//! JSON. No I/O.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderValue, USER_AGENT};
use jiff::Timestamp;
use kontiki_api::UserInfo;
use kontiki_api::object::micro_time_text;
use kontiki_auth::authorizer::Attributes;
use kontiki_json::{Value, json};
use kontiki_schema::protobuf;
use serde::Serialize;
use serde_json::value::RawValue;

use super::policy::{AuditLevel, AuditStage, Decision};
use crate::kinds::kind::Kind;
use crate::storage::cache::Entry;

/// The maximum size of the objects in one event. Larger ones are omitted, and the event is marked
/// as truncated.
const OBJECT_BYTES_MAX: usize = 10 << 20;
/// Upstream's annotation for events whose objects were omitted.
const TRUNCATED_ANNOTATION: &str = "audit.k8s.io/truncated";
/// The maximum length of the user agent. Longer ones are truncated, as in upstream.
const USER_AGENT_BYTES_MAX: usize = 1024;
/// The maximum number of proxy addresses that are logged for a request.
const PROXIES_MAX: usize = 32;
/// The estimated size of an event without its strings and objects, for the limit of the queue.
const EVENT_BYTES: usize = 1024;

/// The data of a request that is known when it arrives.
pub(crate) struct RequestMetadata {
    pub(crate) id: String,
    /// Path and query.
    pub(crate) uri: String,
    pub(crate) verb: Cow<'static, str>,
    /// `None` if the request has a credential that is not valid.
    pub(crate) user: Option<UserInfo>,
    pub(crate) source_ips: Vec<IpAddr>,
    pub(crate) user_agent: String,
    /// The requested object; `None` for non-resource paths.
    pub(crate) object: Option<ObjectReference>,
    pub(crate) received_at: Timestamp,
}

/// The object of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ObjectReference {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) subresource: String,
}

/// An object of a request or response. It is encoded when its event is written.
#[derive(Clone)]
pub(super) enum AuditPayload {
    /// The body of a request or response, with its content type.
    Body(String, Bytes),
    /// An object as it is stored.
    Stored(Arc<Kind>, Bytes),
    /// A list of stored objects, with its revision.
    List(Arc<Kind>, u64, Vec<Arc<Entry>>),
}

/// The data that is collected while a request is served.
#[derive(Clone, Default)]
pub(super) struct AuditedOutcome {
    pub(super) impersonated_user: Option<UserInfo>,
    /// The name, UID and resourceVersion in the request body; used where the path has none.
    pub(super) body_object_reference: ObjectReference,
    pub(super) annotations: BTreeMap<String, String>,
    /// `metav1.Status`
    pub(super) status: Option<Value>,
    pub(super) request_object: Option<AuditPayload>,
    pub(super) response_object: Option<AuditPayload>,
}

/// An event that is to be written.
pub(super) struct AuditEvent {
    pub(super) request: Arc<RequestMetadata>,
    pub(super) decision: Decision,
    pub(super) stage: AuditStage,
    pub(super) time: Timestamp,
    pub(super) outcome: AuditedOutcome,
}

/// The source addresses of a request: those in proxy headers, which the client can forge, then the
/// peer address of the connection.
pub(crate) fn source_ips(headers: &HeaderMap, client: IpAddr) -> Vec<IpAddr> {
    let header = |name| {
        let value = headers
            .get(name)
            .and_then(|v: &HeaderValue| v.to_str().ok());
        value.unwrap_or_default()
    };
    let forwarded = header("x-forwarded-for").split(',');
    let forwarded = forwarded.filter_map(|ip| ip.trim().parse().ok());
    let mut ips: Vec<IpAddr> = forwarded.take(PROXIES_MAX).collect();
    let real = header("x-real-ip").parse().ok();
    ips.extend(real.filter(|ip| !ips.contains(ip)));
    if ips.last() != Some(&client) {
        ips.push(client);
    }
    ips
}

/// The user agent of a request.
pub(crate) fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).map_or(&b""[..], |v| v.as_bytes());
    if agent.len() <= USER_AGENT_BYTES_MAX {
        return String::from_utf8_lossy(agent).into_owned();
    }
    let start = String::from_utf8_lossy(&agent[..USER_AGENT_BYTES_MAX]);
    format!("{start}...TRUNCATED")
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventBody<'a> {
    kind: &'static str,
    api_version: &'static str,
    level: AuditLevel,
    #[serde(rename = "auditID")]
    audit_id: &'a str,
    stage: AuditStage,
    #[serde(rename = "requestURI")]
    request_uri: &'a str,
    verb: &'a str,
    user: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<Value>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "<[_]>::is_empty")]
    source_ips: &'a [IpAddr],
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_ref: Option<ObjectReference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_object: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_object: Option<Box<RawValue>>,
    request_received_timestamp: String,
    stage_timestamp: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: &'a BTreeMap<String, String>,
}

impl AuditEvent {
    /// The memory that the event keeps in use, in bytes; an estimate.
    pub(super) fn estimated_bytes(&self) -> usize {
        let annotations = self.outcome.annotations.iter();
        let annotations: usize = annotations.map(|(k, v)| k.len() + v.len()).sum();
        EVENT_BYTES
            + self.request.uri.len()
            + self.request.id.len()
            + annotations
            + self.object_bytes()
    }

    fn object_bytes(&self) -> usize {
        let payloads = [&self.outcome.request_object, &self.outcome.response_object];
        payloads.into_iter().flatten().map(AuditPayload::len).sum()
    }

    /// Omits the objects if they exceed [`OBJECT_BYTES_MAX`], and marks the event as truncated.
    pub(super) fn omit_large_objects(&mut self) {
        if self.object_bytes() > OBJECT_BYTES_MAX {
            self.outcome.request_object = None;
            self.outcome.response_object = None;
            let annotations = &mut self.outcome.annotations;
            annotations.insert(TRUNCATED_ANNOTATION.to_owned(), "true".to_owned());
        }
    }

    /// Appends the event as a line of JSON.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (request, outcome) = (&*self.request, &self.outcome);
        let user = |u: &UserInfo| u.to_value();
        let omits_managed_fields = self.decision.omits_managed_fields;
        let encoded = |p: &AuditPayload| p.encode(omits_managed_fields);
        let body = EventBody {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: self.decision.level,
            audit_id: &request.id,
            stage: self.stage,
            request_uri: &request.uri,
            verb: &request.verb,
            user: request.user.as_ref().map_or_else(|| json!({}), user),
            impersonated_user: outcome.impersonated_user.as_ref().map(user),
            source_ips: &request.source_ips,
            user_agent: &request.user_agent,
            object_ref: request
                .object
                .as_ref()
                .map(|o| o.with_fallback(&outcome.body_object_reference)),
            response_status: outcome.status.as_ref(),
            request_object: outcome.request_object.as_ref().and_then(encoded),
            response_object: outcome.response_object.as_ref().and_then(encoded),
            request_received_timestamp: micro_time_text(request.received_at),
            stage_timestamp: micro_time_text(self.time),
            annotations: &outcome.annotations,
        };
        serde_json::to_writer(&mut *out, &body).expect("an event is written to memory");
        out.push(b'\n');
    }
}

impl ObjectReference {
    /// The reference to the object that the request path names.
    pub(crate) fn new(attributes: &Attributes<'_>, api_version: &str) -> ObjectReference {
        ObjectReference {
            resource: attributes.resource.to_owned(),
            namespace: attributes.namespace.to_owned(),
            name: attributes.name.to_owned(),
            api_group: attributes.group.to_owned(),
            api_version: api_version.to_owned(),
            subresource: attributes.subresource.to_owned(),
            ..ObjectReference::default()
        }
    }

    /// Returns this reference with its empty fields filled in from `sent`, the reference to the
    /// object in the request body.
    fn with_fallback(&self, sent: &ObjectReference) -> ObjectReference {
        let mut merged = self.clone();
        for (field, fallback) in [
            (&mut merged.namespace, &sent.namespace),
            (&mut merged.name, &sent.name),
            (&mut merged.uid, &sent.uid),
            (&mut merged.resource_version, &sent.resource_version),
        ] {
            if field.is_empty() {
                field.clone_from(fallback);
            }
        }
        merged
    }
}

impl AuditPayload {
    /// An object that is not stored.
    pub(super) fn json(object: &Value) -> AuditPayload {
        AuditPayload::Body("application/json".into(), object.to_string().into())
    }

    fn len(&self) -> usize {
        match self {
            AuditPayload::Body(_, body) | AuditPayload::Stored(_, body) => body.len(),
            AuditPayload::List(_, _, entries) => entries.iter().map(|e| e.len()).sum(),
        }
    }

    /// Encodes the object as JSON on one line; `None` if the body is not an object.
    fn encode(&self, omits_managed_fields: bool) -> Option<Box<RawValue>> {
        let text = match self {
            AuditPayload::Body(content_type, body) => {
                object_text(parse(content_type, body)?, omits_managed_fields)
            }
            AuditPayload::Stored(kind, bytes) => stored_text(kind, bytes, omits_managed_fields),
            AuditPayload::List(kind, revision, entries) => {
                let items = entries.iter();
                let items =
                    items.map(|e| Some(stored_text(kind, &e.bytes().ok()?, omits_managed_fields)));
                let items: Vec<String> = items.collect::<Option<_>>()?;
                let items = items.join(",");
                let (kind, version) = (kind.list_kind(), kind.resource.api_version());
                format!(
                    r#"{{"kind":"{kind}","apiVersion":"{version}","metadata":{{"resourceVersion":"{revision}"}},"items":[{items}]}}"#
                )
            }
        };
        RawValue::from_string(text).ok()
    }
}

fn parse(content_type: &str, body: &Bytes) -> Option<Value> {
    if content_type.starts_with(protobuf::MEDIA_TYPE) {
        return Some(protobuf::decode(body).ok()?.object);
    }
    // Apply patches have a type of their own, and are JSON or YAML.
    if content_type.contains("yaml") {
        return kontiki_schema::yaml::parse(body).ok();
    }
    serde_json::from_slice(body).ok()
}

/// A stored object as JSON text, converted to the API version that `kind` serves.
fn stored_text(kind: &Kind, bytes: &Bytes, omits_managed_fields: bool) -> String {
    if omits_managed_fields {
        return object_text(kind.decode_served(bytes), true);
    }
    String::from_utf8_lossy(&kind.encode_in_served_version(bytes.clone())).into_owned()
}

fn object_text(mut object: Value, omits_managed_fields: bool) -> String {
    if omits_managed_fields && let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
    object.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Review objects in responses are not stored, and can be megabytes large.
    #[test]
    fn unstored_response_objects_count_toward_the_queue_size() {
        let long = "x".repeat(10 * EVENT_BYTES);
        let review = json!({"kind": "SubjectAccessReview", "status": {"reason": long}});
        let payload = AuditPayload::json(&review);
        assert!(payload.len() > long.len());
        let encoded = payload.encode(true).expect("JSON");
        assert_eq!(encoded.get(), review.to_string());
    }
}

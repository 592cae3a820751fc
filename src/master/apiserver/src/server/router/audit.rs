//! Assigns the `Audit-Id` of an HTTP request, and starts its audit record.

use std::borrow::Cow;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use kontiki_api::UserInfo;
use kontiki_auth::authorizer::{self, Attributes};
use kontiki_listener::HttpRequest;

use super::Router;
use crate::audit::{ObjectReference, RequestAudit, RequestMetadata, source_ips, user_agent};
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::server::connection::ClientConnection;

/// The id of a request in the audit log.
pub(super) const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// The sender of a request.
pub(super) struct AuditedClient<'a> {
    pub(super) connection: &'a ClientConnection,
    pub(super) audit_id: &'a HeaderValue,
}

/// The audit ID of a request: the value of its `Audit-Id` header, or a new one.
pub(super) fn audit_id_or_new(headers: &HeaderMap) -> HeaderValue {
    let sent_id = headers.get(AUDIT_ID).filter(|id| !id.is_empty()).cloned();
    let mut id = sent_id.unwrap_or_else(|| {
        let id = kontiki_storage::uid::random();
        HeaderValue::try_from(id).expect("it has no control characters")
    });
    // Keeps the unique ID out of the connection's HPACK table, where it would evict reusable
    // headers.
    id.set_sensitive(true);
    id
}

impl Router {
    /// Begins the audit of a request; `None` if it is not logged.
    pub(super) fn begin_audit(
        &self,
        client: &AuditedClient<'_>,
        user: Option<&UserInfo>,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        req: &HttpRequest,
    ) -> Option<Arc<RequestAudit>> {
        let auditor = self.dispatcher.auditor.as_ref()?;
        let verb = match path {
            Some(path) => Cow::Borrowed(path.verb(req.method(), query)),
            None => authorizer::non_resource_verb(req.method()).into(),
        };
        let selector = query.get("fieldSelector");
        let selected_name = path.and_then(|p| p.name_from_field_selector(&verb, selector));
        let attributes = match path {
            Some(path) => path.attributes(&verb, query, selected_name.as_deref()),
            None => Attributes {
                verb: &verb,
                path: req.uri().path(),
                ..Attributes::default()
            },
        };
        auditor.begin(user, &attributes, || RequestMetadata {
            id: String::from_utf8_lossy(client.audit_id.as_bytes()).into_owned(),
            uri: req
                .uri()
                .path_and_query()
                .map_or("", |u| u.as_str())
                .to_owned(),
            verb: verb.clone(),
            user: user.cloned(),
            source_ips: source_ips(req.headers(), client.connection.address),
            user_agent: user_agent(req.headers()),
            object: path.map(|p| ObjectReference::new(&attributes, &p.version)),
            received_at: auditor.now(),
        })
    }
}

//! The audit log: records the user, action and result of the requests that the audit policy selects
//! (upstream's `apiserver/pkg/audit`).
//!
//! Entry points: [`Auditor::begin`] evaluates the policy for a request, and [`RequestAudit`]
//! collects the data of its events. The final event is logged when the [`RequestAudit`] is dropped,
//! so that every audited request has one.
//!
//! Without a policy there is no [`Auditor`] and no overhead. With a policy, requests still never
//! wait for the disk: see [`writer`].

use std::collections::btree_map::Entry as MapEntry;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use kontiki_api::{ApiError, UserInfo, object};
use kontiki_auth::authorizer::{self, Attributes};
use kontiki_base::{Clock, Metrics, Tasks};
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use crate::kinds::kind::Kind;
use crate::metrics::SingleLabel;
use crate::storage::cache::Entry;
use event::{AuditEvent, AuditPayload, AuditedOutcome};
pub(crate) use event::{ObjectReference, RequestMetadata, source_ips, user_agent};
pub use log_file::AuditLogConfig;
use log_file::LogFile;
use policy::{AuditLevel, AuditStage, Decision};
pub use policy::{AuditPolicy, AuditPolicyError};
use writer::EventQueue;

mod event;
mod log_file;
mod policy;
mod writer;

/// The maximum total size of a request's annotations. Further ones are omitted.
const ANNOTATIONS_BYTES_MAX: usize = 64 << 10;

/// The start of the annotations with the patches of mutating webhooks.
pub(crate) const PATCH_ANNOTATION_PREFIX: &str = "patch.webhook.admission.k8s.io/";

/// The configuration of the audit log.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// Which requests are logged.
    pub policy: AuditPolicy,
    /// Where they are logged.
    pub log: AuditLogConfig,
}

/// Logs requests.
pub(crate) struct Auditor {
    policy: AuditPolicy,
    queue: EventQueue,
    metrics: AuditMetrics,
    clock: Arc<dyn Clock>,
}

#[derive(Clone)]
struct AuditMetrics {
    events: Counter,
    errors: Family<SingleLabel, Counter>,
    levels: Family<SingleLabel, Counter>,
}

impl AuditMetrics {
    fn new(registry: &Metrics) -> AuditMetrics {
        AuditMetrics {
            events: registry.register(
                "apiserver_audit_event",
                "Events for the audit log",
                Counter::default(),
            ),
            errors: registry.register(
                "apiserver_audit_error",
                "Events that were dropped, by the part that dropped them",
                Family::default(),
            ),
            levels: registry.register(
                "apiserver_audit_level",
                "Requests by the level that the audit policy has for them",
                Family::default(),
            ),
        }
    }

    fn count_dropped_events(&self, plugin: &'static str, count: u64) {
        let errors = self.errors.get_or_create(&[("plugin", plugin)]);
        errors.inc_by(count);
    }
}

impl Auditor {
    /// Opens the log and starts its writer.
    ///
    /// # Errors
    /// The log cannot be written.
    pub(crate) fn start(
        config: &AuditConfig,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> std::io::Result<Arc<Auditor>> {
        let file = LogFile::open(config.log.clone(), clock.now())?;
        let metrics = AuditMetrics::new(metrics);
        let (queue, writer) = writer::queue(file, metrics.clone());
        tasks.spawn("audit log", writer.run(tasks.token().clone()));
        Ok(Arc::new(Auditor {
            policy: config.policy.clone(),
            queue,
            metrics,
            clock: clock.clone(),
        }))
    }

    /// Begins the audit of a request; `None` if the policy omits it. `user` is `None` if the
    /// credential is not valid.
    pub(crate) fn begin(
        self: &Arc<Self>,
        user: Option<&UserInfo>,
        attributes: &Attributes<'_>,
        metadata: impl FnOnce() -> RequestMetadata,
    ) -> Option<Arc<RequestAudit>> {
        let decision = self.policy.evaluate(user, attributes);
        let level = match decision.level {
            AuditLevel::None => "None",
            AuditLevel::Metadata => "Metadata",
            AuditLevel::Request => "Request",
            AuditLevel::RequestResponse => "RequestResponse",
        };
        let levels = &self.metrics.levels;
        levels.get_or_create(&[("level", level)]).inc();
        if decision.level == AuditLevel::None {
            return None;
        }
        let audit = RequestAudit {
            auditor: self.clone(),
            decision,
            request: Arc::new(metadata()),
            outcome: Mutex::default(),
        };
        audit.log(AuditStage::RequestReceived, AuditedOutcome::default());
        Some(Arc::new(audit))
    }

    pub(crate) fn now(&self) -> jiff::Timestamp {
        self.clock.now()
    }
}

/// Collects the audit data of one request. A long-running request holds it until it ends.
pub(crate) struct RequestAudit {
    auditor: Arc<Auditor>,
    decision: Decision,
    request: Arc<RequestMetadata>,
    outcome: Mutex<AuditedOutcome>,
}

impl RequestAudit {
    fn log(&self, stage: AuditStage, outcome: AuditedOutcome) {
        if self.decision.omits(stage) {
            return;
        }
        let time = match stage {
            AuditStage::RequestReceived => self.request.received_at,
            _ => self.auditor.now(),
        };
        self.auditor.queue.push(AuditEvent {
            request: self.request.clone(),
            decision: self.decision,
            stage,
            time,
            outcome,
        });
    }

    /// Adds an annotation. An existing value of the key is not overwritten.
    pub(crate) fn annotate(&self, key: String, value: String) {
        // A patch has content of the object, and must leave room for the verdicts that follow it.
        let bytes_max = match key.starts_with(PATCH_ANNOTATION_PREFIX) {
            true if self.decision.level < AuditLevel::Request => return,
            true => ANNOTATIONS_BYTES_MAX / 2,
            false => ANNOTATIONS_BYTES_MAX,
        };
        let mut outcome = self.outcome.lock();
        let annotations = outcome.annotations.iter();
        let used_bytes: usize = annotations.map(|(k, v)| k.len() + v.len()).sum();
        if used_bytes + key.len() + value.len() > bytes_max {
            tracing::debug!(key, "an annotation is too large for the audit log");
            return;
        }
        match outcome.annotations.entry(key) {
            MapEntry::Vacant(entry) => {
                entry.insert(value);
            }
            MapEntry::Occupied(entry) if *entry.get() != value => {
                tracing::debug!(
                    key = entry.key(),
                    "audit annotation is already set; keeping the first value"
                );
            }
            MapEntry::Occupied(_) => {}
        }
    }

    /// Records the decision of the authorizer.
    pub(crate) fn record_authorization(&self, user: &UserInfo, decision: &authorizer::Decision) {
        let (decision, reason) = match decision {
            authorizer::Decision::Allowed(None) => ("allow", String::new()),
            authorizer::Decision::Allowed(Some(binding)) => ("allow", binding.allow_reason(user)),
            authorizer::Decision::Denied(reason) => ("forbid", reason.clone()),
        };
        let annotations = &mut self.outcome.lock().annotations;
        annotations.insert("authorization.k8s.io/decision".into(), decision.into());
        annotations.insert("authorization.k8s.io/reason".into(), reason);
    }

    /// Records the impersonated user.
    pub(crate) fn record_impersonation(&self, user: &UserInfo) {
        self.outcome.lock().impersonated_user = Some(user.clone());
    }

    /// Records the body of the request.
    pub(crate) fn record_request_body(&self, content_type: &str, body: &Bytes) {
        if self.decision.level >= AuditLevel::Request && !body.is_empty() {
            let body = AuditPayload::Body(content_type.to_owned(), body.clone());
            self.outcome.lock().request_object = Some(body);
        }
    }

    /// Records the name of the object in the request body, because the path of a create request has
    /// none.
    pub(crate) fn record_object_name(&self, request_object: &Value) {
        self.outcome.lock().body_object_reference = ObjectReference {
            namespace: object::namespace(request_object).to_owned(),
            name: object::name(request_object).to_owned(),
            uid: object::uid(request_object).to_owned(),
            resource_version: object::text(request_object, &["metadata", "resourceVersion"])
                .to_owned(),
            ..ObjectReference::default()
        };
    }

    /// Records the response to a resource request, with its object.
    pub(crate) fn record_response(
        &self,
        code: StatusCode,
        object: impl FnOnce() -> ResponseObject,
    ) {
        if self.decision.level == AuditLevel::RequestResponse {
            self.outcome.lock().response_object = Some(object().0);
        }
        self.record_status_code(code);
    }

    /// Records a JSON response; a `Status` also becomes the event's `responseStatus`.
    pub(crate) fn record_json_response(&self, code: StatusCode, value: &Value) {
        if object::text(value, &["kind"]) == "Status" {
            self.outcome.lock().status = Some(without_kind(value.clone()));
        }
        self.record_response(code, || ResponseObject(AuditPayload::json(value)));
    }

    /// Records the error that the request failed with.
    pub(crate) fn record_error(&self, error: &ApiError) {
        let status = error.0.to_value();
        let mut outcome = self.outcome.lock();
        if self.decision.level == AuditLevel::RequestResponse {
            outcome.response_object = Some(AuditPayload::json(&status));
        }
        outcome.status = Some(without_kind(status));
    }

    /// Records the status code of the response.
    pub(crate) fn record_status_code(&self, code: StatusCode) {
        let mut outcome = self.outcome.lock();
        let status = outcome
            .status
            .get_or_insert_with(|| json!({"metadata": {}}));
        status["code"] = code.as_u16().into();
    }

    /// Logs the `ResponseStarted` event of a long-running request.
    pub(crate) fn log_response_started(&self, code: StatusCode) {
        self.record_status_code(code);
        let outcome = self.outcome.lock().clone();
        self.log(AuditStage::ResponseStarted, outcome);
    }
}

/// The object of a response. It is encoded when its event is written.
pub(crate) struct ResponseObject(AuditPayload);

impl ResponseObject {
    /// An object as it is stored.
    pub(crate) fn stored(kind: &Arc<Kind>, object: &Bytes) -> ResponseObject {
        ResponseObject(AuditPayload::Stored(kind.clone(), object.clone()))
    }

    /// A list of stored objects.
    pub(crate) fn list(kind: &Arc<Kind>, revision: u64, entries: &[Arc<Entry>]) -> ResponseObject {
        ResponseObject(AuditPayload::List(kind.clone(), revision, entries.to_vec()))
    }
}

/// Removes the type fields of a `Status`, for embedding it in an event.
fn without_kind(mut status: Value) -> Value {
    if let Some(fields) = status.as_object_mut() {
        fields.remove("kind");
        fields.remove("apiVersion");
    }
    status
}

impl Drop for RequestAudit {
    fn drop(&mut self) {
        let mut outcome = std::mem::take(self.outcome.get_mut());
        let stage = if std::thread::panicking() {
            let error = ApiError::internal("the request panicked");
            outcome.status = Some(without_kind(error.0.to_value()));
            AuditStage::Panic
        } else {
            outcome.status.get_or_insert_with(
                || json!({"metadata": {}, "message": "Connection closed early"}),
            );
            AuditStage::ResponseComplete
        };
        self.log(stage, outcome);
    }
}

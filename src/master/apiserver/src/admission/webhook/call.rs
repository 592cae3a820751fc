//! [`WebhookCall`]: sends one `AdmissionReview` to a webhook over HTTPS, and turns the response or
//! failure into an admission result.

use std::borrow::Cow;
use std::time::Duration;

use kontiki_api::{ApiError, ObjectReader, Reason, Resource, names};
use kontiki_json::Value;
use kontiki_schema::Strictness;
use kontiki_schema::patch::json;
use tokio::time::Instant;

use super::KindVersions;
use super::compiled::Webhook;
use super::response::{ReviewResponse, denial_error, parse_response};
use super::review::ReviewRequest;
use crate::admission::{AdmissionEffects, AdmissionPhase, AdmissionRequest};
use crate::egress::webhook_client::{PostError, WebhookClient, WebhookPost};
use crate::metrics::WebhookObservation;

/// The maximum size of a response. It must fit a base64 patch that replaces the largest object,
/// beside the request with both objects, which many webhooks send back.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// A webhook that is called for a request.
pub(in crate::admission) struct WebhookCall<'a> {
    pub(in crate::admission) webhook: &'a Webhook,
    /// The resource that the webhook's rules name.
    pub(in crate::admission) resource: &'static Resource,
    pub(in crate::admission) client: &'a WebhookClient,
    pub(in crate::admission) objects: &'a dyn ObjectReader,
    pub(in crate::admission) kinds: &'a dyn KindVersions,
    /// The deadline of the client's request.
    pub(in crate::admission) deadline: Instant,
}

/// The result of a webhook call.
pub(in crate::admission) struct WebhookOutcome {
    /// The object as it would be stored, if the webhook has patched it.
    result: Result<Option<Value>, ApiError>,
    /// The JSON patch, if it has changed the object.
    pub(in crate::admission) patch: Option<Value>,
    warnings: Vec<String>,
    audit_annotations: Vec<(String, String)>,
    /// The name of the webhook if it could not be called and the request is admitted without it.
    failed_open_webhook: Option<String>,
}

impl WebhookOutcome {
    /// Adds warnings and annotations to the effects of admission. `key` identifies the call in the
    /// audit log.
    ///
    /// # Errors
    /// The refusal.
    pub(in crate::admission) fn record_effects(
        self,
        effects: &mut AdmissionEffects,
        key: &str,
    ) -> Result<Option<Value>, ApiError> {
        effects.warnings.extend(self.warnings);
        effects.audit_annotations.extend(self.audit_annotations);
        if let Some(webhook) = self.failed_open_webhook {
            effects.add_audit_annotation(format!("failed-open.{key}"), webhook);
        }
        self.result
    }
}

/// The reason why a webhook did not admit a request.
enum CallError {
    /// The call failed or the response is invalid; the webhook's `failurePolicy` applies.
    Failed(String),
    /// The webhook denied the request.
    Refused(ApiError),
    /// The request cannot be converted for the webhook, or the webhook's patch cannot be applied.
    Internal(ApiError),
}

impl From<ApiError> for CallError {
    fn from(e: ApiError) -> CallError {
        CallError::Internal(e)
    }
}

impl WebhookCall<'_> {
    /// Calls the webhook.
    pub(in crate::admission) async fn run(
        &self,
        request: &AdmissionRequest<'_>,
        phase: AdmissionPhase,
    ) -> WebhookOutcome {
        let (name, started) = (&self.webhook.name, Instant::now());
        let mut outcome = WebhookOutcome {
            result: Ok(None),
            patch: None,
            warnings: Vec::new(),
            audit_annotations: Vec::new(),
            failed_open_webhook: None,
        };
        let (error_type, code) = match self.admit(request, phase, &mut outcome).await {
            Ok(object) => {
                outcome.result = Ok(object);
                ("", 200)
            }
            Err(CallError::Refused(e)) => {
                let code = e.code();
                outcome.result = Err(e);
                ("no_error", code)
            }
            Err(CallError::Internal(e)) => {
                outcome.result = Err(e);
                ("apiserver_internal_error", 0)
            }
            Err(CallError::Failed(why)) => {
                let why = format!("failed calling webhook {name:?}: {why}");
                if self.webhook.ignores_failures {
                    tracing::warn!(error = why, "failed calling webhook, failing open");
                    outcome.failed_open_webhook = Some(name.clone());
                } else {
                    tracing::warn!(error = why, "failed calling webhook, failing closed");
                    outcome.result = Err(ApiError::internal(why));
                }
                ("calling_webhook_error", 0)
            }
        };
        self.client.metrics.observe(&WebhookObservation {
            name,
            phase,
            operation: request.operation.name(),
            is_rejected: outcome.result.is_err(),
            error_type,
            code,
            duration: started.elapsed(),
        });
        outcome
    }

    async fn admit(
        &self,
        request: &AdmissionRequest<'_>,
        phase: AdmissionPhase,
        outcome: &mut WebhookOutcome,
    ) -> Result<Option<Value>, CallError> {
        let webhook = self.webhook;
        if request.is_dry_run() && !webhook.supports_dry_run {
            let why = format!(
                "admission webhook {:?} does not support dry run",
                webhook.name
            );
            return Err(ApiError::bad_request(why).into());
        }
        let remaining = self.remaining_time()?;
        let Some(version) = webhook.review_version else {
            let why = "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)";
            return Err(CallError::Failed(why.into()));
        };
        let uid = kontiki_storage::uid::random();
        let review = ReviewRequest::new(request, self.resource, self.kinds).await?;
        let post = WebhookPost {
            body: review.encode(&uid, version),
            timeout: webhook.timeout.min(remaining),
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = webhook.endpoint.post(self.client, self.objects, &post);
        let response = response.await.map_err(|e| match e {
            PostError::InvalidClientConfig(why) => why,
            PostError::Failed(why) => format!("failed to call webhook: {why}"),
        });
        // A client chooses its timeout, and must not get past a webhook that fails open with it.
        self.remaining_time()?;
        let response = response.and_then(|a| parse_response(&a, version, &uid, phase));
        let ReviewResponse {
            is_allowed,
            status,
            patch,
            warnings,
            audit_annotations,
        } = response.map_err(CallError::Failed)?;
        outcome.warnings = warnings;
        let annotations = audit_annotations.into_iter();
        let annotations = annotations.map(|(k, v)| (format!("{}/{k}", webhook.name), v));
        let valid = annotations.filter(|(k, _)| names::qualified_name_errors(k).is_empty());
        outcome.audit_annotations = valid.collect();
        if !is_allowed {
            return Err(CallError::Refused(denial_error(&webhook.name, status)));
        }
        if patch.is_empty() {
            return Ok(None);
        }
        let patched = self.apply_patch(review.object, &patch, request.subresource)?;
        outcome.patch = serde_json::from_slice(&patch)
            .ok()
            .filter(|_| patched.is_some());
        Ok(patched)
    }

    /// The time until the deadline of the client's request, or its refusal after that.
    fn remaining_time(&self) -> Result<Duration, ApiError> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            let why = "Timeout: request did not complete within requested timeout";
            return Err(ApiError::new(Reason::Timeout, why));
        }
        Ok(remaining)
    }

    /// Applies the patch of a webhook. `None` if it changes nothing.
    fn apply_patch(
        &self,
        object: Option<Cow<'_, Value>>,
        patch: &[u8],
        subresource: &str,
    ) -> Result<Option<Value>, CallError> {
        let patch = json::parse_patch(patch).map_err(|e| {
            CallError::Failed(format!(
                "received undecodable patch in webhook response: {e}"
            ))
        })?;
        if patch.is_empty() {
            return Ok(None);
        }
        let Some(object) = object else {
            let why = format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                self.webhook.name
            );
            return Err(ApiError::internal(why).into());
        };
        let mut patched = object.clone().into_owned();
        json::apply(&mut patched, patch).map_err(ApiError::internal)?;
        if patched == *object {
            return Ok(None);
        }
        let stored = self.kinds.mutated_to_stored(
            &object,
            patched,
            self.resource,
            subresource,
            Strictness::Ignore,
        );
        Ok(Some(stored.map_err(ApiError::internal)?))
    }
}

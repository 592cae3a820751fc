//! Parses and validates the `AdmissionReview` response of a webhook, and converts a denial into an
//! API error. No I/O.

use std::collections::BTreeMap;

use kontiki_api::{ApiError, Status};
use kontiki_api::{OpenEnum, view};
use kontiki_json::{Value, json};
use kontiki_model::admission_v1::{AdmissionReview, PatchType};
use kontiki_model::meta_v1;
use serde::Deserialize;

use super::review::{GROUP, KIND};
use crate::admission::AdmissionPhase;
use crate::egress::webhook_client::ReviewVersion;

/// The only supported patch type.
const JSON_PATCH: &str = "JSONPatch";

/// A validated webhook response.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ReviewResponse {
    pub(super) is_allowed: bool,
    /// The `Status` of a denial.
    pub(super) status: Option<Value>,
    /// A JSON patch; empty without one.
    pub(super) patch: Vec<u8>,
    pub(super) warnings: Vec<String>,
    pub(super) audit_annotations: BTreeMap<String, String>,
}

#[view(of = admission_v1::AdmissionResponse)]
struct ResponseBody {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Value>,
    patch: Option<Value>,
    patch_type: Option<OpenEnum<PatchType>>,
    warnings: Vec<Option<String>>,
    audit_annotations: BTreeMap<String, Option<String>>,
}

/// Parses the response to the request with this UID.
///
/// # Errors
/// The response is invalid; the message is upstream's.
pub(super) fn parse_response(
    body: &[u8],
    version: ReviewVersion,
    uid: &str,
    phase: AdmissionPhase,
) -> Result<ReviewResponse, String> {
    let review = kontiki_schema::json::parse(body)
        .map_err(|e| {
            format!("failed to call webhook: couldn't get version/kind; json parse error: {e}")
        })?
        .value;
    let invalid = |why: String| format!("received invalid webhook response: {why}");
    let review = AdmissionReview::of(&review);
    let (api_version, kind) = (review.api_version().get(), review.kind().get());
    let expected = version.api_version(GROUP);
    let other_version = api_version
        .strip_prefix(GROUP)
        .and_then(|v| v.strip_prefix('/'));
    if let (true, Some(other)) = (api_version != expected && kind == KIND, other_version) {
        return Err(format!(
            "failed to call webhook: converting ({other}.{KIND}) to ({}.{KIND}): unknown conversion",
            version.as_str()
        ));
    }
    let response = match review.response().json() {
        None => return Err(invalid("webhook response was absent".into())),
        Some(response) => ResponseBody::deserialize(response).map_err(|e| {
            format!("failed to call webhook: json: cannot unmarshal the response: {e}")
        })?,
    };
    // Only `v1` requires the response to repeat the UID and the type.
    if version == ReviewVersion::V1 {
        let response_uid = response.uid.as_deref().unwrap_or_default();
        if response_uid != uid {
            return Err(invalid(format!(
                "expected response.uid={uid:?}, got {response_uid:?}"
            )));
        }
        if (api_version, kind) != (expected.as_str(), KIND) {
            let got = if api_version.is_empty() {
                "/"
            } else {
                api_version
            };
            return Err(invalid(format!(
                "expected webhook response of {expected}, Kind={KIND}, got {got}, Kind={kind}"
            )));
        }
    }
    let patch = kontiki_schema::decode_bytes(&response.patch.unwrap_or_default())
        .map_err(|e| format!("failed to call webhook: cannot decode the patch: {e}"))?;
    if version == ReviewVersion::V1 {
        check_patch_type(
            &patch,
            response.patch_type.as_ref().map(OpenEnum::as_str),
            phase,
        )
        .map_err(invalid)?;
    }
    Ok(ReviewResponse {
        is_allowed: response.allowed.unwrap_or(false),
        status: response.status.filter(|s| !s.is_null()),
        patch: match phase {
            AdmissionPhase::Mutating => patch,
            AdmissionPhase::Validating => Vec::new(),
        },
        warnings: response.warnings.into_iter().flatten().collect(),
        audit_annotations: (response.audit_annotations.into_iter())
            .map(|(key, value)| (key, value.unwrap_or_default()))
            .collect(),
    })
}

/// Mutating webhooks return a patch with its type, or neither; validating ones return none.
fn check_patch_type(
    patch: &[u8],
    patch_type: Option<&str>,
    phase: AdmissionPhase,
) -> Result<(), String> {
    match (phase, patch.is_empty(), patch_type) {
        (AdmissionPhase::Validating, false, _) => {
            Err("validating webhook may not return response.patch".into())
        }
        (AdmissionPhase::Validating, true, Some(_)) => {
            Err("validating webhook may not return response.patchType".into())
        }
        (AdmissionPhase::Mutating, false, None) => {
            Err("webhook returned response.patch but not response.patchType".into())
        }
        (AdmissionPhase::Mutating, true, Some(_)) => {
            Err("webhook returned response.patchType but not response.patch".into())
        }
        (AdmissionPhase::Mutating, false, Some("")) => {
            Err("webhook returned invalid response.patchType of \"\"".into())
        }
        (AdmissionPhase::Mutating, false, Some(other)) if other != JSON_PATCH => {
            Err(format!("unsupported patch type {other:?}"))
        }
        _ => Ok(()),
    }
}

/// Converts a webhook's denial, with its `Status` if any, into an API error (upstream's
/// `ToStatusErr`).
pub(super) fn denial_error(webhook: &str, status: Option<Value>) -> ApiError {
    let denied = format!("admission webhook {webhook:?} denied the request");
    let mut status = status.filter(Value::is_object).unwrap_or_else(|| json!({}));
    let sent = meta_v1::Status::of(&status);
    let message = match (sent.message().get(), sent.reason().get()) {
        ("", "") => format!("{denied} without explanation"),
        ("", reason) => format!("{denied}: {reason}"),
        (message, _) => format!("{denied}: {message}"),
    };
    // A denial must have a valid HTTP error code.
    let code = sent.code().get().clamp(400, 599);
    let failure = json!({"kind": "Status", "status": "Failure", "code": code, "message": message});
    kontiki_schema::patch::merge::apply(&mut status, failure);
    ApiError(Box::new(
        Status::from_value(&status).expect("it is a failure"),
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_api::Reason;

    use super::*;

    fn parse(
        version: ReviewVersion,
        phase: AdmissionPhase,
        review: &Value,
    ) -> Result<ReviewResponse, String> {
        parse_response(review.to_string().as_bytes(), version, "1", phase)
    }

    #[test]
    fn responses_are_validated() {
        let answer = |api: &str, response: Value| json!({"apiVersion": api, "kind": KIND, "response": response});
        let v1 = |response| answer("admission.k8s.io/v1", response);
        let allowed = |patch: &[u8]| ReviewResponse {
            is_allowed: true,
            patch: patch.to_vec(),
            ..ReviewResponse::default()
        };
        let ok = json!({"uid": "1", "allowed": true});
        assert_eq!(
            parse(ReviewVersion::V1, AdmissionPhase::Validating, &v1(ok)),
            Ok(allowed(b""))
        );
        let patched =
            json!({"uid": "1", "allowed": true, "patchType": "JSONPatch", "patch": "W10="});
        assert_eq!(
            parse(
                ReviewVersion::V1,
                AdmissionPhase::Mutating,
                &v1(patched.clone())
            ),
            Ok(allowed(b"[]"))
        );
        let old = answer(
            "admission.k8s.io/v1beta1",
            json!({"allowed": true, "patch": "W10="}),
        );
        assert_eq!(
            parse(ReviewVersion::V1Beta1, AdmissionPhase::Mutating, &old),
            Ok(allowed(b"[]"))
        );

        let invalid = "received invalid webhook response: ";
        for (phase, review, expected) in [
            (AdmissionPhase::Mutating, old, "failed to call webhook: converting (v1beta1.AdmissionReview) to (v1.AdmissionReview): unknown conversion".to_owned()),
            (AdmissionPhase::Mutating, v1(Value::Null), format!("{invalid}webhook response was absent")),
            (AdmissionPhase::Mutating, v1(json!({"uid": "2"})), format!("{invalid}expected response.uid=\"1\", got \"2\"")),
            (AdmissionPhase::Mutating, json!({"response": {"uid": "1"}}), format!("{invalid}expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=")),
            (AdmissionPhase::Validating, v1(patched), format!("{invalid}validating webhook may not return response.patch")),
            (AdmissionPhase::Mutating, v1(json!({"uid": "1", "patch": "W10="})), format!("{invalid}webhook returned response.patch but not response.patchType")),
            (AdmissionPhase::Mutating, v1(json!({"uid": "1", "patch": "W10=", "patchType": "Merge"})), format!("{invalid}unsupported patch type \"Merge\"")),
        ] {
            assert_eq!(parse(ReviewVersion::V1, phase, &review), Err(expected));
        }
        for garbage in [&b"<html>"[..], b"", b"[]", b"null", b"{\"response\": 1}"] {
            assert!(
                parse_response(garbage, ReviewVersion::V1, "1", AdmissionPhase::Mutating).is_err()
            );
        }
    }

    #[test]
    fn a_patch_may_be_a_list_of_bytes_as_kube_rs_sends_it() {
        let response =
            json!({"uid": "1", "allowed": true, "patchType": "JSONPatch", "patch": [91, 93]});
        let review =
            json!({"apiVersion": "admission.k8s.io/v1", "kind": KIND, "response": response});
        let parsed = parse(ReviewVersion::V1, AdmissionPhase::Mutating, &review);
        assert_eq!(parsed.expect("it is valid").patch, b"[]");
    }

    #[test]
    fn refusals_have_code_and_reason_of_the_webhook() {
        let refused = |status: Value| {
            let e = denial_error("a.b.c", Some(status)).0;
            (e.code, e.reason, e.message)
        };
        let denied = "admission webhook \"a.b.c\" denied the request";
        for (status, code, reason, message) in [
            (
                Value::Null,
                400,
                Reason::Unknown,
                format!("{denied} without explanation"),
            ),
            (
                json!({"code": 200, "message": "no"}),
                400,
                Reason::Unknown,
                format!("{denied}: no"),
            ),
            (
                json!({"code": 403, "reason": "Forbidden"}),
                403,
                Reason::Forbidden,
                format!("{denied}: Forbidden"),
            ),
            (
                json!({"code": 70000, "status": "Success"}),
                599,
                Reason::Unknown,
                format!("{denied} without explanation"),
            ),
        ] {
            assert_eq!(refused(status), (code, reason, message));
        }
        let own = denial_error("a.b.c", Some(json!({"reason": "NoLatestTag"})));
        assert_eq!(own.0.to_value()["reason"], "NoLatestTag");
    }
}

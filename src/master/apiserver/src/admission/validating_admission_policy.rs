//! The `ValidatingAdmissionPolicy` admission plugin: evaluates the CEL expressions of
//! ValidatingAdmissionPolicies that have a binding, and denies, warns or audits as the binding
//! specifies.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::{ApiError, Cause, Reason, Resource};
use kontiki_json::json;
use kontiki_registry::{PolicyDecision, PolicyRefusal};

use super::policy::{
    AdmissionPolicies, Invocation, PolicyConfigurationError, RequestView, matching_invocations,
};
use super::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

/// The annotation of the audit log with the failures of bindings that have the action `Audit`.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Further failures of a request are left out of it.
const AUDITED_FAILURES_MAX: usize = 50;

/// The maximum length of an audit annotation's value.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// The plugin, with the policies of the cluster.
pub(super) struct ValidatingAdmissionPolicy {
    pub(super) policies: Arc<AdmissionPolicies>,
}

#[async_trait]
impl AdmissionPlugin for ValidatingAdmissionPolicy {
    fn name(&self) -> &'static str {
        "ValidatingAdmissionPolicy"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        self.policies.validating.handles(request)
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let found = matching_invocations(&self.policies.validating, request, cx);
        if found.is_empty() {
            return Ok(());
        }
        // Objects are converted once for the policies that match the same version.
        let mut views: Views<'_> = Vec::new();
        for invocation in found.iter().flatten() {
            if view_of(&views, invocation.resource).is_none() {
                let view = RequestView::new(invocation, request, cx).await?;
                views.push((invocation.resource, view));
            }
        }
        // `run_cpu_bound` keeps a slow expression from blocking other requests.
        kontiki_base::run_cpu_bound(|| evaluate_policies(found, &views, request, cx))
    }
}

/// The request in each version that a policy matches.
type Views<'a> = Vec<(&'static Resource, RequestView<'a>)>;

fn view_of<'a, 'r>(views: &'a Views<'r>, resource: &Resource) -> Option<&'a RequestView<'r>> {
    let mut views = views.iter();
    views
        .find(|(r, _)| std::ptr::eq(*r, resource))
        .map(|(_, view)| view)
}

/// Evaluates the policies, and returns the error of the first one that denies the request.
fn evaluate_policies(
    found: Vec<Result<Invocation, PolicyConfigurationError>>,
    views: &Views<'_>,
    request: &AdmissionRequest<'_>,
    cx: &mut AdmissionContext<'_>,
) -> Result<(), ApiError> {
    let mut refusal = None;
    let mut failures = Vec::new();
    let mut annotations = Annotations::default();
    for found in found {
        let invocation = match found {
            Ok(invocation) => invocation,
            Err(e) => {
                let binding = e.binding.as_ref().map(|b| b.name.as_str());
                refusal.get_or_insert_with(|| {
                    denial_error(request, &e.policy.name, binding, &e.message, "")
                });
                continue;
            }
        };
        let view =
            view_of(views, invocation.resource).expect("every invocation has a request view");
        let (policy, binding) = (&invocation.policy, &invocation.binding);
        let PolicyDecision {
            refusals,
            annotations: found,
        } = view.evaluate(&invocation, request, cx, |variables| {
            policy.expressions().validate(variables)
        });
        annotations.add(&policy.name, found);
        for violation in refusals {
            let (policy, name) = (&policy.name, &binding.name);
            // An audit annotation that cannot be evaluated rejects the request whatever the
            // binding's `validationActions` say.
            if binding.warns && !violation.ignores_validation_actions {
                let message = &violation.message;
                cx.effects.warnings.push(format!("Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{name}': {message}"));
            }
            let has_room = failures.len() < AUDITED_FAILURES_MAX;
            if binding.audits && !violation.ignores_validation_actions && has_room {
                failures.push(audited_failure(&invocation, &violation));
            }
            if binding.denies || violation.ignores_validation_actions {
                refusal.get_or_insert_with(|| {
                    denial_error(
                        request,
                        policy,
                        Some(name),
                        &violation.message,
                        &violation.reason,
                    )
                });
            }
        }
    }
    if !failures.is_empty() {
        let failures = json!(failures).to_string();
        cx.effects
            .add_audit_annotation(FAILURE_ANNOTATION, failures);
    }
    cx.effects.audit_annotations.extend(annotations.joined());
    refusal.map_or(Ok(()), Err)
}

/// The audit annotations of the policies. A key can have one value per binding and parameter.
#[derive(Default)]
struct Annotations(BTreeMap<String, Vec<String>>);

impl Annotations {
    fn add(&mut self, policy: &str, annotations: Vec<(String, String)>) {
        for (key, mut value) in annotations {
            value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
            let values = self.0.entry(format!("{policy}/{key}")).or_default();
            if !values.contains(&value) {
                values.push(value);
            }
        }
    }

    fn joined(self) -> impl Iterator<Item = (String, String)> {
        let entries = self.0.into_iter();
        entries.map(|(key, values)| (key, values.join(", ")))
    }
}

/// The value of [`FAILURE_ANNOTATION`].
fn audited_failure(invocation: &Invocation, refusal: &PolicyRefusal) -> kontiki_json::Value {
    let Invocation {
        policy, binding, ..
    } = invocation;
    json!({
        "message": refusal.message, "policy": policy.name, "binding": binding.name,
        "expressionIndex": refusal.index, "validationActions": binding.actions,
    })
}

fn denial_error(
    request: &AdmissionRequest<'_>,
    policy: &str,
    binding: Option<&str>,
    message: &str,
    reason: &str,
) -> ApiError {
    let binding = binding.map(|name| format!(" with binding '{name}'"));
    let binding = binding.unwrap_or_default();
    let message =
        format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {message}");
    let mut error = request.forbidden(&message);
    let status = &mut error.0;
    status.reason = match reason {
        "Forbidden" => Reason::Forbidden,
        "Unauthorized" => Reason::Unauthorized,
        "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
        _ => Reason::Invalid,
    };
    status.code = status.reason.code();
    status.causes.push(Cause {
        reason: String::new(),
        message,
        field: String::new(),
    });
    error
}

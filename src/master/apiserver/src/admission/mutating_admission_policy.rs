//! The `MutatingAdmissionPolicy` admission plugin: mutates objects with the CEL expressions of
//! MutatingAdmissionPolicies that have a binding (upstream's `plugin/policy/mutating`).

#[cfg(test)]
mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::{ApiError, Cause, Reason, catalogue};
use kontiki_base::run_cpu_bound;
use kontiki_json::Value;
use kontiki_registry::PolicyPatch;
use kontiki_schema::Strictness;
use kontiki_schema::patch::{PatchError, json};

use super::policy::{
    AdmissionPolicies, Invocation, PolicyConfigurationError, RequestView, matching_invocations,
};
use super::reinvocation::MutatorKind;
use super::webhook::request_gvk;
use super::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

/// The plugin, with the policies of the cluster.
pub(super) struct MutatingAdmissionPolicy {
    pub(super) policies: Arc<AdmissionPolicies>,
}

/// The failure of a mutation.
enum MutationError {
    /// The evaluation failed; the policy's `failurePolicy` applies.
    Failed(String),
    /// The result of a JSON patch is not an object of the kind, which upstream never ignores.
    InvalidResult(ApiError),
}

#[async_trait]
impl AdmissionPlugin for MutatingAdmissionPolicy {
    fn name(&self) -> &'static str {
        "MutatingAdmissionPolicy"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation != AdmissionOperation::Delete && self.policies.mutating.handles(request)
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        // Policies are matched once, before any mutation.
        let found = matching_invocations(&self.policies.mutating, request, cx);
        if found.is_empty() {
            return Ok(());
        }
        apply(found, request, cx).await
    }
}

/// Evaluates the policies in order. Each receives the output of the previous one. An `Invocation`
/// is a matching policy with one of its bindings and one parameter object; a `RequestView` is the
/// request with its objects in the version that the policy has matched.
async fn apply(
    found: Vec<Result<Invocation, PolicyConfigurationError>>,
    request: &mut AdmissionRequest<'_>,
    cx: &mut AdmissionContext<'_>,
) -> Result<(), ApiError> {
    let mutator = MutatorKind::Policies;
    cx.reinvocation
        .begin_calls(mutator, request.object.as_ref());
    let (mut misconfigured, mut refused) = (Vec::new(), Vec::new());
    for found in found {
        let invocation = match found {
            Ok(invocation) => invocation,
            Err(e) => {
                let binding = e.binding.as_ref().map(|b| b.name.as_str());
                misconfigured.push(denial_message(&e.policy.name, binding, &e.message));
                continue;
            }
        };
        let policy = &invocation.policy;
        let mut fail = |why: &str| {
            if !policy.ignores_failures {
                refused.push(denial_message(
                    &policy.name,
                    Some(&invocation.binding.name),
                    why,
                ));
            }
        };
        let view = RequestView::new(&invocation, request, cx).await?;
        // `run_cpu_bound` keeps a slow expression from blocking other requests.
        let is_match = run_cpu_bound(|| matches_conditions(&view, &invocation, request, cx));
        drop(view);
        match is_match {
            Ok(true) => {}
            Ok(false) => continue,
            Err(why) => {
                fail(&why);
                continue;
            }
        }
        let id = invocation_id(&invocation);
        if !cx.reinvocation.should_call(mutator, &id) {
            continue;
        }
        let mut has_changed = false;
        for index in 0..policy.expressions().mutation_count() {
            let view = RequestView::new(&invocation, request, cx).await?;
            let mutated = run_cpu_bound(|| mutate(&view, &invocation, index, request, cx));
            drop(view);
            match mutated {
                Ok(None) => {}
                Ok(changed) => {
                    request.object = changed;
                    has_changed = true;
                }
                Err(MutationError::Failed(why)) => fail(&why),
                Err(MutationError::InvalidResult(e)) => return Err(e),
            }
        }
        cx.effects.is_mutated_by_admission |= has_changed;
        cx.reinvocation
            .record_call(mutator, &id, policy.reinvokes_if_needed, has_changed);
    }
    cx.reinvocation.end_calls(mutator, request.object.as_ref());
    refusal(request, misconfigured, refused)
}

/// Identifies an invocation across the first pass and the second one, in which
/// `reinvocationPolicy: IfNeeded` repeats it.
fn invocation_id(invocation: &Invocation) -> Arc<str> {
    let param = |key| {
        let params = invocation.params.as_ref();
        params.map_or("", |p| kontiki_api::object::text(p, &["metadata", key]))
    };
    let (policy, binding) = (&invocation.policy.name, &invocation.binding.name);
    format!(
        "{policy}/{binding}/{}/{}",
        param("namespace"),
        param("name")
    )
    .into()
}

fn matches_conditions(
    view: &RequestView<'_>,
    invocation: &Invocation,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<bool, String> {
    let expressions = invocation.policy.expressions();
    if !expressions.has_conditions() {
        return Ok(true);
    }
    view.evaluate(invocation, request, cx, |v| expressions.matches(v))
        .map_err(|e| e.to_string())
}

/// The object after a mutation, as it would be stored; `None` if it does not change.
fn mutate(
    view: &RequestView<'_>,
    invocation: &Invocation,
    index: usize,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<Option<Value>, MutationError> {
    let Some(object) = view.review.object.as_deref() else {
        return Ok(None);
    };
    let patch = view.evaluate(invocation, request, cx, |variables| {
        invocation
            .policy
            .expressions()
            .evaluate_mutation(index, variables)
    });
    let (resource, subresource) = (invocation.resource, request.subresource);
    let mut patch = patch.map_err(|e| MutationError::Failed(e.to_string()))?;
    let is_json_patch = matches!(patch, PolicyPatch::Json(_));
    // A double without a fraction fits a field that is an integer.
    let (PolicyPatch::ApplyConfiguration(values) | PolicyPatch::Json(values)) = &mut patch;
    kontiki_apiextensions::canonicalize_numbers(values);
    let changed = match patch {
        PolicyPatch::ApplyConfiguration(mut configuration) => {
            for key in ["apiVersion", "kind"] {
                if let Some(value) = object.get(key) {
                    configuration[key] = value.clone();
                }
            }
            let (kinds, kind) = (cx.version_converter, request_gvk(resource, subresource));
            let merged = kinds.merge_configuration(object, &configuration, resource, kind);
            merged.map_err(|why| MutationError::Failed(format!("error applying patch: {why}")))?
        }
        PolicyPatch::Json(operations) => {
            let mut changed = object.clone();
            let applied = json::parse_patch(operations.to_string().as_bytes())
                .and_then(|patch| json::apply(&mut changed, patch));
            match applied {
                Ok(()) => changed,
                Err(PatchError::TestFailed(_)) => return Ok(None),
                Err(e) => return Err(MutationError::Failed(format!("JSON Patch: {e}"))),
            }
        }
    };
    if changed == *object {
        return Ok(None);
    }
    // Unknown fields of custom resources are pruned.
    let strictness = if catalogue::is_builtin(resource.group, resource.plural) {
        Strictness::Strict
    } else {
        Strictness::Ignore
    };
    let stored =
        cx.version_converter
            .mutated_to_stored(object, changed, resource, subresource, strictness);
    let stored = stored.map_err(|why| {
        if is_json_patch {
            MutationError::InvalidResult(ApiError::internal(why))
        } else {
            MutationError::Failed(why)
        }
    })?;
    Ok((request.object.as_ref() != Some(&stored)).then_some(stored))
}

fn denial_message(policy: &str, binding: Option<&str>, why: &str) -> String {
    match binding {
        Some(binding) => {
            format!("policy '{policy}' with binding '{binding}' denied request: {why}")
        }
        None => format!("policy {policy:?} denied request: {why}"),
    }
}

/// The error for policies that are misconfigured or could not be evaluated for this request
/// (`refused`).
fn refusal(
    request: &AdmissionRequest<'_>,
    misconfigured: Vec<String>,
    refused: Vec<String>,
) -> Result<(), ApiError> {
    let is_misconfigured = !misconfigured.is_empty();
    let messages: Vec<String> = misconfigured.into_iter().chain(refused).collect();
    let Some(first) = messages.first() else {
        return Ok(());
    };
    let mut error = request.forbidden("");
    let status = &mut error.0;
    status.message.clone_from(first);
    if !is_misconfigured {
        // The HTTP code remains 403, as in upstream.
        status.reason = Reason::Invalid;
    }
    status
        .causes
        .extend(messages.into_iter().map(|message| Cause {
            reason: String::new(),
            message,
            field: String::new(),
        }));
    Err(error)
}

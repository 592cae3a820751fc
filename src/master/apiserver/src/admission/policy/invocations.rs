//! Matches a request against the admission policies and their bindings, and returns an
//! [`Invocation`] for each evaluation to run.

use std::sync::Arc;

use kontiki_api::Resource;
use kontiki_json::Value;

use super::definitions::{ParsedAdmissionPolicy, PolicyBinding, PolicyList};
use super::params;
use crate::admission::{AdmissionContext, AdmissionRequest};

/// A policy that a request matches, with a binding and one of its parameters.
pub(in crate::admission) struct Invocation {
    pub(in crate::admission) policy: Arc<ParsedAdmissionPolicy>,
    pub(in crate::admission) binding: Arc<PolicyBinding>,
    /// The resource that the policy's rules name. Its version can differ from the version in the
    /// request.
    pub(in crate::admission) resource: &'static Resource,
    pub(in crate::admission) params: Option<Value>,
}

/// An error in a policy or binding that prevents matching the request or resolving the parameters.
pub(in crate::admission) struct PolicyConfigurationError {
    pub(in crate::admission) policy: Arc<ParsedAdmissionPolicy>,
    /// The faulty binding, or `None` if the policy itself is faulty.
    pub(in crate::admission) binding: Option<Arc<PolicyBinding>>,
    pub(in crate::admission) message: String,
}

/// The invocations for a request, in the order of the policies' names. Errors of policies that
/// ignore failures are left out.
pub(in crate::admission) fn matching_invocations(
    policies: &PolicyList,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Vec<Result<Invocation, PolicyConfigurationError>> {
    let mut found = Vec::new();
    for (policy, bindings) in &*policies.bound_policies() {
        let error = |binding: Option<&Arc<PolicyBinding>>, why: String| {
            let subject = if binding.is_some() {
                "binding"
            } else {
                "policy"
            };
            let error = PolicyConfigurationError {
                policy: policy.clone(),
                binding: binding.cloned(),
                message: format!("failed to configure {subject}: {why}"),
            };
            (!policy.ignores_failures).then_some(Err(error))
        };
        let resource = match policy.criteria.matched_resource(request, cx) {
            Ok(Some(resource)) => resource,
            Ok(None) => continue,
            Err(e) => {
                found.extend(error(None, e.to_string()));
                continue;
            }
        };
        for binding in bindings {
            let criteria = binding.criteria.as_ref();
            match criteria.map(|c| c.matched_resource(request, cx)) {
                None | Some(Ok(Some(_))) => {}
                Some(Ok(None)) => continue,
                Some(Err(e)) => {
                    found.extend(error(Some(binding), e.to_string()));
                    continue;
                }
            }
            match params::resolve(policy, binding, request, cx) {
                Ok(all_params) => found.extend(all_params.into_iter().map(|params| {
                    Ok(Invocation {
                        policy: policy.clone(),
                        binding: binding.clone(),
                        resource,
                        params,
                    })
                })),
                Err(why) => found.extend(error(Some(binding), why)),
            }
        }
    }
    found
}

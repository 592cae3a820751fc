//! Code shared by the plugins `MutatingAdmissionPolicy` and `ValidatingAdmissionPolicy`: tracks the
//! policies that have bindings, and matches requests to policies and parameters (upstream's
//! `apiserver/pkg/admission/plugin/policy/generic`).
//!
//! Entry points: [`AdmissionPolicies`], which the watch caches of policies and bindings keep up to
//! date, and [`matching_invocations`]. An [`Invocation`] is one evaluation to run: a matching
//! policy, with one of its bindings and one parameter object, if it has any.

// The index of the parsed policies and their bindings.
mod definitions;
mod invocations;
mod params;

use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_json::Value;
use kontiki_registry::PolicyVariables;

use super::webhook::{ReviewRequest, authorization_check_for_request, run_authorization_check};
use super::{AdmissionContext, AdmissionRequest};

pub(crate) use definitions::AdmissionPolicies;
pub(super) use invocations::{Invocation, PolicyConfigurationError, matching_invocations};

/// A request in the form that the CEL expressions of a policy receive.
pub(super) struct RequestView<'a> {
    pub(super) review: ReviewRequest<'a>,
    /// The variable `request`.
    cel_request: Value,
    namespace: Option<Arc<Value>>,
}

impl<'a> RequestView<'a> {
    /// The request with the objects in the version that the policy has matched.
    ///
    /// # Errors
    /// A conversion webhook has failed.
    pub(super) async fn new(
        invocation: &Invocation,
        request: &'a AdmissionRequest<'_>,
        cx: &AdmissionContext<'_>,
    ) -> Result<RequestView<'a>, ApiError> {
        let namespace = namespace(request, cx);
        let review = ReviewRequest::new(request, invocation.resource, cx.version_converter).await?;
        Ok(RequestView {
            cel_request: review.to_cel_request(),
            review,
            namespace,
        })
    }

    /// Runs a closure with the CEL variables of this invocation.
    pub(super) fn evaluate<T>(
        &self,
        invocation: &Invocation,
        request: &AdmissionRequest<'_>,
        cx: &AdmissionContext<'_>,
        evaluate: impl FnOnce(&PolicyVariables<'_>) -> T,
    ) -> T {
        evaluate(&PolicyVariables {
            object: self.review.object.as_deref(),
            old_object: self.review.old_object.as_deref(),
            request: &self.cel_request,
            params: invocation.params.as_ref(),
            namespace: self.namespace.as_deref(),
            authorize: &|check| run_authorization_check(check, cx),
            request_resource_check: authorization_check_for_request(request),
        })
    }
}

/// The Namespace of the object; `None` for objects without one, and for Namespaces.
fn namespace(request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> Option<Arc<Value>> {
    let name = request.namespace;
    if name.is_empty() || request.is_for("", "namespaces") {
        return None;
    }
    cx.namespaces.namespace(name)
}

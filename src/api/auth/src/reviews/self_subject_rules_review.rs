//! Computes the status of a `SelfSubjectRulesReview`: the RBAC rules that apply to the requesting
//! user in a namespace.

use kontiki_api::ApiError;
use kontiki_api::user::UserInfo;
use kontiki_json::{Value, json};
use kontiki_model::authorization_v1::{SelfSubjectRulesReview, SubjectRulesReviewStatus};

use crate::authorizer::node::node_identity;
use crate::authorizer::rbac::{PolicyRule, RbacAuthorizer};

pub(super) fn status(
    review: &Value,
    user: &UserInfo,
    rbac: &RbacAuthorizer,
) -> Result<Value, ApiError> {
    let namespace = SelfSubjectRulesReview::of(review).spec().namespace().get();
    if namespace.is_empty() {
        return Err(ApiError::bad_request("no namespace on request"));
    }
    let (rules, missing_roles) = rbac.rules_for(user, namespace);
    let (non_resource, resource): (Vec<&PolicyRule>, Vec<_>) =
        rules.iter().partition(|r| r.is_non_resource());
    let to_values = |rules: Vec<&PolicyRule>| -> Vec<Value> {
        rules.into_iter().map(PolicyRule::to_value).collect()
    };
    let mut errors = Vec::new();
    if node_identity(user).is_some() {
        errors.push("node authorizer does not support user rule resolution".to_owned());
    }
    if !missing_roles.is_empty() {
        errors.push(missing_roles.to_string());
    }
    let mut status = json!({
        "resourceRules": to_values(resource), "nonResourceRules": to_values(non_resource), "incomplete": node_identity(user).is_some(),
    });
    if !errors.is_empty() {
        SubjectRulesReviewStatus::of_mut(&mut status)
            .evaluation_error()
            .set(&errors.join(", "));
    }
    Ok(status)
}

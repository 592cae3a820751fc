//! Tells an operator that an administrator has installed from a user of a namespace.
//!
//! Many charts give their operator a Role, with which it starts privileged pods. It acts for the
//! administrator as long as no user of a namespace can act as it, change it or enter its pod.

use kontiki_api::UserInfo;
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::authorizer::rbac::{self, RoleRef};
use kontiki_auth::serviceaccount;
use kontiki_json::Value;
use kontiki_model::rbac_v1::RoleBinding;

use crate::admission::AdmissionContext;

/// Only the token that a kubelet gives to a pod has this, and no impersonated user.
const POD_NAME_EXTRA: &str = "authentication.kubernetes.io/pod-name";
/// The resources through which a user controls what the pods of a namespace do.
const CONTROLLING: [(&str, &str, &str); 11] = [
    ("", "pods", ""),
    ("", "pods", "exec"),
    ("", "pods", "ephemeralcontainers"),
    ("", "replicationcontrollers", ""),
    ("", "serviceaccounts", "token"),
    ("apps", "daemonsets", ""),
    ("apps", "deployments", ""),
    ("apps", "replicasets", ""),
    ("apps", "statefulsets", ""),
    ("batch", "cronjobs", ""),
    ("batch", "jobs", ""),
];

/// Whether the user is a pod in a namespace that was not handed to a team.
pub(super) fn is_administrators_operator(user: &UserInfo, cx: &AdmissionContext<'_>) -> bool {
    let Some((namespace, _)) = serviceaccount::split_username(&user.name) else {
        return false;
    };
    let mut is_operator = user.extra.iter().any(|(key, _)| key == POD_NAME_EXTRA);
    cx.objects
        .for_each_in_namespace(rbac::GROUP, "rolebindings", namespace, &mut |binding| {
            is_operator = is_operator && !hands_over(binding, namespace, cx);
        });
    is_operator
}

/// Whether a binding gives control of the namespace to a user or a group, or has a role for all
/// purposes: `edit`, `admin` and `*` allow acting as every service account, and no operator's does.
fn hands_over(binding: &Value, namespace: &str, cx: &AdmissionContext<'_>) -> bool {
    let rules = cx
        .rbac
        .role_rules(&RoleRef::from_binding(binding, namespace));
    let allows = |verb, (group, resource, subresource)| {
        let attributes = Attributes {
            verb,
            group,
            resource,
            subresource,
            ..Attributes::default()
        };
        rules.iter().flatten().any(|rule| rule.allows(&attributes))
    };
    let mut subjects = RoleBinding::of(binding).subjects().iter();
    let controls = || {
        let mut verbs = ["create", "update", "patch"].into_iter();
        verbs.any(|verb| CONTROLLING.iter().any(|resource| allows(verb, *resource)))
    };
    allows("impersonate", ("", "serviceaccounts", ""))
        || subjects.any(|subject| subject.kind().get() != "ServiceAccount") && controls()
}

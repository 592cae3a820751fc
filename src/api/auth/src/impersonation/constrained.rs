//! Authorizes constrained impersonation (KEP-5284), in which a user may impersonate another user
//! for certain requests only.
//!
//! It requires the verb `impersonate-on:MODE:VERB` for the request, and `impersonate:MODE` in
//! `authentication.k8s.io` for each part of the impersonated user. The mode depends on the type of
//! the impersonated user.

use kontiki_api::ApiError;
use kontiki_api::user::{MASTERS, UserInfo};
use kontiki_api::well_known::{NODE_NAME_USER_EXTRA, NODE_USER_PREFIX, NODES_GROUP};

use super::{AUTHENTICATION_API_GROUP, with_default_groups};
use crate::ConsistentReader;
use crate::authorizer::{Attributes, Authorizer, Decision, forbidden};
use crate::serviceaccount;

/// The impersonated user, decided from this master's cache. `None` if only unconstrained
/// impersonation can allow it.
///
/// # Errors
/// `Forbidden`, with the first permission that is missing.
pub(super) fn check(
    user: &UserInfo,
    impersonated: &UserInfo,
    request: &Attributes<'_>,
    authorizer: &Authorizer,
    objects: &dyn ConsistentReader,
) -> Option<Result<UserInfo, ApiError>> {
    let check = |mode| {
        for (verb, permission) in required_permissions(mode, impersonated, request) {
            let permission = Attributes {
                verb: &verb,
                ..permission
            };
            if let Decision::Denied(reason) =
                authorizer.authorize_from_cache(user, &permission, objects)
            {
                return Err(forbidden(user, &permission, &reason));
            }
        }
        let mut impersonated = impersonated.clone();
        if impersonated.name.starts_with(NODE_USER_PREFIX) {
            impersonated.groups = vec![NODES_GROUP.to_owned()];
        }
        Ok(with_default_groups(impersonated))
    };
    let mut first_error = None;
    for mode in modes(user, impersonated) {
        match check(mode) {
            Ok(user) => return Some(Ok(user)),
            Err(e) => drop(first_error.get_or_insert(e)),
        }
    }
    first_error.map(Err)
}

/// The modes that apply to this user, in upstream's order.
fn modes(user: &UserInfo, impersonated: &UserInfo) -> &'static [&'static str] {
    let has_name_only = impersonated.uid.is_empty()
        && impersonated.groups.is_empty()
        && impersonated.extra.is_empty();
    let is_account = serviceaccount::split_username(&impersonated.name).is_some();
    let node = impersonated.name.strip_prefix(NODE_USER_PREFIX);
    match (node, is_account) {
        (None, false) if impersonated.is_in_group(MASTERS) => &[],
        (None, false) => &["user-info"],
        _ if !has_name_only => &[],
        (None, true) => &["serviceaccount"],
        (Some(node), _) => {
            let pod_node = user
                .extra
                .iter()
                .find(|(key, _)| key == NODE_NAME_USER_EXTRA);
            let is_associated = pod_node.is_some_and(|(_, names)| *names == [node])
                && serviceaccount::split_username(&user.name).is_some();
            if is_associated {
                &["associated-node", "arbitrary-node"]
            } else {
                &["arbitrary-node"]
            }
        }
    }
}

/// The verbs and attributes that have to be allowed. Those of the request itself come first.
fn required_permissions<'a>(
    mode: &str,
    impersonated: &'a UserInfo,
    request: &Attributes<'a>,
) -> Vec<(String, Attributes<'a>)> {
    let verb = format!("impersonate:{mode}");
    let on_request = format!("impersonate-on:{mode}:{}", request.verb);
    let attributes_for = |resource, name| Attributes {
        group: AUTHENTICATION_API_GROUP,
        resource,
        name,
        ..Attributes::default()
    };
    let target = match (
        impersonated.name.strip_prefix(NODE_USER_PREFIX),
        serviceaccount::split_username(&impersonated.name),
    ) {
        // `associated-node` is for the node of the caller's own pod, whatever its name is, so the
        // permission has to be for all nodes.
        (Some(_), _) if mode == "associated-node" => attributes_for("nodes", "*"),
        (Some(node), _) => attributes_for("nodes", node),
        (None, Some((namespace, name))) => Attributes {
            namespace,
            ..attributes_for("serviceaccounts", name)
        },
        (None, None) => attributes_for("users", &impersonated.name),
    };
    let mut permissions = vec![(on_request, request.clone()), (verb.clone(), target)];
    if !impersonated.uid.is_empty() {
        permissions.push((verb.clone(), attributes_for("uids", &impersonated.uid)));
    }
    let groups = impersonated.groups.iter();
    permissions.extend(groups.map(|g| (verb.clone(), attributes_for("groups", g))));
    for (key, values) in &impersonated.extra {
        permissions.extend(values.iter().map(|value| {
            let extra = Attributes {
                subresource: key,
                ..attributes_for("userextras", value)
            };
            (verb.clone(), extra)
        }));
    }
    permissions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_depends_on_the_impersonated_user() {
        let named = |name: &str| UserInfo {
            name: name.into(),
            ..UserInfo::default()
        };
        let mut agent = named("system:serviceaccount:ns:agent");
        agent.extra = vec![(NODE_NAME_USER_EXTRA.into(), vec!["n1".into()])];
        let modes = |user: &UserInfo, name: &str| modes(user, &named(name));
        assert_eq!(modes(&agent, "jane"), ["user-info"]);
        assert_eq!(
            modes(&agent, "system:serviceaccount:ns:a"),
            ["serviceaccount"]
        );
        assert_eq!(
            modes(&agent, "system:node:n1"),
            ["associated-node", "arbitrary-node"]
        );
        assert_eq!(modes(&agent, "system:node:n2"), ["arbitrary-node"]);
        let mut root = named("jane");
        root.groups = vec![MASTERS.into()];
        assert!(super::modes(&agent, &root).is_empty());

        let request = Attributes {
            verb: "list",
            resource: "pods",
            ..Attributes::default()
        };
        let mut jane = named("jane");
        jane.groups = vec!["ops".into()];
        let needed: Vec<String> = required_permissions("user-info", &jane, &request)
            .iter()
            .map(|(verb, a)| format!("{verb} {} {}", a.resource, a.name))
            .collect();
        assert_eq!(
            needed,
            [
                "impersonate-on:user-info:list pods ",
                "impersonate:user-info users jane",
                "impersonate:user-info groups ops",
            ]
        );
    }
}

//! Prevents privilege escalation: a user may write a role or binding only with all permissions that
//! it grants, or with the verb `escalate` or `bind`. Reads the RBAC index.
//!
//! Follows upstream's "Privilege escalation prevention and bootstrapping".

use std::collections::BTreeSet;

use kontiki_api::object::{map_mut, name};
use kontiki_api::user::UserInfo;
use kontiki_api::{ApiError, Resource, catalogue};
use kontiki_cost::Lazy;
use kontiki_json::{Value, json};
use kontiki_model::rbac_v1::ClusterRole;

use super::policy_rule::{describe_rules, go_quoted_list, uncovered_rules};
use super::{GROUP, PolicyRule, RbacAuthorizer, RoleRef};
use crate::authorizer::Attributes;

/// The maximum number of missing permissions that a refusal lists.
const LISTED_PERMISSIONS_MAX: usize = 2000;

/// The rules of `cluster-admin`.
static CLUSTER_ADMIN: Lazy<[PolicyRule; 2]> = Lazy::new(|| {
    [
        PolicyRule::parse(&json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]})),
        PolicyRule::parse(&json!({"nonResourceURLs": ["*"], "verbs": ["*"]})),
    ]
});

/// A write of a role or binding.
#[derive(Clone, Copy, Debug)]
pub struct RoleWrite<'a> {
    /// The user that writes.
    pub user: &'a UserInfo,
    /// The resource.
    pub resource: &'static Resource,
    /// The namespace; empty for cluster-scoped resources.
    pub namespace: &'a str,
    /// The object's name.
    pub name: &'a str,
    /// Whether the request has no name in its path, so that no rule with `resourceNames` applies.
    pub is_post: bool,
    /// The object to be stored.
    pub new: &'a Value,
    /// The stored object; `None` for a creation.
    pub old: Option<&'a Value>,
}

/// Checks that the write grants no permission that the user lacks. `is_authorized` runs further
/// authorization checks for the user. Writes of other API groups pass.
///
/// # Errors
/// `Forbidden`, or `NotFound` if the role of a binding does not exist.
pub fn check(
    write: &RoleWrite<'_>,
    rbac: &RbacAuthorizer,
    is_authorized: &dyn Fn(&Attributes<'_>) -> bool,
) -> Result<(), ApiError> {
    if write.resource.group != GROUP
        || write
            .old
            .is_some_and(|old| only_gc_fields_differ(write.new, old))
    {
        return Ok(());
    }
    let with_verb = |verb, resource, name| Attributes {
        verb,
        group: GROUP,
        namespace: write.namespace,
        resource,
        name,
        ..Attributes::default()
    };
    if write.resource.plural.ends_with("bindings") {
        let role = RoleRef::from_binding(write.new, write.namespace);
        if is_authorized(&with_verb("bind", role.plural(), role.name())) {
            return Ok(());
        }
        let rules = rbac.role_rules(&role).ok_or_else(|| {
            let r = catalogue::by_name(GROUP, "v1", role.plural());
            ApiError::not_found(r.expect("the resource is in the catalogue"), role.name())
        })?;
        return check_covered(write, rbac, &rules);
    }
    let name_in_path = if write.is_post { "" } else { write.name };
    if is_authorized(&with_verb("escalate", write.resource.plural, name_in_path)) {
        return Ok(());
    }
    check_covered(write, rbac, &PolicyRule::parse_all(write.new))?;
    let aggregates = |role: &Value| ClusterRole::of(role).aggregation_rule().is_set();
    if (aggregates(write.new) || write.old.is_some_and(aggregates))
        && check_covered(write, rbac, &*CLUSTER_ADMIN).is_err()
    {
        let why = "must have cluster-admin privileges to use the aggregationRule";
        return Err(ApiError::forbidden(write.resource, name(write.new), why));
    }
    Ok(())
}

/// Checks that the user has all permissions of these rules.
fn check_covered(
    write: &RoleWrite<'_>,
    rbac: &RbacAuthorizer,
    requested: &[PolicyRule],
) -> Result<(), ApiError> {
    let (user_rules, missing_roles) = rbac.rules_for(write.user, write.namespace);
    let user_rule_set: BTreeSet<&PolicyRule> = user_rules.iter().collect();
    let requested = requested
        .iter()
        .filter(|rule| !user_rule_set.contains(rule));
    let requested: Vec<PolicyRule> = requested.cloned().collect();
    let mut uncovered = kontiki_base::run_cpu_bound(|| uncovered_rules(&user_rules, &requested));
    if uncovered.is_empty() {
        return Ok(());
    }
    uncovered.truncate(LISTED_PERMISSIONS_MAX);
    let mut why = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        write.user.name,
        go_quoted_list(&write.user.groups),
        describe_rules(uncovered)
    );
    if !missing_roles.is_empty() {
        why += &format!("; resolution errors: [{missing_roles}]");
    }
    Err(ApiError::forbidden(write.resource, write.name, why))
}

/// Whether only fields differ that the garbage collector writes.
fn only_gc_fields_differ(new: &Value, old: &Value) -> bool {
    let without_gc_fields = |v: &Value| {
        let mut v = v.clone();
        let metadata = map_mut(&mut v, &["metadata"]);
        for key in [
            "ownerReferences",
            "finalizers",
            "managedFields",
            "resourceVersion",
        ] {
            metadata.remove(key);
        }
        v
    };
    without_gc_fields(new) == without_gc_fields(old)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::testing::rbac_with;
    use super::*;

    fn rules(verbs: &[&str]) -> Value {
        json!([{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}])
    }

    /// A test user, `jane`, who may get pods.
    fn authorizer_and_pod_reader() -> (Arc<RbacAuthorizer>, UserInfo) {
        let named = |n: &str| json!({"name": n});
        let rbac = rbac_with(&[
            (
                "clusterroles",
                json!({"metadata": named("reader"), "rules": rules(&["get"])}),
            ),
            (
                "clusterroles",
                json!({"metadata": named("writer"), "rules": rules(&["create"])}),
            ),
            (
                "clusterrolebindings",
                json!({"metadata": named("jane"), "roleRef": {"kind": "ClusterRole", "name": "reader"},
                "subjects": [{"kind": "User", "name": "jane"}]}),
            ),
        ]);
        let jane = UserInfo {
            name: "jane".into(),
            groups: vec!["people".into()],
            ..UserInfo::default()
        };
        (rbac, jane)
    }

    /// Checks a write by the test user, who additionally has this verb.
    fn check_write(
        plural: &str,
        new: &Value,
        old: Option<&Value>,
        extra_verb: &str,
    ) -> Result<(), String> {
        let (rbac, user) = authorizer_and_pod_reader();
        let w = RoleWrite {
            is_post: false,
            user: &user,
            resource: catalogue::by_name(GROUP, "v1", plural).expect("in the catalogue"),
            namespace: "",
            name: "x",
            new,
            old,
        };
        check(&w, &rbac, &|a| a.verb == extra_verb).map_err(|e| e.to_string())
    }

    #[test]
    fn roles_need_the_permissions_that_they_grant() {
        let role = |verbs: &[&str]| json!({"metadata": {"name": "x"}, "rules": rules(verbs)});
        let (few, many) = (role(&["get"]), role(&["get", "delete"]));
        assert_eq!(check_write("clusterroles", &few, None, ""), Ok(()));
        let why = check_write("clusterroles", &many, None, "").expect_err("an escalation");
        assert_eq!(
            why,
            "clusterroles.rbac.authorization.k8s.io \"x\" is forbidden: user \"jane\" (groups=[\"people\"]) is attempting to grant RBAC permissions not currently held:\n\
             {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\"]}"
        );
        assert_eq!(check_write("clusterroles", &many, None, "escalate"), Ok(()));
        let mut finalized = many.clone();
        finalized["metadata"]["finalizers"] = json!(["a.b/c"]);
        assert_eq!(
            check_write("clusterroles", &finalized, Some(&many), ""),
            Ok(())
        );
        let mut aggregated = few.clone();
        aggregated["aggregationRule"] = json!({"clusterRoleSelectors": [{}]});
        let why = check_write("clusterroles", &aggregated, None, "").expect_err("an escalation");
        assert!(why.ends_with("to use the aggregationRule"), "{why}");
        assert!(check_write("clusterroles", &few, Some(&aggregated), "").is_err());
    }

    #[test]
    fn bindings_need_the_permissions_that_they_grant() {
        let binding = |role: &str| json!({"metadata": {"name": "x"}, "roleRef": {"kind": "ClusterRole", "name": role}});
        assert_eq!(
            check_write("clusterrolebindings", &binding("reader"), None, ""),
            Ok(())
        );
        assert!(check_write("clusterrolebindings", &binding("writer"), None, "").is_err());
        assert_eq!(
            check_write("clusterrolebindings", &binding("writer"), None, "bind"),
            Ok(())
        );
        assert_eq!(
            check_write("clusterrolebindings", &binding("none"), None, ""),
            Err("clusterroles.rbac.authorization.k8s.io \"none\" not found".into())
        );
    }

    #[test]
    fn roles_with_billions_of_permissions_are_not_expanded() {
        let many: Vec<String> = (0..1000).map(|i| format!("x{i}")).collect();
        let rule =
            json!({"apiGroups": many, "resources": many, "resourceNames": many, "verbs": many});
        let role = json!({"metadata": {"name": "x"}, "rules": [rule]});
        let budget = kontiki_cost::RequestBudget::DEFAULT;
        assert!(
            budget
                .run(|| check_write("clusterroles", &role, None, ""))
                .is_err()
        );
        assert_eq!(check_write("clusterroles", &role, None, "escalate"), Ok(()));
    }
}

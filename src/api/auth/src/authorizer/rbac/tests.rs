//! Unit tests of the RBAC index: the scope of bindings, and updates of roles and bindings. No I/O.

use kontiki_json::json;

use super::testing::{insert_object, rbac_with};
use super::*;

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo {
        name: name.into(),
        groups: groups.iter().map(|g| (*g).to_owned()).collect(),
        ..UserInfo::default()
    }
}

fn role(namespace: &str, name: &str, verb: &str) -> Value {
    json!({"metadata": {"namespace": namespace, "name": name},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}]})
}

fn binding(namespace: &str, name: &str, role: (&str, &str), subject: &Value) -> Value {
    json!({"metadata": {"namespace": namespace, "name": name},
        "roleRef": {"kind": role.0, "name": role.1}, "subjects": [subject]})
}

fn is_allowed(rbac: &RbacAuthorizer, user: &UserInfo, verb: &str, namespace: &str) -> bool {
    let a = Attributes {
        verb,
        resource: "pods",
        namespace,
        ..Attributes::default()
    };
    rbac.authorize(user, &a).is_ok()
}

#[test]
fn bindings_apply_in_their_namespace() {
    let (jane, account) = (
        json!({"kind": "User", "name": "jane"}),
        "system:serviceaccount:a:robot",
    );
    let ops = json!({"kind": "Group", "name": "ops"});
    // A service account subject without a namespace is in the binding's namespace.
    let robot = json!({"kind": "ServiceAccount", "name": "robot"});
    let (cluster_role, role_in_a) = (("ClusterRole", "reader"), ("Role", "reader"));
    let rbac = rbac_with(&[
        ("clusterroles", role("", "reader", "get")),
        ("roles", role("a", "reader", "list")),
        (
            "clusterrolebindings",
            binding("", "ops", cluster_role, &ops),
        ),
        ("rolebindings", binding("a", "jane", role_in_a, &jane)),
        ("rolebindings", binding("b", "jane", cluster_role, &jane)),
        ("rolebindings", binding("a", "robot", role_in_a, &robot)),
    ]);
    let (jane, ops, robot) = (user("jane", &[]), user("joe", &["ops"]), user(account, &[]));
    for (user, verb, namespace, allowed) in [
        (&ops, "get", "a", true),
        (&ops, "get", "", true),
        (&ops, "list", "a", false),
        (&jane, "list", "a", true),
        (&jane, "get", "a", false),
        (&jane, "get", "b", true),
        (&jane, "list", "b", false),
        (&jane, "get", "", false),
        (&robot, "list", "a", true),
        (&robot, "list", "b", false),
        (&user("ops", &[]), "get", "a", false),
    ] {
        assert_eq!(
            is_allowed(&rbac, user, verb, namespace),
            allowed,
            "{user:?} {verb} {namespace}"
        );
    }
}

#[test]
fn changes_apply_at_once() {
    let jane = user("jane", &[]);
    let bind = |name: &str| {
        let subject = json!({"kind": "User", "name": name});
        binding("", "b", ("ClusterRole", "r"), &subject)
    };
    let rbac = rbac_with(&[("clusterrolebindings", bind("jane"))]);
    let a = Attributes {
        verb: "get",
        resource: "pods",
        ..Attributes::default()
    };
    let missing = rbac.authorize(&jane, &a).expect_err("the role is missing");
    assert_eq!(
        missing.to_string(),
        "clusterrole.rbac.authorization.k8s.io \"r\" not found"
    );
    insert_object(&rbac, "clusterroles", &role("", "r", "get"));
    let allowed_by = rbac.authorize(&jane, &a).expect("the role exists");
    assert_eq!(
        allowed_by.allow_reason(&jane),
        "RBAC: allowed by ClusterRoleBinding \"b\" of ClusterRole \"r\" to User \"jane\""
    );
    insert_object(&rbac, "clusterrolebindings", &bind("joe"));
    assert!(!is_allowed(&rbac, &jane, "get", ""));
    assert!(is_allowed(&rbac, &user("joe", &[]), "get", ""));
    rbac.remove(PolicyResource::ClusterRoleBindings, "", "b");
    assert!(!is_allowed(&rbac, &user("joe", &[]), "get", ""));
    assert!(rbac.0.read().by_subject.is_empty(), "the index is empty");
}

#[test]
fn replacing_a_resource_keeps_the_others() {
    let subject = json!({"kind": "User", "name": "jane"});
    let jane = user("jane", &[]);
    let cluster_role = ("ClusterRole", "r");
    let rbac = rbac_with(&[
        ("clusterroles", role("", "r", "get")),
        ("rolebindings", binding("a", "b", cluster_role, &subject)),
        (
            "clusterrolebindings",
            binding("", "b", cluster_role, &subject),
        ),
    ]);
    let clear = |resource| rbac.replace(resource, &mut std::iter::empty());
    clear(PolicyResource::ClusterRoleBindings);
    assert!(is_allowed(&rbac, &jane, "get", "a") && !is_allowed(&rbac, &jane, "get", "b"));
    clear(PolicyResource::Roles);
    assert!(is_allowed(&rbac, &jane, "get", "a"), "it is a ClusterRole");
    clear(PolicyResource::ClusterRoles);
    assert!(!is_allowed(&rbac, &jane, "get", "a"));
}

//! Unit tests of the authorizer's decisions and messages with the default RBAC policy. No I/O.

use kontiki_api::user::{AUTHENTICATED, UNAUTHENTICATED};
use kontiki_json::{Value, json};

use super::rbac::bootstrap_policy;
use super::rbac::testing::rbac_with;
use super::*;
use kontiki_model::FakeObjectReader;

/// The default roles and bindings, as (plural, object).
fn default_policy() -> Vec<(&'static str, Value)> {
    let objects = bootstrap_policy::objects(kontiki_api::KubernetesVersion::newest()).into_iter();
    let with_namespace = objects.map(|mut o| {
        o.object["metadata"]["namespace"] = o.namespace.into();
        (o.plural, o.object)
    });
    with_namespace.collect()
}

/// An authorizer with the default policy and these objects.
fn authorizer(additional: &[(&str, Value)]) -> Authorizer {
    let mut objects = default_policy();
    objects.extend(additional.iter().cloned());
    Authorizer::new(rbac_with(&objects))
}

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo {
        name: name.into(),
        groups: groups.iter().map(|g| (*g).to_owned()).collect(),
        ..UserInfo::default()
    }
}

/// `verb /path` or `verb resource[.group][/subresource] [namespace]/[name]`.
fn attributes(line: &str) -> Attributes<'_> {
    let words: Vec<&str> = line.split(' ').collect();
    if words[1].starts_with('/') {
        return Attributes {
            verb: words[0],
            path: words[1],
            ..Attributes::default()
        };
    }
    let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let (namespace, name) = words[2].split_once('/').expect("namespace/name");
    Attributes {
        verb: words[0],
        group,
        resource,
        subresource,
        namespace,
        name,
        ..Attributes::default()
    }
}

fn assert_decisions(authorizer: &Authorizer, user: &UserInfo, table: &[(&str, bool)]) {
    let objects = FakeObjectReader(Vec::new());
    for (line, allowed) in table {
        let decision = authorizer.authorize_from_cache(user, &attributes(line), &objects);
        assert_eq!(
            decision.is_allowed(),
            *allowed,
            "{} {line}: {decision:?}",
            user.name
        );
    }
}

#[test]
fn default_permissions_of_anonymous_and_authenticated_users() {
    let c = authorizer(&[]);
    let anonymous = user("system:anonymous", &[UNAUTHENTICATED]);
    assert_decisions(
        &c,
        &anonymous,
        &[
            ("get /healthz", true),
            ("get /livez", true),
            ("get /readyz", true),
            ("get /version", true),
            ("get /readyz/ping", false),
            ("get /metrics", false),
            ("get /api", false),
            ("get /openapi/v3", false),
            ("post /healthz", false),
            ("list pods /", false),
            (
                "create selfsubjectaccessreviews.authorization.k8s.io /",
                false,
            ),
        ],
    );
    assert_decisions(
        &c,
        &user("jane", &[AUTHENTICATED]),
        &[
            ("get /api", true),
            ("get /apis/apps/v1", true),
            ("get /apisx", false),
            ("get /openapi/v2", true),
            ("get /metrics", false),
            (
                "create selfsubjectaccessreviews.authorization.k8s.io /",
                true,
            ),
            (
                "create selfsubjectrulesreviews.authorization.k8s.io /",
                true,
            ),
            ("create selfsubjectreviews.authentication.k8s.io /", true),
            ("create subjectaccessreviews.authorization.k8s.io /", false),
            ("get configmaps default/a", false),
        ],
    );
    let robot = "system:serviceaccount:a:robot";
    assert_decisions(
        &c,
        &user(
            robot,
            &[
                "system:serviceaccounts",
                "system:serviceaccounts:a",
                AUTHENTICATED,
            ],
        ),
        &[
            ("get /openid/v1/jwks", true),
            ("get /.well-known/openid-configuration", true),
            ("get secrets a/x", false),
        ],
    );
}

#[test]
fn permissions_of_the_user_facing_roles() {
    // The ClusterRole aggregation controller does not run here, so the test aggregates the rules.
    let aggregated = |name: &str, from: &[&str]| {
        let policy = default_policy();
        let rules: Vec<Value> = from
            .iter()
            .flat_map(|part| {
                let part = format!("system:aggregate-to-{part}");
                let role = policy
                    .iter()
                    .find(|(_, o)| o["metadata"]["name"] == part.as_str());
                role.expect("it exists").1["rules"]
                    .as_array()
                    .cloned()
                    .expect("rules")
            })
            .collect();
        (
            "clusterroles",
            json!({"metadata": {"name": name}, "rules": rules}),
        )
    };
    let bound = |name: &str| {
        let o = json!({"metadata": {"name": name, "namespace": "a"}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "Group", "name": name}]});
        ("rolebindings", o)
    };
    let c = authorizer(&[
        aggregated("view", &["view"]),
        aggregated("edit", &["view", "edit"]),
        aggregated("admin", &["view", "edit", "admin"]),
        bound("view"),
        bound("edit"),
        bound("admin"),
    ]);
    for (line, roles) in [
        ("get pods a/x", "view edit admin"),
        ("get pods/log a/x", "view edit admin"),
        ("get namespaces a/a", "view edit admin"),
        ("list pods b/", ""),
        ("list pods /", ""),
        ("get secrets a/x", "edit admin"),
        ("update deployments.apps/scale a/x", "edit admin"),
        ("create pods/exec a/x", "edit admin"),
        ("create serviceaccounts/token a/x", "edit admin"),
        ("impersonate serviceaccounts a/x", "edit admin"),
        ("create rolebindings.rbac.authorization.k8s.io a/", "admin"),
        (
            "create localsubjectaccessreviews.authorization.k8s.io a/",
            "admin",
        ),
        ("update resourcequotas a/x", ""),
        ("delete namespaces a/a", ""),
        ("get nodes /x", ""),
    ] {
        for role in ["view", "edit", "admin"] {
            let allowed = roles.split(' ').any(|r| r == role);
            assert_decisions(&c, &user("u", &[role]), &[(line, allowed)]);
        }
    }
}

#[test]
fn rules_for_paths_do_not_apply_to_kontikis_own_endpoints() {
    let all = json!({"metadata": {"name": "everything"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "boss"}]});
    let paths = json!({"metadata": {"name": "paths"}, "rules": [{"nonResourceURLs": ["*"], "verbs": ["*"]}]});
    let binding = json!({"metadata": {"name": "paths"}, "roleRef": {"kind": "ClusterRole", "name": "paths"},
        "subjects": [{"kind": "User", "name": "scraper"}]});
    let c = authorizer(&[
        ("clusterrolebindings", all),
        ("clusterroles", paths),
        ("clusterrolebindings", binding),
    ]);
    let (worker, server) = (
        user("w", &[BOOTSTRAPPERS, AUTHENTICATED]),
        user("s", &[BOOTSTRAPPERS, MASTER_JOIN_GROUP, AUTHENTICATED]),
    );
    let (cluster_admin, admin) = (user("boss", &[]), user("admin", &[MASTERS]));
    let scraper = user("scraper", &[]);
    assert_decisions(&c, &scraper, &[("get /metrics", true)]);
    for (user, join, may_use_other_endpoints) in [
        (&worker, false, false),
        (&server, true, false),
        (&scraper, false, false),
        (&cluster_admin, false, true),
        (&admin, false, true),
    ] {
        let table = [
            ("post /kontiki/v1/servers", join),
            ("get /kontiki/v1/servers", may_use_other_endpoints),
            ("get /kontiki/v1/snapshot", may_use_other_endpoints),
            ("delete /kontiki/v1/members/a", may_use_other_endpoints),
            ("get /kontiki/v1/images/name", may_use_other_endpoints),
        ];
        assert_decisions(&c, user, &table);
    }
    let node = user("system:node:n1", &["system:nodes", AUTHENTICATED]);
    let table = [
        ("get /kontiki/v1/images/name", true),
        ("get /kontiki/v1/worker-profiles/current", true),
        ("post /kontiki/v1/ca/rotate", false),
        ("get /kontiki/v1/images", false),
        ("post /kontiki/v1/images", false),
        ("put /kontiki/v1/images/blobs/a", false),
        ("delete /kontiki/v1/images/name", false),
        ("get /kontiki/v1/snapshot", false),
    ];
    assert_decisions(&c, &node, &table);
    let join = attributes("post /kontiki/v1/servers");
    assert!(
        forbidden(&worker, &join, "")
            .to_string()
            .contains("--role server")
    );
}

#[test]
fn denials_have_upstreams_messages() {
    let dangling = json!({"metadata": {"name": "b", "namespace": "a"}, "roleRef": {"kind": "Role", "name": "gone"},
        "subjects": [{"kind": "User", "name": "jane"}]});
    let c = authorizer(&[("rolebindings", dangling)]);
    let message = |user: &UserInfo, line: &str| {
        let a = attributes(line);
        match c.authorize_from_cache(user, &a, &FakeObjectReader(Vec::new())) {
            Decision::Denied(reason) => forbidden(user, &a, &reason).to_string(),
            Decision::Allowed(_) => panic!("{line} is allowed"),
        }
    };
    let (jane, node) = (user("jane", &[]), user("system:node:n", &["system:nodes"]));
    assert_eq!(
        message(&jane, "list deployments.apps /"),
        "deployments.apps is forbidden: User \"jane\" cannot list resource \"deployments\" in API group \"apps\" at the cluster scope"
    );
    assert_eq!(
        message(&jane, "get pods/log a/x"),
        "pods \"x\" is forbidden: User \"jane\" cannot get resource \"pods/log\" in API group \"\" in the namespace \"a\": \
         RBAC: role.rbac.authorization.k8s.io \"gone\" not found"
    );
    assert_eq!(
        message(&node, "get secrets a/x"),
        "secrets \"x\" is forbidden: User \"system:node:n\" cannot get resource \"secrets\" in API group \"\" in the namespace \"a\": \
         no relationship found between node 'n' and this object"
    );
    assert_eq!(
        message(&jane, "get /metrics"),
        "forbidden: User \"jane\" cannot get path \"/metrics\""
    );
}

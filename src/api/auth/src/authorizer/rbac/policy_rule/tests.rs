//! Unit tests of RBAC policy rules. No I/O.

use kontiki_json::json;

use super::*;

fn rule(groups: &[&str], resources: &[&str], verbs: &[&str]) -> PolicyRule {
    PolicyRule::parse(&json!({"apiGroups": groups, "resources": resources, "verbs": verbs}))
}

fn attributes<'a>(
    verb: &'a str,
    group: &'a str,
    resource: &'a str,
    name: &'a str,
) -> Attributes<'a> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    Attributes {
        verb,
        group,
        resource,
        subresource,
        name,
        ..Attributes::default()
    }
}

#[test]
fn a_review_without_a_resource_is_not_one_of_a_url() {
    let review = attributes("use", "x.io", "", "");
    assert!(rule(&["x.io"], &["*"], &["use"]).allows(&review));
    assert!(!rule(&["x.io"], &["a"], &["use"]).allows(&review));
    let all_urls = PolicyRule::parse(&json!({"nonResourceURLs": ["*"], "verbs": ["*"]}));
    assert!(!all_urls.allows(&review));
}

#[test]
fn resources_subresources_and_wildcards() {
    for (r, a, allowed) in [
        (
            rule(&[""], &["pods"], &["get"]),
            attributes("get", "", "pods", "a"),
            true,
        ),
        (
            rule(&[""], &["pods"], &["get"]),
            attributes("list", "", "pods", ""),
            false,
        ),
        (
            rule(&[""], &["pods"], &["get"]),
            attributes("get", "apps", "pods", "a"),
            false,
        ),
        (
            rule(&[""], &["pods"], &["get"]),
            attributes("get", "", "pods/log", "a"),
            false,
        ),
        (
            rule(&[""], &["pods/log"], &["get"]),
            attributes("get", "", "pods/log", "a"),
            true,
        ),
        (
            rule(&[""], &["pods/log"], &["get"]),
            attributes("get", "", "pods", "a"),
            false,
        ),
        // Upstream supports `*/scale`, but not `pods/*`.
        (
            rule(&["*"], &["*/scale"], &["*"]),
            attributes("update", "apps", "deployments/scale", "a"),
            true,
        ),
        (
            rule(&["*"], &["*/scale"], &["*"]),
            attributes("update", "apps", "deployments", "a"),
            false,
        ),
        (
            rule(&["*"], &["*/scale"], &["*"]),
            attributes("update", "apps", "deployments/status", "a"),
            false,
        ),
        (
            rule(&[""], &["pods/*"], &["get"]),
            attributes("get", "", "pods/log", "a"),
            false,
        ),
        (
            rule(&["*"], &["*"], &["*"]),
            attributes("use", "x.y", "things/parts", "a"),
            true,
        ),
    ] {
        assert_eq!(r.allows(&a), allowed, "{r} {a:?}");
    }
    let mut one = rule(&[""], &["secrets"], &["get", "list"]);
    one.resource_names = vec!["a".into()];
    assert!(one.allows(&attributes("get", "", "secrets", "a")));
    assert!(!one.allows(&attributes("get", "", "secrets", "b")));
    assert!(!one.allows(&attributes("list", "", "secrets", "")));
}

#[test]
fn non_resource_urls_match_paths() {
    let path = |path| Attributes {
        verb: "get",
        path,
        ..Attributes::default()
    };
    let r =
        PolicyRule::parse(&json!({"nonResourceURLs": ["/healthz", "/apis/*"], "verbs": ["get"]}));
    for (p, allowed) in [
        ("/healthz", true),
        ("/healthz/etcd", false),
        ("/apis/", true),
        ("/apis/apps/v1", true),
        ("/apis", false),
        ("/metrics", false),
    ] {
        assert_eq!(r.allows(&path(p)), allowed, "{p}");
    }
    let all = PolicyRule::parse(&json!({"nonResourceURLs": ["*"], "verbs": ["*"]}));
    assert!(all.allows(&path("/anything")));
    assert!(
        !all.allows(&attributes("get", "", "pods", "a")),
        "pods are a resource"
    );
    assert!(!rule(&["*"], &["*"], &["*"]).allows(&path("/metrics")));
}

#[test]
fn uncovered_rules_are_described_as_upstream_does() {
    let own = [rule(&[""], &["pods", "*/log"], &["get", "list"])];
    assert_eq!(
        uncovered_rules(&own, &[rule(&[""], &["pods", "pods/log"], &["get"])]),
        []
    );
    let requested = [
        rule(&[""], &["pods"], &["get", "create", "delete"]),
        rule(&["apps"], &["deployments"], &["*"]),
        PolicyRule::parse(&json!({"nonResourceURLs": ["/metrics"], "verbs": ["get"]})),
    ];
    assert_eq!(
        describe_rules(uncovered_rules(&own, &requested)),
        "{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"create\" \"delete\"]}\n\
         {APIGroups:[\"apps\"], Resources:[\"deployments\"], Verbs:[\"*\"]}\n\
         {NonResourceURLs:[\"/metrics\"], Verbs:[\"get\"]}"
    );
    let everything = [rule(&["*"], &["*"], &["*"])];
    assert_eq!(uncovered_rules(&everything, &requested[..2]), []);
}

#[test]
fn rules_with_resource_names_do_not_cover_all_objects() {
    let named = |names: &[&str]| {
        let v = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"], "resourceNames": names});
        PolicyRule::parse(&v)
    };
    let all = rule(&[""], &["secrets"], &["get"]);
    assert_eq!(uncovered_rules(&[named(&["a", "b"])], &[named(&["b"])]), []);
    assert_eq!(
        uncovered_rules(std::slice::from_ref(&all), &[named(&["b"])]),
        []
    );
    assert_eq!(
        uncovered_rules(&[named(&["a"])], &[named(&["a", "b"])]).len(),
        1
    );
    assert_eq!(uncovered_rules(&[named(&["a"])], &[all]).len(), 1);
}

#[test]
fn the_resource_of_a_review_may_include_the_subresource() {
    let review = Attributes {
        verb: "get",
        resource: "pods/status",
        ..Attributes::default()
    };
    let allowed =
        ["pods/status", "pods", "*/status"].map(|r| rule(&[""], &[r], &["get"]).allows(&review));
    assert_eq!(allowed, [true, false, false]);
}

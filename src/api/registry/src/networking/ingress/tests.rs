//! Unit tests of the API server's validation and table row of Ingresses.

use super::*;
use crate::testing::cases::assert_create_errors;
use crate::testing::defaulted;
use crate::testing::{empty_cluster_context, error_paths};

fn error_fields(rule: Value) -> Vec<String> {
    error_paths(&Ingress.validate(
        &empty_cluster_context(),
        &json!({"spec": {"rules": [rule]}}),
    ))
}

#[test]
fn rules_are_validated() {
    let path = |p: Value| {
        let mut full = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "s", "port": {"number": 80}}}});
        full.as_object_mut()
            .expect("an object")
            .extend(p.as_object().expect("an object").clone());
        error_fields(json!({"http": {"paths": [full]}}))
    };
    let at = |s: &str| vec![format!("spec.rules[0].http.paths[0].{s}")];
    assert!(path(json!({})).is_empty());
    assert_eq!(path(json!({"pathType": null})), at("pathType"));
    assert_eq!(path(json!({"path": "x"})), at("path"));
    assert_eq!(
        path(json!({"backend": {"service": {"name": "s"}}})),
        at("backend")
    );
    assert_eq!(path(json!({"backend": {}})), at("backend"));
    assert_eq!(error_fields(json!({"host": "A_b"})), ["spec.rules[0].host"]);
    assert!(error_fields(json!({"host": "*.example.com"})).is_empty());
    assert_eq!(
        error_paths(&Ingress.validate(&empty_cluster_context(), &json!({"spec": {}}))),
        ["spec"]
    );
}

#[test]
fn the_row_shows_hosts_and_ports() {
    let rules: Vec<Value> = (1..=5).map(|i| json!({"host": format!("h{i}")})).collect();
    let row = Ingress.row(
        "Ingress",
        &json!({"spec": {"rules": rules, "tls": [{}]}}),
        Timestamp::UNIX_EPOCH,
    );
    assert_eq!(
        (&row[2], &row[4]),
        (&json!("h1,h2,h3 + 2 more..."), &json!("80, 443"))
    );
}

#[test]
fn the_class_annotation_has_to_match_the_field_only_on_creation() {
    let ingress = |class: &str| json!({"metadata": {"annotations": {INGRESS_CLASS_ANNOTATION: "a"}}, "spec": {"ingressClassName": class, "rules": [{}]}});
    assert_eq!(
        Ingress.validate(&empty_cluster_context(), &ingress("a")),
        []
    );
    assert_eq!(
        error_paths(&Ingress.validate(&empty_cluster_context(), &ingress("b"))),
        ["annotations.kubernetes.io/ingress.class"]
    );
    assert_eq!(
        Ingress.validate_update(&empty_cluster_context(), &ingress("b"), &ingress("a")),
        []
    );
}

#[test]
fn rules_follow_upstream() {
    let kind = &Ingress;
    let base = defaulted(
        kind,
        json!({"spec": {"rules": [{"http": {"paths": [{"path": "/",
            "pathType": "Exact", "backend": {"resource": {"kind": "K", "name": "n"}}}]}}]}}),
    );
    let cases = r#"
            {"tls": [{"hosts": ["1.2.3.4", "*.a"], "secretName": "A"}]} =>
                ~.tls[0].secretName Invalid;
            {"ingressClassName": ""} => ~.ingressClassName Invalid;
        "#;
    assert_create_errors(kind, &base, "/spec", cases);
    let cases = r#"
            {"path": "/a/.."} => ~.path Invalid;
            {"backend": {"resource": null}} => ~.backend Invalid;
            {"backend": {"resource": {"name": "a/b"}}} => ~.backend.resource.name Invalid;
        "#;
    assert_create_errors(kind, &base, "/spec/rules/0/http/paths/0", cases);
}

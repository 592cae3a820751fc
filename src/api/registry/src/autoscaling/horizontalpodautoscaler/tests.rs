//! Unit tests of the API server's defaults and validation of HorizontalPodAutoscalers.

use super::*;
use crate::testing::cases::{assert_create_errors, assert_status_errors};
use crate::testing::{defaulted, empty_cluster_context, error_paths};

const HPA: HorizontalPodAutoscaler = HorizontalPodAutoscaler;

#[test]
fn metrics_and_behavior_have_defaults() {
    let o = defaulted(
        &HPA,
        json!({"spec": {"maxReplicas": 3, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 4000}},
                "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"}}}),
    );
    assert_eq!(o["spec"]["minReplicas"], 1);
    assert_eq!(o["spec"]["behavior"]["scaleUp"]["policies"][0]["value"], 4);
    // The column `Targets` of `kubectl get` shows the default metric.
    assert_eq!(targets_cell(&o), "cpu: <unknown>/80%");
    assert_eq!(
        error_paths(&HPA.validate(&empty_cluster_context(), &o)),
        ["spec.behavior.scaleDown.stabilizationWindowSeconds"]
    );
}

#[test]
fn metrics_need_a_target() {
    let error_fields = |metric: Value| {
        error_paths(&HPA.validate(
            &empty_cluster_context(),
            &json!({"spec": {"maxReplicas": 1, "metrics": [metric],
                "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"}}}),
        ))
    };
    assert_eq!(error_fields(json!({"type": "x"})), ["spec.metrics[0].type"]);
    assert_eq!(
        error_fields(json!({"type": "Resource", "resource": {"name": "cpu"}})),
        [
            "spec.metrics[0].resource.target.type",
            "spec.metrics[0].resource.target.type",
            "spec.metrics[0].resource.target.averageUtilization"
        ]
    );
}

#[test]
fn names_are_path_segments_and_targets_are_positive() {
    let autoscaler = json!({"spec": {"maxReplicas": 1,
    "scaleTargetRef": {"kind": "Deployment", "name": "..", "apiVersion": "apps/v1"},
    "metrics": [
        {"type": "Pods", "pods": {"metric": {"name": "a/b"}, "target": {"type": "AverageValue", "averageValue": "0"}}},
        {"type": "Resource", "resource": {"target": {"type": "Utilization", "averageUtilization": 0}}},
    ]}});
    assert_eq!(
        error_paths(&HPA.validate(&empty_cluster_context(), &autoscaler)),
        [
            "spec.scaleTargetRef.name",
            "spec.metrics[0].pods.metric.name",
            "spec.metrics[0].pods.target.averageValue",
            "spec.metrics[1].resource.name",
            "spec.metrics[1].resource.target.averageUtilization"
        ]
    );
}

#[test]
fn rules_follow_upstream() {
    let kind = &HorizontalPodAutoscaler;
    let base = defaulted(
        kind,
        json!({"status": {}, "spec": {"maxReplicas": 2,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "K", "name": "n"}}}),
    );
    let cases = r#"
            {"maxReplicas": 0} => ~.maxReplicas Required, ~.maxReplicas Invalid;
            {"scaleTargetRef": {"apiVersion": "a/b/c"}} => ~.scaleTargetRef.apiVersion Invalid;
            {"behavior": {"scaleUp": {"tolerance": "-1"}}} =>
                ~.behavior.scaleUp.tolerance Invalid;
        "#;
    assert_create_errors(kind, &base, "/spec", cases);
    let cases = r#"
            {"containerResource": {}} => ~.containerResource Forbidden;
            {"resource": {"target": {"averageValue": "1"}}} =>
                ~.resource.target.averageValue Forbidden;
            {"type": "External", "resource": null, "external": {"metric": {"name": "m"}, "target":
                {"type": "Value", "value": "1", "averageValue": "1"}}} =>
                ~.external.target.value Forbidden;
            {"type": "ContainerResource", "resource": null, "containerResource": {"name": "pods",
                "container": "A", "target": {"type": "Value", "averageValue": "1"}}} =>
                ~.containerResource.name Invalid, ~.containerResource.container Invalid;
        "#;
    assert_create_errors(kind, &base, "/spec/metrics/0", cases);
    let cases = r#"
            {"currentReplicas": -1, "desiredReplicas": -1} => ~.currentReplicas Invalid,
                ~.desiredReplicas Invalid;
        "#;
    assert_status_errors(kind, &base, cases);
}

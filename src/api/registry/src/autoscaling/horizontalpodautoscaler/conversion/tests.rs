//! Unit tests of the conversion of HorizontalPodAutoscalers between `autoscaling/v2` and `v1`,
//! which keeps the fields of `v2` in annotations.

use super::*;

/// An autoscaler of version 2 with every type of metric.
fn autoscaler() -> Value {
    let metric = json!({"name": "requests", "selector": {"matchLabels": {"a": "b"}}});
    let object = json!({"apiVersion": "v1", "kind": "Service", "name": "s"});
    let mut metrics = json!([
        {"type": "Object", "object": {"describedObject": object, "metric": metric, "target": {"type": "Value", "value": "1k"}}},
        {"type": "Object", "object": {"describedObject": object, "metric": metric, "target": {"type": "AverageValue", "averageValue": "2"}}},
        {"type": "Pods", "pods": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "3"}}},
        {"type": "External", "external": {"metric": metric, "target": {"type": "Value", "value": "4"}}},
        {"type": "External", "external": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "5"}}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": {"type": "Utilization", "averageUtilization": 6}}},
        {"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "7Mi"}}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}},
    ]);
    let rules = json!({"selectPolicy": "Min", "stabilizationWindowSeconds": 0, "tolerance": "50m",
        "policies": [{"type": "Pods", "value": 1, "periodSeconds": 15}]});
    let spec = json!({"maxReplicas": 3, "metrics": metrics, "behavior": {"scaleUp": rules}});
    for metric in metrics.as_array_mut().expect("a list") {
        let key = sources(metric).next().expect("a source").0;
        let source = map_mut(metric, &[key]);
        let mut current = source.remove("target").expect("a target");
        map_mut(&mut current, &[]).remove("type");
        source.insert("current".into(), current);
    }
    let condition = json!({"type": "AbleToScale", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    json!({"metadata": {"name": "a"}, "spec": spec, "status": {"currentMetrics": metrics, "conditions": [condition]}})
}

#[test]
fn a_round_trip_through_version_1_loses_nothing() {
    let mut object = autoscaler();
    to_v1(&mut object);
    assert_eq!(
        object["spec"],
        json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 80})
    );
    assert_eq!(
        object["status"],
        json!({"currentReplicas": 0, "currentCPUUtilizationPercentage": 80})
    );
    to_v2(&mut object);
    assert_eq!(object, autoscaler());
}

#[test]
fn annotations_of_go_clients_are_understood() {
    let mut object = json!({"spec": {}, "status": {"currentCPUUtilizationPercentage": 5}, "metadata": {"annotations": {
        "own": "x",
        METRICS: r#"[{"type":"Object","object":{"target":{"kind":"K","name":"n"},"metricName":"m","targetValue":"0","averageValue":"0.5"}}]"#,
        BEHAVIOR: r#"{"ScaleUp":null,"ScaleDown":{"StabilizationWindowSeconds":60,"SelectPolicy":null,"Policies":null,"Tolerance":null}}"#,
    }}});
    to_v2(&mut object);
    let source = json!({"describedObject": {"kind": "K", "name": "n"}, "metric": {"name": "m"},
        "target": {"type": "AverageValue", "averageValue": "500m"}});
    assert_eq!(
        object["spec"],
        json!({"metrics": [{"type": "Object", "object": source}], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 60}}})
    );
    let cpu = json!({"name": "cpu", "current": {"averageUtilization": 5}});
    assert_eq!(
        object["status"],
        json!({"currentMetrics": [{"type": "Resource", "resource": cpu}]})
    );
    assert_eq!(object["metadata"], json!({"annotations": {"own": "x"}}));
}

#[test]
fn malformed_annotations_are_dropped() {
    for malformed in ["", "{", "7", "[]", r#"[{"type":7}]"#, r#"{"ScaleUp":[]}"#] {
        let annotations: Value = V1_ANNOTATIONS
            .map(|key| (key, malformed))
            .into_iter()
            .collect();
        let mut object =
            json!({"metadata": {"annotations": annotations}, "spec": {}, "status": {}});
        to_v2(&mut object);
        let default = cpu_metric(
            "target",
            &json!({"type": "Utilization", "averageUtilization": 80}),
        );
        assert_eq!(
            object,
            json!({"metadata": {}, "spec": {"metrics": [default]}, "status": {"currentMetrics": null}}),
            "{malformed}"
        );
    }
}

//! Tests of the validation of Services.

use kontiki_json::json;

use super::*;
use crate::testing::error_paths;

fn error_fields(change: Value) -> Vec<String> {
    let mut o = json!({"spec": {"type": "NodePort", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "externalTrafficPolicy": "Local", "ports": [{"name": "a", "port": 80, "protocol": "TCP"}]}});
    o["spec"]
        .as_object_mut()
        .expect("an object")
        .extend(change.as_object().expect("an object").clone());
    error_paths(&validate(&o))
}

#[test]
fn invalid_fields_are_reported() {
    assert!(error_fields(json!({})).is_empty());
    assert_eq!(error_fields(json!({"ports": []})), ["spec.ports"]);
    assert_eq!(
        error_fields(json!({"type": "Nope", "internalTrafficPolicy": null})),
        ["spec.type", "spec.externalTrafficPolicy"]
    );
    assert_eq!(
        error_fields(json!({"clusterIP": "None", "clusterIPs": ["None"]})),
        ["spec.clusterIPs[0]"]
    );
    assert_eq!(
        error_fields(json!({"clusterIP": "x", "clusterIPs": ["x"]})),
        ["spec.clusterIPs[0]"]
    );
    assert_eq!(
        error_fields(json!({"sessionAffinity": "x"})),
        ["spec.sessionAffinity"]
    );
    let two = |b: Value| json!({"ports": [{"name": "a", "port": 80, "protocol": "TCP"}, b]});
    assert_eq!(
        error_fields(two(json!({"port": 81, "protocol": "TCP"}))),
        ["spec.ports[1].name"]
    );
    assert_eq!(
        error_fields(two(json!({"name": "b", "port": 80, "protocol": "TCP"}))),
        ["spec.ports[1]"]
    );
    assert!(error_fields(two(json!({"name": "b", "port": 80, "protocol": "UDP"}))).is_empty());
    assert_eq!(
        error_fields(json!({"ports": [{"port": 70000, "targetPort": 70000, "protocol": "x"}]})),
        [
            "spec.ports[0].port",
            "spec.ports[0].protocol",
            "spec.ports[0].targetPort"
        ]
    );
}

#[test]
fn fields_without_an_effect_are_refused() {
    let service = json!({"spec": {"type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
        "trafficDistribution": "x", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}]}});
    assert_eq!(
        error_paths(&validate(&service)),
        ["spec.ports[0].nodePort", "spec.trafficDistribution"]
    );
}

#[test]
fn the_port_for_health_checks_is_immutable() {
    let balancer = |port: i64| json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": port}});
    assert_eq!(validate_update(&balancer(30001), &balancer(30001)), []);
    assert_eq!(
        error_paths(&validate_update(&balancer(30002), &balancer(30001))),
        ["spec.healthCheckNodePort"]
    );
}

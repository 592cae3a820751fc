//! Unit tests of the `MutatingAdmissionPolicy` plugin: mutations, parameters, failure policies and
//! reinvocation. No I/O.

use kontiki_api::catalogue::known;
use kontiki_api::{ObjectReader, UserInfo};
use kontiki_json::json;

use super::*;
use crate::admission::testing;
use crate::engine::options::WriteOptions;

fn policy(spec: &Value) -> Value {
    let mut policy = json!({"metadata": {"name": "p"}, "spec": {
        "failurePolicy": "Fail",
        "reinvocationPolicy": "Never",
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]},
    }});
    for (key, value) in spec.as_object().expect("an object") {
        policy["spec"][key] = value.clone();
    }
    policy
}

fn apply_configuration(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn json_patch(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

/// Applies the policy to a pod with one container, and returns the mutated pod.
fn admit(spec: &Value, objects: &dyn ObjectReader) -> Result<Value, ApiError> {
    let reference = json!({"name": "labels", "parameterNotFoundAction": "Deny"});
    let binding =
        json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "paramRef": reference}});
    let plugin = MutatingAdmissionPolicy {
        policies: AdmissionPolicies::mutating(vec![policy(spec)], &[binding]),
    };
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x", "labels": {"a": "1"}},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    testing::admit(&plugin, objects, known::pods(), pod)
}

fn admit_with_mutations(mutations: &Value) -> Result<Value, ApiError> {
    let objects = testing::fake_reader(Vec::new());
    admit(&json!({"mutations": mutations}), &objects)
}

#[test]
fn mutations_are_applied_in_order() {
    let pod = admit_with_mutations(&json!([
        apply_configuration(
            "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'proxy', image: 'p'}]}}"
        ),
        json_patch(
            "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('e.com/n'), value: string(object.spec.containers.size())}]"
        ),
        json_patch(
            "[JSONPatch{op: 'test', path: '/metadata/name', value: 'y'}, JSONPatch{op: 'remove', path: '/spec'}]"
        ),
    ]));
    let pod = pod.expect("admitted");
    assert_eq!(pod["metadata"]["labels"], json!({"a": "1", "e.com/n": "2"}));
    assert_eq!(
        pod["spec"]["containers"],
        json!([{"name": "c", "image": "i"}, {"name": "proxy", "image": "p"}])
    );
}

#[test]
fn mutations_use_parameters_and_respect_match_conditions() {
    let labels = json!({"metadata": {"name": "labels"}, "data": {"team": "blue"}});
    let objects = testing::fake_reader(vec![("", "configmaps", "ns", labels)]);
    let mut spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConditions": [{"name": "c", "expression": "object.metadata.name == 'x'"}],
        "variables": [{"name": "team", "expression": "params.data.team"}],
        "mutations": [apply_configuration("Object{metadata: Object.metadata{labels: {'team': variables.team}}}")],
    });
    let pod = admit(&spec, &objects).expect("admitted");
    assert_eq!(pod["metadata"]["labels"], json!({"a": "1", "team": "blue"}));
    spec["matchConditions"][0]["expression"] = "object.metadata.name == 'y'".into();
    let pod = admit(&spec, &objects).expect("admitted");
    assert_eq!(pod["metadata"]["labels"], json!({"a": "1"}));
    let missing = admit(&spec, &testing::fake_reader(Vec::new())).expect_err("refused");
    assert_eq!((missing.0.code, missing.0.reason), (403, Reason::Forbidden));
    assert_eq!(
        missing.0.message,
        "policy 'p' with binding 'b' denied request: failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
    );
}

#[test]
fn failures_refuse_the_request_or_are_ignored() {
    let atomic = apply_configuration(
        "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'c', args: ['x']}]}}",
    );
    let error = admit_with_mutations(&json!([atomic])).expect_err("refused");
    assert_eq!((error.0.code, error.0.reason), (403, Reason::Invalid));
    let message = "policy 'p' with binding 'b' denied request: error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.containers[0].args";
    assert_eq!(error.0.message, message);
    assert_eq!(error.0.causes[0].message, message);

    let wrong = json_patch("[JSONPatch{op: 'remove', path: '/spec/nope'}]");
    let label = apply_configuration("Object{metadata: Object.metadata{labels: {'b': '2'}}}");
    let objects = testing::fake_reader(Vec::new());
    let spec = json!({"failurePolicy": "Ignore", "mutations": [wrong, label]});
    let pod = admit(&spec, &objects).expect("admitted");
    assert_eq!(pod["metadata"]["labels"], json!({"a": "1", "b": "2"}));
}

#[test]
fn policies_are_reinvoked_only_with_if_needed() {
    let count = apply_configuration(
        "Object{spec: Object.spec{priority: (has(object.spec.priority) ? object.spec.priority : 0) + 1}}",
    );
    for (reinvocation, priority) in [("Never", 1), ("IfNeeded", 2)] {
        let policy = policy(&json!({"mutations": [count], "reinvocationPolicy": reinvocation}));
        let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}});
        let plugin = MutatingAdmissionPolicy {
            policies: AdmissionPolicies::mutating(vec![policy], &[binding]),
        };
        let objects = testing::fake_reader(Vec::new());
        let mut cx = testing::context(&objects);
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let pod = json!({"metadata": {"name": "x"}, "spec": {}});
        let mut request = testing::create_request(known::pods(), pod, &options, &user);
        for _ in 0..2 {
            let admitted = plugin.admit(&mut request, &mut cx);
            let admitted = futures::FutureExt::now_or_never(admitted);
            admitted.expect("it does not wait").expect("admitted");
            cx.reinvocation.start_second_round();
        }
        let object = request.object.expect("an object");
        assert_eq!(object["spec"]["priority"], priority, "{reinvocation}");
    }
}

//! Unit tests of the `ValidatingAdmissionPolicy` plugin: actions, match criteria and parameters. No
//! I/O.
//!
//! `fake_reader` takes the objects of the cluster, each as group, plural, namespace and content.

use kontiki_api::catalogue::known;
use kontiki_api::{ObjectReader, UserInfo};
use kontiki_json::{Value, json};

use super::*;
use crate::admission::testing;
use crate::engine::options::WriteOptions;

fn policy(spec: &Value) -> Value {
    let mut policy = json!({"metadata": {"name": "p"}, "spec": {
        "failurePolicy": "Fail",
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}]},
        "validations": [{"expression": "!has(object.data) || !('deny' in object.data)", "message": "no"}],
    }});
    for (key, value) in spec.as_object().expect("an object") {
        policy["spec"][key] = value.clone();
    }
    policy
}

fn binding(spec: &Value) -> Value {
    let mut binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    for (key, value) in spec.as_object().expect("an object") {
        binding["spec"][key] = value.clone();
    }
    binding
}

/// Validates the creation of a ConfigMap with this data, and returns the result and the warnings.
fn create(
    policy: Value,
    binding: Value,
    data: &Value,
    objects: &dyn ObjectReader,
) -> (Result<(), ApiError>, Vec<String>) {
    let plugin = ValidatingAdmissionPolicy {
        policies: AdmissionPolicies::validating(vec![policy], &[binding]),
    };
    let (options, user) = (WriteOptions::default(), UserInfo::default());
    let object = json!({"metadata": {"name": "x"}, "data": data});
    let request = testing::create_request(known::configmaps(), object, &options, &user);
    assert!(plugin.handles(&request));
    let mut cx = testing::context(objects);
    let validated = plugin.validate(&request, &mut cx);
    let validated = futures::FutureExt::now_or_never(validated).expect("the plugin does not wait");
    (validated, cx.effects.warnings)
}

#[test]
fn a_bound_policy_refuses_or_warns() {
    let objects = testing::fake_reader(Vec::new());
    let create = |policy, binding, data: &Value| create(policy, binding, data, &objects);
    let plain = || (policy(&json!({})), binding(&json!({})));
    let (p, b) = plain();
    assert!(create(p, b, &json!({"a": "1"})).0.is_ok());
    let (p, b) = plain();
    let error = create(p, b, &json!({"deny": "1"})).0.expect_err("refused");
    let message = "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: no";
    assert_eq!(
        error.to_string(),
        format!("configmaps \"x\" is forbidden: {message}")
    );
    assert_eq!((error.0.code, error.0.reason), (422, Reason::Invalid));
    assert_eq!(error.0.causes[0].message, message);

    let reason =
        json!({"validations": [{"expression": "false", "message": "no", "reason": "Forbidden"}]});
    let error = create(policy(&reason), binding(&json!({})), &json!({}))
        .0
        .expect_err("refused");
    assert_eq!((error.0.code, error.0.reason), (403, Reason::Forbidden));

    let warn = binding(&json!({"validationActions": ["Warn"]}));
    let (result, warnings) = create(policy(&json!({})), warn, &json!({"deny": "1"}));
    assert!(result.is_ok());
    assert_eq!(
        warnings,
        ["Validation failed for ValidatingAdmissionPolicy 'p' with binding 'b': no"]
    );
}

#[test]
fn criteria_of_policy_and_binding_both_have_to_match() {
    let namespace = json!({"metadata": {"name": "ns", "labels": {"stage": "test"}}});
    let objects = testing::fake_reader(vec![("", "namespaces", "", namespace)]);
    let is_refused = |p: &Value, b: &Value| {
        let created = create(policy(p), binding(b), &json!({"deny": "1"}), &objects);
        created.0.is_err()
    };
    let none = json!({});
    let in_stage = |stage: &str| json!({"matchResources": {"namespaceSelector": {"matchLabels": {"stage": stage}}}});
    assert!(is_refused(&none, &in_stage("test")));
    assert!(!is_refused(&none, &in_stage("production")));

    let rule = |resource: &str, names: &[&str]| json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": [resource], "resourceNames": names}]);
    let is_for = |rules: Value| json!({"matchConstraints": {"resourceRules": rules}});
    assert!(!is_refused(&is_for(rule("pods", &[])), &none));
    assert!(is_refused(&is_for(rule("*", &["x"])), &none));
    assert!(!is_refused(&is_for(rule("*", &["y"])), &none));
    let excluded = json!({"matchConstraints": {
        "resourceRules": rule("*", &[]), "excludeResourceRules": rule("configmaps", &[])}});
    assert!(!is_refused(&excluded, &none));
}

#[test]
fn parameters_come_from_the_binding() {
    let params = json!({"metadata": {"name": "limits"}, "data": {"max": "1"}});
    let objects = testing::fake_reader(vec![("", "configmaps", "ns", params)]);
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{"expression": "object.data.size() <= int(params.data.max)", "message": "too many"}],
    });
    let refusal = |reference: Value| {
        let binding = binding(&json!({"paramRef": reference}));
        let created = create(
            policy(&spec),
            binding,
            &json!({"a": "1", "b": "2"}),
            &objects,
        );
        created.0.err().map(|e| e.to_string())
    };
    let found = refusal(json!({"name": "limits", "parameterNotFoundAction": "Deny"}));
    assert!(found.is_some_and(|e| e.ends_with("denied request: too many")));
    let missing = refusal(json!({"name": "none", "parameterNotFoundAction": "Deny"}));
    assert!(missing.is_some_and(|e| e.contains("no params found")));
    assert_eq!(
        refusal(json!({"name": "none", "parameterNotFoundAction": "Allow"})),
        None
    );
    assert!(refusal(json!({"selector": {}, "parameterNotFoundAction": "Deny"})).is_some());
}

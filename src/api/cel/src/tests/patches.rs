//! Tests of CEL expressions that construct apply configurations and JSON patches.

#![allow(
    clippy::redundant_closure_for_method_calls,
    reason = "a method of a type with a lifetime does not coerce to a higher-ranked function pointer"
)]

use kontiki_json::{Value as Json, json};

use crate::{Declaration, Environment, PatchValueError, Program, Type, Value};

fn compile(source: &str) -> Result<Program, String> {
    let environment = Environment::new().with_variable("object", Declaration::dynamic());
    let compiled = Program::compile(&environment.with_patch_types(), source);
    compiled.map_err(|e| e.to_string())
}

/// Evaluates an expression and converts its value with `read`.
fn evaluate_patch(
    source: &str,
    read: fn(&Value<'_>) -> Result<Json, PatchValueError>,
) -> Result<Json, String> {
    let program = compile(source)?;
    let object = json!({"spec": {"replicas": 3}, "list": ["a", "b"]});
    let resolve = |_: &str| Some(Value::from_dynamic_json(&object));
    // The number is the cost limit.
    let value = program.evaluate(&resolve, 1_000_000).value;
    read(&value.map_err(|e| e.to_string())?).map_err(|e| e.to_string())
}

#[test]
fn configurations_are_objects_of_named_types() {
    let evaluate = |source| evaluate_patch(source, |v| v.to_apply_configuration());
    for (source, expected) in [
        ("Object{}", json!({})),
        (
            "Object{spec: Object.spec{replicas: object.spec.replicas + 1}, metadata: Object.metadata{labels: {'a/b': 'c'}}}",
            json!({"spec": {"replicas": 4}, "metadata": {"labels": {"a/b": "c"}}}),
        ),
        (
            "Object{spec: Object.spec{items: object.list.map(x, Object.spec.items{name: x}),}}",
            json!({"spec": {"items": [{"name": "a"}, {"name": "b"}]}}),
        ),
        (
            "Object{?spec: optional.none(), ?kind: optional.of('x'), list: object.list}",
            json!({"kind": "x", "list": ["a", "b"]}),
        ),
        (
            "Object{?spec: optional.ofNonZeroValue(Object.spec{?replicas: Object{}.?replicas})}",
            json!({}),
        ),
        (
            "has(Object{a: 1}.a) && Object{a: 1} == Object{a: 1} && Object{a: 1} != Object{a: 2} ? Object{a: 1} : Object{}",
            json!({"a": 1}),
        ),
    ] {
        assert_eq!(evaluate(source), Ok(expected), "{source}");
        assert_eq!(
            compile(source).map(|p| p.result_type().clone()),
            Ok(Type::apply_configuration())
        );
    }
    let wrong_type_name = "type mismatch: unexpected type name \"Object.x\", expected \"Object.spec\", which matches field name path from root Object type";
    assert_eq!(
        evaluate("Object{spec: Object.x{}}"),
        Err(wrong_type_name.into())
    );
    assert!(evaluate("Object{spec: quantity('1')}").is_err());
}

#[test]
fn json_patches_are_lists_of_operations() {
    let evaluate = |source| evaluate_patch(source, |v| v.to_json_patch());
    let source = "[JSONPatch{op: 'add', path: '/a/' + jsonpatch.escapeKey('x/y~z'), value: Object.a{b: 1}}, JSONPatch{op: 'remove', path: '/b', from: ''}]";
    assert_eq!(
        evaluate(source),
        Ok(
            json!([{"op": "add", "path": "/a/x~1y~0z", "value": {"b": 1}}, {"op": "remove", "path": "/b"}])
        )
    );
    assert_eq!(
        compile(source).map(|p| p.result_type().clone()),
        Ok(Type::json_patch())
    );
    assert_eq!(Type::json_patch().to_string(), "list(JSONPatch)");
    assert!(evaluate("[JSONPatch{op: 'add', path: '/', value: Object.a{b: Object.c{}}}]").is_err());
}

#[test]
fn invalid_patches_are_refused_with_their_position() {
    for (source, message) in [
        (
            "JSONPatch{op: 1}",
            "ERROR: <input>:1:13: expected type of field 'op' is 'string' but provided type is 'int'\n | JSONPatch{op: 1}\n | ............^",
        ),
        (
            "Invalid{}",
            "ERROR: <input>:1:8: undeclared reference to 'Invalid' (in container '')\n | Invalid{}\n | .......^",
        ),
        (
            "JSONPatch{nope: 1}",
            "ERROR: <input>:1:15: undefined field 'nope'\n | JSONPatch{nope: 1}\n | ..............^",
        ),
    ] {
        assert_eq!(compile(source).map(drop), Err(message.into()), "{source}");
    }
    for source in ["Object{}", "Object", "jsonpatch.escapeKey('a')"] {
        let elsewhere = Program::compile(&Environment::new(), source);
        let problem = elsewhere
            .expect_err("patch types are not enabled")
            .to_string();
        assert!(problem.contains("undeclared reference"), "{problem}");
    }
    for source in [
        "Object{",
        "Object{1: 2}",
        "Object{a}",
        "Object{a: }",
        "Object{?}",
    ] {
        assert!(compile(source).is_err(), "{source}");
    }
}

#[test]
fn infinity_does_not_become_the_null_that_removes_a_field() {
    let evaluate = |source| evaluate_patch(source, |v| v.to_apply_configuration());
    assert_eq!(evaluate("Object{a: 1.0 / 2.0}"), Ok(json!({"a": 0.5})));
    assert!(evaluate("Object{a: 1.0 / 0.0}").is_err());
}

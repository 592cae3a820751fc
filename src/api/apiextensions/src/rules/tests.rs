//! Tests of CEL validation rules: errors for objects that violate them, and CRDs whose rules are
//! refused.

use kontiki_api::field::Path;
use kontiki_json::{Value, json};

use super::Rules;
use crate::structural::node::StructuralNode;

fn rules(schema: &Value) -> Rules {
    let (rules, errors) = Rules::compile(schema, &Path::root());
    assert_eq!(errors, [], "{schema}");
    rules
}

/// The errors of `spec`, whose schema is `schema`.
fn errors(schema: &Value, new: &Value, old: Option<&Value>) -> Vec<String> {
    let schema = json!({"type": "object", "properties": {"spec": schema}});
    let node = StructuralNode::parse(&schema, 0);
    let object = |spec: &Value| json!({"apiVersion": "v1", "kind": "X", "spec": spec});
    let errors = rules(&schema)
        .validate(&node, &object(new), old.map(object).as_ref())
        .errors;
    errors.iter().map(ToString::to_string).collect()
}

fn compile_errors(property: &Value) -> Vec<String> {
    let schema = json!({"type": "object", "properties": {"a": property}});
    let (_, errors) = Rules::compile(&schema, &Path::new("schema"));
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn a_rule_names_its_field_its_reason_and_its_message() {
    let schema = json!({"type": "object",
    "properties": {"a": {"type": "integer"}, "b": {"type": "integer"}, "l": {"type": "array", "maxItems": 5, "items": {"type": "string", "maxLength": 9}}},
    "x-kubernetes-validations": [
        {"rule": "!has(self.a) || self.a <= self.b", "messageExpression": "'a exceeds ' + 'b'", "reason": "FieldValueForbidden", "fieldPath": ".a"},
        {"rule": "!has(self.l) || self.l.all(x, x.startsWith('k'))"},
    ]});
    assert_eq!(errors(&schema, &json!({"a": 1, "b": 2}), None), [""; 0]);
    assert_eq!(
        errors(&schema, &json!({"a": 3, "b": 2, "l": ["k", "z"]}), None),
        [
            "spec.a: Forbidden: a exceeds b",
            "spec: Invalid value: failed rule: !has(self.l) || self.l.all(x, x.startsWith('k'))",
        ]
    );
    assert_eq!(
        errors(&schema, &json!({"a": 3}), None),
        [
            "spec: Invalid value: \"object\": no such key: b evaluating rule: !has(self.a) || self.a <= self.b"
        ]
    );
}

#[test]
fn transition_rules_compare_with_the_old_value() {
    let schema = json!({"type": "object", "properties": {
        "fixed": {"type": "string", "maxLength": 9, "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "it is immutable"}]},
        "grows": {"type": "integer", "x-kubernetes-validations": [{"rule": "self > oldSelf.orValue(0)", "optionalOldSelf": true, "message": "it has to grow"}]},
        "l": {"type": "array", "maxItems": 9, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object",
            "properties": {"k": {"type": "string"}, "v": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.v >= oldSelf.v", "message": "v may not shrink"}]}},
    }});
    let old = json!({"fixed": "a", "grows": 2, "l": [{"k": "a", "v": 1}, {"k": "b", "v": 2}]});
    assert_eq!(errors(&schema, &old, None), [""; 0]);
    let new = json!({"fixed": "b", "grows": 1, "l": [{"k": "b", "v": 1}, {"k": "c", "v": 0}]});
    assert_eq!(
        errors(&schema, &new, Some(&old)),
        [
            "spec.fixed: Invalid value: \"b\": it is immutable",
            "spec.grows: Invalid value: 1: it has to grow",
            "spec.l[0]: Invalid value: v may not shrink",
        ]
    );
    assert_eq!(
        errors(&schema, &json!({"grows": 0}), None),
        ["spec.grows: Invalid value: 0: it has to grow"]
    );
}

#[test]
fn unchanged_invalid_values_are_tolerated() {
    let schema = json!({"type": "object", "properties": {
        "a": {"type": "integer", "x-kubernetes-validations": [{"rule": "self > 5", "message": "too small"}]},
        "b": {"type": "integer"},
    }});
    let old = json!({"a": 1});
    assert_eq!(
        errors(&schema, &json!({"a": 1, "b": 1}), Some(&old)),
        [""; 0]
    );
    assert_eq!(
        errors(&schema, &json!({"a": 2}), Some(&old)),
        ["spec.a: Invalid value: 2: too small"]
    );
}

#[test]
fn rules_stop_when_the_budget_of_the_object_is_spent() {
    let rule = format!("!self.contains('{}')", "b".repeat(1_000));
    let schema = json!({"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 1_000,
        "x-kubernetes-validations": [{"rule": rule}]}});
    assert_eq!(errors(&schema, &json!(["a", "c"]), None), [""; 0]);
    // An object can exceed the schema's size limits, which schema validation reports separately.
    let many = Value::Array(vec![json!("a".repeat(20_000)); 100]);
    let many = errors(&schema, &many, None);
    assert_eq!(many.len(), 1, "{many:?}");
    assert!(many[0].starts_with(
        "spec[49]: Invalid value: \"string\": validation failed due to running out of cost budget"
    ));
}

#[test]
fn wrong_rules_are_refused() {
    let errors_of = |rule: Value| {
        compile_errors(&json!({"type": "integer", "x-kubernetes-validations": [rule]}))
    };
    let at = "schema.properties[a].x-kubernetes-validations[0]";
    let shown = |rule: &str| {
        format!(
            "{{\"Rule\":\"{rule}\",\"Message\":\"\",\"MessageExpression\":\"\",\"Reason\":null,\"FieldPath\":\"\",\"OptionalOldSelf\":null}}"
        )
    };
    assert_eq!(
        errors_of(json!({"rule": "self + 1"})),
        [format!(
            "{at}.rule: Invalid value: {}: cel expression must evaluate to a bool",
            shown("self + 1")
        )]
    );
    let compiled = errors_of(json!({"rule": "self >"}));
    let start = format!(
        "{at}.rule: Invalid value: {}: compilation failed: ERROR: <input>:1:7: Syntax error",
        shown("self \\u003e")
    );
    assert!(
        compiled.len() == 1 && compiled[0].starts_with(&start),
        "{compiled:?}"
    );
    assert!(
        errors_of(json!({"rule": "self > 1", "messageExpression": "1"}))[0]
            .ends_with("messageExpression must evaluate to a string")
    );
    assert_eq!(
        errors_of(json!({"rule": "self > 1", "optionalOldSelf": true})),
        [format!(
            "{at}.optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule"
        )]
    );
    let list = compile_errors(
        &json!({"type": "array", "maxItems": 2, "items": {"type": "integer", "x-kubernetes-validations": [{"rule": "self == oldSelf"}]}}),
    );
    assert_eq!(
        list,
        [
            "schema.properties[a].items.x-kubernetes-validations[0].rule: Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within schema.properties[a]"
        ]
    );
}

#[test]
fn costly_rules_are_refused() {
    let found = compile_errors(
        &json!({"type": "array", "items": {"type": "string", "x-kubernetes-validations": [{"rule": "self.matches(self)"}]}}),
    );
    let hint = "(try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)";
    let rule = "schema.properties[a].items.x-kubernetes-validations[0].rule: Forbidden";
    assert_eq!(
        found,
        [
            format!(
                "{rule}: estimated rule cost exceeds budget by factor of more than 100x {hint}"
            ),
            format!(
                "{rule}: contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema"
            ),
            format!(
                "schema: Forbidden: x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema exceeds budget by factor of more than 100x {hint}"
            ),
        ]
    );
}

#[test]
fn paths_of_fields_are_printed_as_in_errors() {
    let schema = json!({"properties": {"a": {"properties": {"b.c": {"additionalProperties": {"type": "string"}}}}}});
    for (path, field) in [
        ("", ""),
        (".a", "a"),
        (".a['b.c']", "a.b.c"),
        (".a['b.c'].d", "a.b.c[d]"),
    ] {
        assert_eq!(
            super::compile::relative_field(&schema, path),
            field,
            "{path}"
        );
    }
}

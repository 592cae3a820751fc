//! Tests that invalid CRDs are refused with upstream's field paths and messages.

#![allow(
    clippy::needless_pass_by_value,
    reason = "tests pass literals by value"
)]

use kontiki_json::{Value, json};

use super::{set_defaults, validate, validate_status, validate_update, warnings};

/// A definition with these versions, which are `v1`, `v2` and so on.
fn definition(versions: &[Value]) -> Value {
    let version = |(i, more): (usize, &Value)| {
        let mut version = json!({"name": format!("v{}", i + 1), "served": true, "storage": i == 0,
            "schema": {"openAPIV3Schema": {"type": "object"}}});
        merge(&mut version, more);
        version
    };
    let versions: Vec<Value> = versions.iter().enumerate().map(version).collect();
    let names = json!({"plural": "xs", "kind": "X"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
    let mut definition = json!({"metadata": {"name": "xs.example.com"}, "spec": spec});
    set_defaults(&mut definition);
    definition
}

fn merge(into: &mut Value, more: &Value) {
    for (key, value) in more.as_object().into_iter().flatten() {
        into[key] = value.clone();
    }
}

fn with_schema(schema: Value) -> Value {
    json!({"schema": {"openAPIV3Schema": schema}})
}

/// A version whose objects have a field `a` with this schema.
fn with_field(schema: Value) -> Value {
    with_schema(json!({"type": "object", "properties": {"a": schema}}))
}

fn errors(definition: &Value) -> Vec<String> {
    validate(definition)
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// The only error of a definition with this field, without the path to the field.
fn field_error(schema: Value) -> String {
    let found = errors(&definition(&[with_field(schema.clone())]));
    let [error] = &found[..] else {
        panic!("{schema} has {found:#?}");
    };
    let path = "spec.validation.openAPIV3Schema.properties[a]";
    error.strip_prefix(path).unwrap_or(error).to_owned()
}

#[test]
fn valid_definitions_have_no_errors() {
    let text = json!({"type": "string"});
    let keyed = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "required": ["k"], "properties": {"k": text}}});
    let number_or_text = json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
    for schema in [
        text.clone(),
        keyed,
        number_or_text,
        json!({"x-kubernetes-int-or-string": true, "default": {}}),
        json!({"type": "object", "default": {"b": true}, "properties": {"b": {"x-kubernetes-int-or-string": true}}}),
        json!({"type": "object", "default": {"b": 1}, "properties": {"b": {"type": "integer"}}}),
        json!({"type": "object", "additionalProperties": text}),
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
        json!({"type": "string", "nullable": true, "default": null, "pattern": "^[a-z]+$"}),
        json!({"type": "object", "properties": {"b": text}, "oneOf": [{"required": ["b"]}, {"not": {"required": ["b"]}}]}),
    ] {
        assert_eq!(errors(&definition(&[with_field(schema)])), [""; 0]);
    }
    let named = json!({"type": "object", "properties": {"metadata": {"type": "object", "properties": {"name": text}}}});
    assert_eq!(errors(&definition(&[with_schema(named)])), [""; 0]);
}

#[test]
fn schemas_are_structural() {
    for (schema, expected) in [
        (
            json!({}),
            ".type: Required value: must not be empty for specified object fields",
        ),
        (
            json!({"type": "array"}),
            ".items: Required value: must be specified",
        ),
        (
            json!({"type": "object", "oneOf": [{"type": "object"}]}),
            ".oneOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            json!({"type": "string", "pattern": "("}),
            ".pattern: Invalid value: \"(\": must be a valid regular expression, but isn't: error parsing regexp: missing closing ): `(`",
        ),
        (
            json!({"type": "object", "x-kubernetes-embedded-resource": true}),
            ".properties: Required value: must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields",
        ),
        (
            json!({"type": "integer", "default": "x"}),
            ".default: Invalid value: \"string\":  in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "object", "default": {"b": 1}}),
            ".default: Invalid value: {\"b\":1}: must not have unknown fields",
        ),
    ] {
        assert_eq!(field_error(schema), expected);
    }
    let metadata = json!({"type": "object", "properties": {"metadata": {"type": "object", "description": "x"}}});
    let expected = "spec.validation.openAPIV3Schema.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified";
    assert_eq!(errors(&definition(&[with_schema(metadata)])), [expected]);
    let restricted = json!({"type": "object", "anyOf": [{"properties": {"b": {"minimum": 1}}}]});
    let expected = "spec.validation.openAPIV3Schema.properties[b]: Required value: because it is defined in spec.validation.openAPIV3Schema.anyOf[0].properties[b]";
    assert_eq!(errors(&definition(&[with_schema(restricted)])), [expected]);
}

#[test]
fn defaults_must_pass_the_cel_rules() {
    let number = |default: i64, rule: &str| json!({"type": "integer", "default": default, "x-kubernetes-validations": [{"rule": rule}]});
    for rule in ["self > 0", "self >= oldSelf"] {
        let valid = definition(&[with_field(number(1, rule))]);
        assert_eq!(errors(&valid), Vec::<String>::new());
    }
    let list = json!({"type": "array", "items": {"type": "object", "properties": {"n": number(0, "self > 0")}}});
    let object =
        json!({"type": "object", "default": {"n": 0}, "properties": {"n": number(1, "self > 0")}});
    for (schema, path, rule) in [
        (number(0, "self > 0"), ".default:", "self > 0"),
        (number(1, "self > oldSelf"), ".default:", "self > oldSelf"),
        (list, ".items.properties[n].default:", "self > 0"),
        (object, ".default.n:", "self > 0"),
    ] {
        let error = field_error(schema);
        assert!(error.starts_with(path), "{error}");
        assert!(error.ends_with(&format!("failed rule: {rule}")), "{error}");
    }
}

#[test]
fn rules_can_read_a_default_duration_in_days() {
    let field = json!({"type": "string", "format": "duration", "default": "7d",
        "x-kubernetes-validations": [{"rule": "self == duration('168h')"}]});
    assert_eq!(
        errors(&definition(&[with_field(field)])),
        Vec::<String>::new()
    );
}

#[test]
fn a_default_is_charged_to_the_cost_budget_once() {
    // Each rule costs 490,000, so together they take more than half of the budget.
    let rules = vec![json!({"rule": "self.contains(self)"}); 11];
    let field = json!({"type": "string", "maxLength": 7000, "default": "a".repeat(7000), "x-kubernetes-validations": rules});
    assert_eq!(
        errors(&definition(&[with_field(field)])),
        Vec::<String>::new()
    );
}

#[test]
fn unsupported_fields_are_refused() {
    let text = json!({"type": "string"});
    let list = |more: Value| {
        let mut list =
            json!({"type": "array", "items": {"type": "object", "properties": {"k": text}}});
        merge(&mut list, &more);
        list
    };
    for (schema, expected) in [
        (
            json!({"$ref": "#/x"}),
            ".$ref: Forbidden: $ref is not supported",
        ),
        (
            json!({"type": "string", "$schema": "x"}),
            "spec.validation.openAPIV3Schema: Invalid value: \"\": OpenAPIV3Schema 'schema' is not supported",
        ),
        (
            json!({"type": "object", "properties": {"b": text}, "additionalProperties": text}),
            ".additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            json!({"type": "array", "items": text, "uniqueItems": true}),
            ".uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        ),
        (
            list(json!({"x-kubernetes-list-type": "bag"})),
            ".x-kubernetes-list-type: Unsupported value: \"bag\": supported values: \"atomic\", \"set\", \"map\"",
        ),
        (
            list(json!({"x-kubernetes-list-type": "map"})),
            ".x-kubernetes-list-map-keys: Required value: must not be empty if x-kubernetes-list-type is map",
        ),
        (
            list(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]})),
            ".items.properties[k].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property",
        ),
        (
            list(json!({"x-kubernetes-list-type": "set"})),
            ".items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with x-kubernetes-list-type=set",
        ),
        (
            json!({"type": "string", "x-kubernetes-validations": [{"rule": " "}]}),
            ".x-kubernetes-validations[0].rule: Required value: rule is not specified",
        ),
        (
            json!({"type": "string", "x-kubernetes-validations": [{"rule": "true", "fieldPath": ".b"}]}),
            ".x-kubernetes-validations[0].fieldPath: Invalid value: \".b\": must be a valid path",
        ),
    ] {
        assert_eq!(field_error(schema), expected);
    }
}

#[test]
fn error_paths_name_a_version_only_if_the_versions_differ() {
    let scale = |path: &str| json!({"subresources": {"scale": {"specReplicasPath": path, "statusReplicasPath": ".status.n"}}});
    let why = "should be a json path under .spec";
    let both = definition(&[scale(".x"), scale(".x")]);
    let expected =
        format!("spec.subresources.scale.specReplicasPath: Invalid value: \".x\": {why}");
    assert_eq!(errors(&both), [expected]);
    let one = definition(&[scale(".spec.n"), scale(".x")]);
    let expected = format!(
        "spec.versions[1].subresources.scale.specReplicasPath: Invalid value: \".x\": {why}"
    );
    assert_eq!(errors(&one), [expected]);

    // Only one of the versions has a schema for the selectable field.
    let mut selected = with_field(json!({"type": "string"}));
    selected["selectableFields"] = json!([{"jsonPath": ".a"}]);
    let other = json!({"selectableFields": [{"jsonPath": ".a"}]});
    let expected = "spec.versions[1].selectableFields[0].jsonPath: Invalid value: \".a\": is an invalid path: does not refer to a valid field";
    assert_eq!(errors(&definition(&[selected, other])), [expected]);

    let column =
        json!({"additionalPrinterColumns": [{"name": "A", "type": "text", "jsonPath": "a"}]});
    let found = errors(&definition(&[column]));
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[1].starts_with("spec.additionalPrinterColumns[0].JSONPath: "));

    let found = errors(&definition(&[
        json!({}),
        json!({"name": "v1", "storage": true}),
    ]));
    let shown = |storage: bool| {
        format!(
            "{{\"Name\":\"v1\",\"Served\":true,\"Storage\":{storage},\"Deprecated\":false,\"DeprecationWarning\":null,\"Schema\":null,\"Subresources\":null,\"AdditionalPrinterColumns\":null,\"SelectableFields\":null}}"
        )
    };
    let shown = format!(
        "spec.versions: Invalid value: [{},{}]: must ",
        shown(true),
        shown(true)
    );
    assert_eq!(
        found,
        [
            shown.clone() + "contain unique version names",
            shown + "have exactly one version marked as storage version"
        ]
    );
}

#[test]
fn the_status_subresource_restricts_the_root_schema() {
    let mut version = with_schema(json!({"type": "object", "maxProperties": 3}));
    version["subresources"] = json!({"status": {}});
    let found = errors(&definition(&[version]));
    assert!(
        found[0].contains("only [Description Type Format"),
        "{found:?}"
    );
}

#[test]
fn names_and_conversion_are_validated() {
    let mut v = definition(&[json!({})]);
    v["spec"]["names"]["shortNames"] = json!(["A b"]);
    v["spec"]["names"]["listKind"] = "X".into();
    v["spec"]["scope"] = "Node".into();
    v["spec"]["group"] = "x.k8s.io".into();
    v["spec"]["conversion"] =
        json!({"strategy": "Webhook", "webhook": {"clientConfig": {"url": "http://u@h/?q"}}});
    let found: Vec<String> = validate(&v).into_iter().map(|e| e.field).collect();
    let expected = [
        "metadata.name",
        "spec.scope",
        "spec.names.shortNames[0]",
        "spec.names.listKind",
        "spec.conversion.webhookClientConfig.url",
        "spec.conversion.webhookClientConfig.url",
        "spec.conversion.webhookClientConfig.url",
        "spec.conversion.conversionReviewVersions",
        "metadata.annotations[api-approved.kubernetes.io]",
    ];
    assert_eq!(found, expected);
    v["status"]["acceptedNames"] = json!({"plural": "A"});
    assert_eq!(validate_status(&v).len(), 1);
}

#[test]
fn updates_keep_immutable_fields_and_stored_versions() {
    let mut old = definition(&[json!({})]);
    let errors = |new: &Value, old: &Value| -> Vec<String> {
        validate_update(new, old)
            .into_iter()
            .map(|e| e.field)
            .collect()
    };
    let mut new = old.clone();
    new["spec"]["scope"] = "Cluster".into();
    new["spec"]["names"]["plural"] = "ys".into();
    assert_eq!(errors(&new, &old), ["spec.names.plural"]);
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    assert_eq!(errors(&new, &old), ["spec.scope", "spec.names.plural"]);

    // A schema that was accepted before is not validated again.
    let invalid = definition(&[with_field(json!({}))]);
    assert_eq!(errors(&invalid, &invalid), [""; 0]);
    assert_eq!(errors(&invalid, &old).len(), 1);
}

#[test]
fn malformed_definitions_do_not_panic() {
    let mut deep = json!({"type": "object"});
    for _ in 0..200 {
        deep = json!({"type": "array", "items": deep});
    }
    let found = errors(&definition(&[with_schema(deep)]));
    assert_eq!(
        found,
        ["spec: Forbidden: must not be nested more than 120 levels deep"]
    );
    let odd = [
        json!(null),
        json!(1),
        json!("x"),
        json!([]),
        json!([1]),
        json!({}),
        json!({"a": 1}),
    ];
    for value in &odd {
        let version = json!({"name": value, "schema": value, "subresources": value, "selectableFields": value,
            "additionalPrinterColumns": value, "deprecationWarning": value});
        let spec = json!({"group": value, "names": value, "versions": [version, value], "conversion": value});
        for v in [
            value.clone(),
            json!({"spec": value, "status": value}),
            json!({"spec": spec, "status": {"acceptedNames": value}}),
        ] {
            let mut defaulted = v.clone();
            set_defaults(&mut defaulted);
            validate(&defaulted);
            validate_update(&v, &defaulted);
            warnings(&v, Some(&defaulted));
            // The last two arguments are the other CRDs and the current time.
            super::names::updated_status(&v, &[&defaulted], "");
        }
        let schema = json!({"type": value, "properties": value, "items": value, "allOf": value, "anyOf": [value], "not": value,
            "default": value, "required": value, "x-kubernetes-validations": [value], "additionalProperties": value,
            "x-kubernetes-list-type": value, "x-kubernetes-list-map-keys": value, "pattern": value});
        validate(&definition(&[with_field(schema)]));
    }
}

#[test]
fn the_default_of_the_whole_object_is_a_resource() {
    let with = |default| {
        errors(&definition(&[with_schema(
            json!({"type": "object", "default": default}),
        )]))
    };
    let path = "spec.validation.openAPIV3Schema.default";
    assert_eq!(
        with(json!({})),
        ["apiVersion", "kind"].map(|field| format!("{path}.{field}: Required value"))
    );
    assert_eq!(with(json!({"apiVersion": "v1", "kind": "X"})), [""; 0]);
}

#[test]
fn an_empty_reference_hides_no_other_error() {
    let errors = errors(&definition(&[with_schema(json!({"$ref": ""}))]));
    assert!(errors[0].contains(".type: Required value"), "{errors:?}");
    assert!(errors[1].contains(".$ref: Forbidden"), "{errors:?}");
}

//! Tests of pruning, defaulting and validating custom resources against a structural schema.

use kontiki_json::json;

use super::*;

fn schema_with_spec(properties: &Value) -> StructuralSchema {
    let spec = json!({"type": "object", "properties": properties});
    StructuralSchema::parse(&json!({"type": "object", "properties": {"spec": spec}}))
}

/// The errors of an object with this spec, as text.
fn errors(schema: &StructuralSchema, spec: &Value) -> Vec<String> {
    let errors = schema.validate(&json!({"spec": spec}), None).errors;
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn defaults_are_set_below_lists_and_maps() {
    let item = json!({"type": "object", "properties": {"v": {"type": "integer", "default": 7}, "w": {"type": "integer"}}});
    let schema = schema_with_spec(&json!({
        "l": {"type": "array", "items": item}, "m": {"type": "object", "additionalProperties": item},
        "o": {"type": "object", "default": {}, "properties": {"a": {"type": "string", "default": "x"}}},
        "null": {"type": "string", "default": "y"}, "nullable": {"type": "string", "default": "y", "nullable": true},
    }));
    let mut v = json!({"spec": {"l": [{}, {"v": 1}, null], "m": {"k": {}}, "null": null, "nullable": null}});
    schema.apply_defaults(&mut v);
    let wanted = json!({"spec": {
        "l": [{"v": 7}, {"v": 1}, null], "m": {"k": {"v": 7}}, "o": {"a": "x"}, "null": "y", "nullable": null,
    }});
    assert_eq!(v, wanted);
    schema.apply_defaults(&mut v);
    assert_eq!(v, wanted);
}

#[test]
fn defaults_take_a_limited_amount_of_memory() {
    let text = "x".repeat(100_000);
    let item = json!({"type": "object", "properties": {"v": {"type": "string", "default": text}}});
    let schema = schema_with_spec(&json!({"l": {"type": "array", "items": item}}));
    let mut v = json!({"spec": {"l": vec![json!({}); 100_000]}});
    schema.apply_defaults(&mut v);
    let items = v["spec"]["l"].as_array().unwrap();
    let filled = items.iter().filter(|i| i.get("v").is_some()).count();
    assert!((100..1000).contains(&filled), "{filled}");
}

#[test]
fn large_defaults_are_encoded_once() {
    let text = json!({"type": "string"});
    let large: Vec<String> = (0..100).map(|i| format!("item {i}")).collect();
    let schema = schema_with_spec(&json!({
        "large": {"type": "object", "default": {"l": large}, "properties": {
            "l": {"type": "array", "items": text}, "more": {"type": "string", "default": "x"},
        }},
        "small": {"type": "integer", "default": 7},
    }));
    let (mut part, mut whole) = (json!({"spec": {}}), json!({"spec": {}}));
    let (added_bytes, encoded) = schema.apply_defaults_for_encoding(&mut part);
    assert_eq!(schema.apply_defaults(&mut whole), added_bytes);
    assert_eq!(part, json!({"spec": {"small": 7}}));
    assert_eq!(encoded[0].path, ["spec", "large"]);
    let large: Value = serde_json::from_str(encoded[0].json).unwrap();
    assert_eq!(large, whole["spec"]["large"]);
}

#[test]
fn unspecified_fields_are_removed_where_they_are_not_preserved() {
    let free = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {
        "known": {"type": "object", "properties": {"a": {"type": "integer"}}},
    }});
    let schema = schema_with_spec(&json!({
        "free": free, "closed": {"type": "object"}, "any": {"type": "object", "additionalProperties": true},
        "l": {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "integer"}}}},
    }));
    let mut v = json!({
        "apiVersion": "a/v1", "kind": "A", "metadata": {"name": "a", "bad": 1}, "other": 1,
        "spec": {
            "free": {"known": {"a": 1.0, "b": 1}, "x": {"y": null, "z": 2.0}}, "closed": {"a": 1},
            "any": {"a": 1, "b": {"c": 1}}, "l": [{"a": null}, {"b": 1}],
        },
    });
    let removed = schema.prune(&mut v);
    let wanted = json!({
        "apiVersion": "a/v1", "kind": "A", "metadata": {"name": "a"},
        "spec": {"free": {"known": {"a": 1}, "x": {"y": null, "z": 2}}, "closed": {}, "any": {"a": 1, "b": {}}, "l": [{}, {}]},
    });
    assert_eq!(v, wanted);
    let paths = [
        "metadata.bad",
        "other",
        "spec.any.b.c",
        "spec.closed.a",
        "spec.free.known.b",
        "spec.l[1].b",
    ];
    assert_eq!(removed, paths);
    assert_eq!(schema.prune(&mut v), Vec::<String>::new());
    v["metadata"] = json!({"name": "a", "labels": 5, "annotations": {"a": "b"}});
    schema.prune(&mut v);
    assert_eq!(
        v["metadata"],
        json!({"name": "a", "annotations": {"a": "b"}})
    );
}

#[test]
fn embedded_resources_have_valid_metadata() {
    let schema = schema_with_spec(
        &json!({"e": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}}),
    );
    // `coerce` is `prune` with a choice of how to handle metadata of the wrong type.
    let refused = |e: Value| {
        let mut v = json!({"spec": {"e": e}});
        schema
            .coerce(&mut v, MalformedMetadata::Refused)
            .unwrap_err()
    };
    assert_eq!(
        refused(json!({"kind": 1})),
        "spec.e.kind: Invalid value: 1: must be a string"
    );
    let labels = refused(json!({"metadata": {"labels": {"a": 1}}}));
    assert!(
        labels.starts_with("spec.e.metadata: Invalid value: {")
            && labels.contains("ObjectMeta.labels"),
        "{labels}"
    );
    let invalid =
        json!({"e": {"kind": "Some_Pod", "metadata": {"name": "a/b", "labels": {"a b": "c"}}}});
    let errors = errors(&schema, &invalid);
    assert_eq!(errors[0], "spec.e.apiVersion: Required value");
    assert!(errors[1].starts_with("spec.e.kind: Invalid value: \"Some_Pod\": may have mixed case"));
    assert_eq!(
        errors[2],
        "spec.e.metadata.name: Invalid value: \"a/b\": may not contain '/'"
    );
    assert_eq!(errors.len(), 4);
}

#[test]
fn the_errors_of_lists_and_embedded_resources_are_limited() {
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let labels = kontiki_json::Map::from_iter((0..5000).map(|n| (format!("{n} "), "".into())));
    let pairs = Vec::from_iter((0..10_000).map(|n| n / 2));
    for (mut list, items) in [
        (
            json!({"x-kubernetes-list-type": "set", "items": {"type": "integer"}}),
            json!(pairs),
        ),
        (
            json!({"items": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}}}),
            json!(vec![[1, 1]; 5000]),
        ),
        (json!({"items": embedded}), json!(vec![json!({}); 5000])),
        (
            json!({"items": embedded}),
            json!([{"metadata": {"labels": labels}}]),
        ),
    ] {
        list["type"] = "array".into();
        let schema = schema_with_spec(&json!({"list": list}));
        let errors = errors(&schema, &json!({"list": items}));
        assert!((1000..2000).contains(&errors.len()), "{}", errors.len());
    }
}

#[test]
fn work_that_grows_with_the_schema_for_each_value_counts_against_the_budget() {
    let names = Vec::from_iter((0..2000).map(|n| format!("n{n}")));
    let map_of = |value: Value| {
        kontiki_json::Map::from_iter(names.iter().map(|name| (name.clone(), value.clone())))
    };
    let list_of = |items: Value| json!({"type": "array", "items": items});
    let mut properties = map_of(json!({"type": "string"}));
    properties.insert("z".into(), json!({"type": "string", "default": "z"}));
    let mut keyed = list_of(json!({"type": "object"}));
    keyed["x-kubernetes-list-type"] = "map".into();
    keyed["x-kubernetes-list-map-keys"] = json!(names);
    let objects = json!(vec![json!({}); 2000]);
    let cases = [
        ("enum", list_of(json!({"enum": names})), json!(names)),
        (
            "required",
            list_of(json!({"required": names})),
            objects.clone(),
        ),
        (
            "defaults",
            list_of(json!({"properties": properties})),
            objects.clone(),
        ),
        ("keys", keyed, objects),
        (
            "text in alternatives",
            json!({"allOf": vec![json!({"minLength": 1}); 2000]}),
            "a".repeat(100_000).into(),
        ),
        (
            "fields in alternatives",
            json!({"allOf": vec![json!({"properties": {"a": {}}}); 2000]}),
            map_of(1.into()).into(),
        ),
    ];
    let budget = kontiki_cost::RequestBudget {
        work_max: 20 << 20,
        ..kontiki_cost::RequestBudget::DEFAULT
    };
    let mut unbounded = Vec::new();
    for (name, field, value) in cases {
        let schema = schema_with_spec(&json!({"field": field}));
        let mut object = json!({"spec": {"field": value}});
        let checked = budget.run(|| {
            schema.apply_defaults(&mut object);
            schema.validate(&object, None);
        });
        unbounded.extend(checked.is_ok().then_some(name));
    }
    assert!(unbounded.is_empty(), "{unbounded:?}");
}

#[test]
fn errors_that_repeat_a_long_enum_stay_small() {
    let names = Vec::from_iter((0..2000).map(|n| format!("name-{n}")));
    let schema = schema_with_spec(&json!({"list": {"type": "array", "items": {"enum": names}}}));
    let errors = errors(&schema, &json!({"list": vec!["other"; 1000]}));
    assert!((1..3 << 20).contains(&errors.concat().len()));
}

#[test]
fn constraints_have_the_messages_of_upstream() {
    let schema = schema_with_spec(&json!({
        "n": {"type": "integer", "format": "int32", "minimum": 1, "exclusiveMaximum": true, "maximum": 9},
        "s": {"type": "string", "minLength": 2, "maxLength": 3, "pattern": "^a"}, "d": {"type": "string", "format": "date"},
        "l": {"type": "array", "minItems": 1, "items": {"type": "string"}}, "f": {"type": "number", "multipleOf": 0.1},
        "m": {"type": "object", "maxProperties": 1, "additionalProperties": {"type": "boolean"}}, "e": {"type": "integer", "enum": [1, 2]},
    }));
    for (spec, wanted) in [
        (
            json!({"n": 1, "s": "aä", "d": "2020-01-01", "l": ["a"], "f": 0.3, "m": {"a": true}, "e": 2}),
            "",
        ),
        (
            json!({"n": 0}),
            "spec.n: Invalid value: 0: spec.n in body should be greater than or equal to 1",
        ),
        (
            json!({"n": 9}),
            "spec.n: Invalid value: 9: spec.n in body should be less than 9",
        ),
        (
            json!({"s": "a"}),
            "spec.s: Invalid value: \"a\": spec.s in body should be at least 2 chars long",
        ),
        (
            json!({"s": "ba"}),
            "spec.s: Invalid value: \"ba\": spec.s in body should match '^a'",
        ),
        (
            json!({"s": "aaaa"}),
            "spec.s: Too long: may not be more than 3 bytes",
        ),
        (
            json!({"d": 1}),
            "spec.d: Invalid value: \"int64\": spec.d in body must be of type date: \"int64\"",
        ),
        (
            json!({"l": []}),
            "spec.l: Invalid value: 0: spec.l in body should have at least 1 items",
        ),
        (
            json!({"l": null}),
            "spec.l: Invalid value: \"null\": spec.l in body must be of type array: \"null\"",
        ),
        (
            json!({"f": 0.25}),
            "spec.f: Invalid value: 0.25: spec.f in body should be a multiple of 0.1",
        ),
        (
            json!({"m": {"a": true, "b": false}}),
            "spec.m: Too many: 2: must have at most 1 item",
        ),
        (
            json!({"e": 3}),
            "spec.e: Unsupported value: 3: supported values: \"1\", \"2\"",
        ),
    ] {
        assert_eq!(errors(&schema, &spec).join(", "), wanted);
    }
    assert_eq!(
        errors(&schema, &json!({"n": 3_000_000_000_u64})),
        [
            "<nil>: Invalid value: \"\": Checked value must be of type integer with format int32 in spec.n",
            "spec.n: Invalid value: 3000000000: spec.n in body should be less than 9",
        ]
    );
}

#[test]
fn alternatives_show_the_errors_of_the_best_one() {
    let schema = schema_with_spec(&json!({
        "any": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}], "pattern": "^[0-9]+m?$"},
        "one": {"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}], "properties": {"a": {"type": "string"}, "b": {"type": "string"}}},
        "all": {"type": "string", "allOf": [{"minLength": 2}, {"pattern": "^a"}]}, "not": {"type": "string", "not": {"enum": ["x"]}},
        "none": {"type": "string", "anyOf": [{"enum": ["a"]}, {"enum": ["b"]}]},
    }));
    for (spec, wanted) in [
        (
            json!({"any": 1, "one": {"a": ""}, "all": "ab", "not": "y"}),
            &[][..],
        ),
        (json!({"any": "1m", "one": {"b": ""}}), &[]),
        (
            json!({"one": {"a": "", "b": ""}}),
            &[
                "<nil>: Invalid value: \"\": \"spec.one\" must validate one and only one schema (oneOf). Found 2 valid alternatives",
            ],
        ),
        (
            json!({"one": {}}),
            &[
                "<nil>: Invalid value: \"\": \"spec.one\" must validate one and only one schema (oneOf). Found none valid",
                "spec.one.a: Required value",
            ],
        ),
        (
            json!({"all": "b"}),
            &[
                "spec.all: Invalid value: \"b\": spec.all in body should be at least 2 chars long",
                "spec.all: Invalid value: \"b\": spec.all in body should match '^a'",
                "<nil>: Invalid value: \"\": \"spec.all\" must validate all the schemas (allOf). None validated",
            ],
        ),
        (
            json!({"not": "x"}),
            &["<nil>: Invalid value: \"\": \"spec.not\" must not validate the schema (not)"],
        ),
        (
            json!({"none": "c"}),
            &[
                "<nil>: Invalid value: \"\": \"spec.none\" must validate at least one schema (anyOf)",
                "spec.none: Unsupported value: \"c\": supported values: \"a\"",
            ],
        ),
    ] {
        assert_eq!(errors(&schema, &spec), wanted);
    }
}

#[test]
fn updates_tolerate_unchanged_invalid_values() {
    let item = json!({"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "string", "maxLength": 1}}});
    let schema = schema_with_spec(&json!({
        "a": {"type": "string", "maxLength": 1}, "n": {"type": "string"},
        "map": {"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]},
        "atomic": {"type": "array", "items": item}, "set": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
    }));
    let old = json!({"spec": {
        "a": "long", "map": [{"k": "1", "v": "long"}, {"k": "2"}], "atomic": [{"v": "long"}], "set": ["a", "a"],
    }});
    let after = |patch: &dyn Fn(&mut Value)| {
        let mut new = old.clone();
        patch(&mut new["spec"]);
        let errors = schema.validate(&new, Some(&old)).errors;
        errors.into_iter().map(|e| e.field).collect::<Vec<_>>()
    };
    assert_eq!(after(&|spec| spec["n"] = "1".into()), [""; 0]);
    assert_eq!(after(&|spec| spec["a"] = "other".into()), ["spec.a"]);
    assert_eq!(
        after(&|spec| spec["map"] = json!([{"k": "2", "v": "x"}, {"k": "1", "v": "long"}])),
        [""; 0]
    );
    assert_eq!(
        after(&|spec| spec["map"] = json!([{"k": "3", "v": "long"}])),
        ["spec.map[0].v"]
    );
    assert_eq!(
        after(&|spec| spec["atomic"] = json!([{"v": "long"}, {}])),
        ["spec.atomic[0].v"]
    );
    assert_eq!(
        after(&|spec| spec["set"] = json!(["a", "a", "b", "b"])),
        [""; 0]
    );
    let duplicates = schema
        .validate(&old, Some(&json!({"spec": {"a": "long"}})))
        .errors;
    assert!(
        duplicates
            .iter()
            .any(|e| e.to_string() == "spec.set[1]: Duplicate value: \"a\"")
    );
}

#[test]
fn the_subresource_status_validates_the_status_alone() {
    let status =
        json!({"type": "object", "properties": {"n": {"type": "integer"}}, "maxProperties": 1});
    let schema = json!({"type": "object", "required": ["spec"], "properties": {"spec": {"type": "object"}, "status": status}});
    let schema = StructuralSchema::parse(&schema);
    let errors = |status: Value| {
        let errors = schema
            .validate_status(&json!({"status": status}), &json!({}))
            .errors;
        errors.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(errors(json!({"n": 1})), [""; 0]);
    let wanted =
        "status.n: Invalid value: \"string\": n in body must be of type integer: \"string\"";
    assert_eq!(errors(json!({"n": "x"})), [wanted]);
    let wanted = "status: Too many: 2: must have at most 1 item";
    assert_eq!(errors(json!({"n": 1, "m": 1})), [wanted]);
}

#[test]
fn rules_are_not_checked_for_values_of_the_wrong_type() {
    let schema = schema_with_spec(
        &json!({"a": {"type": "string", "x-kubernetes-validations": [{"rule": "self != ''"}]}}),
    );
    let errors = errors(&schema, &json!({"a": 1}));
    assert!(
        errors[1].starts_with("<nil>: Invalid value: null: some validation rules were not checked")
    );
}

#[test]
fn deep_schemas_and_objects_do_not_overflow_the_stack() {
    for (depth, found) in [(40, 1), (400, 0)] {
        let (mut schema, mut object) = (json!({"type": "string", "maxLength": 1}), json!("long"));
        for _ in 0..depth {
            let alternatives = json!([{"required": ["a"]}, {"required": ["b"]}]);
            schema = json!({"type": "object", "properties": {"a": schema}, "anyOf": alternatives});
            object = json!({"a": object});
        }
        let parsed = StructuralSchema::parse(&schema);
        assert_eq!(parsed.validate(&object, None).errors.len(), found);
        parsed.prune(&mut object);
        parsed.apply_defaults(&mut object);
        // Converts it to the schema type of built-in kinds, which patches and field ownership use.
        let _ = parsed.as_builtin_schema();
    }
}

#[test]
fn an_embedded_resource_may_keep_an_error_but_not_gain_one() {
    let schema =
        schema_with_spec(&json!({"a": {"type": "object", "x-kubernetes-embedded-resource": true}}));
    let object =
        |metadata| json!({"spec": {"a": {"apiVersion": "v1", "kind": "A", "metadata": metadata}}});
    let old = object(json!({"generation": -1}));
    let new = object(json!({"generation": -1, "finalizers": ["orphan", "foregroundDeletion"]}));
    let fields = |old| {
        Vec::from_iter(
            schema
                .validate(&new, old)
                .errors
                .into_iter()
                .map(|e| e.field),
        )
    };
    assert_eq!(
        fields(None),
        ["spec.a.metadata.generation", "spec.a.metadata.finalizers"]
    );
    assert_eq!(fields(Some(&old)), ["spec.a.metadata.finalizers"]);
}

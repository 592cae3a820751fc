//! Tests the definitions with the validation of the API server.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::object::{list, text};
use kontiki_apiextensions::{StructuralSchema, definition};
use kontiki_json::{Value, json};
use kontiki_schema::yaml;

use super::DEFINITIONS;

/// Calls `visit` with the schema of an object and with all schemas below it.
fn walk<'a>(schema: &'a Value, visit: &mut impl FnMut(&'a Value)) {
    visit(schema);
    let fields = schema["properties"].as_object().into_iter().flatten();
    for child in fields.map(|(_, field)| field).chain(schema.get("items")) {
        walk(child, visit);
    }
}

#[test]
fn the_definitions_are_valid_and_describe_every_field() {
    for mut crd in DEFINITIONS.definitions() {
        definition::set_defaults(&mut crd);
        definition::record_storage_version(&mut crd);
        assert_eq!(definition::validate(&crd), []);
        for version in list(&crd, &["spec", "versions"]) {
            let root = &version["schema"]["openAPIV3Schema"];
            assert_ne!(text(root, &["description"]), "");
            walk(root, &mut |schema| {
                for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                    // The API server describes these.
                    let is_common =
                        std::ptr::eq(schema, root) && name != "spec" && name != "status";
                    assert!(is_common || field["description"].is_string(), "{name}");
                }
            });
        }
    }
}

#[test]
fn each_rule_refuses_a_new_object_and_tolerates_a_stored_one() {
    let definitions = DEFINITIONS.definitions();
    let (mut schemas, mut untested) = (BTreeMap::new(), BTreeSet::new());
    for crd in &definitions {
        let root = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schemas.insert(
            text(crd, &["spec", "names", "kind"]),
            StructuralSchema::parse(root),
        );
        walk(root, &mut |schema| {
            let rules = list(schema, &["x-kubernetes-validations"]).iter();
            untested.extend(rules.map(|rule| text(rule, &["message"])));
        });
    }
    let object = |kind: &str, spec: Value| {
        let mut object = json!({"metadata": {"name": "a"}});
        object["spec"] = spec;
        schemas[kind].apply_defaults(&mut object);
        object
    };
    let full_rule = format!("{{matches: [{}]}}", ["{}"; 64].join(", "));
    let cases = include_str!("refused.txt").replace("FULL_RULE", &full_rule);
    let mut lines = cases
        .lines()
        .filter(|l| !l.is_empty() && !l.starts_with('#'));
    while let (Some(head), Some(spec)) = (lines.next(), lines.next()) {
        let (kind, expected) = head.split_once(": ").expect("KIND: MESSAGE");
        let refused = object(kind, yaml::parse(spec.as_bytes()).expect("YAML"));
        let errors = schemas[kind].validate(&refused, None).errors;
        assert!(
            matches!(&errors[..], [e] if e.detail.contains(expected)),
            "{spec}: {errors:?}"
        );
        untested.remove(&*errors[0].detail);

        let mut updated = refused.clone();
        updated["metadata"]["finalizers"] = json!(["example.com/a"]);
        assert_eq!(
            schemas[kind].validate(&updated, Some(&refused)).errors,
            [],
            "{spec}"
        );
        assert_eq!(
            schemas[kind].validate_status(&updated, &refused).errors,
            [],
            "{spec}"
        );
    }
    let [old, new] =
        ["a.b/old", "a.b/new"].map(|n| object("GatewayClass", json!({"controllerName": n})));
    for error in schemas["GatewayClass"].validate(&new, Some(&old)).errors {
        untested.remove(&*error.detail);
    }
    assert_eq!(untested, BTreeSet::new());
}

//! Tests of decoding custom resources: kind checks, `fieldValidation`, and results of patches.

use kontiki_json::json;

use super::*;

const WIDGET: ExpectedKind<'static> = ExpectedKind {
    group: "example.com",
    version: "v1",
    kind: "Widget",
};

fn schema() -> StructuralSchema {
    StructuralSchema::parse(&json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"a": {"type": "integer"}}},
    }}))
}

fn decode(body: &str, strictness: Strictness) -> Result<DecodedObject, ApiError> {
    let parsed = kontiki_schema::json::parse(body.as_bytes()).unwrap();
    let duplicates = &parsed.duplicates;
    decode_value(
        parsed.value,
        duplicates,
        body.as_bytes(),
        &schema(),
        WIDGET,
        strictness,
    )
}

#[test]
fn bodies_of_another_kind_or_version_are_refused() {
    for (body, code, message) in [
        (
            "[1]",
            400,
            "the object provided is unrecognized (must be of type Widget): couldn't get version/kind",
        ),
        (
            r#"{"a":1}"#,
            400,
            r#"the object provided is unrecognized (must be of type Widget): Object 'Kind' is missing in '{"a":1}' ({"a":1})"#,
        ),
        (
            r#"{"kind":1}"#,
            400,
            "the object provided is unrecognized (must be of type Widget): couldn't get version/kind",
        ),
        (
            r#"{"kind":"Widget","apiVersion":"example.com/v2"}"#,
            400,
            "the API version in the data (example.com/v2) does not match the expected API version (example.com/v1)",
        ),
        (
            r#"{"kind":"Y","apiVersion":"example.com/v1","metadata":{"name":"y"}}"#,
            422,
            r#"Y.example.com "y" is invalid: kind: Invalid value: "Y": must be Widget"#,
        ),
        (
            r#"{"kind":"Widget","apiVersion":"example.com/v1","metadata":{"labels":[]}}"#,
            400,
            r#"Widget in version "v1" cannot be handled as a Widget: json: cannot unmarshal array into Go struct field ObjectMeta.labels of type map[string]string"#,
        ),
    ] {
        let e = decode(body, Strictness::Strict).unwrap_err();
        assert_eq!(e.code(), code);
        assert!(e.to_string().starts_with(message), "{e}");
    }
}

#[test]
fn strictness_determines_how_unknown_and_duplicate_fields_are_reported() {
    let body = r#"{"kind":"Widget","apiVersion":"example.com/v1","metadata":{"x":1},"spec":{"a":1,"a":2.0,"b":1}}"#;
    let strict = decode(body, Strictness::Strict).unwrap_err().to_string();
    let wanted = r#"strict decoding error: duplicate field "spec.a", unknown field "metadata.x", unknown field "spec.b""#;
    assert!(strict.ends_with(wanted), "{strict}");
    let warned = decode(body, Strictness::Warn).unwrap();
    assert_eq!(warned.warnings.len(), 3);
    assert_eq!(warned.value["spec"].to_string(), r#"{"a":2}"#);
    assert!(
        decode(body, Strictness::Ignore)
            .unwrap()
            .warnings
            .is_empty()
    );
}

#[test]
fn patched_objects_are_checked_as_a_whole() {
    let patched = |v: Value, strictness| {
        let mut v = v;
        let warnings = check_patched_object(&mut v, &schema(), WIDGET, strictness);
        (v, warnings.map_err(|e| e.to_string()))
    };
    let object = json!({
        "kind": "Widget", "apiVersion": "example.com/v1", "metadata": {"managedFields": []}, "spec": {"b": 1},
    });
    let (pruned, warnings) = patched(object.clone(), Strictness::Warn);
    assert_eq!(warnings.unwrap(), ["unknown field \"spec.b\""]);
    assert_eq!(
        (&pruned["metadata"], &pruned["spec"]),
        (&json!({}), &json!({}))
    );
    let (_, refused) = patched(object, Strictness::Strict);
    let wanted =
        " \"\" is invalid: patch: Invalid value: strict decoding error: unknown field \"spec.b\"";
    assert_eq!(refused.unwrap_err(), wanted);
    let (_, other) = patched(
        json!({"kind": "Widget", "apiVersion": "example.com/v2"}),
        Strictness::Warn,
    );
    assert!(
        other
            .unwrap_err()
            .contains("apiVersion: Invalid value: \"example.com/v2\": must be example.com/v1")
    );
}

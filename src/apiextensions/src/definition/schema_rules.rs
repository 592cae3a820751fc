//! Validates the keywords of a CRD's schema, whether it is structural or not (upstream's
//! `ValidateCustomResourceDefinitionOpenAPISchema`). No I/O.

use super::errors::{At, Errors};
use super::field_path;
use super::list_rules;
use super::node::SchemaNode;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// The allowed values of `reason` in a CEL validation rule.
const REASONS: [&str; 4] = [
    "FieldValueDuplicate",
    "FieldValueForbidden",
    "FieldValueInvalid",
    "FieldValueRequired",
];

/// The position of a schema in the definition.
#[derive(Clone, Copy, Default)]
struct Place<'a> {
    /// Whether the schema describes `apiVersion`, `kind` or `metadata` of an object, or a part of
    /// them.
    in_metadata: bool,
    /// The reason why defaults are forbidden here, if they are.
    without_defaults: Option<NoDefaults<'a>>,
}

#[derive(Clone, Copy)]
enum NoDefaults<'a> {
    TopLevel(&'a str),
    MetadataMap,
}

/// Validates the root schema of a version.
pub(super) fn validate(errors: &mut Errors, at: &At<'_>, schema: SchemaNode<'_>) {
    validate_schema(errors, at, schema, Place::default(), true);
}

fn validate_schema(
    errors: &mut Errors,
    at: &At<'_>,
    s: SchemaNode<'_>,
    place: Place<'_>,
    is_root: bool,
) {
    validate_fields(errors, at, s, place);
    if s.has("additionalProperties") {
        let at = at.child("additionalProperties");
        if s.has("properties") && s.get("additionalProperties") != Some(&true.into()) {
            let why = "additionalProperties and properties are mutual exclusive";
            errors.forbidden(&at, why);
        }
        if let Some(values) = s.schema("additionalProperties") {
            let mut place = place;
            if place.in_metadata {
                place.without_defaults = Some(NoDefaults::MetadataMap);
            }
            validate_schema(errors, &at, values, place, false);
        }
    }
    let is_object = is_root || s.is_true("x-kubernetes-embedded-resource");
    let properties = at.child("properties");
    for (name, property) in s.map("properties") {
        let mut place = place;
        if is_object && matches!(name, "metadata" | "kind" | "apiVersion") {
            place.in_metadata = true;
            if is_root {
                place.without_defaults = Some(NoDefaults::TopLevel(name));
            }
        }
        validate_schema(errors, &properties.key(name), property, place, false);
    }
    if let Some(not) = s.schema("not") {
        validate_schema(errors, &at.child("not"), not, place, false);
    }
    for key in ["allOf", "oneOf", "anyOf"] {
        let at = at.child(key);
        for (i, nested) in s.schemas(key).enumerate() {
            validate_schema(errors, &at.index(i), nested, place, false);
        }
    }
    if let Some(items) = s.schema("items") {
        validate_schema(errors, &at.child("items"), items, place, false);
    }
    if s.get("x-kubernetes-preserve-unknown-fields") == Some(&false.into()) {
        let at = at.child("x-kubernetes-preserve-unknown-fields");
        errors.invalid(&at, false, "must be true or undefined");
    }
    list_rules::validate(errors, at, s);
    for (i, rule) in s.schemas("x-kubernetes-validations").enumerate() {
        let at = at.child("x-kubernetes-validations");
        validate_rule(errors, &at.index(i), s, rule);
    }
}

fn validate_fields(errors: &mut Errors, at: &At<'_>, s: SchemaNode<'_>, place: Place<'_>) {
    let kind = s.text("type");
    if !kind.is_empty() && !TYPES.contains(&kind) {
        errors.not_supported(&at.child("type"), kind, &TYPES);
    }
    if let Some(place) = place.without_defaults.filter(|_| s.has("default")) {
        let at = at.child("default");
        match place {
            NoDefaults::TopLevel(name) => {
                errors.forbidden(&at, format!("must not be set in top-level {name}"));
            }
            NoDefaults::MetadataMap => errors.forbidden(
                &at,
                "must not be set inside additionalProperties applying to object metadata",
            ),
        }
    }
    for key in [
        "id",
        "additionalItems",
        "patternProperties",
        "definitions",
        "dependencies",
        "$ref",
    ] {
        if s.has(key) {
            errors.forbidden(&at.child(key), format!("{key} is not supported"));
        }
    }
    if kind == "null" {
        let why = "type cannot be set to null, use nullable as an alternative";
        errors.forbidden(&at.child("type"), why);
    }
    if !s.list("items").is_empty() {
        let why = "items must be a schema object and not an array";
        errors.forbidden(&at.child("items"), why);
    }
    if place.in_metadata && s.is_true("x-kubernetes-embedded-resource") {
        let why = "must not be used inside of resource meta";
        errors.forbidden(&at.child("x-kubernetes-embedded-resource"), why);
    }
    if s.is_true("uniqueItems") {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&at.child("uniqueItems"), why);
    }
}

/// Validates the fields of a CEL validation rule without compiling it.
fn validate_rule(errors: &mut Errors, at: &At<'_>, schema: SchemaNode<'_>, rule: SchemaNode<'_>) {
    const NOT_EMPTY: &str = "must be non-empty if specified";
    const ONE_LINE: &str = "must not contain line breaks";
    let is_blank = |s: &str| !s.is_empty() && s.trim().is_empty();
    let has_lines = |s: &str| s.contains(['\n', '\r']);
    let (expression, message) = (rule.text("rule").trim(), rule.text("message"));
    if expression.is_empty() {
        errors.required(&at.child("rule"), "rule is not specified");
    } else if is_blank(message) {
        errors.invalid(&at.child("message"), message, NOT_EMPTY);
    } else if has_lines(message.trim()) {
        errors.invalid(&at.child("message"), message, ONE_LINE);
    } else if has_lines(expression) && message.is_empty() {
        let why = "message must be specified if rule contains line breaks";
        errors.required(&at.child("message"), why);
    }
    if is_blank(rule.text("messageExpression")) {
        let why = "messageExpression must be non-empty if specified";
        errors.required(&at.child("messageExpression"), why);
    }
    if rule.get("reason").is_some() && !REASONS.contains(&rule.text("reason")) {
        errors.not_supported(&at.child("reason"), rule.text("reason"), &REASONS);
    }
    let (path, at) = (rule.text("fieldPath"), at.child("fieldPath"));
    if is_blank(path) {
        errors.invalid(&at, path, NOT_EMPTY);
    }
    if has_lines(path) {
        errors.invalid(&at, path, ONE_LINE);
    }
    if !path.is_empty() && field_path::find(path, schema, true).is_err() {
        errors.invalid(&at, path, "must be a valid path");
    }
}

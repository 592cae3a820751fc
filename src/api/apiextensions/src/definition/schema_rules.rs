//! Validates the keywords of a CRD's schema, whether it is structural or not (upstream's
//! `ValidateCustomResourceDefinitionOpenAPISchema`). No I/O.

use kontiki_api::field::FieldPath;

use super::field_path::{self, PathNotation};
use super::list_rules;
use super::node::SchemaNode;
use crate::errors::DefinitionErrors;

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
struct SchemaPosition<'a> {
    /// Whether the schema is a part of another one.
    is_nested: bool,
    /// Whether the schema describes `apiVersion`, `kind` or `metadata` of an object, or a part of
    /// them.
    in_metadata: bool,
    /// The reason why defaults are forbidden here, if they are.
    defaults_forbidden: Option<DefaultsForbiddenReason<'a>>,
}

#[derive(Clone, Copy)]
enum DefaultsForbiddenReason<'a> {
    TopLevel(&'a str),
    MetadataMap,
}

/// Validates the root schema of a version.
pub(super) fn validate(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    validate_schema(errors, at, schema, SchemaPosition::default());
}

fn validate_schema(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    position: SchemaPosition<'_>,
) {
    validate_fields(errors, at, schema, position);
    let is_root = !position.is_nested;
    let position = SchemaPosition {
        is_nested: true,
        ..position
    };
    if schema.has_non_default("additionalProperties") {
        let at = at.child("additionalProperties");
        if schema.has_non_default("properties")
            && schema.get("additionalProperties") != Some(&true.into())
        {
            let why = "additionalProperties and properties are mutual exclusive";
            errors.forbidden(&at, why);
        }
        if let Some(values) = schema.object_field("additionalProperties") {
            let mut position = position;
            if position.in_metadata {
                position.defaults_forbidden = Some(DefaultsForbiddenReason::MetadataMap);
            }
            validate_schema(errors, &at, values, position);
        }
    }
    let is_object = is_root || schema.is_true("x-kubernetes-embedded-resource");
    let properties = at.child("properties");
    for (name, property) in schema.named_schemas("properties") {
        let mut position = position;
        if is_object && matches!(name, "metadata" | "kind" | "apiVersion") {
            position.in_metadata = true;
            if is_root {
                position.defaults_forbidden = Some(DefaultsForbiddenReason::TopLevel(name));
            }
        }
        validate_schema(errors, &properties.key(name), property, position);
    }
    if let Some(not) = schema.object_field("not") {
        validate_schema(errors, &at.child("not"), not, position);
    }
    for key in ["allOf", "oneOf", "anyOf"] {
        let at = at.child(key);
        for (i, nested) in schema.schemas(key).enumerate() {
            validate_schema(errors, &at.index(i), nested, position);
        }
    }
    if let Some(items) = schema.object_field("items") {
        validate_schema(errors, &at.child("items"), items, position);
    }
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&false.into()) {
        let at = at.child("x-kubernetes-preserve-unknown-fields");
        errors.invalid(&at, false, "must be true or undefined");
    }
    // The rules for `x-kubernetes-list-type` and `x-kubernetes-map-type`.
    list_rules::validate(errors, at, schema);
    for (i, rule) in schema.schemas("x-kubernetes-validations").enumerate() {
        let at = at.child("x-kubernetes-validations");
        validate_rule(errors, &at.index(i), schema, rule);
    }
}

fn validate_fields(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    position: SchemaPosition<'_>,
) {
    let kind = schema.text("type");
    if !kind.is_empty() && !TYPES.contains(&kind) {
        errors.not_supported(&at.child("type"), kind, &TYPES);
    }
    if let Some(position) = position
        .defaults_forbidden
        .filter(|_| schema.has_non_default("default"))
    {
        let at = at.child("default");
        match position {
            DefaultsForbiddenReason::TopLevel(name) => {
                errors.forbidden(&at, format!("must not be set in top-level {name}"));
            }
            DefaultsForbiddenReason::MetadataMap => errors.forbidden(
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
        if schema.has_non_default(key) {
            errors.forbidden(&at.child(key), format!("{key} is not supported"));
        }
    }
    if kind == "null" {
        let why = "type cannot be set to null, use nullable as an alternative";
        errors.forbidden(&at.child("type"), why);
    }
    if !schema.list("items").is_empty() {
        let why = "items must be a schema object and not an array";
        errors.forbidden(&at.child("items"), why);
    }
    if position.in_metadata && schema.is_true("x-kubernetes-embedded-resource") {
        let why = "must not be used inside of resource meta";
        errors.forbidden(&at.child("x-kubernetes-embedded-resource"), why);
    }
    if schema.is_true("uniqueItems") {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&at.child("uniqueItems"), why);
    }
}

/// Validates the fields of a CEL validation rule without compiling it.
fn validate_rule(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    rule: SchemaNode<'_>,
) {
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
    if !path.is_empty() && field_path::resolve(path, schema, PathNotation::DotsAndBrackets).is_err()
    {
        errors.invalid(&at, path, "must be a valid path");
    }
}

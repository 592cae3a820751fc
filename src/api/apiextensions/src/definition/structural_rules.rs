//! Validates that a CRD's schema is structural: it gives the type of every field outside of
//! `allOf`, `anyOf`, `oneOf` and `not`, which may only restrict values (upstream's
//! `schema.ValidateStructural`). No I/O.

use kontiki_api::field::{Error, FieldPath};

use super::node::{ALL_ANY_ONE_OF, SchemaNode};
use crate::errors::DefinitionErrors;

/// The position of a schema in the definition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaLevel {
    Root,
    Item,
    Field,
}

/// The reason why the schema uses something that structural schemas do not support, if it does.
pub(super) fn unsupported_keyword_error(schema: SchemaNode<'_>) -> Option<String> {
    const FIELDS: [(&str, &str); 7] = [
        ("id", "id"),
        ("$schema", "schema"),
        ("$ref", "$ref"),
        ("patternProperties", "patternProperties"),
        ("dependencies", "dependencies"),
        ("additionalItems", "additionalItems"),
        ("definitions", "definitions"),
    ];
    // An empty `$ref` is refused too, but does not keep the rest from being validated.
    let is_used = |key| schema.has_non_default(key) && schema.get(key).is_some_and(|v| v != "");
    if let Some((_, name)) = FIELDS.iter().find(|(key, _)| is_used(key)) {
        return Some(format!("OpenAPIV3Schema '{name}' is not supported"));
    }
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&false.into()) {
        let why =
            "internal error: 'x-kubernetes-preserve-unknown-fields' must be true or undefined";
        return Some(why.to_owned());
    }
    if !schema.list("items").is_empty() {
        return Some("OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned());
    }
    schema.children().find_map(unsupported_keyword_error)
}

/// Validates a schema for which [`unsupported_keyword_error`] found nothing. The errors are sorted
/// by their text.
pub(super) fn validate(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    let start = errors.len();
    validate_invariants(errors, at, schema, SchemaLevel::Root);
    validate_completeness(errors, schema, schema, (at, at));
    errors.sort_from(start);
}

fn validate_invariants(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    level: SchemaLevel,
) {
    let kind = schema.text("type");
    let items = schema.object_field("items");
    match items {
        Some(items) => validate_invariants(errors, &at.child("items"), items, SchemaLevel::Item),
        None if kind == "array" => errors.required(&at.child("items"), "must be specified"),
        None => {}
    }
    for (name, property) in schema.named_schemas("properties") {
        let at = at.child("properties");
        validate_invariants(errors, &at.key(name), property, SchemaLevel::Field);
    }
    let embedded = schema.is_true("x-kubernetes-embedded-resource");
    if schema.has_non_default("additionalProperties") {
        let at = at.child("additionalProperties");
        if level == SchemaLevel::Root {
            errors.forbidden(&at, "must not be used at the root");
        }
        if embedded {
            let why = "must not be used if x-kubernetes-embedded-resource is set";
            errors.forbidden(&at, why);
        }
        if let Some(values) = schema.object_field("additionalProperties") {
            validate_invariants(errors, &at, values, SchemaLevel::Field);
        }
    }
    validate_extensions(errors, at, schema);
    let first_all_of = schema.schemas("allOf").next();
    let excepted = IntOrStringExceptions {
        any_of: schema.is_int_or_string_any_of(),
        first_any_of: first_all_of.is_some_and(SchemaNode::is_int_or_string_any_of),
    };
    validate_junctors(errors, at, schema, excepted);
    validate_type(errors, at, schema, level);
    validate_meta_fields(errors, at, schema, level);
    let preserves = schema.is_true("x-kubernetes-preserve-unknown-fields");
    if embedded && !preserves && !schema.has_non_default("properties") {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&at.child("properties"), why);
    }
}

fn validate_extensions(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    if schema.is_true("x-kubernetes-int-or-string") {
        for key in [
            "x-kubernetes-preserve-unknown-fields",
            "x-kubernetes-embedded-resource",
        ] {
            if schema.is_true(key) {
                let why = "must be false if x-kubernetes-int-or-string is true";
                errors.invalid(&at.child(key), true, why);
            }
        }
    }
}

fn validate_type(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    level: SchemaLevel,
) {
    let (kind, at) = (schema.text("type"), at.child("type"));
    let allows_any_type = schema.is_true("x-kubernetes-int-or-string")
        || schema.is_true("x-kubernetes-preserve-unknown-fields");
    if schema.is_true("x-kubernetes-embedded-resource") && kind != "object" {
        let why = "must be object if x-kubernetes-embedded-resource is true";
        if kind.is_empty() {
            errors.required(&at, why);
        } else {
            errors.invalid(&at, kind, why);
        }
    } else if kind.is_empty() && !allows_any_type {
        let why = match level {
            SchemaLevel::Root => "must not be empty at the root",
            SchemaLevel::Item => "must not be empty for specified array items",
            SchemaLevel::Field => "must not be empty for specified object fields",
        };
        errors.required(&at, why);
    }
    if level == SchemaLevel::Root && !kind.is_empty() && kind != "object" {
        errors.invalid(&at, kind, "must be object at the root");
    }
}

/// Validates `kind`, `apiVersion` and `metadata`. Kubernetes defines their types; in the root's
/// `metadata`, a CRD can only restrict `name` and `generateName`.
fn validate_meta_fields(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    level: SchemaLevel,
) {
    let at = at.child("properties");
    let is_object = level == SchemaLevel::Root || schema.is_true("x-kubernetes-embedded-resource");
    for name in ["kind", "apiVersion"] {
        if let Some(field) = schema.property(name).filter(|_| is_object)
            && field.text("type") != "string"
        {
            let at = at.key(name);
            errors.invalid(&at.child("type"), field.text("type"), "must be string");
        }
    }
    let Some(metadata) = schema.property("metadata") else {
        return;
    };
    let at = at.key("metadata");
    if is_object && metadata.text("type") != "object" {
        let kind = metadata.text("type");
        errors.invalid(&at.child("type"), kind, "must be object");
    }
    let may_be_set = |key: &str| match key {
        "type" | "default" => true,
        "properties" => metadata
            .named_schemas(key)
            .all(|(name, _)| matches!(name, "name" | "generateName")),
        _ => false,
    };
    if level == SchemaLevel::Root && !metadata.non_default_keys().all(may_be_set) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&at, why);
    }
}

/// The `anyOf` lists that may contain types, as an exception for int-or-string.
#[derive(Clone, Copy)]
struct IntOrStringExceptions {
    /// In the schema's own `anyOf`.
    any_of: bool,
    /// In the `anyOf` of the first schema of its `allOf`.
    first_any_of: bool,
}

const NO_EXCEPTIONS: IntOrStringExceptions = IntOrStringExceptions {
    any_of: false,
    first_any_of: false,
};

/// Validates the `allOf`, `anyOf`, `oneOf` and `not` of a schema.
fn validate_junctors(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    excepted: IntOrStringExceptions,
) {
    for key in ALL_ANY_ONE_OF {
        if key == "anyOf" && excepted.any_of {
            continue;
        }
        let at = at.child(key);
        for (i, nested) in schema.schemas(key).enumerate() {
            let excepted = IntOrStringExceptions {
                any_of: key == "allOf" && i == 0 && excepted.first_any_of,
                first_any_of: false,
            };
            validate_nested(errors, &at.index(i), nested, excepted);
        }
    }
    if let Some(not) = schema.object_field("not") {
        validate_nested(errors, &at.child("not"), not, NO_EXCEPTIONS);
    }
    let pattern = schema.text("pattern");
    if let Err(why) = kontiki_api::pattern::translate_go_regex(pattern) {
        let why = format!("must be a valid regular expression, but isn't: {why}");
        errors.invalid(&at.child("pattern"), pattern, why);
    }
}

/// Validates a schema within `allOf`, `anyOf`, `oneOf` or `not`, which may not describe the
/// structure.
fn validate_nested(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    excepted: IntOrStringExceptions,
) {
    // The keywords, each with the only value that it may have.
    const FORBIDDEN: [(&str, &str); 13] = [
        ("type", "empty"),
        ("additionalProperties", "undefined"),
        ("default", "undefined"),
        ("title", "empty"),
        ("description", "empty"),
        ("nullable", "false"),
        ("x-kubernetes-preserve-unknown-fields", "false"),
        ("x-kubernetes-embedded-resource", "false"),
        ("x-kubernetes-int-or-string", "false"),
        ("x-kubernetes-list-map-keys", "empty"),
        ("x-kubernetes-list-type", "undefined"),
        ("x-kubernetes-map-type", "undefined"),
        ("x-kubernetes-validations", "empty"),
    ];
    validate_junctors(errors, at, schema, excepted);
    if let Some(items) = schema.object_field("items") {
        validate_nested(errors, &at.child("items"), items, NO_EXCEPTIONS);
    }
    let properties = at.child("properties");
    for (name, property) in schema.named_schemas("properties") {
        validate_nested(errors, &properties.key(name), property, NO_EXCEPTIONS);
    }
    for (key, allowed) in FORBIDDEN {
        let allows_nothing = schema.get(key) == Some(&false.into());
        if schema.has_non_default(key) && !(key == "additionalProperties" && allows_nothing) {
            errors.forbidden(
                &at.child(key),
                format!("must be {allowed} to be structural"),
            );
        }
    }
    if schema.property("metadata").is_some() {
        let why = "must not be specified in a nested context";
        errors.forbidden(&properties.key("metadata"), why);
    }
}

/// Validates that `structure` declares the fields that the `allOf`, `anyOf`, `oneOf` and `not` of
/// `restriction` restrict. `at` is the path of `structure`, and `restricted_at` is the path of
/// `restriction`.
fn validate_completeness(
    errors: &mut DefinitionErrors,
    restriction: SchemaNode<'_>,
    structure: SchemaNode<'_>,
    (at, restricted_at): (&FieldPath<'_>, &FieldPath<'_>),
) {
    if let Some(not) = restriction.object_field("not") {
        let restricted_at = restricted_at.child("not");
        validate_fields_exist(errors, not, Some(structure), (at, &restricted_at));
    }
    for key in ALL_ANY_ONE_OF {
        let list = restricted_at.child(key);
        for (i, nested) in restriction.schemas(key).enumerate() {
            validate_fields_exist(errors, nested, Some(structure), (at, &list.index(i)));
        }
    }
}

fn validate_fields_exist(
    errors: &mut DefinitionErrors,
    restriction: SchemaNode<'_>,
    structure: Option<SchemaNode<'_>>,
    (at, restricted_at): (&FieldPath<'_>, &FieldPath<'_>),
) {
    let Some(structure) = structure else {
        errors.add(at, |path| {
            let why = format!("because it is defined in {}", restricted_at.path());
            Error::required(path, why)
        });
        return;
    };
    validate_completeness(errors, restriction, structure, (at, restricted_at));
    if let Some(items) = restriction.object_field("items") {
        let paths = (&at.child("items"), &restricted_at.child("items"));
        validate_fields_exist(errors, items, structure.object_field("items"), paths);
    }
    let (at, restricted_at) = (at.child("properties"), restricted_at.child("properties"));
    for (name, property) in restriction.named_schemas("properties") {
        let paths = (&at.key(name), &restricted_at.key(name));
        validate_fields_exist(errors, property, structure.property(name), paths);
    }
}

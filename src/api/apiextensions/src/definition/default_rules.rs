//! Validates the `default` values in a CRD's schema: each must be valid against the schema that
//! declares it. No I/O.

use kontiki_api::field::{Error, ErrorKind, FieldPath};
use kontiki_json::{Value, json};

use super::node::SchemaNode;
use crate::StructuralSchema;
use crate::errors::DefinitionErrors;
use crate::structural::{has_unknown_fields, is_type_or_object_meta_field};

/// Puts a value of `apiVersion`, `kind` or `metadata`, or one below it, into a resource.
type ToResource<'a> = &'a dyn Fn(Value) -> Value;

const EMBEDDED: &str = "x-kubernetes-embedded-resource";

/// Adds the errors of all defaults in a schema that is structural.
pub(super) fn validate(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    let mut root = schema.0.clone();
    root[EMBEDDED] = true.into();
    validate_tree(errors, at, SchemaNode(&root), None);
}

fn validate_tree(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    to_resource: Option<ToResource<'_>>,
) {
    if let Some(value) = schema.get("default") {
        validate_default(errors, &at.child("default"), schema, value, to_resource);
    }
    if let Some(items) = schema.object_field("items") {
        let of_item = to_resource.map(|parent| |item: Value| parent(json!([item])));
        validate_tree(
            errors,
            &at.child("items"),
            items,
            of_item.as_ref().map(|f| f as _),
        );
    }
    let at = at.child("properties");
    for (name, property) in schema.named_schemas("properties") {
        let of_field = |value: Value| match to_resource {
            Some(parent) => parent(json!({name: value})),
            None => json!({"apiVersion": "v1", "kind": "Default", name: value}),
        };
        let is_meta =
            to_resource.is_some() || schema.is_true(EMBEDDED) && is_type_or_object_meta_field(name);
        validate_tree(
            errors,
            &at.key(name),
            property,
            is_meta.then_some(&of_field),
        );
    }
}

/// Describes the first fault in the type or the metadata of a resource.
fn check_resource(resource: &Value) -> Result<(), String> {
    let schema = StructuralSchema::parse(&json!({"type": "object", EMBEDDED: true}));
    has_unknown_fields(&schema, resource)?;
    let errors = schema.validate(resource, None).errors;
    errors.first().map_or(Ok(()), |e| Err(e.to_string()))
}

fn validate_default(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    value: &Value,
    to_resource: Option<ToResource<'_>>,
) {
    let schema = StructuralSchema::parse(schema.0);
    let has_unknown = match to_resource {
        Some(resource) => check_resource(&resource(value.clone())).map(|()| false),
        None => has_unknown_fields(&schema, value),
    };
    match has_unknown {
        Ok(false) => {}
        Ok(true) => errors.invalid_json(at, value, "must not have unknown fields"),
        Err(why) => {
            let why = format!("must result in valid metadata: {why}");
            return errors.invalid_json(at, value, why);
        }
    }
    // `None`: there is no old value, as on a create.
    for error in schema.validate(value, None).errors {
        let is_top_level = matches!(error.field.as_str(), "" | "<nil>");
        // Upstream accepts a null default, repeated items in a set or a map, and any type for
        // `x-kubernetes-int-or-string`.
        let is_null = is_top_level && error.value.as_deref() == Some("null");
        let path = if is_top_level { "" } else { &error.field };
        // Decides by text: a field error has the expected type only in its detail, as upstream's.
        let wrong_type = format!("{path} in body must be of type integer,string: ");
        let is_int_or_string = error.detail.starts_with(&wrong_type);
        if is_null || is_int_or_string || error.kind == ErrorKind::Duplicate {
            continue;
        }
        let field = error.field.clone();
        let field_at = at.child(&field);
        errors.add(if is_top_level { at } else { &field_at }, |path| Error {
            field: path.as_str().to_owned(),
            ..error
        });
    }
}

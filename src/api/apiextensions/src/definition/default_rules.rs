//! Validates the `default` values in a CRD's schema: each must be valid against the schema that
//! declares it. No I/O.

use kontiki_api::field::{Error, ErrorKind};
use kontiki_json::Value;

use super::node::SchemaNode;
use crate::StructuralSchema;
use crate::errors::DefinitionErrors;
use crate::linked_path::FieldPath;
use crate::structural::has_unknown_fields;

/// Adds the errors of all defaults in a schema that is structural.
pub(super) fn validate(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    if let Some(value) = schema.get("default") {
        // The default of the whole object has to be a resource.
        let mut root = schema.0.clone();
        root["x-kubernetes-embedded-resource"] = true.into();
        validate_default(errors, &at.child("default"), SchemaNode(&root), value);
    }
    validate_children(errors, at, schema);
}

fn validate_children(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    let mut validate = |at: &FieldPath<'_>, child: SchemaNode<'_>| {
        if let Some(value) = child.get("default") {
            validate_default(errors, &at.child("default"), child, value);
        }
        validate_children(errors, at, child);
    };
    if let Some(items) = schema.object_field("items") {
        validate(&at.child("items"), items);
    }
    let at = at.child("properties");
    for (name, property) in schema.named_schemas("properties") {
        validate(&at.key(name), property);
    }
}

fn validate_default(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
    value: &Value,
) {
    let schema = StructuralSchema::parse(schema.0);
    match has_unknown_fields(&schema, value) {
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

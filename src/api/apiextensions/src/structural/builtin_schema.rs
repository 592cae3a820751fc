//! Converts a CRD's schema to the `Schema` type of built-in kinds, so that patches and field
//! ownership work on custom resources. No I/O.

use std::borrow::Cow;

use kontiki_json::Value;
use kontiki_schema::{
    Gating, MapType, Omit, PatchStrategy, Property, Schema, SchemaRef, SchemaType,
};

use super::formats::SchemaFormat;
use super::json_type::JsonType;
use super::metadata::OBJECT_META;
use super::node::{AdditionalProperties, StructuralNode};

/// The maximum number of properties of an object; further ones are fields without a schema.
const PROPERTIES_MAX: usize = 60_000;

/// The root schema of the objects.
pub(super) fn to_builtin_schema(root: &StructuralNode) -> Schema {
    let mut schema = convert(root, root.preserve_unknown);
    if schema.ty != SchemaType::Struct {
        schema.ty = SchemaType::Struct;
        schema.preserve_unknown |= root.properties.is_empty();
    }
    with_metadata(schema)
}

/// Adds the fields that every resource has.
fn with_metadata(schema: Schema) -> Schema {
    let mut properties = schema.properties.clone();
    properties.retain(|p| !super::metadata::is_type_or_object_meta_field(&p.name));
    let string = || Schema {
        ty: SchemaType::String,
        ..Schema::default()
    };
    properties.extend([
        property("apiVersion", string().into()),
        property("kind", string().into()),
        property("metadata", SchemaRef::Named(*OBJECT_META)),
    ]);
    schema.with_properties(properties)
}

/// An optional property without a default. `omit` and `json_when_empty` describe how Go encodes an
/// empty field of a built-in kind.
fn property(name: &str, schema: SchemaRef) -> Property {
    Property {
        gating: Gating::None,
        name: Cow::Owned(name.to_owned()),
        schema,
        index_in_required_list: None,
        omit: Omit::IfNull,
        json_when_empty: None,
        default: None,
        enum_values: Vec::new(),
        map_type: MapType::Unset,
        patch_strategy: PatchStrategy::default(),
        patch_merge_key: Cow::Borrowed(""),
        description: Cow::Borrowed(""),
    }
}

fn owned(text: &str) -> Cow<'static, str> {
    Cow::Owned(text.to_owned())
}

/// Converts a schema. `preserves_unknown` is set if it or an ancestor preserves unknown fields,
/// which field ownership applies to all descendants.
fn convert(node: &StructuralNode, preserves_unknown: bool) -> Schema {
    let constraints = node.constraints.as_deref();
    let format = constraints.and_then(|c| c.format.as_ref()).map(|(_, f)| *f);
    let subschema = |node: &StructuralNode| {
        SchemaRef::from(convert(node, preserves_unknown || node.preserve_unknown))
    };
    let additional = match &node.additional {
        AdditionalProperties::Schema(node) => Some(subschema(node)),
        _ => None,
    };
    let ty = match node.ty {
        JsonType::Object if node.properties.is_empty() && additional.is_some() => SchemaType::Map,
        JsonType::Object => SchemaType::Struct,
        JsonType::Array => SchemaType::Array,
        // Field ownership does not check the type of strings with a format.
        JsonType::String if format.is_some() => SchemaType::Any,
        JsonType::String => SchemaType::String,
        JsonType::Integer if matches!(format, Some(SchemaFormat::Int32)) => SchemaType::Int32,
        JsonType::Integer => SchemaType::Int64,
        JsonType::Number => SchemaType::Number,
        JsonType::Boolean => SchemaType::Boolean,
        JsonType::IntOrString => SchemaType::IntOrString,
        JsonType::Any => SchemaType::Any,
    };
    let is_free_form = node.properties.is_empty() && additional.is_none();
    let schema = Schema {
        ty,
        additional_properties: additional,
        items: node.items.as_deref().map(subschema),
        list_type: node.list_type,
        list_map_keys: node.list_map_keys.iter().map(|k| owned(k)).collect(),
        map_type: node.map_type,
        preserve_unknown: preserves_unknown
            || is_free_form
            || matches!(node.additional, AdditionalProperties::Allowed)
            || node.properties.len() > PROPERTIES_MAX,
        embedded_resource: node.embedded_resource,
        nullable: node.nullable,
        ..Schema::default()
    };
    let required = constraints.map_or(&[][..], |c| &c.required);
    let properties = node.properties.iter().take(PROPERTIES_MAX);
    let properties = properties.map(|(name, node)| {
        let values = node
            .constraints
            .as_deref()
            .map_or(&[][..], |c| &c.enum_values);
        let required_index = required.iter().position(|r| r == name);
        Property {
            index_in_required_list: required_index.and_then(|i| u16::try_from(i).ok()),
            default: node.default.as_ref().map(|d| d.value.clone()),
            enum_values: values.iter().filter_map(Value::as_str).map(owned).collect(),
            ..property(name, subschema(node))
        }
    });
    let schema = schema.with_properties(properties.collect());
    if node.embedded_resource {
        return with_metadata(schema);
    }
    schema
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_schema::ListType;

    use super::*;

    #[test]
    fn objects_have_metadata_and_lists_their_keys() {
        // The last argument is the nesting depth.
        let root = StructuralNode::parse(
            &json!({"type": "object", "properties": {
                "metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 3}}},
                "spec": {"type": "object", "required": ["l"], "properties": {
                    "l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                          "items": {"type": "object", "properties": {"k": {"type": "string", "default": "a"}}}},
                    "free": {"type": "object"},
                    "emb": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
                }},
            }}),
            0,
        );
        let schema = to_builtin_schema(&root);
        let names: Vec<&str> = schema.properties.iter().map(|p| p.name.as_ref()).collect();
        assert_eq!(names, ["apiVersion", "kind", "metadata", "spec"]);
        assert!(schema.field("metadata").unwrap().field("labels").is_some());
        let spec = schema.field("spec").unwrap();
        let list = spec.field("l").unwrap();
        assert_eq!(
            (list.list_type, list.list_map_keys.len()),
            (ListType::Map, 1)
        );
        assert_eq!(
            list.items.as_ref().unwrap().property("k").unwrap().default,
            Some(json!("a"))
        );
        assert!(spec.field("free").unwrap().preserve_unknown && !spec.preserve_unknown);
        assert!(spec.field("emb").unwrap().field("metadata").is_some());
        assert_eq!(spec.property("l").unwrap().index_in_required_list, Some(0));
    }
}

//! Converts schemas to OpenAPI v2 and v3 JSON, and finds the definitions that they refer to. No
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_json::{Map, Value, json};

use super::{GroupVersionKind, ServedApi};
use crate::builtin::{Schemas, definition_name};
use crate::schema::SchemaDefinition;
use crate::schema::{
    ListType, MapType, PatchStrategy, Property, Schema, SchemaRef, SchemaText, SchemaType,
};

/// The version of OpenAPI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenApiVersion {
    V2,
    V3,
}

impl OpenApiVersion {
    /// A reference to a definition.
    pub(super) fn reference(self, name: &str) -> Value {
        let prefix = match self {
            OpenApiVersion::V2 => "#/definitions/",
            OpenApiVersion::V3 => "#/components/schemas/",
        };
        json!({"$ref": format!("{prefix}{name}")})
    }
}

/// Separates the definitions of custom resources from the built-in ones, and adds the built-in
/// definitions that custom resources refer to.
pub(super) fn partition_builtin_and_custom_definitions<'a>(
    api: &ServedApi<'a>,
    roots: BTreeSet<String>,
) -> (BTreeSet<String>, Vec<(&'a str, &'a Value)>) {
    let (mut built_in, mut custom) = (BTreeSet::new(), Vec::new());
    for name in roots {
        let Some((name, schema)) = api.custom_definitions.get_key_value(&name) else {
            built_in.insert(name);
            continue;
        };
        custom.push((name.as_str(), schema));
        let meta = ["ObjectMeta", "ListMeta"];
        built_in.extend(meta.map(|kind| definition_name("meta.k8s.io", "v1", kind)));
    }
    (built_in, custom)
}

/// The extension that allows fields which the schema does not declare.
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";

/// Converts the definition of a custom resource to OpenAPI v2.
pub(super) fn definition_to_version_2(definition: &Value) -> Value {
    if !is_true(definition, PRESERVE_UNKNOWN_FIELDS) {
        return to_version_2(definition);
    }
    // If any property were listed, kubectl would refuse all other fields.
    let fields = definition.as_object().into_iter().flatten();
    let kept = fields.filter(|(name, _)| {
        let name = name.as_str();
        name == "type" || name.starts_with("x-kubernetes-") && name != PRESERVE_UNKNOWN_FIELDS
    });
    Value::Object(kept.map(|(k, v)| (k.clone(), v.clone())).collect())
}

fn is_true(schema: &Value, keyword: &str) -> bool {
    schema.get(keyword) == Some(&Value::Bool(true))
}

/// Removes from a v3 schema the keywords that v2 or kubectl do not support. Clients then validate
/// less.
fn to_version_2(schema: &Value) -> Value {
    match schema {
        Value::Object(entries) => {
            if entries.get("nullable") == Some(&Value::Bool(true)) {
                let kept = entries.get("description").cloned();
                let kept = kept.map(|d| ("description".to_owned(), d));
                return Value::Object(kept.into_iter().collect());
            }
            let reference = entries.get("allOf").and_then(|all| all.get(0)?.get("$ref"));
            let mut out = Map::new();
            if let Some(Value::String(target)) = reference.or(entries.get("$ref")) {
                let target = target.replace("#/components/schemas/", "#/definitions/");
                out.insert("$ref".into(), target.into());
            }
            let mut dropped = vec![
                "allOf", "anyOf", "oneOf", "not", "nullable", "default", "$ref",
            ];
            let preserves = is_true(schema, PRESERVE_UNKNOWN_FIELDS);
            if preserves {
                dropped.extend(["properties", "items"]);
            }
            if match entries.get("type").and_then(Value::as_str) {
                Some("object") => preserves,
                Some("array") => preserves || !entries.contains_key("items"),
                _ => false,
            } {
                dropped.push("type");
            }
            for (name, value) in entries {
                if dropped.contains(&name.as_str()) {
                    continue;
                }
                if name == "properties" {
                    let all = value.as_object().into_iter().flatten();
                    let all = all.map(|(name, v)| (name.clone(), to_version_2(v)));
                    out.insert(name.clone(), Value::Object(all.collect()));
                } else if name == "required" {
                    let is_nullable = |field: &Value| {
                        let property = entries.get("properties")?.get(field.as_str()?)?;
                        Some(is_true(property, "nullable"))
                    };
                    let fields = value.as_array().into_iter().flatten();
                    let fields = fields.filter(|f| is_nullable(f) != Some(true));
                    out.insert(name.clone(), fields.cloned().collect());
                } else {
                    out.insert(name.clone(), to_version_2(value));
                }
            }
            Value::Object(out)
        }
        Value::Array(items) => items.iter().map(to_version_2).collect(),
        other => other.clone(),
    }
}

/// The given definitions and all definitions that they refer to, by name.
pub(super) fn reachable_definitions(
    version: kontiki_api::KubernetesVersion,
    roots: BTreeSet<String>,
) -> BTreeMap<&'static str, &'static SchemaDefinition> {
    let mut definitions = BTreeMap::new();
    for name in roots {
        let definition = Schemas::of(version).definition(&name);
        visit(
            definition
                .unwrap_or_else(|| panic!("an operation refers to {name}, which is no definition")),
            &mut definitions,
        );
    }
    definitions
}

fn visit(
    definition: &'static SchemaDefinition,
    visited: &mut BTreeMap<&'static str, &'static SchemaDefinition>,
) {
    if visited.insert(definition.name, definition).is_some() {
        return;
    }
    let schema = definition.schema();
    if schema.ty == SchemaType::JsonSchemaUnion {
        // OpenAPI documents these types (upstream's `JSONSchemaPropsOr…`) as arbitrary values.
        return;
    }
    for property in &schema.properties {
        visit_references(&property.schema, visited);
    }
}

fn visit_references(
    schema: &SchemaRef,
    visited: &mut BTreeMap<&'static str, &'static SchemaDefinition>,
) {
    match schema {
        SchemaRef::Named(d) => visit(d, visited),
        SchemaRef::Inline(s) => {
            for inner in s
                .items
                .iter()
                .chain(&s.additional_properties)
                .chain(s.properties.iter().map(|p| &p.schema))
            {
                visit_references(inner, visited);
            }
        }
    }
}

/// The groups, versions and kinds of each definition that is a kind, by the name of the definition.
pub(super) fn gvks_by_definition(api: &ServedApi<'_>) -> BTreeMap<String, Vec<GroupVersionKind>> {
    let mut by_definition: BTreeMap<String, Vec<GroupVersionKind>> = BTreeMap::new();
    let mut add = |group: &str, version: &str, kind: &str| {
        let entry = by_definition
            .entry(definition_name(group, version, kind))
            .or_default();
        let gvk = GroupVersionKind::new(group, version, kind);
        if !entry.contains(&gvk) {
            entry.push(gvk);
        }
    };
    for r in api.resources {
        add(r.group, r.version, r.kind);
        if r.has_verb("list") {
            add(r.group, r.version, &format!("{}List", r.kind));
        }
        for s in r
            .subresources
            .iter()
            .filter(|s| !s.version.is_empty() && !s.kind.ends_with("Options"))
        {
            add(s.group, s.version, s.kind);
        }
    }
    let meta = |kind: &str| definition_name("meta.k8s.io", "v1", kind);
    for kind in [
        "Status",
        "APIVersions",
        "APIGroup",
        "APIGroupList",
        "APIResourceList",
    ] {
        by_definition.insert(meta(kind), vec![GroupVersionKind::new("", "v1", kind)]);
    }
    // Every group and version has these two kinds.
    for kind in ["DeleteOptions", "WatchEvent"] {
        let gvs = api.group_versions();
        by_definition.insert(
            meta(kind),
            gvs.iter()
                .map(|(g, v)| GroupVersionKind::new(g, v, kind))
                .collect(),
        );
    }
    by_definition
}

/// The schema of a definition.
pub(super) fn definition(
    name: &str,
    schema: &Schema,
    gvks: &[GroupVersionKind],
    version: OpenApiVersion,
) -> Value {
    let mut out = inline_schema(schema, &[], version);
    if !schema.description.is_empty() {
        out.insert("description".into(), text(&schema.description));
    }
    if name.ends_with(".JSON") || schema.ty == SchemaType::JsonSchemaUnion {
        out.remove("type");
    }
    if !gvks.is_empty() {
        let list = gvks.iter().map(GroupVersionKind::to_value).collect();
        out.insert("x-kubernetes-group-version-kind".into(), list);
    }
    // `union` has the form `discriminator;field=Name,…`, or is empty.
    if let Some((discriminator, fields)) = schema.union.split_once(';') {
        let fields: Map = fields
            .split(',')
            .filter_map(|f| f.split_once('='))
            .map(|(field, name)| (field.to_owned(), name.into()))
            .collect();
        let mut union = json!({"fields-to-discriminateBy": fields});
        if !discriminator.is_empty() {
            union["discriminator"] = discriminator.into();
        }
        out.insert("x-kubernetes-unions".into(), json!([union]));
    }
    Value::Object(out)
}

fn text(t: &SchemaText) -> Value {
    Value::String(t.clone().into_owned())
}

fn schema_ref(n: &SchemaRef, values: &[SchemaText], version: OpenApiVersion) -> Value {
    match n {
        SchemaRef::Named(d) => version.reference(d.name),
        SchemaRef::Inline(s) => Value::Object(inline_schema(s, values, version)),
    }
}

/// A schema without its description; `values` are the enum values of its scalars.
fn inline_schema(schema: &Schema, values: &[SchemaText], version: OpenApiVersion) -> Map {
    let mut out = Map::new();
    let mut put = |k: &str, v: Value| out.insert(k.to_owned(), v);
    let (ty, format) = type_and_format(schema.ty, version);
    if !ty.is_empty() {
        put("type", ty.into());
    }
    if !format.is_empty() {
        put("format", format.into());
    }
    match (schema.ty, version) {
        (SchemaType::Quantity, OpenApiVersion::V3) => {
            put("oneOf", json!([{"type": "string"}, {"type": "number"}]));
        }
        (SchemaType::IntOrString, OpenApiVersion::V3) => {
            put("oneOf", json!([{"type": "integer"}, {"type": "string"}]));
        }
        _ => {}
    }
    if schema.ty == SchemaType::Struct {
        let mut required: Vec<(u16, &SchemaText)> = schema
            .properties
            .iter()
            .filter_map(|p| Some((p.index_in_required_list?, &p.name)))
            .collect();
        required.sort_unstable();
        if !required.is_empty() {
            put(
                "required",
                required.into_iter().map(|(_, name)| text(name)).collect(),
            );
        }
        let properties = schema
            .properties
            .iter()
            .map(|p| (p.name.to_string(), property(p, version)));
        let properties: Map = properties.collect();
        if !properties.is_empty() {
            put("properties", Value::Object(properties));
        }
    }
    if let (SchemaType::Map, Some(field_schema)) = (schema.ty, &schema.additional_properties) {
        put(
            "additionalProperties",
            schema_ref(field_schema, values, version),
        );
    } else if let Some(item) = &schema.items {
        put("items", schema_ref(item, values, version));
    } else if !values.is_empty() {
        put("enum", values.iter().map(text).collect());
    }
    match schema.list_type {
        ListType::Unset => None,
        ListType::Atomic => put("x-kubernetes-list-type", "atomic".into()),
        ListType::Set => put("x-kubernetes-list-type", "set".into()),
        ListType::Map => {
            put(
                "x-kubernetes-list-map-keys",
                schema.list_map_keys.iter().map(text).collect(),
            );
            put("x-kubernetes-list-type", "map".into())
        }
    };
    if let Some(t) = map_type(schema.map_type) {
        put("x-kubernetes-map-type", t.into());
    }
    out
}

fn type_and_format(ty: SchemaType, version: OpenApiVersion) -> (&'static str, &'static str) {
    match ty {
        SchemaType::Any | SchemaType::Json | SchemaType::JsonSchemaUnion => ("", ""),
        SchemaType::Struct | SchemaType::Map | SchemaType::RawObject => ("object", ""),
        SchemaType::Array => ("array", ""),
        SchemaType::String => ("string", ""),
        SchemaType::Bytes => ("string", "byte"),
        SchemaType::Int32 => ("integer", "int32"),
        SchemaType::Int64 => ("integer", "int64"),
        SchemaType::Number => ("number", "double"),
        SchemaType::Boolean => ("boolean", ""),
        SchemaType::Time | SchemaType::MicroTime => ("string", "date-time"),
        SchemaType::Quantity => (
            if version == OpenApiVersion::V2 {
                "string"
            } else {
                ""
            },
            "",
        ),
        SchemaType::IntOrString => (
            if version == OpenApiVersion::V2 {
                "string"
            } else {
                ""
            },
            "int-or-string",
        ),
    }
}

fn map_type(t: MapType) -> Option<&'static str> {
    match t {
        MapType::Unset => None,
        MapType::Granular => Some("granular"),
        MapType::Atomic => Some("atomic"),
    }
}

fn property(prop: &Property, version: OpenApiVersion) -> Value {
    let mut out = match &prop.schema {
        // OpenAPI v3 allows no other keywords beside a reference.
        SchemaRef::Named(d) if version == OpenApiVersion::V3 => {
            Map::from_iter([("allOf".to_owned(), json!([version.reference(d.name)]))])
        }
        n => match schema_ref(n, &prop.enum_values, version) {
            Value::Object(map) => map,
            other => unreachable!("a schema is an object: {other}"),
        },
    };
    let mut put = |k: &str, v: Value| out.insert(k.to_owned(), v);
    if !prop.description.is_empty() {
        put("description", text(&prop.description));
    }
    // Upstream publishes OpenAPI v2 without defaults.
    if let (Some(default), OpenApiVersion::V3) = (&prop.default, version) {
        put("default", default.clone());
    }
    if let Some(t) = map_type(prop.map_type) {
        put("x-kubernetes-map-type", t.into());
    }
    if let Some(strategy) = strategy(prop.patch_strategy) {
        put("x-kubernetes-patch-strategy", strategy.into());
    }
    if !prop.patch_merge_key.is_empty() {
        put("x-kubernetes-patch-merge-key", text(&prop.patch_merge_key));
    }
    // A reference without other keywords needs no `allOf`.
    if let (SchemaRef::Named(d), 1) = (&prop.schema, out.len()) {
        return version.reference(d.name);
    }
    Value::Object(out)
}

fn strategy(s: PatchStrategy) -> Option<String> {
    let strategies: Vec<&str> = [
        (s.merge, "merge"),
        (s.replace, "replace"),
        (s.retain_keys, "retainKeys"),
    ]
    .into_iter()
    .filter_map(|(set, word)| set.then_some(word))
    .collect();
    if strategies.is_empty() {
        None
    } else {
        Some(strategies.join(","))
    }
}

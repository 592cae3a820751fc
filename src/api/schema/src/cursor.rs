//! [`SchemaCursor`]: a position in a schema, with the list types, map types and merge keys that
//! patches and server-side apply need. No I/O.

use kontiki_json::Value;

pub(crate) use crate::schema::ListType;
use crate::schema::{MapType, Omit, Property, Schema, SchemaType};

/// A schema together with the property that refers to it, which can override parts of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SchemaCursor<'a> {
    schema: &'a Schema,
    property: Option<&'a Property>,
}

impl<'a> SchemaCursor<'a> {
    pub(crate) fn root(schema: &'a Schema) -> Self {
        SchemaCursor {
            schema,
            property: None,
        }
    }

    /// The declared property `name` of an object.
    pub(crate) fn declared_property(self, name: &str) -> Option<Self> {
        self.schema.property(name).map(|p| SchemaCursor {
            schema: &p.schema,
            property: Some(p),
        })
    }

    /// The field `name` of an object: a declared property or a value of a map.
    pub(crate) fn field(self, name: &str) -> Option<Self> {
        // For a `JsonSchemaUnion` (upstream's `JSONSchemaPropsOr…`), `additional` is the schema of
        // the whole object, not of its values.
        let additional = self.schema.additional_properties.as_deref();
        let additional = additional.filter(|_| self.ty() != SchemaType::JsonSchemaUnion);
        self.declared_property(name)
            .or_else(|| additional.map(SchemaCursor::root))
    }

    pub(crate) fn items(self) -> Option<Self> {
        self.schema.items.as_deref().map(SchemaCursor::root)
    }

    pub(crate) fn list_type(self) -> ListType {
        self.schema.list_type
    }

    /// The keys of list items, for the list type `map`.
    pub(crate) fn map_keys(self) -> impl Iterator<Item = &'a str> {
        self.schema.list_map_keys.iter().map(AsRef::as_ref)
    }

    /// Whether an object is atomic: a field manager owns it as a whole.
    pub(crate) fn is_atomic_map(self) -> bool {
        let map_type = self
            .property
            .map_or(self.schema.map_type, Property::map_type);
        // Free-form values have no schema for their parts.
        map_type == MapType::Atomic
            || matches!(
                self.ty(),
                SchemaType::RawObject | SchemaType::Json | SchemaType::JsonSchemaUnion
            )
    }

    pub(crate) fn ty(self) -> SchemaType {
        self.schema.ty
    }

    /// Whether this is a list or object whose parts are owned separately.
    pub(crate) fn is_granular(self) -> bool {
        match self.schema.ty {
            SchemaType::Array => matches!(self.list_type(), ListType::Set | ListType::Map),
            SchemaType::Struct | SchemaType::Map => !self.is_atomic_map(),
            _ => false,
        }
    }

    /// Whether a strategic merge patch merges this list instead of replacing it.
    pub(crate) fn has_merge_strategy(self) -> bool {
        self.property.is_some_and(|p| p.patch_strategy.merge)
    }

    /// Whether a strategic merge patch replaces this map as a whole.
    pub(crate) fn has_replace_strategy(self) -> bool {
        self.property.is_some_and(|p| p.patch_strategy.replace)
    }

    /// The merge key of a list in strategic merge patches.
    pub(crate) fn merge_key(self) -> Option<&'a str> {
        self.property
            .map(|p| p.patch_merge_key.as_ref())
            .filter(|k| !k.is_empty())
    }

    pub(crate) fn default_value(self) -> Option<&'a Value> {
        self.property.and_then(|p| p.default.as_ref())
    }

    /// Whether the zero value of this field is not stored.
    pub(crate) fn omits_zero(self) -> bool {
        self.property.is_some_and(|p| p.omit == Omit::IfZero)
    }

    /// Whether the object keeps unknown fields.
    pub(crate) fn preserves_unknown_fields(self) -> bool {
        self.schema.preserve_unknown
    }

    /// Whether null is a valid value.
    pub(crate) fn is_nullable(self) -> bool {
        self.schema.nullable
            || matches!(
                self.schema.ty,
                SchemaType::Any | SchemaType::Json | SchemaType::RawObject
            )
    }

    /// The properties that Go's JSON encoding writes even if they are empty, with their empty
    /// values.
    pub(crate) fn never_omitted_fields(
        self,
    ) -> impl Iterator<Item = (&'a str, SchemaCursor<'a>, &'a Value)> {
        let all = self
            .schema
            .properties
            .iter()
            .filter(|p| p.omit == Omit::Never);
        all.map(|p| {
            (
                p.name.as_ref(),
                SchemaCursor {
                    schema: &p.schema,
                    property: Some(p),
                },
                p.json_when_empty.as_ref().unwrap_or(&Value::Null),
            )
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::schema::{PatchStrategy, SchemaRef};

    /// The schema of an OpenAPI document without references. The test-only key `x-always` marks a
    /// property that is never omitted, and gives its empty value.
    pub(crate) fn schema(doc: &Value) -> Schema {
        let text = |name: &str| doc[name].as_str().unwrap_or_default().to_owned();
        let map_type = if text("x-kubernetes-map-type") == "atomic" {
            MapType::Atomic
        } else {
            MapType::Unset
        };
        let list_type = match text("x-kubernetes-list-type").as_str() {
            "set" => ListType::Set,
            "map" => ListType::Map,
            "atomic" => ListType::Atomic,
            _ => ListType::Unset,
        };
        let keys = doc["x-kubernetes-list-map-keys"]
            .as_array()
            .into_iter()
            .flatten();
        let subschema = |name: &str| doc.get(name).map(|d| SchemaRef::from(schema(d)));
        let ty = match text("type").as_str() {
            "string" => SchemaType::String,
            "integer" => SchemaType::Int32,
            _ if doc.get("properties").is_some() => SchemaType::Struct,
            _ if doc.get("additionalProperties").is_some() => SchemaType::Map,
            _ if list_type != ListType::Unset => SchemaType::Array,
            _ => SchemaType::Any,
        };
        let mut properties: Vec<Property> = doc["properties"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, doc)| property(name, doc))
            .collect();
        properties.sort_by(|a, b| a.name.cmp(&b.name));
        Schema {
            ty,
            properties,
            additional_properties: subschema("additionalProperties"),
            items: subschema("items"),
            list_type,
            list_map_keys: keys
                .map(|k| k.as_str().unwrap().to_owned().into())
                .collect(),
            map_type,
            ..Schema::default()
        }
    }

    fn property(name: &str, doc: &Value) -> Property {
        let text = |name: &str| doc[name].as_str().unwrap_or_default().to_owned();
        let strategy = text("x-kubernetes-patch-strategy");
        let has = |s: &str| strategy.split(',').any(|x| x == s);
        let always = doc.get("x-always");
        Property {
            gating: crate::schema::Gating::None,
            name: name.to_owned().into(),
            schema: schema(doc).into(),
            index_in_required_list: None,
            omit: if always.is_some() {
                Omit::Never
            } else {
                Omit::IfZero
            },
            json_when_empty: always.cloned(),
            default: doc.get("default").cloned(),
            enum_values: Vec::new(),
            map_type: MapType::Unset,
            patch_strategy: PatchStrategy {
                merge: has("merge"),
                retain_keys: has("retainKeys"),
                replace: has("replace"),
            },
            patch_merge_key: text("x-kubernetes-patch-merge-key").into(),
            description: "".into(),
        }
    }

    /// A schema similar to that of workloads, with lists and maps of each type.
    pub(crate) fn workload_schema() -> Schema {
        let string = || kontiki_json::json!({"type": "string"});
        let strings =
            || kontiki_json::json!({"type": "object", "additionalProperties": {"type": "string"}});
        let env = kontiki_json::json!({
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "x-kubernetes-patch-strategy": "merge", "x-kubernetes-patch-merge-key": "name",
            "items": {"properties": {"name": string(), "value": string()}},
        });
        let ports = kontiki_json::json!({
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"],
            "x-kubernetes-patch-strategy": "merge", "x-kubernetes-patch-merge-key": "port",
            "items": {"properties": {
                "name": string(), "port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"},
            }},
        });
        let containers = kontiki_json::json!({
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "x-kubernetes-patch-strategy": "merge", "x-kubernetes-patch-merge-key": "name",
            "items": {"properties": {
                "name": string(), "image": string(), "env": env, "ports": ports,
                "args": {"x-kubernetes-list-type": "atomic", "items": string()},
            }},
        });
        let volumes = kontiki_json::json!({
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "x-kubernetes-patch-strategy": "merge,retainKeys", "x-kubernetes-patch-merge-key": "name",
            "items": {"properties": {
                "name": string(), "emptyDir": {"properties": {"medium": string()}},
                "hostPath": {"properties": {"path": string()}},
            }},
        });
        schema(&kontiki_json::json!({"properties": {
            "apiVersion": string(), "kind": string(),
            "metadata": {"x-always": {}, "properties": {
                "name": string(), "namespace": string(), "uid": string(), "resourceVersion": string(),
                "creationTimestamp": string(), "managedFields": {"x-kubernetes-list-type": "atomic"},
                "labels": strings(), "annotations": strings(),
                "finalizers": {
                    "x-kubernetes-list-type": "set", "x-kubernetes-patch-strategy": "merge", "items": string(),
                },
            }},
            "spec": {"x-always": {}, "properties": {
                "replicas": {"type": "integer"}, "containers": containers, "volumes": volumes,
                "nodeSelector": {"type": "object", "additionalProperties": string(), "x-kubernetes-map-type": "atomic"},
                "tolerations": {"x-kubernetes-list-type": "atomic", "items": {"properties": {"key": string()}}},
                "strategy": {
                    "x-always": {},
                    "x-kubernetes-patch-strategy": "retainKeys",
                    "properties": {"type": string(), "rollingUpdate": {"properties": {"maxSurge": string()}}},
                },
            }},
            "status": {"x-always": {}, "properties": {"replicas": {"type": "integer"}}},
            "data": strings(),
        }}))
    }
}

//! [`SchemaNode`]: read-only access to the raw, possibly invalid JSON schema in a CRD, for
//! validating the CRD.

use kontiki_api::object::{is_true, list, text};
use kontiki_json::{Map, Value};

/// A JSON schema (`JSONSchemaProps`) in a definition that may be invalid.
#[derive(Clone, Copy, Debug)]
pub(super) struct SchemaNode<'a>(pub(super) &'a Value);

/// Fields for which empty is the same as missing. Any other field counts as set unless it is null.
const OMITTED_IF_EMPTY: [&str; 22] = [
    "$schema",
    "allOf",
    "anyOf",
    "definitions",
    "description",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "id",
    "nullable",
    "oneOf",
    "pattern",
    "patternProperties",
    "properties",
    "required",
    "title",
    "type",
    "uniqueItems",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
    "x-kubernetes-list-map-keys",
];

/// The logical junctors: fields that hold lists of schemas for the same value.
pub(super) const ALL_ANY_ONE_OF: [&str; 3] = ["allOf", "anyOf", "oneOf"];

impl<'a> SchemaNode<'a> {
    pub(super) fn get(self, key: &str) -> Option<&'a Value> {
        self.0.get(key).filter(|v| !v.is_null())
    }

    /// Whether the field has a value other than its default.
    pub(super) fn has_non_default(self, key: &str) -> bool {
        self.get(key).is_some_and(|v| {
            let empty = match v {
                Value::Bool(b) => !b,
                Value::String(s) => s.is_empty(),
                Value::Array(a) => a.is_empty(),
                Value::Object(o) => o.is_empty(),
                _ => false,
            };
            !empty || !(OMITTED_IF_EMPTY.contains(&key) || key == "x-kubernetes-validations")
        })
    }

    /// The fields that have a value other than their default.
    pub(super) fn non_default_keys(self) -> impl Iterator<Item = &'a str> {
        let keys = self.0.as_object().into_iter().flat_map(Map::keys);
        keys.map(String::as_str)
            .filter(move |key| self.has_non_default(key))
    }

    pub(super) fn text(self, key: &str) -> &'a str {
        text(self.0, &[key])
    }

    pub(super) fn is_true(self, key: &str) -> bool {
        is_true(self.0, &[key])
    }

    pub(super) fn list(self, key: &str) -> &'a [Value] {
        list(self.0, &[key])
    }

    pub(super) fn schemas(self, key: &str) -> impl Iterator<Item = SchemaNode<'a>> {
        self.list(key).iter().map(SchemaNode)
    }

    pub(super) fn named_schemas(
        self,
        key: &str,
    ) -> impl Iterator<Item = (&'a str, SchemaNode<'a>)> {
        let map = self.0.get(key).and_then(Value::as_object);
        let entries = map.into_iter().flat_map(Map::iter);
        entries.map(|(k, v)| (k.as_str(), SchemaNode(v)))
    }

    pub(super) fn property(self, name: &str) -> Option<SchemaNode<'a>> {
        self.0.get("properties")?.get(name).map(SchemaNode)
    }

    /// The schema in a field that may also hold a boolean or a list.
    pub(super) fn object_field(self, key: &str) -> Option<SchemaNode<'a>> {
        self.0.get(key).filter(|v| v.is_object()).map(SchemaNode)
    }

    /// Whether the schema has the int-or-string pattern `anyOf: [{type: integer}, {type: string}]`.
    pub(super) fn is_int_or_string_any_of(self) -> bool {
        let has_only_type = |v: &Value, wanted: &str| {
            let node = SchemaNode(v);
            node.text("type") == wanted && node.non_default_keys().count() == 1
        };
        match self.list("anyOf") {
            [first, second] => has_only_type(first, "integer") && has_only_type(second, "string"),
            _ => false,
        }
    }

    /// The schemas directly below this one.
    pub(super) fn children(self) -> impl Iterator<Item = SchemaNode<'a>> {
        let single = ["not", "items", "additionalProperties", "additionalItems"];
        let single = single
            .into_iter()
            .filter_map(move |key| self.object_field(key));
        let listed = ALL_ANY_ONE_OF.into_iter().chain(["items"]);
        let listed = listed.flat_map(move |key| self.schemas(key));
        let named = ["properties", "patternProperties", "definitions"];
        let named = named
            .into_iter()
            .flat_map(move |key| self.named_schemas(key));
        single.chain(listed).chain(named.map(|(_, schema)| schema))
    }
}

/// Whether arrays and objects are nested in each other more than `max` times.
pub(super) fn is_deeper_than(v: &Value, max: usize) -> bool {
    let Some(levels_left) = max.checked_sub(1) else {
        return v.is_array() || v.is_object();
    };
    match v {
        Value::Array(items) => items.iter().any(|v| is_deeper_than(v, levels_left)),
        Value::Object(fields) => fields.values().any(|v| is_deeper_than(v, levels_left)),
        _ => false,
    }
}

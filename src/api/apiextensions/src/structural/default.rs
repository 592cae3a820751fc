//! Sets the `default` values of a CRD's schema in a custom resource, within a memory limit. The
//! JSON of a large default is cached, so that it is not encoded again for each object.

use kontiki_json::{Map, Value};

use super::metadata::is_type_or_object_meta_field;
use super::node::{AdditionalProperties, DefaultValue, Encoded, StructuralNode};
use super::prune::prune_value;

/// The maximum memory that defaults add to one object. An object that reaches it is too large to
/// store, and gets no further defaults.
const ADDED_BYTES_MAX: usize = 32 << 20;

/// The smallest default that is cached, in approximate bytes of memory.
const VALUE_BYTES_MIN: usize = 4 << 10;

/// The maximum length of the cached JSON, including nested defaults.
const JSON_BYTES_MAX: usize = 2 << 20;

/// The default of a field that an object lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedDefault<'a> {
    /// The field names that lead to the default. All but the last exist in the object.
    pub path: Vec<&'a str>,
    /// The value.
    pub json: &'a str,
}

/// Sets the default of each field below `value` that is missing, or null without being nullable.
/// Returns the added memory, in bytes.
pub(super) fn apply_defaults(node: &StructuralNode, value: &mut Value) -> usize {
    let mut defaults = Defaulter::new(None);
    defaults.default_children(node, value);
    ADDED_BYTES_MAX - defaults.remaining_bytes
}

/// Like [`apply_defaults`], but returns large defaults as pre-encoded JSON instead of adding them.
/// The returned memory includes them.
pub(super) fn apply_defaults_for_encoding<'a>(
    node: &'a StructuralNode,
    value: &mut Value,
) -> (usize, Vec<EncodedDefault<'a>>) {
    let mut defaults = Defaulter::new(Some(Vec::new()));
    defaults.default_children(node, value);
    let encoded = defaults.encoded.unwrap_or_default();
    (ADDED_BYTES_MAX - defaults.remaining_bytes, encoded)
}

/// The state of defaulting one object.
struct Defaulter<'a> {
    /// The remaining memory limit, in bytes.
    remaining_bytes: usize,
    /// The large defaults that are returned as JSON; `None` if all defaults are added to the
    /// object.
    encoded: Option<Vec<EncodedDefault<'a>>>,
    /// The property names that lead to the current value.
    path: Vec<&'a str>,
    /// The number of enclosing lists and maps. Inside them, `path` does not identify the value.
    collection_depth: usize,
}

impl<'a> Defaulter<'a> {
    fn new(encoded: Option<Vec<EncodedDefault<'a>>>) -> Defaulter<'a> {
        Defaulter {
            remaining_bytes: ADDED_BYTES_MAX,
            encoded,
            path: Vec::new(),
            collection_depth: 0,
        }
    }

    fn default_children(&mut self, node: &'a StructuralNode, value: &mut Value) {
        if !node.has_defaults {
            return;
        }
        match value {
            Value::Object(map) => self.default_fields(node, map),
            Value::Array(items) => {
                if let Some(item) = node.items.as_deref().filter(|n| n.has_defaults) {
                    self.collection_depth += 1;
                    items
                        .iter_mut()
                        .for_each(|v| self.default_existing_value(item, v));
                    self.collection_depth -= 1;
                }
            }
            _ => {}
        }
    }

    /// Defaults an existing value: null is replaced by the default unless it is nullable.
    fn default_existing_value(&mut self, node: &'a StructuralNode, value: &mut Value) {
        if value.is_null()
            && !node.nullable
            && let Some(default) = self.clone_default(node)
        {
            *value = default;
        }
        self.default_children(node, value);
    }

    fn default_fields(&mut self, node: &'a StructuralNode, map: &mut Map) {
        /// The work of passing over a property without a default.
        const PROPERTY_WORK: usize = 8;
        kontiki_cost::charge(node.properties.len() * PROPERTY_WORK);
        for (name, property) in node.properties.iter().filter(|(_, p)| p.has_defaults) {
            kontiki_cost::step();
            self.path.push(name);
            match map.get_mut(name) {
                Some(value) => self.default_existing_value(property, value),
                None if self.defers_default(node, property) => {}
                None => {
                    if let Some(mut default) = self.clone_default(property) {
                        self.default_children(property, &mut default);
                        map.insert(name.to_string(), default);
                    }
                }
            }
            self.path.pop();
        }
        if let AdditionalProperties::Schema(additional) = &node.additional
            && additional.has_defaults
        {
            self.collection_depth += 1;
            let others = map.iter_mut();
            let others = others.filter(|(name, _)| node.property(name).is_none());
            others.for_each(|(_, v)| self.default_existing_value(additional, v));
            self.collection_depth -= 1;
        }
    }

    /// The default of a schema, if there is one and it does not exceed the limit.
    fn clone_default(&mut self, node: &StructuralNode) -> Option<Value> {
        let default = node.default.as_ref()?;
        self.remaining_bytes = self.remaining_bytes.checked_sub(default.bytes)?;
        Some(default.value.clone())
    }

    /// Records a missing property's default as pre-encoded JSON, if it qualifies. Returns true if
    /// it must not be added to the object.
    fn defers_default(&mut self, node: &StructuralNode, property: &'a StructuralNode) -> bool {
        let [.., name] = self.path[..] else {
            return false;
        };
        // The metadata of objects and embedded resources is checked again later, so it must be in
        // the object.
        let is_metadata =
            (self.path.len() == 1 || node.embedded_resource) && is_type_or_object_meta_field(name);
        let Some(deferred) = self.encoded.as_mut() else {
            return false;
        };
        if self.collection_depth > 0 || is_metadata {
            return false;
        }
        let Some(encoded) = property.encoded_default_if_large() else {
            return false;
        };
        // Beyond the limit, fields stay missing.
        if let Some(left) = self.remaining_bytes.checked_sub(encoded.bytes) {
            self.remaining_bytes = left;
            deferred.push(EncodedDefault {
                path: self.path.clone(),
                json: &encoded.json,
            });
        }
        true
    }
}

impl StructuralNode {
    /// The default, if it is large. It is encoded on first use.
    fn encoded_default_if_large(&self) -> Option<&Encoded> {
        let default = self.default.as_deref()?;
        if default.bytes < VALUE_BYTES_MIN {
            return None;
        }
        let encode = || encode(self, default);
        default.encoded.get_or_init(encode).as_ref()
    }
}

fn encode(node: &StructuralNode, declared: &DefaultValue) -> Option<Encoded> {
    let mut value = declared.value.clone();
    // The size includes the memory that the nested defaults add.
    let bytes = declared.bytes + apply_defaults(node, &mut value);
    prune_value(node, &mut value, false);
    let json = value.to_string();
    (json.len() <= JSON_BYTES_MAX).then(|| Encoded {
        json: json.into(),
        bytes,
    })
}

//! [`StructuralNode`]: a CRD's schema (`JSONSchemaProps`), parsed into a tree for pruning,
//! defaulting and validation.

use std::sync::OnceLock;

use kontiki_json::Value;
use kontiki_schema::{DEPTH_MAX, ListType, MapType};

use super::formats::SchemaFormat;
use super::json_type::JsonType;
use super::pattern::Pattern;

/// The value of `additionalProperties`, which covers undeclared fields.
#[derive(Debug, Default)]
pub(super) enum AdditionalProperties {
    /// Undeclared fields are pruned.
    #[default]
    None,
    /// Undeclared fields make the object invalid.
    Forbidden,
    /// Undeclared fields are allowed, without a schema.
    Allowed,
    /// Undeclared fields have this schema.
    Schema(Box<StructuralNode>),
}

/// A default with its approximate size in memory.
#[derive(Debug)]
pub(super) struct DefaultValue {
    pub(super) value: Value,
    pub(super) bytes: usize,
    /// The cached JSON; `None` if it is too long.
    pub(super) encoded: OnceLock<Option<Encoded>>,
}

/// An encoded default, including its nested defaults.
#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) json: Box<str>,
    /// The approximate size of the value in memory.
    pub(super) bytes: usize,
}

/// The schema of a value.
#[derive(Debug, Default)]
pub(crate) struct StructuralNode {
    pub(super) ty: JsonType,
    pub(super) list_type: ListType,
    pub(super) map_type: MapType,
    pub(super) nullable: bool,
    pub(super) preserve_unknown: bool,
    pub(super) embedded_resource: bool,
    /// Whether this value or one below it has a default.
    pub(super) has_defaults: bool,
    /// Whether this value or one below it is an embedded resource.
    pub(super) subtree_has_embedded_resource: bool,
    /// Whether this value or one below it is a list of type set or map.
    pub(super) contains_set_or_map_lists: bool,
    /// Whether this value or one below it has rules (`x-kubernetes-validations`).
    pub(super) has_rules: bool,
    /// The properties, sorted by name.
    pub(super) properties: Box<[(Box<str>, StructuralNode)]>,
    pub(super) additional: AdditionalProperties,
    pub(crate) items: Option<Box<StructuralNode>>,
    pub(super) list_map_keys: Box<[Box<str>]>,
    pub(super) default: Option<Box<DefaultValue>>,
    pub(super) constraints: Option<Box<Constraints>>,
}

impl StructuralNode {
    /// Parses a schema. Parts that are malformed, or nested deeper than any object can be, allow
    /// any value.
    pub(crate) fn parse(schema: &Value, depth: usize) -> StructuralNode {
        let mut node = StructuralNode::default();
        let Some(map) = schema.as_object().filter(|_| depth < DEPTH_MAX) else {
            return node;
        };
        let subschema = |v: &Value| StructuralNode::parse(v, depth + 1);
        let mut constraints = Constraints::default();
        let mut is_constrained = false;
        let mut format = "";
        for (key, v) in map {
            let is_true = || *v == Value::Bool(true);
            match key.as_str() {
                "type" if node.ty == JsonType::Any => node.ty = JsonType::parse(v),
                "x-kubernetes-int-or-string" if is_true() => node.ty = JsonType::IntOrString,
                "format" => format = v.as_str().unwrap_or_default(),
                "nullable" => node.nullable = is_true(),
                "x-kubernetes-preserve-unknown-fields" => node.preserve_unknown = is_true(),
                "x-kubernetes-embedded-resource" => node.embedded_resource = is_true(),
                "x-kubernetes-validations" => {
                    node.has_rules = v.as_array().is_some_and(|rules| !rules.is_empty());
                }
                "x-kubernetes-list-map-keys" => node.list_map_keys = string_list(v),
                "x-kubernetes-list-type" => {
                    node.list_type = match v.as_str() {
                        Some("set") => ListType::Set,
                        Some("map") => ListType::Map,
                        _ => ListType::Atomic,
                    };
                }
                "x-kubernetes-map-type" => {
                    node.map_type = match v.as_str() {
                        Some("atomic") => MapType::Atomic,
                        _ => MapType::Granular,
                    };
                }
                "properties" => {
                    let entries = v.as_object().into_iter().flatten();
                    let entries = entries.map(|(name, v)| (name.as_str().into(), subschema(v)));
                    node.properties = entries.collect();
                }
                "additionalProperties" if v.is_object() => {
                    node.additional = AdditionalProperties::Schema(Box::new(subschema(v)));
                }
                "additionalProperties" if is_true() => {
                    node.additional = AdditionalProperties::Allowed;
                }
                "additionalProperties" if v.as_bool() == Some(false) => {
                    node.additional = AdditionalProperties::Forbidden;
                }
                "items" if v.is_object() => node.items = Some(Box::new(subschema(v))),
                "default" if !v.is_null() => {
                    node.default = Some(Box::new(DefaultValue {
                        value: v.clone(),
                        bytes: approximate_bytes(v),
                        encoded: OnceLock::new(),
                    }));
                }
                key => is_constrained |= constraints.set_if_constraint(key, v, depth),
            }
        }
        let parsed = SchemaFormat::parse(format, node.ty);
        constraints.format = parsed.map(|f| (format.into(), f));
        if is_constrained || constraints.format.is_some() {
            node.constraints = Some(Box::new(constraints));
        }
        node.set_subtree_flags();
        node
    }

    /// Sets the `has_*` flags from the subschemas.
    fn set_subtree_flags(&mut self) {
        let any = |test: fn(&StructuralNode) -> bool| self.subschemas().any(test);
        let has_defaults = self.default.is_some() || any(|n| n.has_defaults);
        let has_embedded = self.embedded_resource || any(|n| n.subtree_has_embedded_resource);
        let has_rules = self.has_rules || any(|n| n.has_rules);
        let is_unique = matches!(self.list_type, ListType::Set | ListType::Map);
        let has_unique_lists = is_unique || any(|n| n.contains_set_or_map_lists);
        (self.has_defaults, self.subtree_has_embedded_resource) = (has_defaults, has_embedded);
        (self.has_rules, self.contains_set_or_map_lists) = (has_rules, has_unique_lists);
    }

    /// The direct subschemas.
    fn subschemas(&self) -> impl Iterator<Item = &StructuralNode> {
        let additional = match &self.additional {
            AdditionalProperties::Schema(node) => Some(&**node),
            _ => None,
        };
        let properties = self.properties.iter().map(|(_, node)| node);
        properties.chain(additional).chain(self.items.as_deref())
    }

    /// The schema of the property of this name.
    pub(super) fn property(&self, name: &str) -> Option<&StructuralNode> {
        let index = self.properties.binary_search_by(|(n, _)| (**n).cmp(name));
        index.ok().map(|i| &self.properties[i].1)
    }

    /// The schema of the named field: the declared property's schema, or else
    /// `additionalProperties`.
    pub(crate) fn field(&self, name: &str) -> Option<&StructuralNode> {
        self.property(name).or(match &self.additional {
            AdditionalProperties::Schema(node) => Some(node),
            _ => None,
        })
    }
}

/// The constraints of a value.
#[derive(Debug, Default)]
pub(super) struct Constraints {
    /// The format's name and its check; `None` if the format is unsupported or does not apply to
    /// the type.
    pub(super) format: Option<(Box<str>, SchemaFormat)>,
    pub(super) maximum: Option<f64>,
    pub(super) exclusive_maximum: bool,
    pub(super) minimum: Option<f64>,
    pub(super) exclusive_minimum: bool,
    pub(super) multiple_of: Option<f64>,
    pub(super) length_max: Option<u64>,
    pub(super) length_min: Option<u64>,
    pub(super) pattern: Option<Pattern>,
    pub(super) items_max: Option<u64>,
    pub(super) items_min: Option<u64>,
    pub(super) properties_max: Option<u64>,
    pub(super) properties_min: Option<u64>,
    pub(super) required: Box<[Box<str>]>,
    /// The values of `enum`.
    pub(super) enum_values: Box<[Value]>,
    /// The work of comparing one value with all of `required` and `enum`, for `kontiki_cost`.
    pub(super) comparison_work: usize,
    pub(super) all_of: Box<[StructuralNode]>,
    pub(super) any_of: Box<[StructuralNode]>,
    pub(super) one_of: Box<[StructuralNode]>,
    pub(super) not: Option<Box<StructuralNode>>,
}

impl Constraints {
    /// Sets the constraint for a schema keyword. Returns false if the keyword is not a constraint.
    pub(super) fn set_if_constraint(&mut self, key: &str, value: &Value, depth: usize) -> bool {
        // Negative limits are refused when the definition is written.
        let count = value.as_u64();
        let nodes = || {
            let items = value.as_array().into_iter().flatten();
            items
                .map(|value| StructuralNode::parse(value, depth + 1))
                .collect()
        };
        if matches!(key, "required" | "enum") {
            self.comparison_work += approximate_bytes(value) / 2;
        }
        match key {
            "maximum" => self.maximum = value.as_f64(),
            "exclusiveMaximum" => self.exclusive_maximum = *value == Value::Bool(true),
            "minimum" => self.minimum = value.as_f64(),
            "exclusiveMinimum" => self.exclusive_minimum = *value == Value::Bool(true),
            "multipleOf" => self.multiple_of = value.as_f64().filter(|n| *n > 0.0),
            "maxLength" => self.length_max = count,
            "minLength" => self.length_min = count,
            "pattern" => {
                let pattern = value.as_str().filter(|p| !p.is_empty());
                self.pattern = pattern.map(Pattern::new);
            }
            "maxItems" => self.items_max = count,
            "minItems" => self.items_min = count,
            "maxProperties" => self.properties_max = count,
            "minProperties" => self.properties_min = count,
            "required" => self.required = string_list(value),
            "enum" => self.enum_values = value.as_array().into_iter().flatten().cloned().collect(),
            "allOf" => self.all_of = nodes(),
            "anyOf" => self.any_of = nodes(),
            "oneOf" => self.one_of = nodes(),
            "not" => self.not = Some(Box::new(StructuralNode::parse(value, depth + 1))),
            _ => return false,
        }
        true
    }
}

/// The strings in a JSON list.
fn string_list(list: &Value) -> Box<[Box<str>]> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).map(Into::into).collect()
}

/// The approximate size of a value in memory.
fn approximate_bytes(value: &Value) -> usize {
    /// The approximate size of an object or list, and of each of its entries.
    const VALUE_BYTES: usize = 64;
    VALUE_BYTES
        + match value {
            Value::String(s) => s.len(),
            Value::Array(items) => items.iter().map(approximate_bytes).sum(),
            Value::Object(map) => map
                .iter()
                .map(|(k, v)| k.len() + approximate_bytes(v))
                .sum(),
            _ => 0,
        }
}

//! [`Schema`]: the data model that describes a value's type, properties and merge behaviour.
//! Schemas of built-in kinds are static; schemas of custom resources are built at run time.

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use kontiki_api::KubernetesVersion;
use kontiki_json::Value;

/// Static text, or owned text of a custom resource.
pub type SchemaText = Cow<'static, str>;

/// The type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SchemaType {
    /// Any value, unchanged.
    #[default]
    Any,
    /// An object with named properties.
    Struct,
    /// An object whose values all have the same schema.
    Map,
    /// A list.
    Array,
    /// A string.
    String,
    /// Base64 text.
    Bytes,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A floating-point number.
    Number,
    /// `true` or `false`.
    Boolean,
    /// `metav1.Time`: RFC 3339 to the second, in UTC.
    Time,
    /// `metav1.MicroTime`: RFC 3339 to the microsecond, in UTC.
    MicroTime,
    /// `resource.Quantity`, in canonical form.
    Quantity,
    /// An integer or a string.
    IntOrString,
    /// An object of any form (`RawExtension`, `FieldsV1`).
    RawObject,
    /// Any JSON, null included (`apiextensions.v1.JSON`).
    Json,
    /// A JSON schema, a list of them or of strings, or a boolean (`JSONSchemaPropsOr…`).
    JsonSchemaUnion,
}

/// `x-kubernetes-list-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// Not set, which means atomic.
    #[default]
    Unset,
    /// Replaced as a whole.
    Atomic,
    /// A set of scalars.
    Set,
    /// A map by the list's keys.
    Map,
}

/// `x-kubernetes-map-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MapType {
    /// Not set, which means granular.
    #[default]
    Unset,
    /// Each entry is merged on its own.
    Granular,
    /// Replaced as a whole.
    Atomic,
}

/// `x-kubernetes-patch-strategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PatchStrategy {
    /// Lists are merged by their merge key (or as sets), instead of replaced.
    pub merge: bool,
    /// Fields that the patch does not list in `$retainKeys` are removed.
    pub retain_keys: bool,
    /// The value is replaced as a whole.
    pub replace: bool,
}

/// How Go encodes an empty field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Omit {
    /// Omitted if null: a pointer, or any property of a custom resource.
    #[default]
    IfNull,
    /// Omitted if it is the zero value of its type (`omitempty`).
    IfZero,
    /// Never omitted; [`Property::json_when_empty`] is its empty value.
    Never,
}

/// What feature gates do to a property.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Gating {
    /// Nothing.
    #[default]
    None,
    /// Its gate is off.
    Disabled {
        /// Whether the newest version of Kubernetes has it on.
        is_on_later: bool,
    },
    /// Fields within it may be disabled.
    Within,
}

/// An inline schema or a reference to a definition. Dereferences to the schema.
#[derive(Clone, Debug)]
pub enum SchemaRef {
    /// An inline schema.
    Inline(Arc<Schema>),
    /// A built-in definition.
    Named(&'static SchemaDefinition),
}

impl Deref for SchemaRef {
    type Target = Schema;

    fn deref(&self) -> &Schema {
        match self {
            SchemaRef::Inline(s) => s,
            SchemaRef::Named(d) => d.schema(),
        }
    }
}

impl From<Schema> for SchemaRef {
    fn from(s: Schema) -> SchemaRef {
        SchemaRef::Inline(Arc::new(s))
    }
}

/// Takes the name and the text of a definition.
type ParseDefinition = fn(&'static str, &'static str, KubernetesVersion) -> Schema;

/// A named schema of the built-in table, which is parsed when it is first used.
pub struct SchemaDefinition {
    /// Its name in the OpenAPI documents of Kubernetes, as in `io.k8s.api.core.v1.Pod`.
    pub name: &'static str,
    text: &'static str,
    version: KubernetesVersion,
    parse: ParseDefinition,
    schema: OnceLock<Schema>,
}

impl SchemaDefinition {
    pub(crate) fn new(
        name: &'static str,
        text: &'static str,
        version: KubernetesVersion,
        parse: ParseDefinition,
    ) -> SchemaDefinition {
        SchemaDefinition {
            name,
            text,
            version,
            parse,
            schema: OnceLock::new(),
        }
    }

    /// The schema.
    pub fn schema(&self) -> &Schema {
        self.schema
            .get_or_init(|| (self.parse)(self.name, self.text, self.version))
    }
}

impl fmt::Debug for SchemaDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Definitions can refer to themselves.
        f.debug_tuple("SchemaDefinition").field(&self.name).finish()
    }
}

/// The schema of a value.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    /// The type of the value.
    pub ty: SchemaType,
    /// The name of the built-in definition, or empty.
    pub name: SchemaText,
    /// The properties of a struct, sorted by name.
    pub properties: Vec<Property>,
    /// Indices of the properties that are never omitted.
    pub never_omitted_indices: Vec<u16>,
    /// Indices of the properties whose default has to be set.
    pub defaulted_indices: Vec<u16>,
    /// Indices of the properties that feature gates affect.
    pub gated_indices: Vec<u16>,
    /// The schema of the values of a map, of additional properties of a struct, or of the object of
    /// a `JsonSchemaUnion`.
    pub additional_properties: Option<SchemaRef>,
    /// The schema of list items.
    pub items: Option<SchemaRef>,
    /// How a list is merged.
    pub list_type: ListType,
    /// The keys of list items, for the list type `map`.
    pub list_map_keys: Vec<SchemaText>,
    /// How an object is merged.
    pub map_type: MapType,
    /// Whether unknown fields are kept (custom resources).
    pub preserve_unknown: bool,
    /// Whether the value is an object with `apiVersion`, `kind` and `metadata` (custom resources).
    pub embedded_resource: bool,
    /// Whether null is a valid value (custom resources).
    pub nullable: bool,
    /// `x-kubernetes-unions` as `discriminator;field=Name,…`, where `Name` is the value of the
    /// discriminator that selects the field; or empty.
    pub union: SchemaText,
    /// The description.
    pub description: SchemaText,
}

impl Schema {
    /// A struct with these properties, in any order.
    pub fn with_properties(self, mut properties: Vec<Property>) -> Schema {
        properties.sort_by(|a, b| a.name.cmp(&b.name));
        let indices_where = |predicate: fn(&Property) -> bool| {
            let all = (0_u16..).zip(&properties).filter(|(_, p)| predicate(p));
            all.map(|(i, _)| i).collect()
        };
        Schema {
            never_omitted_indices: indices_where(|p| p.omit == Omit::Never),
            defaulted_indices: indices_where(Property::sets_default),
            gated_indices: indices_where(|p| p.gating != Gating::None),
            properties,
            ..self
        }
    }

    pub(crate) fn gated_properties(&self) -> impl Iterator<Item = &Property> {
        (self.gated_indices.iter()).map(|at| &self.properties[usize::from(*at)])
    }

    /// The property of this name.
    pub fn property(&self, name: &str) -> Option<&Property> {
        self.properties
            .binary_search_by(|p| p.name.as_ref().cmp(name))
            .ok()
            .map(|i| &self.properties[i])
    }

    /// The schema of the named field: the declared property's schema, or else the schema of a map's
    /// values.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        match self.property(name) {
            Some(p) => Some(&p.schema),
            None => self.additional_properties.as_deref(),
        }
    }
}

/// One property of a struct.
#[derive(Clone, Debug)]
pub struct Property {
    /// Its name, as in JSON.
    pub name: SchemaText,
    /// Its schema.
    pub schema: SchemaRef,
    /// The index among the required properties, if it is required.
    pub index_in_required_list: Option<u16>,
    /// How Go encodes the property when it is empty.
    pub omit: Omit,
    /// The empty value, if it is never omitted.
    pub json_when_empty: Option<Value>,
    /// Its default.
    pub default: Option<Value>,
    /// The enum values (of the items of a list, of the values of a map).
    pub enum_values: Vec<SchemaText>,
    /// Overrides the map type of its schema.
    pub map_type: MapType,
    /// The strategy of strategic merge patches.
    pub patch_strategy: PatchStrategy,
    /// The merge key of strategic merge patches, or empty.
    pub patch_merge_key: SchemaText,
    /// What feature gates do to it.
    pub gating: Gating,
    /// The description.
    pub description: SchemaText,
}

impl Property {
    /// Whether the default has to be set. It has no effect if it is the zero value of a field that
    /// omits that, or what a field that is always encoded has anyway.
    fn sets_default(&self) -> bool {
        self.default.as_ref().is_some_and(|d| match self.omit {
            Omit::IfNull => true,
            Omit::IfZero => !is_zero(d),
            Omit::Never => self.json_when_empty.as_ref() != Some(d),
        })
    }

    /// The map type of the property, or else the map type of its schema.
    pub fn map_type(&self) -> MapType {
        if self.map_type == MapType::Unset {
            self.schema.map_type
        } else {
            self.map_type
        }
    }
}

/// Whether Go's `omitempty` omits the value.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Array(a) => a.is_empty(),
        Value::Object(o) => o.is_empty(),
    }
}

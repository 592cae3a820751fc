//! [`Kind`]: a served resource in one API version, with its strategy, schema and watch cache. It
//! converts objects between the version that the engine (the generic REST implementation) works
//! with and the served version. The engine has built-in kinds in their storage version, and custom
//! resources in the version of the request. No I/O.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::{KubernetesVersion, Resource, catalogue};
use kontiki_json::Value;
use kontiki_registry::{CustomResource, KindOptions, SharedStrategy, convert};
use kontiki_schema::Schema;

use crate::kinds::crd_converter::CrdConverter;
use crate::kinds::schemas;
use crate::storage::cache::Cache;

/// The built-in resources that are served. Alpha and beta versions are disabled, as by default in
/// Kubernetes.
pub fn built_in_resources() -> impl Iterator<Item = &'static Resource> {
    let all = catalogue::all().iter();
    all.filter(|r| !r.version.contains("alpha") && !r.version.contains("beta"))
}

/// Whether a CustomResourceDefinition of this name (`PLURAL.GROUP`) describes a resource that is
/// built in. Such a definition is not served and has no objects, because they would have the
/// storage keys of the built-in resource.
pub(crate) fn names_built_in_resource(definition: &str) -> bool {
    let name = definition.split_once('.');
    built_in_resources().any(|r| name == Some((r.plural, r.group)))
}

/// A resource that is served.
pub(crate) struct Kind {
    /// The version that is served.
    pub(crate) resource: &'static Resource,
    /// The version in which the objects are stored.
    pub(crate) storage_resource: &'static Resource,
    /// The version of Kubernetes that a request for it is served in, from its start to its end.
    pub(crate) kubernetes: KubernetesVersion,
    /// The kind's defaulting and validation hooks.
    pub(crate) strategy: SharedStrategy,
    /// The properties of the kind.
    pub(crate) options: KindOptions,
    /// The watch cache, which all versions of a kind share.
    pub(crate) cache: Arc<Cache>,
    /// How the objects of a custom resource are converted; `None` for built-in kinds.
    pub(crate) crd_converter: Option<Arc<CrdConverter>>,
}

impl Kind {
    /// Whether objects are served as they are stored.
    pub(crate) fn is_storage_version(&self) -> bool {
        std::ptr::eq(self.resource, self.storage_resource)
    }

    /// The custom resource; `None` for built-in kinds.
    pub(crate) fn custom_resource(&self) -> Option<&CustomResource> {
        match &self.strategy {
            SharedStrategy::BuiltIn(_) => None,
            SharedStrategy::Custom(resource) => Some(resource),
        }
    }

    /// The custom resource with its `CrdConverter` (the schemas and conversion settings of its
    /// definition); `None` for built-in kinds.
    pub(crate) fn custom_resource_and_converter(&self) -> Option<(&CustomResource, &CrdConverter)> {
        Some((self.custom_resource()?, self.crd_converter.as_deref()?))
    }

    /// Whether the engine has the objects in another version than the one that is served. Custom
    /// resources come from the engine in the version of the request, as it may take a webhook to
    /// convert them ([`crate::kinds::conversion`]).
    pub(crate) fn is_converted_when_served(&self) -> bool {
        self.custom_resource().is_none() && !self.is_storage_version()
    }

    /// The schema of the version that is served.
    pub(crate) fn schema(&self) -> &Schema {
        match self.custom_resource() {
            None => schemas::for_resource(self.resource, self.kubernetes),
            // The definition's schema, converted to the representation that the schemas of built-in
            // kinds have.
            Some(custom) => custom.version().schema.as_builtin_schema(),
        }
    }

    /// The schema of the stored version of a built-in kind.
    pub(crate) fn storage_schema(&self) -> &'static Schema {
        schemas::for_resource(self.storage_resource, self.kubernetes)
    }

    /// Whether clients see it. The kinds of a later version of Kubernetes exist without objects, so
    /// that their caches and informers are ready when it is served.
    pub(crate) fn is_published(&self) -> bool {
        catalogue::first_version(self.resource) <= self.kubernetes
    }

    /// Drops the fields of disabled features from an object of the engine. `old` is null for a new
    /// one. Returns a warning for each field that only the unfinalized upgrade keeps out.
    pub(crate) fn drop_disabled_fields(&self, new: &mut Value, old: &Value) -> Vec<String> {
        if self.custom_resource().is_some() {
            return Vec::new();
        }
        let too_new = kontiki_schema::drop_disabled_fields(self.storage_schema(), new, old);
        let warning = |name| {
            let minor = KubernetesVersion::newest().minor();
            format!(
                "{name} is dropped: it needs Kubernetes 1.{minor}, which is served after `kontiki upgrade finalize`"
            )
        };
        too_new.into_iter().map(warning).collect()
    }

    /// The kind of its lists.
    pub(crate) fn list_kind(&self) -> String {
        match self.custom_resource() {
            Some(custom) => custom.definition().names.list_kind.clone(),
            None => format!("{}List", self.resource.kind),
        }
    }

    /// What makes its tables.
    pub(crate) fn printer(&self) -> kontiki_registry::Printer<'_> {
        kontiki_registry::Printer {
            kind: self.resource.kind,
            strategy: &*self.strategy,
            version: self.kubernetes,
        }
    }

    /// Converts an object of the engine to the version that is served.
    fn convert_to_served(&self, object: &mut Value) {
        if self.is_converted_when_served() {
            convert(object, self.storage_resource, self.resource);
        }
    }

    /// An object of the engine in the version that is served.
    pub(crate) fn to_served_version(&self, stored: &Value) -> Value {
        let mut served = stored.clone();
        self.convert_to_served(&mut served);
        served
    }

    /// Decodes an object of the engine into the version that is served.
    pub(crate) fn decode_served(&self, stored: &Bytes) -> Value {
        let mut object = kontiki_storage::stored::parse(stored);
        self.convert_to_served(&mut object);
        object
    }

    /// An object of the engine as JSON in the version that is served. Its bytes are shared where
    /// nothing has to be converted.
    pub(crate) fn encode_in_served_version(&self, stored: Bytes) -> Bytes {
        if !self.is_converted_when_served() {
            return stored;
        }
        self.decode_served(&stored).to_string().into()
    }

    /// Converts an object from the served version to the engine's version, and applies all
    /// defaults.
    pub(crate) fn to_engine_version_with_defaults(&self, object: &mut Value) {
        if self.custom_resource().is_some() {
            return self.strategy.default(object);
        }
        convert(object, self.resource, self.storage_resource);
        if !self.is_storage_version() && self.kubernetes < KubernetesVersion::newest() {
            // A conversion knows the newest fields, and can take them from an annotation. It has
            // checked their types.
            let strictness = kontiki_schema::Strictness::Ignore;
            let _ = kontiki_schema::check(self.storage_schema(), object, strictness);
        }
        self.set_defaults(object);
    }

    /// Sets the defaults of schema and strategy on a stored object of a built-in kind.
    pub(crate) fn set_defaults(&self, object: &mut Value) {
        kontiki_schema::default(self.storage_schema(), object);
        self.strategy.default(object);
        self.strategy.default_by_gates(self.kubernetes, object);
    }

    /// Whether objects of the kind are stored at all; reviews and bindings are not.
    pub(crate) fn is_stored(&self) -> bool {
        self.resource.has_verb("get")
    }
}

//! The in-memory registry of the kinds that CustomResourceDefinitions (here: definitions) add, with
//! the watch caches of their objects.
//!
//! The registry is updated in the thread that applies writes, so a master serves a new kind before
//! it responds to the write that establishes the definition.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use kontiki_api::catalogue::Subresource;
use kontiki_api::{Resource, interned};
use kontiki_apiextensions::{CustomResourceVersion, Definition, names};
use kontiki_cost::RwLock;
use kontiki_json::Value;
use kontiki_model::apiextensions_v1::CustomResourceDefinition;
use kontiki_registry::{CustomResource, SharedStrategy, Strategy, strategy};
use kontiki_storage::keys;

use crate::kinds::crd_converter::CrdConverter;
use crate::kinds::kind::{Kind, names_built_in_resource};
use crate::storage::cache::{Cache, CacheFollower, CacheMemory, Entry};

/// The verbs of custom resources, in upstream's order.
const VERBS: [&str; 8] = [
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "create",
    "update",
    "watch",
];
const SUBRESOURCE_VERBS: [&str; 3] = ["get", "patch", "update"];

/// The kinds of custom resources.
#[derive(Default)]
pub(crate) struct CustomKinds {
    inner: RwLock<CustomKindTable>,
    memory: Arc<CacheMemory>,
    /// Incremented on every change, so that discovery and OpenAPI documents can be regenerated.
    generation: AtomicU64,
}

#[derive(Default)]
struct CustomKindTable {
    /// The caches, keyed by storage key prefix. They outlive their definitions, because the objects
    /// may.
    caches: HashMap<String, Arc<Cache>>,
    /// The served definitions, keyed by name.
    definitions: BTreeMap<Box<str>, ServedDefinition>,
    by_plural: HashMap<&'static str, Vec<Arc<Kind>>>,
}

/// A group of custom resources.
#[derive(Default)]
pub(crate) struct ServedGroup {
    pub(crate) kinds: Vec<Arc<Kind>>,
    /// A hash that changes whenever a definition of the group changes.
    pub(crate) fingerprint: u64,
}

/// A definition that is served.
struct ServedDefinition {
    /// Hashes of the parts of the definition that affect the kinds.
    hashes: DefinitionHashes,
    /// Empty if the definition cannot be read.
    kinds: Vec<Arc<Kind>>,
    converter: Option<Arc<CrdConverter>>,
}

/// The effect of a changed definition on the served kinds.
enum ServedKindsChange {
    Unchanged,
    Served(ServedDefinition),
    Removed,
}

/// Hashes of the parts of a definition that affect its kinds; the definition itself is in the watch
/// cache.
#[derive(Clone, Copy, PartialEq)]
struct DefinitionHashes {
    /// The hash of the parts that decide the *form* in which objects are served: the schemas
    /// without descriptions, and the conversion settings.
    form: u64,
    spec: u64,
    /// The hash of the accepted names and of whether the definition is being deleted.
    status: u64,
}

impl DefinitionHashes {
    /// `None` if the definition is not established.
    fn from_definition(definition: &Value) -> Option<DefinitionHashes> {
        let fields = CustomResourceDefinition::of(definition);
        let (spec, accepted_names) = (fields.spec(), fields.status().accepted_names());
        let is_established = names::is_condition_true(definition, "Established");
        is_established.then(|| DefinitionHashes {
            form: {
                let mut hasher = DefaultHasher::new();
                hash_without_descriptions(&spec.versions().to_json(), &mut hasher);
                hash_without_descriptions(&spec.conversion().to_json(), &mut hasher);
                hasher.finish()
            },
            spec: hash(spec.json()),
            status: hash((accepted_names.json(), fields.metadata().is_deleting())),
        })
    }
}

/// Hashes a schema without its descriptions. A property may have the name `description`, too.
fn hash_without_descriptions(value: &Value, hasher: &mut DefaultHasher) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                if name == "default" {
                    // A default is data, in which a field `description` counts.
                    (name, value).hash(hasher);
                } else if name != "description" || !value.is_string() {
                    name.hash(hasher);
                    hash_without_descriptions(value, hasher);
                }
            }
            '}'.hash(hasher);
        }
        Value::Array(items) => {
            items
                .iter()
                .for_each(|item| hash_without_descriptions(item, hasher));
            ']'.hash(hasher);
        }
        other => other.hash(hasher),
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl CustomKinds {
    pub(crate) fn new(memory: Arc<CacheMemory>) -> CustomKinds {
        CustomKinds {
            memory,
            ..CustomKinds::default()
        }
    }

    /// The number of changes so far.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// All kinds, by the name of their definition.
    pub(crate) fn all(&self) -> Vec<Arc<Kind>> {
        let inner = self.inner.read();
        let kinds = inner.definitions.values().flat_map(|d| &d.kinds);
        kinds.cloned().collect()
    }

    /// The groups with their kinds, and a fingerprint of the definitions.
    pub(crate) fn groups(&self) -> BTreeMap<&'static str, ServedGroup> {
        let inner = self.inner.read();
        let mut groups: BTreeMap<&'static str, ServedGroup> = BTreeMap::new();
        for (name, definition) in &inner.definitions {
            let Some(first) = definition.kinds.first() else {
                continue;
            };
            let group = groups.entry(first.resource.group).or_default();
            group.kinds.extend(definition.kinds.iter().cloned());
            group.fingerprint = hash((group.fingerprint, name, definition.hashes.spec));
        }
        groups
    }

    /// Whether the definition of this name is served.
    pub(crate) fn serves(&self, definition: &str) -> bool {
        self.inner.read().definitions.contains_key(definition)
    }

    /// The first kind of this plural name that matches.
    pub(crate) fn find(&self, plural: &str, matches: impl Fn(&Kind) -> bool) -> Option<Arc<Kind>> {
        let inner = self.inner.read();
        let mut kinds = inner.by_plural.get(plural)?.iter();
        kinds.find(|k| matches(k)).cloned()
    }

    /// Returns the cache of a custom resource, creating it for the first object or definition. A
    /// new cache has all events after `revision`.
    pub(crate) fn get_or_create_cache(&self, prefix: &str, revision: u64) -> Arc<Cache> {
        if let Some(cache) = self.inner.read().caches.get(prefix) {
            return cache.clone();
        }
        let mut inner = self.inner.write();
        let new = || {
            // Until the definition is known, the objects have no selectable fields: an empty group
            // and plural select the default strategy.
            let strategy = SharedStrategy::BuiltIn(strategy("", ""));
            Arc::new(Cache::with_history_after(
                prefix.to_owned(),
                strategy,
                revision,
                &self.memory,
            ))
        };
        let cache = inner.caches.entry(prefix.to_owned()).or_insert_with(new);
        cache.clone()
    }

    /// All caches.
    pub(crate) fn caches(&self) -> Vec<Arc<Cache>> {
        self.inner.read().caches.values().cloned().collect()
    }

    /// Removes the empty caches that no kind and no watch refers to.
    pub(crate) fn remove_unused_caches(&self) {
        let caches = &mut self.inner.write().caches;
        caches.retain(|_, cache| Arc::strong_count(cache) > 1 || !cache.is_empty());
    }

    /// Computes the effect of a definition's new state on the kinds; `None` means that it was
    /// deleted.
    fn plan_change(
        &self,
        name: &str,
        definition: Option<&Value>,
        revision: u64,
    ) -> ServedKindsChange {
        let definition = definition.filter(|_| !names_built_in_resource(name));
        let hashes = definition.and_then(DefinitionHashes::from_definition);
        let (old_hashes, converter) = {
            let inner = self.inner.read();
            let served = inner.definitions.get(name);
            (
                served.map(|d| d.hashes),
                served.and_then(|d| d.converter.clone()),
            )
        };
        let keeps_form = old_hashes.map(|b| b.form) == hashes.map(|s| s.form);
        if let Some(converter) = &converter {
            // Revision 0 marks the form as obsolete.
            converter.set_definition_revision(if keeps_form { revision } else { 0 });
        }
        let (Some(definition), Some(hashes)) = (definition, hashes) else {
            return old_hashes.map_or(ServedKindsChange::Unchanged, |_| ServedKindsChange::Removed);
        };
        if old_hashes == Some(hashes) {
            return ServedKindsChange::Unchanged;
        }
        let converter = converter.filter(|_| keeps_form);
        let (kinds, converter) = match Definition::parse(definition) {
            Ok(definition) => {
                let (kinds, converter) = self.build_kinds(name, definition, revision, converter);
                (kinds, Some(converter))
            }
            Err(e) => {
                tracing::error!(definition = name, error = %e, "a custom resource cannot be served");
                (Vec::new(), None)
            }
        };
        ServedKindsChange::Served(ServedDefinition {
            hashes,
            kinds,
            converter,
        })
    }

    fn apply(&self, name: &str, change: ServedKindsChange) {
        let mut inner = self.inner.write();
        let replaced = match change {
            ServedKindsChange::Unchanged => return,
            ServedKindsChange::Removed => inner.definitions.remove(name),
            ServedKindsChange::Served(served) => {
                for kind in &served.kinds {
                    let same_plural = inner.by_plural.entry(kind.resource.plural).or_default();
                    same_plural.push(kind.clone());
                }
                inner.definitions.insert(name.into(), served)
            }
        };
        for kind in replaced.iter().flat_map(|d| &d.kinds) {
            if let Some(same_plural) = inner.by_plural.get_mut(kind.resource.plural) {
                same_plural.retain(|k| !Arc::ptr_eq(k, kind));
                if same_plural.is_empty() {
                    inner.by_plural.remove(kind.resource.plural);
                }
            }
        }
        drop(inner);
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Builds the kinds of the served versions. `converter` is the previous one if the schemas and
    /// conversion settings are unchanged; with `None`, cached objects will be converted again.
    fn build_kinds(
        &self,
        name: &str,
        definition: Definition,
        revision: u64,
        converter: Option<Arc<CrdConverter>>,
    ) -> (Vec<Arc<Kind>>, Arc<CrdConverter>) {
        let definition = Arc::new(definition);
        let prefix = keys::resource_prefix(&definition.group, &definition.names.plural);
        let cache = self.get_or_create_cache(&prefix, revision);
        let versions = definition.versions.iter().enumerate();
        let per_version: Vec<_> = versions
            .map(|(i, version)| {
                let strategy = Arc::new(CustomResource::new(definition.clone(), i));
                (version, resource(&definition, version), strategy)
            })
            .collect();
        let storage = per_version.iter().find(|(version, ..)| version.storage);
        let (_, storage, strategy) =
            storage.expect("a definition is parsed only with a storage version");
        let converter = converter.unwrap_or_else(|| {
            let converter = CrdConverter::new(name, &definition.conversion, revision);
            let strategy = SharedStrategy::Custom(strategy.clone());
            cache.set_form(strategy, converter.form_id(storage.version));
            Arc::new(converter)
        });
        let served = per_version.iter().filter(|(version, ..)| version.served);
        let kinds = served.map(|(_, resource, strategy)| {
            Arc::new(Kind {
                resource,
                storage_resource: storage,
                kubernetes: kontiki_api::KubernetesVersion::newest(),
                options: strategy.options(),
                strategy: SharedStrategy::Custom(strategy.clone()),
                cache: cache.clone(),
                crd_converter: Some(converter.clone()),
            })
        });
        (kinds.collect(), converter)
    }
}

/// The resource of a version.
fn resource(definition: &Definition, version: &CustomResourceVersion) -> &'static Resource {
    let names = &definition.names;
    let kind = interned::text(&names.kind);
    let subresource = |name, group, version, kind| Subresource {
        name,
        group,
        version,
        kind,
        verbs: SUBRESOURCE_VERBS.to_vec(),
        is_connection: false,
    };
    let scale = version.scale.is_some();
    let scale = scale.then(|| subresource("scale", "autoscaling", "v1", "Scale"));
    let status = version.has_status;
    // The empty group and version stand for those of the resource.
    let status = status.then(|| subresource("status", "", "", kind));
    interned::resource(Resource {
        group: interned::text(&definition.group),
        version: interned::text(&version.name),
        plural: interned::text(&names.plural),
        singular: interned::text(&names.singular),
        kind,
        namespaced: definition.namespaced,
        verbs: VERBS.to_vec(),
        subresources: scale.into_iter().chain(status).collect(),
    })
}

/// Updates the kinds when a definition changes in the watch cache.
pub(crate) struct DefinitionFollower(pub(crate) Arc<CustomKinds>);

impl CacheFollower for DefinitionFollower {
    fn on_reload(&self, all: &mut dyn Iterator<Item = &Entry>) {
        let mut removed: Vec<Box<str>> = {
            let inner = self.0.inner.read();
            inner.definitions.keys().cloned().collect()
        };
        let all: Vec<&Entry> = all.collect();
        // Parsed in parallel: a master serves only after all definitions are loaded, and there may
        // be thousands.
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let read = |entries: &[&Entry]| {
            for entry in entries {
                self.on_change(&entry.name, Some(entry));
            }
        };
        thread::scope(|scope| {
            for entries in all.chunks(all.len().div_ceil(threads).max(1)) {
                scope.spawn(move || read(entries));
            }
        });
        let present: HashSet<&str> = all.iter().map(|entry| &*entry.name).collect();
        removed.retain(|name| !present.contains(&**name));
        for name in removed {
            self.on_change(&name, None);
        }
    }

    fn on_change(&self, name: &str, new: Option<&Entry>) {
        let definition = new.map(Entry::decode);
        let revision = new.map_or(0, |e| e.revision);
        let change = self.0.plan_change(name, definition.as_ref(), revision);
        self.0.apply(name, change);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn descriptions_change_the_schema_hash_only_inside_defaults() {
        let form = |description: &str, default: &str| {
            let schema = json!({"description": description, "default": {"description": default}});
            let mut hasher = DefaultHasher::new();
            hash_without_descriptions(&schema, &mut hasher);
            hasher.finish()
        };
        assert_eq!(form("a", "x"), form("b", "x"));
        assert_ne!(form("a", "x"), form("a", "y"));
    }
}

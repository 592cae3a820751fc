//! [`ServedKinds`]: the in-memory registry of all kinds that this server serves, both built-in and
//! from CustomResourceDefinitions.

use std::sync::Arc;

use kontiki_api::{KubernetesVersion, Resource, ServedVersion};
use kontiki_auth::authorizer::rbac::RbacAuthorizer;
use kontiki_json::Value;
use kontiki_registry::{SharedStrategy, storage_resource, strategy};
use kontiki_storage::keys;
use rustc_hash::FxHashMap;

use crate::admission::AdmissionPolicies;
use crate::admission::webhook::WebhookConfigurations;
use crate::kinds::api_services::ApiServices;
use crate::kinds::custom_kinds::{CustomKinds, DefinitionFollower};
use crate::kinds::indexes::ValueIndex;
use crate::kinds::kind::{Kind, built_in_resources};
use crate::kinds::rbac_follower;
use crate::storage::cache::{Cache, CacheFilter, CacheFollower, CacheMemory};

/// The built-in kinds in one version of Kubernetes.
#[derive(Default)]
struct BuiltInKinds {
    /// Those that clients see, in the order of the catalogue.
    published: Vec<Arc<Kind>>,
    /// All by plural name, which several groups and versions can share.
    by_plural: FxHashMap<&'static str, Vec<Arc<Kind>>>,
}

/// All kinds that this server serves.
pub(crate) struct ServedKinds {
    version: ServedVersion,
    /// For each version of Kubernetes, the oldest first. They share the caches.
    built_in: Vec<BuiltInKinds>,
    custom_kinds: Arc<CustomKinds>,
    api_services: Arc<ApiServices>,
    pub(crate) pod_ranges: ValueIndex<ipnet::IpNet>,
    pub(crate) service_allocations: ValueIndex<String>,
}

impl ServedKinds {
    /// Creates the built-in kinds. `rbac`, `webhooks` and `policies` are kept up to date by the
    /// watch caches of their resources.
    pub(crate) fn new(
        version: ServedVersion,
        rbac: &Arc<RbacAuthorizer>,
        webhooks: &Arc<WebhookConfigurations>,
        policies: &Arc<AdmissionPolicies>,
        memory: &Arc<CacheMemory>,
    ) -> ServedKinds {
        let custom = Arc::new(CustomKinds::new(memory.clone()));
        let api_services = Arc::new(ApiServices::default());
        let pod_ranges = ValueIndex::of_pod_ranges();
        let service_allocations = ValueIndex::of_service_allocations();
        // A follower receives every change of a watch cache, and keeps state that is derived from
        // its objects up to date.
        let follower = |r: &Resource| -> Option<Box<dyn CacheFollower>> {
            if (r.group, r.plural) == ("apiextensions.k8s.io", "customresourcedefinitions") {
                return Some(Box::new(DefinitionFollower(custom.clone())));
            }
            rbac_follower::follower(rbac, r.group, r.plural)
                .or_else(|| webhooks.cache_follower(r.group, r.plural))
                .or_else(|| policies.cache_follower(r.group, r.plural))
                .or_else(|| api_services.cache_follower(r.group, r.plural))
        };
        let index = |r: &Resource| -> Option<Box<dyn CacheFollower>> {
            match (r.group, r.plural) {
                ("", "nodes") => Some(Box::new(pod_ranges.clone())),
                ("", "services") => Some(Box::new(service_allocations.clone())),
                _ => None,
            }
        };
        let mut caches: FxHashMap<String, Arc<Cache>> = FxHashMap::default();
        let mut built_in =
            Vec::from_iter(KubernetesVersion::all().map(|_| BuiltInKinds::default()));
        for resource in built_in_resources() {
            let storage = storage_resource(resource);
            let strategy_of = |r: &Resource| strategy(r.group, r.plural);
            let prefix = keys::resource_prefix(storage.group, storage.plural);
            let cache = caches.entry(prefix.clone()).or_insert_with(|| {
                let strategy = SharedStrategy::BuiltIn(strategy_of(storage));
                let cache = Cache::new(prefix, strategy, memory).with_follower(follower(storage));
                Arc::new(cache.with_follower(index(storage)))
            });
            for (kubernetes, kinds) in KubernetesVersion::all().zip(&mut built_in) {
                let kind = Arc::new(Kind {
                    kubernetes,
                    resource,
                    storage_resource: storage,
                    strategy: SharedStrategy::BuiltIn(strategy_of(resource)),
                    options: strategy_of(resource).options(),
                    cache: cache.clone(),
                    crd_converter: None,
                });
                let same_plural = kinds.by_plural.entry(resource.plural).or_default();
                same_plural.push(kind.clone());
                kinds.published.extend(kind.is_published().then_some(kind));
            }
        }
        ServedKinds {
            pod_ranges,
            service_allocations,
            built_in,
            version,
            custom_kinds: custom,
            api_services,
        }
    }

    /// The version of Kubernetes that is served.
    pub(crate) fn version(&self) -> KubernetesVersion {
        self.version.get()
    }

    /// All kinds: the built-in ones in the order of the catalogue, then the others.
    pub(crate) fn all(&self) -> Vec<Arc<Kind>> {
        let built_in = self.built_in(self.version()).iter().cloned();
        built_in.chain(self.custom_kinds.all()).collect()
    }

    /// The kinds that definitions add.
    pub(crate) fn custom_kinds(&self) -> &Arc<CustomKinds> {
        &self.custom_kinds
    }

    /// The APIServices, with the kinds that extension servers add.
    pub(crate) fn api_services(&self) -> &Arc<ApiServices> {
        &self.api_services
    }

    /// A counter that increases with every change that is visible in discovery.
    pub(crate) fn generation(&self) -> u64 {
        let version = u64::from(self.version().minor());
        self.custom_kinds.generation() + self.api_services.generation() + version
    }

    /// The built-in kinds of a version, in the order of the catalogue.
    pub(crate) fn built_in(&self, version: KubernetesVersion) -> &[Arc<Kind>] {
        &self.built_in[version.index()].published
    }

    /// The served CustomResourceDefinitions whose names end with `name_suffix`.
    pub(crate) fn crds_with_name_suffix(&self, name_suffix: &str) -> Vec<Value> {
        let definitions = self.built_in_kind("apiextensions.k8s.io", "customresourcedefinitions");
        let definitions = definitions.cache.snapshot(&CacheFilter::default());
        let served = definitions.entries.iter();
        let served =
            served.filter(|e| e.name.ends_with(name_suffix) && self.custom_kinds.serves(&e.name));
        served.map(|e| e.decode()).collect()
    }

    /// Whether a group is built in.
    pub(crate) fn has_built_in_group(&self, group: &str) -> bool {
        self.built_in(self.version())
            .iter()
            .any(|k| k.resource.group == group)
    }

    /// The first kind of this plural name that matches.
    fn find(&self, plural: &str, matches: impl Fn(&Kind) -> bool) -> Option<Arc<Kind>> {
        let by_plural = &self.built_in[self.version().index()].by_plural;
        let mut built_in = by_plural.get(plural).into_iter().flatten();
        let found = built_in.find(|k| matches(k)).cloned();
        found.or_else(|| self.custom_kinds.find(plural, matches))
    }

    /// The resource of this name.
    pub(crate) fn get(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Kind>> {
        self.find(plural, |k| {
            k.resource.group == group && k.resource.version == version
        })
    }

    /// The resource of this name in the version in which it is stored.
    pub(crate) fn kind_in_storage_version(&self, group: &str, plural: &str) -> Option<Arc<Kind>> {
        self.find(plural, |k| {
            k.resource.group == group && k.is_storage_version()
        })
    }

    /// Like [`ServedKinds::kind_in_storage_version`], for a resource that is built in.
    pub(crate) fn built_in_kind(&self, group: &str, plural: &str) -> Arc<Kind> {
        let kind = self.kind_in_storage_version(group, plural);
        kind.expect("the resource is in the catalogue")
    }

    /// The served resource for an entry of the catalogue.
    pub(crate) fn for_resource(&self, resource: &Resource) -> Option<Arc<Kind>> {
        self.get(resource.group, resource.version, resource.plural)
    }

    /// The caches of the built-in kinds.
    pub(crate) fn built_in_caches(&self) -> impl Iterator<Item = Arc<Cache>> {
        let stored = self
            .built_in(KubernetesVersion::newest())
            .iter()
            .filter(|k| k.is_storage_version());
        stored.map(|k| k.cache.clone())
    }
}

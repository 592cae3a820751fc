//! An in-memory index of the APIServices: the priorities of API groups, and the extension servers
//! that serve some of them.
//!
//! The watch cache updates the index in the thread that applies writes, so a master knows an
//! extension server before it responds to the write that registers it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_api::well_known::SERVICE_NAME_LABEL;
use kontiki_api::{Resource, catalogue, interned};
use kontiki_cost::{Mutex, RwLock};
use kontiki_json::Value;
use kontiki_model::apiregistration_v1::{APIService, APIServiceConditionType};
use kontiki_reconcile::WorkQueue;
use kontiki_storage::keys;

use crate::storage::cache::{CacheFollower, Entry};

mod availability_metrics;
mod documents;
mod interned_resources;
// The discovery entry of the API group `metrics.k8s.io`.
mod metrics;

use availability_metrics::AvailabilityMetrics;
pub(crate) use documents::{ExtensionDocuments, to_aggregated_discovery};
use interned_resources::InternedResources;
pub(crate) use metrics::{METRICS_GROUP, metrics_resources};

/// The API group of APIServices, which comes first in discovery.
pub(crate) const APIREGISTRATION_GROUP: &str = "apiregistration.k8s.io";
const GROUP_PRIORITY_MAX: i64 = 20_001;
/// The priority of custom resource groups. Built-in groups have higher ones; versions are sorted by
/// name.
const CUSTOM_GROUP_PRIORITY: i64 = 1000;
pub(crate) const CUSTOM_VERSION_PRIORITY: i64 = 100;

/// Upstream's priorities of the built-in groups.
const GROUP_PRIORITIES: [(&str, i64); 23] = [
    (APIREGISTRATION_GROUP, GROUP_PRIORITY_MAX),
    ("", 18000),
    ("apps", 17800),
    ("events.k8s.io", 17750),
    ("authentication.k8s.io", 17700),
    ("authorization.k8s.io", 17600),
    ("autoscaling", 17500),
    ("batch", 17400),
    ("certificates.k8s.io", 17300),
    ("networking.k8s.io", 17200),
    ("policy", 17100),
    ("rbac.authorization.k8s.io", 17000),
    ("storage.k8s.io", 16800),
    ("apiextensions.k8s.io", 16700),
    ("admissionregistration.k8s.io", 16700),
    ("scheduling.k8s.io", 16600),
    ("coordination.k8s.io", 16500),
    ("node.k8s.io", 16300),
    ("discovery.k8s.io", 16200),
    ("resource.k8s.io", 16200),
    ("flowcontrol.apiserver.k8s.io", 16100),
    ("storagemigration.k8s.io", 15800),
    // The last of all, so that `kubectl get machines` means those of Cluster API where it is
    // installed.
    (kontiki_api::own_kinds::GROUP, 1),
];

/// The priority of a group that has no APIService.
pub(crate) fn default_priority(group: &str) -> i64 {
    let built_in = GROUP_PRIORITIES.iter().find(|(g, _)| *g == group);
    built_in.map_or(CUSTOM_GROUP_PRIORITY, |(_, priority)| *priority)
}

/// The fields of an APIService that this server uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiService {
    pub(crate) name: Box<str>,
    pub(crate) group: &'static str,
    pub(crate) version: &'static str,
    group_priority: i64,
    version_priority: i64,
    /// `None` if this server serves the group version itself.
    pub(crate) extension_server: Option<ServerReference>,
    /// Whether its condition `Available` is true.
    pub(crate) is_available: bool,
}

/// The Service of an extension server, and how the server is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerReference {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: i64,
    /// The CA as PEM, in base64; empty for the CAs that the system trusts.
    pub(crate) ca_bundle: String,
    pub(crate) skips_verification: bool,
}

impl ApiService {
    fn parse(object: &Value) -> ApiService {
        let (spec, status) = (
            APIService::of(object).spec(),
            APIService::of(object).status(),
        );
        let (group, version) = (
            interned::text(spec.group().get()),
            interned::text(spec.version().get()),
        );
        // An APIService cannot take over a built-in group version, because repairing the cluster
        // needs those resources.
        let mut built_in = catalogue::all().iter();
        let is_built_in = built_in.any(|r| (r.group, r.version) == (group, version));
        let service = spec.service().present();
        let server = service.filter(|_| !is_built_in).map(|s| ServerReference {
            namespace: s.namespace().get().to_owned(),
            name: s.name().get().to_owned(),
            port: s.port().opt().unwrap_or(443),
            ca_bundle: spec.ca_bundle().get().to_owned(),
            skips_verification: spec.insecure_skip_tls_verify().get(),
        });
        let mut conditions = status.conditions().iter();
        ApiService {
            name: kontiki_api::object::name(object).into(),
            group,
            version,
            group_priority: spec.group_priority_minimum().get(),
            version_priority: spec.version_priority().get(),
            extension_server: server,
            is_available: conditions.any(|c| {
                c.type_().is(APIServiceConditionType::Available) && c.status().get() == "True"
            }),
        }
    }

    /// The path of the resources, as `/apis/example.com/v1`.
    pub(crate) fn group_version_path(&self) -> String {
        format!("/apis/{}/{}", self.group, self.version)
    }

    /// Whether both APIServices look the same in discovery.
    fn is_same_in_discovery(&self, other: &ApiService) -> bool {
        let discovery_fields = |s: &ApiService| {
            (
                s.group_priority,
                s.version_priority,
                s.extension_server.is_some(),
            )
        };
        discovery_fields(self) == discovery_fields(other)
    }
}

/// A group version of an extension server, with the documents fetched from that server.
pub(crate) struct ExtensionApi {
    pub(crate) service: Arc<ApiService>,
    pub(crate) documents: Arc<ExtensionDocuments>,
}

/// All APIServices.
#[derive(Default)]
pub(crate) struct ApiServices {
    inner: RwLock<ApiServiceTable>,
    /// The interned resources, keyed by group and version.
    interned_resources: Mutex<HashMap<(&'static str, &'static str), InternedResources>>,
    /// Incremented on every change that is visible in discovery.
    generation: AtomicU64,
    /// The names of the APIServices whose availability must be checked.
    pub(crate) availability_queue: WorkQueue<String>,
    /// The names of the APIServices whose documents must be fetched again.
    pub(crate) document_queue: WorkQueue<String>,
    pub(crate) availability_metrics: AvailabilityMetrics,
}

#[derive(Default)]
struct ApiServiceTable {
    by_name: BTreeMap<Box<str>, Arc<ApiService>>,
    /// The APIServices of extension servers, keyed by group and version.
    extensions: HashMap<(&'static str, &'static str), Arc<ApiService>>,
    /// The fetched documents, keyed by the name of the APIService.
    documents: HashMap<Box<str>, Arc<ExtensionDocuments>>,
}

impl ApiServices {
    /// The number of changes so far.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The APIService of this name.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<ApiService>> {
        self.inner.read().by_name.get(name).cloned()
    }

    /// The APIService of a group version that an extension server serves.
    pub(crate) fn served_by_extension_server(
        &self,
        group: &str,
        version: &str,
    ) -> Option<Arc<ApiService>> {
        let inner = self.inner.read();
        inner.extensions.get(&(group, version)).cloned()
    }

    /// All group versions of extension servers, by name.
    pub(crate) fn extension_server_apis(&self) -> Vec<ExtensionApi> {
        let inner = self.inner.read();
        let extensions = inner
            .by_name
            .values()
            .filter(|s| s.extension_server.is_some());
        let extensions = extensions.map(|service| ExtensionApi {
            service: service.clone(),
            documents: inner
                .documents
                .get(&service.name)
                .cloned()
                .unwrap_or_default(),
        });
        extensions.collect()
    }

    /// The priorities of the groups that have an APIService: the highest of their versions.
    pub(crate) fn group_priorities(&self) -> HashMap<&'static str, i64> {
        let mut priorities = HashMap::new();
        for service in self.inner.read().by_name.values() {
            let priority = priorities.entry(service.group).or_insert(0);
            *priority = service.group_priority.max(*priority);
        }
        priorities
    }

    /// The priority of a version among those of its group.
    pub(crate) fn version_priority(&self, group: &str, version: &str) -> i64 {
        let service = self.get(&format!("{version}.{group}"));
        service.map_or(CUSTOM_VERSION_PRIORITY, |s| s.version_priority)
    }

    /// The resources of extension servers, and the group versions whose resources are not known at
    /// present.
    pub(crate) fn extension_resources(&self) -> (Vec<&'static Resource>, Vec<String>) {
        let (mut resources, mut unknown) = (Vec::new(), Vec::new());
        let mut known = self.interned_resources.lock();
        for ExtensionApi { service, documents } in self.extension_server_apis() {
            let (group, version) = (service.group, service.version);
            if documents.is_stale {
                unknown.push(format!("{group}/{version}"));
                continue;
            }
            let known = known.entry((group, version)).or_default();
            let reported = documents.resources.iter();
            resources.extend(reported.filter_map(|r| known.get_or_intern(group, version, r)));
        }
        (resources, unknown)
    }

    /// Stores the documents fetched from an extension server, unless its APIService was deleted or
    /// changed in the meantime.
    pub(crate) fn set_documents(
        &self,
        fetched_for: &Arc<ApiService>,
        documents: ExtensionDocuments,
    ) {
        let mut inner = self.inner.write();
        let current = inner.by_name.get(&fetched_for.name);
        let known = inner.documents.get(&fetched_for.name);
        if current.is_none_or(|s| s.extension_server != fetched_for.extension_server)
            || known.is_some_and(|k| **k == documents)
        {
            return;
        }
        inner
            .documents
            .insert(fetched_for.name.clone(), Arc::new(documents));
        drop(inner);
        self.generation.fetch_add(1, Ordering::Release);
    }

    fn set(&self, name: &str, new: Option<ApiService>) {
        match &new {
            Some(service) => self
                .availability_metrics
                .set_available(name, service.is_available),
            None => self.availability_metrics.remove(name),
        }
        let new = new.map(Arc::new);
        let mut inner = self.inner.write();
        let old = match &new {
            Some(service) => inner.by_name.insert(name.into(), service.clone()),
            None => inner.by_name.remove(name),
        };
        let old_server = old.as_ref().and_then(|s| s.extension_server.as_ref());
        let new_server = new.as_ref().and_then(|s| s.extension_server.as_ref());
        if let (Some(old), Some(_)) = (&old, old_server) {
            inner.extensions.remove(&(old.group, old.version));
        }
        if let (Some(new), Some(_)) = (&new, new_server) {
            inner
                .extensions
                .insert((new.group, new.version), new.clone());
        }
        if old_server != new_server {
            inner.documents.remove(name);
        }
        drop(inner);
        let is_discovery_unchanged = match (&old, &new) {
            (Some(old), Some(new)) => old_server == new_server && old.is_same_in_discovery(new),
            (old, new) => old.is_none() && new.is_none(),
        };
        if !is_discovery_unchanged {
            self.generation.fetch_add(1, Ordering::Release);
        }
        let is_extension = old_server.is_some() || new_server.is_some();
        if is_extension {
            self.document_queue.add(name.to_owned());
        }
        // A local APIService is always available, so a client's write that says otherwise is
        // corrected.
        if is_extension || new.is_some_and(|s| !s.is_available) {
            self.availability_queue.add(name.to_owned());
        }
    }

    /// Queues a check of the extension servers behind a Service, or behind all Services of the
    /// namespace if `name` is `None`.
    fn queue_availability_checks(&self, namespace: &str, name: Option<&str>) {
        for service in self.inner.read().extensions.values() {
            let is_affected = |s: &ServerReference| {
                s.namespace == namespace && name.is_none_or(|name| s.name == name)
            };
            if service.extension_server.as_ref().is_some_and(is_affected) {
                self.availability_queue.add(service.name.to_string());
            }
        }
    }

    /// Returns the callback with which the resource's watch cache updates this index, or `None` if
    /// the index does not depend on the resource.
    pub(crate) fn cache_follower(
        self: &Arc<ApiServices>,
        group: &str,
        plural: &str,
    ) -> Option<Box<dyn CacheFollower>> {
        match (group, plural) {
            (APIREGISTRATION_GROUP, "apiservices") => {
                Some(Box::new(ApiServiceFollower(self.clone())))
            }
            ("", "services") | ("discovery.k8s.io", "endpointslices") => {
                Some(Box::new(ServiceFollower(self.clone())))
            }
            _ => None,
        }
    }
}

struct ApiServiceFollower(Arc<ApiServices>);

impl CacheFollower for ApiServiceFollower {
    fn on_reload(&self, entries: &mut dyn Iterator<Item = &Entry>) {
        let mut removed: Vec<Box<str>> = self.0.inner.read().by_name.keys().cloned().collect();
        for entry in entries {
            removed.retain(|name| **name != *entry.name);
            let service = ApiService::parse(&entry.decode());
            self.0.set(&entry.name, Some(service));
        }
        for name in removed {
            self.0.set(&name, None);
        }
    }

    fn on_change(&self, object_key: &str, new: Option<&Entry>) {
        let service = new.map(|entry| ApiService::parse(&entry.decode()));
        self.0
            .set(keys::split_namespaced_name(object_key).1, service);
    }
}

/// Queues availability checks when Services and EndpointSlices change.
struct ServiceFollower(Arc<ApiServices>);

impl CacheFollower for ServiceFollower {
    /// Nothing to do on a reload: availability is also checked periodically.
    fn on_reload(&self, _all: &mut dyn Iterator<Item = &Entry>) {}

    fn on_change(&self, object_key: &str, new: Option<&Entry>) {
        if self.0.inner.read().extensions.is_empty() {
            return;
        }
        let (namespace, name) = keys::split_namespaced_name(object_key);
        let mut labels = new.into_iter().flat_map(|entry| entry.labels.iter());
        let service_label = labels.find(|(key, _)| **key == *SERVICE_NAME_LABEL);
        match (service_label, new) {
            (Some((_, service)), _) => self.0.queue_availability_checks(namespace, Some(service)),
            (None, Some(_)) => self.0.queue_availability_checks(namespace, Some(name)),
            // A deleted slice does not name its Service any more.
            (None, None) => self.0.queue_availability_checks(namespace, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn api_service(group: &str, priority: i64, service: &Value) -> ApiService {
        ApiService::parse(&json!({
            "metadata": {"name": format!("v1.{group}")},
            "spec": {"group": group, "version": "v1", "groupPriorityMinimum": priority, "versionPriority": 10, "service": service},
        }))
    }

    #[test]
    fn extension_servers_are_found_by_group_and_version() {
        let (services, server) = (
            ApiServices::default(),
            json!({"namespace": "n", "name": "s"}),
        );
        let set = |s: ApiService| services.set(&s.name.clone(), Some(s));
        set(api_service("example.com", 2000, &server));
        set(api_service("local.example.com", 10, &Value::Null));
        let found = services.served_by_extension_server("example.com", "v1");
        assert_eq!(
            found.expect("it is known").group_version_path(),
            "/apis/example.com/v1"
        );
        assert!(
            services
                .served_by_extension_server("example.com", "v2")
                .is_none()
        );
        assert!(
            services
                .served_by_extension_server("local.example.com", "v1")
                .is_none()
        );
        assert_eq!(services.group_priorities()["example.com"], 2000);

        set(api_service("apps", 17800, &server));
        assert!(
            services.served_by_extension_server("apps", "v1").is_none(),
            "it is built in"
        );
        services.set("v1.example.com", None);
        assert!(
            services
                .served_by_extension_server("example.com", "v1")
                .is_none()
        );
    }

    #[test]
    fn documents_change_discovery_only_when_they_differ() {
        let services = Arc::new(ApiServices::default());
        let server = json!({"namespace": "n", "name": "s"});
        let set = |service: &Value| {
            services.set(
                "v1.example.com",
                Some(api_service("example.com", 10, service)),
            );
            services.get("v1.example.com").expect("it is known")
        };
        let service = set(&server);
        let documents = || ExtensionDocuments {
            is_stale: false,
            ..ExtensionDocuments::default()
        };
        assert_eq!(
            services.extension_resources().1,
            ["example.com/v1"],
            "not read yet"
        );
        let before = services.generation();
        services.set_documents(&service, documents());
        services.set_documents(&service, documents());
        assert_eq!(services.generation(), before + 1);
        assert!(services.extension_resources().1.is_empty());
        // The documents are dropped when the APIService names another server.
        set(&json!({"namespace": "n", "name": "other"}));
        services.set_documents(&service, documents());
        assert_eq!(services.extension_resources().1, ["example.com/v1"]);
    }
}

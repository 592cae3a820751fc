//! Builds and caches the discovery documents from the served kinds: `/api`, `/apis`, the resource
//! lists, and aggregated discovery. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use kontiki_api::Resource;
use kontiki_api::catalogue::Subresource;
use kontiki_cost::RwLock;
use kontiki_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::kinds::api_services::{
    ExtensionApi, METRICS_GROUP, default_priority, metrics_resources,
};
use crate::kinds::kind::Kind;
use crate::kinds::served_kinds::ServedKinds;

/// The discovery documents, with the generation of the served kinds from which they were built.
/// Changes of CustomResourceDefinitions and APIServices start a new generation.
#[derive(Default)]
pub(crate) struct DiscoveryCache(RwLock<Option<(u64, Arc<Discovery>)>>);

impl DiscoveryCache {
    /// The documents of the kinds that are served now.
    pub(crate) fn get(&self, kinds: &ServedKinds) -> Arc<Discovery> {
        let generation = kinds.generation();
        if let Some((built_from, documents)) = &*self.0.read()
            && *built_from == generation
        {
            return documents.clone();
        }
        let documents = Arc::new(Discovery::new(kinds));
        *self.0.write() = Some((generation, documents.clone()));
        documents
    }
}

/// The discovery documents.
pub(crate) struct Discovery {
    groups: Vec<(&'static str, Vec<&'static str>)>,
    resources: BTreeMap<(&'static str, &'static str), Value>,
    aggregated_core: Value,
    aggregated: Value,
}

impl Discovery {
    fn new(kinds: &ServedKinds) -> Discovery {
        let all_kinds = kinds.all();
        let services = kinds.api_services();
        let metrics_versions = services.built_in_metrics_versions(kinds.version());
        let metrics_versions = metrics_versions.iter().copied();
        let extensions: Vec<_> = services
            .extension_server_apis()
            .into_iter()
            .chain((metrics_versions.clone()).filter_map(ExtensionApi::built_in_metrics))
            .collect();
        let served = all_kinds
            .iter()
            .map(|k| (k.resource.group, k.resource.version));
        let extended = extensions
            .iter()
            .map(|e| (e.service.group, e.service.version));
        let mut groups: Vec<(&'static str, Vec<&'static str>)> = Vec::new();
        for (group, version) in served.chain(extended) {
            match groups.iter_mut().find(|(g, _)| *g == group) {
                Some((_, versions)) if !versions.contains(&version) => versions.push(version),
                Some(_) => {}
                None => groups.push((group, vec![version])),
            }
        }
        let priorities = services.group_priorities();
        groups.sort_by_key(|(g, _)| {
            let priority = priorities.get(g).copied();
            (Reverse(priority.unwrap_or_else(|| default_priority(g))), *g)
        });
        for (group, versions) in &mut groups {
            versions.sort_by(|a, b| kontiki_api::catalogue::compare_versions(b, a));
            versions.sort_by_cached_key(|v| Reverse(services.version_priority(group, v)));
        }
        let mut by_version: BTreeMap<(&str, &str), Vec<&Arc<Kind>>> = BTreeMap::new();
        for kind in &all_kinds {
            by_version
                .entry((kind.resource.group, kind.resource.version))
                .or_default()
                .push(kind);
        }
        let resources = by_version
            .iter()
            .map(|((g, v), kinds)| ((*g, *v), resource_list(g, v, kinds)))
            .chain(metrics_versions.map(|v| ((METRICS_GROUP, v), metrics_resources(v))))
            .collect();
        let aggregate = |core: bool| {
            let items: Vec<Value> = groups
                .iter()
                .filter(|(g, _)| g.is_empty() == core)
                .map(|(g, versions)| aggregated_group(g, versions, &by_version, &extensions))
                .collect();
            json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items})
        };
        let (aggregated_core, aggregated) = (aggregate(true), aggregate(false));
        Discovery {
            groups,
            resources,
            aggregated_core,
            aggregated,
        }
    }

    /// `/api`.
    pub(crate) fn core_group_versions(&self, server: &str) -> Value {
        json!({
            "kind": "APIVersions", "versions": ["v1"],
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": server}],
        })
    }

    /// `/apis`.
    pub(crate) fn group_list(&self) -> Value {
        let groups: Vec<Value> = self
            .groups
            .iter()
            .filter(|(g, _)| !g.is_empty())
            .map(|(g, v)| api_group(g, v))
            .collect();
        json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
    }

    /// `/apis/{group}`.
    pub(crate) fn group(&self, name: &str) -> Option<Value> {
        let (group_name, v) = self
            .groups
            .iter()
            .find(|(group_name, _)| *group_name == name && !group_name.is_empty())?;
        let mut out = api_group(group_name, v);
        out["kind"] = "APIGroup".into();
        out["apiVersion"] = "v1".into();
        Some(out)
    }

    /// `/api/v1`, `/apis/{group}/{version}`.
    pub(crate) fn resources(&self, group: &str, version: &str) -> Option<&Value> {
        self.resources
            .iter()
            .find(|((g, v), _)| *g == group && *v == version)
            .map(|(_, list)| list)
    }

    /// Every group and version.
    pub(crate) fn group_versions(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.groups
            .iter()
            .flat_map(|(g, versions)| versions.iter().map(move |v| (*g, *v)))
    }

    /// `/api` or `/apis` in one document.
    pub(crate) fn aggregated(&self, core: bool) -> &Value {
        if core {
            &self.aggregated_core
        } else {
            &self.aggregated
        }
    }
}

fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    }
}

fn api_group(group_name: &str, versions: &[&str]) -> Value {
    let version_entry =
        |v: &&str| json!({"groupVersion": group_version(group_name, v), "version": v});
    json!({"name": group_name, "versions": versions.iter().map(version_entry).collect::<Vec<_>>(), "preferredVersion": version_entry(&versions[0])})
}

/// An opaque value that changes with the storage version: the first bytes of a hash over it.
fn storage_version_hash(kind: &Kind) -> String {
    let r = kind.storage_resource;
    let version = kind.options.storage_version_for_hash.unwrap_or(r.version);
    let text = format!("{}/{}/{}", r.group, version, r.kind);
    base64::engine::general_purpose::STANDARD.encode(&Sha256::digest(text)[..8])
}

/// The verbs in discovery, which has HTTP methods instead of `connect`.
fn discovery_verbs(declared: &[&'static str], subresource: &str) -> Vec<&'static str> {
    if !declared.contains(&"connect") {
        return declared.to_vec();
    }
    match subresource {
        "proxy" => vec!["create", "delete", "get", "patch", "update"],
        _ => vec!["create", "get"],
    }
}

/// The verbs of a resource. A definition that is being deleted offers no writes but deletions.
fn resource_verbs(kind: &Kind) -> Vec<&'static str> {
    let mut verbs = discovery_verbs(&kind.resource.verbs, "");
    if kind
        .custom_resource()
        .is_some_and(|c| c.definition().is_terminating)
    {
        verbs.retain(|verb| !matches!(*verb, "create" | "update" | "patch"));
    }
    verbs
}

fn resource_list(group: &str, version: &str, kinds: &[&Arc<Kind>]) -> Value {
    let mut out = Vec::new();
    for kind in kinds {
        let r = kind.resource;
        let mut entry = json!({
            "name": r.plural, "singularName": r.singular, "namespaced": r.namespaced,
            "kind": r.kind, "verbs": resource_verbs(kind),
        });
        add_short_names_and_categories(&mut entry, kind);
        if kind.is_stored() && r.has_verb("watch") {
            entry["storageVersionHash"] = storage_version_hash(kind).into();
        }
        out.push(entry);
        out.extend(r.subresources.iter().map(|s| subresource_entry(r, s)));
    }
    let mut list = json!({"kind": "APIResourceList", "groupVersion": group_version(group, version), "resources": out});
    // Upstream's list of the core group has no apiVersion.
    if !group.is_empty() {
        list["apiVersion"] = "v1".into();
    }
    list
}

fn subresource_entry(resource: &Resource, s: &Subresource) -> Value {
    let mut entry = json!({
        "name": format!("{}/{}", resource.plural, s.name), "singularName": "",
        "namespaced": resource.namespaced, "kind": s.kind,
        "verbs": discovery_verbs(&s.verbs, s.name),
    });
    if !s.version.is_empty() && (s.group, s.version) != (resource.group, resource.version) {
        if !s.group.is_empty() {
            entry["group"] = s.group.into();
        }
        entry["version"] = s.version.into();
    }
    entry
}

fn add_short_names_and_categories(entry: &mut Value, kind: &Kind) {
    if !kind.options.short_names.is_empty() {
        entry["shortNames"] = kind.options.short_names.into();
    }
    if !kind.options.categories.is_empty() {
        entry["categories"] = kind.options.categories.into();
    }
}

fn aggregated_group(
    group: &str,
    versions: &[&str],
    kinds: &BTreeMap<(&str, &str), Vec<&Arc<Kind>>>,
    extensions: &[ExtensionApi],
) -> Value {
    let versions: Vec<Value> = versions
        .iter()
        .map(|v| {
            let mut extensions = extensions.iter();
            let is_extension =
                |e: &&ExtensionApi| (e.service.group, e.service.version) == (group, *v);
            if let Some(extension) = extensions.find(is_extension) {
                return extension.documents.to_aggregated_discovery(v);
            }
            let resources: Vec<Value> = kinds[&(group, *v)]
                .iter()
                .map(|k| aggregated_resource(k))
                .collect();
            json!({"version": v, "resources": resources, "freshness": "Current"})
        })
        .collect();
    let meta = if group.is_empty() {
        json!({})
    } else {
        json!({"name": group})
    };
    json!({"metadata": meta, "versions": versions})
}

fn aggregated_resource(kind: &Kind) -> Value {
    let resource = kind.resource;
    // Only built-in kinds leave out a group and version that are those of the resource.
    let own = (resource.group, resource.version);
    let response_kind = |group, version: &str, name: &str| {
        let is_own = version.is_empty() || (group, version) == own;
        let (group, version) = match (is_own, kind.custom_resource()) {
            (true, None) => ("", ""),
            (true, Some(_)) => own,
            (false, _) => (group, version),
        };
        json!({"group": group, "version": version, "kind": name})
    };
    let mut out = json!({
        "resource": resource.plural,
        "responseKind": response_kind("", "", resource.kind),
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": resource_verbs(kind),
    });
    add_short_names_and_categories(&mut out, kind);
    if !resource.subresources.is_empty() {
        let subresources: Vec<Value> = resource
            .subresources
            .iter()
            .map(|s| {
                json!({"subresource": s.name, "responseKind": response_kind(s.group, s.version, s.kind), "verbs": discovery_verbs(&s.verbs, s.name)})
            })
            .collect();
        out["subresources"] = subresources.into();
    }
    out
}

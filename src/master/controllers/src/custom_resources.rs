//! Derives resources from CustomResourceDefinitions, for controllers that handle the objects of
//! every resource. Only reads the API.

use std::collections::HashMap;

use kontiki_api::apiextensions_v1::{CustomResourceDefinitionConditionType, ResourceScope};
use kontiki_api::conditions;
use kontiki_api::{ObjectMeta, OpenEnum, Resource, catalogue, interned, view};
use kontiki_reconcile::Informer;
use parking_lot::Mutex;

use crate::context::ControllerContext;
use crate::monitored_resources::builtin_resource;
use crate::views::Condition;

/// The fields of a CustomResourceDefinition that controllers read.
#[view(of = apiextensions_v1::CustomResourceDefinition)]
pub(crate) struct CustomResourceDefinition {
    metadata: ObjectMeta,
    spec: DefinitionSpec,
    status: DefinitionStatus,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionSpec)]
struct DefinitionSpec {
    group: String,
    scope: OpenEnum<ResourceScope>,
    names: CrdNamesView,
    versions: Vec<CrdVersionView>,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionNames)]
struct CrdNamesView {
    plural: String,
    kind: String,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionVersion)]
struct CrdVersionView {
    name: String,
    served: bool,
    storage: bool,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionStatus)]
struct DefinitionStatus {
    /// Null until the names have been accepted.
    conditions: Option<Vec<Condition>>,
}

kontiki_reconcile::impl_view!(CustomResourceDefinition);

impl CustomResourceDefinition {
    /// The API group.
    pub(crate) fn group(&self) -> &str {
        &self.spec.group
    }

    /// Returns the resource in each served version; empty until the definition is established. The
    /// storage version comes first, because reading another version may need a webhook. The
    /// preferred version among the others comes second.
    pub(crate) fn served_version_resources(&self) -> Vec<&'static Resource> {
        let conditions = self.status.conditions.as_deref().unwrap_or_default();
        if !conditions::is_true(
            conditions,
            CustomResourceDefinitionConditionType::Established,
        ) {
            return Vec::new();
        }
        let served = self.spec.versions.iter().filter(|v| v.served);
        let mut served: Vec<&CrdVersionView> = served.collect();
        served.sort_by(|a, b| {
            let by_name = || catalogue::compare_versions(&b.name, &a.name);
            b.storage.cmp(&a.storage).then_with(by_name)
        });
        served.iter().map(|v| self.resource(&v.name)).collect()
    }

    fn resource(&self, version: &str) -> &'static Resource {
        let CrdNamesView { plural, kind } = &self.spec.names;
        let api_version = format!("{}/{version}", self.spec.group);
        interned::custom_resource(
            &api_version,
            plural,
            kind,
            self.spec.scope == ResourceScope::Namespaced,
        )
    }
}

/// The version in which each custom resource is watched. All versions show the same objects.
#[derive(Debug, Default)]
pub(crate) struct WatchedVersions(Mutex<HashMap<(&'static str, &'static str), &'static str>>);

impl WatchedVersions {
    /// Returns the resource to watch from now on; `None` if the watched version is still served.
    /// `served` begins with the preferred version.
    pub(crate) fn choose_new_version_to_watch(
        &self,
        served: &[&'static Resource],
    ) -> Option<&'static Resource> {
        let preferred = *served.first()?;
        let mut watched = self.0.lock();
        let name = (preferred.group, preferred.plural);
        let watched_version = watched.get(&name);
        if watched_version.is_some_and(|version| served.iter().any(|r| r.version == *version)) {
            return None;
        }
        watched.insert(name, preferred.version);
        Some(preferred)
    }
}

/// The informer for all definitions.
pub(crate) fn crd_informer(context: &ControllerContext) -> Informer<CustomResourceDefinition> {
    context.informer(crd_resource())
}

/// The resource `customresourcedefinitions`.
pub(crate) fn crd_resource() -> &'static Resource {
    builtin_resource("apiextensions.k8s.io", "v1", "customresourcedefinitions")
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn established_definitions_have_a_resource_for_each_served_version() {
        let definition = |status: &str| -> CustomResourceDefinition {
            let version = |name: &str, served: bool| json!({"name": name, "served": served, "storage": name == "v1"});
            let versions = [
                version("v1beta1", true),
                version("v1", true),
                version("v2", true),
                version("v3", false),
            ];
            let spec = json!({
                "group": "example.com", "scope": "Cluster", "versions": versions,
                "names": {"plural": "widgets", "kind": "Widget"},
            });
            let conditions = json!([{"type": "Established", "status": status}]);
            let object = json!({"spec": spec, "status": {"conditions": conditions}});
            kontiki_json::from_value(object).expect("a definition")
        };
        assert!(definition("False").served_version_resources().is_empty());
        let resources = definition("True").served_version_resources();
        let found: Vec<String> = resources.iter().map(|r| r.api_version()).collect();
        assert_eq!(
            found,
            ["example.com/v1", "example.com/v2", "example.com/v1beta1"]
        );
        assert_eq!(
            resources[0].path(Some("ns"), None),
            "/apis/example.com/v1/widgets"
        );
    }
}

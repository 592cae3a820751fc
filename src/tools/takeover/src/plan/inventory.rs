//! [`Inventory`]: the objects of the old cluster that the plan depends on.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use kontiki_api::labels::LabelSelector;
use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::PersistentVolume;
use serde::de::DeserializeOwned;

use crate::marks::SYSTEM_NAMESPACE;
use crate::pods::Pod;

/// Any object.
#[view(unchecked)]
pub(super) struct Named {
    pub(super) metadata: ObjectMeta,
}

#[view(of = core_v1::ConfigMap)]
pub(super) struct ConfigMap {
    pub(super) metadata: ObjectMeta,
    pub(super) data: BTreeMap<String, String>,
}

#[view(of = networking_v1::NetworkPolicy)]
pub(super) struct Policy {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: PolicySpec,
}

#[view(of = networking_v1::NetworkPolicySpec)]
pub(super) struct PolicySpec {
    pub(super) ingress: Vec<IngressRule>,
}

#[view(of = networking_v1::NetworkPolicyIngressRule)]
pub(super) struct IngressRule {
    pub(super) from: Vec<Peer>,
}

#[view(of = networking_v1::NetworkPolicyPeer)]
pub(super) struct Peer {
    pub(super) namespace_selector: Option<LabelSelector>,
    pub(super) pod_selector: Option<LabelSelector>,
}

/// Calls a function with each object of a resource, by group and plural name.
pub(super) type ObjectSource<'a> = &'a dyn Fn(&str, &str, &mut dyn FnMut(Value)) -> Result<()>;

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) nodes: Vec<NodeView>,
    pub(super) namespaces: Vec<Named>,
    pub(super) pods: Vec<Pod>,
    pub(super) deployments: Vec<Named>,
    pub(super) daemon_sets: Vec<Named>,
    /// Those of `kube-system`, by name.
    pub(super) config_maps: BTreeMap<String, ConfigMap>,
    pub(super) volumes: Vec<(PersistentVolume, Value)>,
    pub(super) storage_classes: Vec<Named>,
    pub(super) policies: Vec<Policy>,
    pub(super) ingress_classes: Vec<Named>,
    /// Ingresses, Gateways and GatewayClasses.
    pub(super) route_count: usize,
    pub(super) charts: Vec<Value>,
    pub(super) chart_configs: Vec<Value>,
}

fn list_where<T: DeserializeOwned>(
    source: ObjectSource<'_>,
    (group, plural): (&str, &str),
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Vec<T>> {
    let mut all = Vec::new();
    source(group, plural, &mut |object| {
        all.extend(is_wanted(&object).then(|| kontiki_json::from_value(object)));
    })?;
    let all = all.into_iter().collect::<Result<_, _>>();
    all.with_context(|| format!("cannot read one of the {plural}"))
}

fn list<T: DeserializeOwned>(
    source: ObjectSource<'_>,
    group: &str,
    plural: &str,
) -> Result<Vec<T>> {
    list_where(source, (group, plural), |_| true)
}

impl Inventory {
    pub(super) fn read(source: ObjectSource<'_>) -> Result<Inventory> {
        const NETWORKING: &str = "networking.k8s.io";
        const GATEWAY: &str = "gateway.networking.k8s.io";
        const HELM: &str = "helm.cattle.io";
        let is_system = |object: &Value| kontiki_api::object::namespace(object) == SYSTEM_NAMESPACE;
        let config_maps = list_where::<ConfigMap>(source, ("", "configmaps"), is_system)?;
        let mut route_count = 0;
        for (group, plural) in [
            (NETWORKING, "ingresses"),
            (GATEWAY, "gateways"),
            (GATEWAY, "gatewayclasses"),
        ] {
            source(group, plural, &mut |_| route_count += 1)?;
        }
        let volumes = list::<Value>(source, "", "persistentvolumes")?.into_iter();
        let with_view = |tree: Value| Ok((kontiki_json::from_value(tree.clone())?, tree));
        Ok(Inventory {
            nodes: list(source, "", "nodes")?,
            namespaces: list(source, "", "namespaces")?,
            pods: list(source, "", "pods")?,
            deployments: list(source, "apps", "deployments")?,
            daemon_sets: list(source, "apps", "daemonsets")?,
            config_maps: (config_maps.into_iter())
                .map(|map| (map.metadata.name.clone(), map))
                .collect(),
            volumes: volumes.map(with_view).collect::<Result<_>>()?,
            storage_classes: list(source, "storage.k8s.io", "storageclasses")?,
            policies: list(source, NETWORKING, "networkpolicies")?,
            ingress_classes: list(source, NETWORKING, "ingressclasses")?,
            route_count,
            charts: list(source, HELM, "helmcharts")?,
            chart_configs: list(source, HELM, "helmchartconfigs")?,
        })
    }

    /// The text of a key in a ConfigMap of `kube-system`.
    pub(super) fn system_text(&self, config_map: &str, key: &str) -> Option<&str> {
        Some(self.config_maps.get(config_map)?.data.get(key)?)
    }
}

/// The object of this name in `kube-system`.
pub(super) fn in_system<'a>(all: &'a [Named], name: &str) -> Option<&'a ObjectMeta> {
    let mut all = all.iter().map(|object| &object.metadata);
    all.find(|metadata| metadata.namespace == SYSTEM_NAMESPACE && metadata.name == name)
}

//! The views of Services, EndpointSlices, Nodes and Namespaces that the components of a process
//! share, so that each is watched, decoded and kept once. Add a field here, and not another view.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::meta::null_is_default;
use kontiki_api::taints::Taint;
use kontiki_api::well_known::{EXCLUDE_FROM_LOAD_BALANCERS, SERVICE_NAME_LABEL};
use kontiki_base::{DualStack, IpFamily, Tasks};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::informer::{Informer, Selection};
use crate::shared_informer_factory::SharedInformerFactory;

/// The taint by which an administrator declares that a node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const BY_SERVICE: &str = "service";

crate::impl_view!(
    ServiceView,
    EndpointSliceView,
    NodeView,
    PeerNodeView,
    NamespaceView
);

/// The informers of these views. Their handlers are called until `tasks` stops.
impl SharedInformerFactory {
    pub fn services(&self, tasks: &Tasks) -> Informer<ServiceView> {
        self.get(known::services(), Selection::default(), tasks.token())
    }

    pub fn endpoint_slices(
        &self,
        selection: Selection,
        tasks: &Tasks,
    ) -> Informer<EndpointSliceView> {
        self.get(known::endpointslices(), selection, tasks.token())
            .indexed_by_service()
    }

    pub fn namespaces(&self, tasks: &Tasks) -> Informer<NamespaceView> {
        self.get(known::namespaces(), Selection::default(), tasks.token())
    }

    /// Only the Node with this name.
    pub fn own_node(&self, name: &str, tasks: &Tasks) -> Informer<NodeView> {
        let selection = Selection {
            field_selector: format!("metadata.name={name}"),
            ..Selection::default()
        };
        self.get(known::nodes(), selection, tasks.token())
    }

    pub fn peer_nodes(&self, tasks: &Tasks) -> Informer<PeerNodeView> {
        self.get(known::nodes(), Selection::default(), tasks.token())
    }
}

impl Informer<EndpointSliceView> {
    /// Adds the index for [`Informer::of_service`].
    #[must_use]
    pub fn indexed_by_service(self) -> Self {
        self.add_indexer(BY_SERVICE, |slice| Vec::from_iter(slice.service_key()));
        self
    }

    /// The slices of the Service `namespace/name`.
    pub fn of_service(&self, key: &str) -> Vec<std::sync::Arc<EndpointSliceView>> {
        self.by_index(BY_SERVICE, key)
    }
}

/// Annotations can be larger than the rest of an object.
fn without_annotations<S: Serializer>(metadata: &ObjectMeta, to: S) -> Result<S::Ok, S::Error> {
    ObjectMeta {
        annotations: BTreeMap::new(),
        ..metadata.clone()
    }
    .serialize(to)
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
    #[serde(deserialize_with = "null_is_default")]
    pub spec: ServiceSpec,
    #[serde(deserialize_with = "null_is_default")]
    pub status: ServiceStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    #[serde(rename = "clusterIPs", deserialize_with = "null_is_default")]
    pub cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs", deserialize_with = "null_is_default")]
    pub external_ips: Vec<String>,
    pub external_name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub ip_families: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub selector: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_is_default")]
    pub ports: Vec<ServicePort>,
    #[serde(deserialize_with = "null_is_default")]
    pub publish_not_ready_addresses: bool,
    pub session_affinity: String,
    pub session_affinity_config: Option<SessionAffinityConfig>,
    pub traffic_distribution: Option<String>,
    pub external_traffic_policy: String,
    pub internal_traffic_policy: Option<String>,
    pub health_check_node_port: u16,
    pub load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: String,
    #[serde(deserialize_with = "null_is_default")]
    pub load_balancer_source_ranges: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    pub name: String,
    pub protocol: String,
    pub port: u16,
    pub node_port: u16,
    pub target_port: Option<Value>,
    pub app_protocol: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionAffinityConfig {
    #[serde(rename = "clientIP")]
    pub client_ip: Option<ClientIpConfig>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientIpConfig {
    pub timeout_seconds: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceStatus {
    pub load_balancer: LoadBalancerStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadBalancerStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub ingress: Vec<LoadBalancerIngress>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LoadBalancerIngress {
    pub ip: String,
    /// `VIP` or missing if packets arrive with this destination address, else `Proxy`.
    pub ip_mode: Option<String>,
}

impl ServiceView {
    /// The cluster IPs, one for each family; a headless Service has none.
    pub fn cluster_ips(&self) -> impl Iterator<Item = IpAddr> {
        let all = match &self.spec.cluster_ips[..] {
            [] => std::slice::from_ref(&self.spec.cluster_ip),
            all => all,
        };
        all.iter().filter_map(|ip| ip.parse().ok())
    }

    pub fn families(&self) -> DualStack<IpFamily> {
        let all = self.spec.ip_families.iter().filter_map(|f| f.parse().ok());
        DualStack::first_of_each_family(all).unwrap_or_default()
    }

    /// Whether its name resolves to its endpoints.
    pub fn is_headless(&self) -> bool {
        self.spec.cluster_ip == "None" && !self.is_external_name()
    }

    pub fn is_external_name(&self) -> bool {
        self.spec.kind == "ExternalName"
    }
}

impl ServicePort {
    /// The protocol, which defaults to TCP, and the port.
    pub fn protocol_and_number(&self) -> (&str, u16) {
        match &*self.protocol {
            "" => ("TCP", self.port),
            protocol => (protocol, self.port),
        }
    }
}

/// An EndpointSlice without the references to pods, which only its controllers need.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointSliceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub address_type: String,
    #[serde(deserialize_with = "null_is_default")]
    pub endpoints: Vec<EndpointView>,
    #[serde(deserialize_with = "null_is_default")]
    pub ports: Vec<EndpointPortView>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointView {
    #[serde(deserialize_with = "null_is_default")]
    pub addresses: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub conditions: EndpointConditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing)]
    pub node_name: Option<String>,
    #[serde(skip_serializing, deserialize_with = "null_is_default")]
    pub hints: EndpointHints,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointConditions {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminating: Option<bool>,
}

/// The zones and nodes whose clients an endpoint is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointHints {
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_is_default"
    )]
    pub for_zones: Vec<HintTarget>,
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_is_default"
    )]
    pub for_nodes: Vec<HintTarget>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HintTarget {
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointPortView {
    pub name: Option<String>,
    pub protocol: Option<String>,
    pub port: Option<u16>,
}

impl EndpointSliceView {
    /// The name of the slice's Service, if it has one.
    pub fn service(&self) -> Option<&str> {
        let name = self.metadata.labels.get(SERVICE_NAME_LABEL)?;
        (!name.is_empty()).then_some(name)
    }

    /// [`EndpointSliceView::service`] as `namespace/name`.
    pub fn service_key(&self) -> Option<String> {
        Some(format!("{}/{}", self.metadata.namespace, self.service()?))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamespaceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeView {
    pub metadata: ObjectMeta,
    pub spec: NodeSpec,
    #[serde(deserialize_with = "null_is_default")]
    pub status: NodeStatus,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs", deserialize_with = "null_is_default")]
    pub pod_cidrs: Vec<String>,
    #[serde(rename = "providerID")]
    pub provider_id: String,
    pub unschedulable: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub taints: Vec<Taint>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub capacity: BTreeMap<String, Value>,
    #[serde(deserialize_with = "null_is_default")]
    pub allocatable: NodeAllocatable,
    #[serde(deserialize_with = "null_is_default")]
    pub conditions: Vec<Condition>,
    #[serde(deserialize_with = "null_is_default")]
    pub addresses: Vec<NodeAddress>,
    #[serde(deserialize_with = "null_is_default")]
    pub volumes_in_use: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub volumes_attached: Vec<AttachedVolume>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct NodeAllocatable {
    /// The number of cores as a quantity, or empty.
    pub cpu: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AttachedVolume {
    pub name: String,
    pub device_path: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct NodeAddress {
    #[serde(rename = "type")]
    pub kind: String,
    pub address: String,
}

impl NodeView {
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        conditions::find(&self.status.conditions, kind)
    }

    pub fn is_ready(&self) -> bool {
        conditions::is_true(&self.status.conditions, "Ready")
    }

    /// Whether an administrator has declared the node shut down, so that its volumes can be
    /// detached.
    pub fn is_out_of_service(&self) -> bool {
        self.spec.taints.iter().any(|t| t.key == OUT_OF_SERVICE)
    }

    pub fn is_excluded_from_load_balancers(&self) -> bool {
        self.metadata
            .labels
            .contains_key(EXCLUDE_FROM_LOAD_BALANCERS)
    }
}

/// What every node keeps of every other, which is far less than a [`NodeView`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PeerNodeView {
    pub metadata: ObjectMeta,
    pub spec: PeerNodeSpec,
    pub status: PeerNodeStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PeerNodeSpec {
    /// Empty until it is allocated.
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs", deserialize_with = "null_is_default")]
    pub pod_cidrs: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PeerNodeStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub addresses: Vec<NodeAddress>,
}

impl PeerNodeView {
    /// The node's pod range in a family, if it has a valid one.
    pub fn pod_range(&self, family: IpFamily) -> Option<IpNet> {
        let mut all = self.spec.pod_cidrs.iter().chain([&self.spec.pod_cidr]);
        all.find_map(|range| family.parse_in_family::<IpNet>(range))
            .map(|range| range.trunc())
    }

    /// The addresses from which the node's packets can come.
    pub fn addresses(&self, family: IpFamily) -> impl Iterator<Item = IpAddr> {
        let all = self.status.addresses.iter();
        all.filter_map(move |a| family.parse_in_family(&a.address))
    }

    /// Whether it has the same pod ranges and addresses as `other`.
    pub fn is_equivalent(&self, other: &PeerNodeView) -> bool {
        (&self.spec, &self.status) == (&other.spec, &other.status)
    }
}

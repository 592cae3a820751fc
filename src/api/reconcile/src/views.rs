//! The views, other than that of [pods](crate::pod), that the components of a process
//! share, so that each is watched, decoded and kept once. Add a field here, and not another view.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{
    ContainerImage, IPFamily, LoadBalancerIPMode, NamespacePhase, NodeAddressType,
    NodeConditionType, Protocol, ServiceAffinity, ServiceExternalTrafficPolicy,
    ServiceInternalTrafficPolicy, ServiceType,
};
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::meta::null_is_default;
use kontiki_api::taints::Taint;
use kontiki_api::view_of::List;
use kontiki_api::well_known::{EXCLUDE_FROM_LOAD_BALANCERS, SERVICE_NAME_LABEL};
use kontiki_api::{Constants, ObjectMeta, OpenEnum, ViewOf, view};
use kontiki_base::{DualStack, IpFamily, Tasks};
use kontiki_json::Value;
use serde::{Deserialize, Serialize, Serializer};

use crate::informer::{Informer, Selection};
use crate::pod::resources::ResourceList;
use crate::pod::volumes::image_hash;
use crate::shared_informer_factory::SharedInformerFactory;

/// The taint by which an administrator declares that a node is shut down.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const BY_SERVICE: &str = "service";

crate::impl_view!(
    PodDisruptionBudget,
    VolumeAttachment,
    CsiDriver,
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

    /// It gets no event for the status reports of the nodes.
    pub fn peer_nodes(&self, tasks: &Tasks) -> Informer<PeerNodeView> {
        let selection = Selection {
            is_reduced: true,
            ..Selection::default()
        };
        self.get(known::nodes(), selection, tasks.token())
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
    pub fn of_service(&self, key: &str) -> Vec<Arc<EndpointSliceView>> {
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

#[view(of = core_v1::Service, PartialEq, Serialize)]
pub struct ServiceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
    pub spec: ServiceSpec,
    pub status: ServiceStatus,
}

#[view(of = core_v1::ServiceSpec, PartialEq, Serialize)]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: OpenEnum<ServiceType>,
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    #[serde(rename = "clusterIPs")]
    pub cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs")]
    pub external_ips: Vec<String>,
    pub external_name: String,
    pub ip_families: Vec<OpenEnum<IPFamily>>,
    pub selector: BTreeMap<String, String>,
    pub ports: Vec<ServicePort>,
    #[serde(deserialize_with = "null_is_default")]
    pub publish_not_ready_addresses: bool,
    pub session_affinity: OpenEnum<ServiceAffinity>,
    pub session_affinity_config: Option<SessionAffinityConfig>,
    pub traffic_distribution: Option<String>,
    pub external_traffic_policy: OpenEnum<ServiceExternalTrafficPolicy>,
    pub internal_traffic_policy: OpenEnum<ServiceInternalTrafficPolicy>,
    pub health_check_node_port: u16,
    pub load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: String,
    pub load_balancer_source_ranges: Vec<String>,
}

#[view(of = core_v1::ServicePort, PartialEq, Serialize)]
pub struct ServicePort {
    pub name: String,
    pub protocol: OpenEnum<Protocol>,
    pub port: u16,
    #[serde(deserialize_with = "port_or_zero")]
    pub node_port: u16,
    pub target_port: Option<Value>,
    pub app_protocol: Option<String>,
}

#[view(of = core_v1::SessionAffinityConfig, PartialEq, Serialize)]
pub struct SessionAffinityConfig {
    #[serde(rename = "clientIP")]
    pub client_ip: Option<ClientIpConfig>,
}

#[view(of = core_v1::ClientIPConfig, PartialEq, Serialize)]
pub struct ClientIpConfig {
    pub timeout_seconds: Option<u32>,
}

#[view(of = core_v1::ServiceStatus, PartialEq, Serialize)]
pub struct ServiceStatus {
    pub load_balancer: LoadBalancerStatus,
}

#[view(of = core_v1::LoadBalancerStatus, PartialEq, Serialize)]
pub struct LoadBalancerStatus {
    pub ingress: Vec<LoadBalancerIngress>,
}

#[view(of = core_v1::LoadBalancerIngress, PartialEq, Serialize)]
pub struct LoadBalancerIngress {
    pub ip: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// `VIP` or missing if packets arrive with this destination address, else `Proxy`.
    pub ip_mode: OpenEnum<LoadBalancerIPMode>,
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
        let all = self
            .spec
            .ip_families
            .iter()
            .filter_map(|f| f.as_str().parse().ok());
        DualStack::first_of_each_family(all).unwrap_or_default()
    }

    /// Whether its name resolves to its endpoints.
    pub fn is_headless(&self) -> bool {
        self.spec.cluster_ip == "None" && !self.is_external_name()
    }

    pub fn is_external_name(&self) -> bool {
        self.spec.kind == ServiceType::ExternalName
    }
}

/// The `nodePort` of an ExternalName Service is not validated.
fn port_or_zero<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    Ok(i64::deserialize(from)?.try_into().unwrap_or(0))
}

impl ServicePort {
    /// The protocol, which defaults to TCP, and the port.
    pub fn protocol_and_number(&self) -> (&str, u16) {
        match self.protocol.as_str() {
            "" => (Protocol::TCP.text(), self.port),
            protocol => (protocol, self.port),
        }
    }
}

/// An EndpointSlice without the references to pods, which only its controllers need.
#[view(of = discovery_v1::EndpointSlice, PartialEq, Serialize)]
pub struct EndpointSliceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
    pub address_type: OpenEnum<AddressType>,
    pub endpoints: Vec<EndpointView>,
    pub ports: Vec<EndpointPortView>,
}

#[view(of = discovery_v1::Endpoint, PartialEq, Serialize)]
pub struct EndpointView {
    pub addresses: Vec<String>,
    pub conditions: EndpointConditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing)]
    pub node_name: Option<String>,
    #[serde(skip_serializing)]
    pub hints: EndpointHints,
}

#[view(
    of = discovery_v1::EndpointConditions,
    Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, omit_empty
)]
pub struct EndpointConditions {
    pub ready: Option<bool>,
    pub serving: Option<bool>,
    pub terminating: Option<bool>,
}

/// The zones and nodes whose clients an endpoint is for.
#[view(of = discovery_v1::EndpointHints, PartialEq, Eq, PartialOrd, Ord, Serialize, omit_empty)]
pub struct EndpointHints {
    pub for_zones: Vec<HintTarget>,
    pub for_nodes: Vec<HintTarget>,
}

#[view(
    of = [discovery_v1::ForNode, discovery_v1::ForZone],
    PartialEq, Eq, PartialOrd, Ord, Serialize
)]
pub struct HintTarget {
    pub name: String,
}

#[view(of = discovery_v1::EndpointPort, PartialEq, Serialize)]
pub struct EndpointPortView {
    pub name: Option<String>,
    pub protocol: Option<OpenEnum<Protocol>>,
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

#[view(of = core_v1::Namespace, PartialEq, Serialize)]
pub struct NamespaceView {
    #[serde(serialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
    #[serde(skip_serializing)]
    pub spec: NamespaceSpec,
    #[serde(skip_serializing)]
    pub status: NamespaceStatus,
}

#[view(of = core_v1::NamespaceSpec, PartialEq)]
pub struct NamespaceSpec {
    pub finalizers: Vec<String>,
}

#[view(of = core_v1::NamespaceStatus, PartialEq)]
pub struct NamespaceStatus {
    pub phase: OpenEnum<NamespacePhase>,
    pub conditions: Vec<Condition>,
}

impl NamespaceView {
    /// Whether objects can be created in the namespace.
    pub fn is_active(&self) -> bool {
        !self.metadata.is_deleting() && self.status.phase != NamespacePhase::Terminating
    }
}

#[view(of = core_v1::Node)]
pub struct NodeView {
    pub metadata: ObjectMeta,
    pub spec: NodeSpec,
    pub status: NodeStatus,
}

#[view(of = core_v1::NodeSpec)]
pub struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Vec<String>,
    #[serde(rename = "providerID")]
    pub provider_id: String,
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
}

#[view(of = core_v1::NodeStatus)]
pub struct NodeStatus {
    pub capacity: BTreeMap<String, Value>,
    pub allocatable: ResourceList,
    pub images: NodeImages,
    pub node_info: NodeInfo,
    pub conditions: Vec<Condition>,
    pub addresses: Vec<NodeAddress>,
    pub volumes_in_use: Vec<String>,
    pub volumes_attached: Vec<AttachedVolume>,
    pub declared_features: Vec<String>,
}

#[view(of = core_v1::AttachedVolume, PartialEq, Eq, Serialize)]
pub struct AttachedVolume {
    pub name: String,
    pub device_path: String,
}

#[view(of = core_v1::NodeAddress, PartialEq, Eq)]
pub struct NodeAddress {
    #[serde(rename = "type")]
    pub kind: OpenEnum<NodeAddressType>,
    pub address: String,
}

#[view(of = core_v1::NodeSystemInfo)]
pub struct NodeInfo {
    pub kubelet_version: String,
    pub container_runtime_version: String,
}

/// The sizes in bytes of a node's images, by the [`image_hash`] of each of their names.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<RawImage>")]
pub struct NodeImages(Arc<[(u64, i64)]>);

#[view(of = core_v1::ContainerImage)]
struct RawImage {
    names: Vec<String>,
    size_bytes: i64,
}

impl ViewOf<List<ContainerImage>> for NodeImages {}

impl From<Vec<RawImage>> for NodeImages {
    fn from(images: Vec<RawImage>) -> NodeImages {
        let sizes = images
            .iter()
            .flat_map(|i| i.names.iter().map(|name| (image_hash(name), i.size_bytes)));
        NodeImages(BTreeMap::from_iter(sizes).into_iter().collect())
    }
}

impl NodeImages {
    /// The hash of each name.
    pub fn name_hashes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(hash, _)| *hash)
    }

    /// The size of an image, if the node has it.
    pub fn bytes(&self, name_hash: u64) -> Option<i64> {
        let at = self.0.binary_search_by_key(&name_hash, |(hash, _)| *hash);
        Some(self.0[at.ok()?].1)
    }
}

/// The prefix of the labels of a Node with the names of its runtime handlers.
pub const RUNTIME_LABEL_PREFIX: &str = "runtime.kontiki.dev/";

impl NodeView {
    /// Its first address of this type and family.
    pub fn address(&self, kind: NodeAddressType, family: IpFamily) -> Option<IpAddr> {
        let mut all = self.status.addresses.iter().filter(|a| a.kind == kind);
        all.find_map(|a| family.parse_in_family(&a.address))
    }

    /// Its address for clients outside of the cluster: the external one, else the internal one.
    pub fn client_address(&self, family: IpFamily) -> Option<IpAddr> {
        let external = self.address(NodeAddressType::ExternalIP, family);
        external.or_else(|| self.address(NodeAddressType::InternalIP, family))
    }

    pub fn condition(&self, kind: impl AsRef<str>) -> Option<&Condition> {
        conditions::find(&self.status.conditions, kind)
    }

    pub fn is_ready(&self) -> bool {
        conditions::is_true(&self.status.conditions, NodeConditionType::Ready)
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

/// What every node keeps of every other, which is far less than a [`NodeView`]. A further field
/// has to be added to the API server's `Reduction::Node` too.
#[view(of = core_v1::Node, PartialEq)]
pub struct PeerNodeView {
    pub metadata: ObjectMeta,
    pub spec: PeerNodeSpec,
    pub status: PeerNodeStatus,
}

#[view(of = core_v1::NodeSpec, PartialEq)]
pub struct PeerNodeSpec {
    /// Empty until it is allocated.
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Vec<String>,
    pub taints: Vec<Taint>,
}

#[view(of = core_v1::NodeStatus, PartialEq)]
pub struct PeerNodeStatus {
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
        (&self.spec.pod_cidr, &self.spec.pod_cidrs, &self.status)
            == (&other.spec.pod_cidr, &other.spec.pod_cidrs, &other.status)
    }

    /// Whether its kubelet has stopped reporting.
    pub fn is_unreachable(&self) -> bool {
        let mut taints = self.spec.taints.iter();
        taints.any(|taint| taint.key == kontiki_api::taints::UNREACHABLE)
    }
}

/// A PodDisruptionBudget, with its status as JSON.
#[view(of = policy_v1::PodDisruptionBudget)]
pub struct PodDisruptionBudget {
    pub metadata: ObjectMeta,
    pub spec: PodDisruptionBudgetSpec,
    pub status: Value,
}

/// The spec of a PodDisruptionBudget. Its values are integers or percentages.
#[view(of = policy_v1::PodDisruptionBudgetSpec)]
pub struct PodDisruptionBudgetSpec {
    pub min_available: Option<Value>,
    pub max_unavailable: Option<Value>,
    pub selector: Option<LabelSelector>,
}

impl PodDisruptionBudget {
    /// The pod selector. A missing selector matches no pods.
    pub fn selector(&self) -> Selector {
        let selector = self.spec.selector.as_ref();
        selector
            .and_then(|s| s.to_selector().ok())
            .unwrap_or_else(Selector::nothing)
    }
}

#[view(of = storage_v1::VolumeAttachment)]
pub struct VolumeAttachment {
    pub metadata: ObjectMeta,
    pub spec: VolumeAttachmentSpec,
    pub status: VolumeAttachmentStatus,
}

#[view(of = storage_v1::VolumeAttachmentSpec)]
pub struct VolumeAttachmentSpec {
    pub attacher: String,
    pub node_name: String,
    pub source: AttachmentSource,
}

#[view(of = storage_v1::VolumeAttachmentSource)]
pub struct AttachmentSource {
    pub persistent_volume_name: Option<String>,
}

#[view(of = storage_v1::VolumeAttachmentStatus)]
pub struct VolumeAttachmentStatus {
    pub attached: bool,
    pub attach_error: Option<AttachError>,
}

#[view(of = storage_v1::VolumeError, PartialEq, Eq)]
pub struct AttachError {
    pub message: String,
}

#[view(of = storage_v1::CSIDriver)]
pub struct CsiDriver {
    pub metadata: ObjectMeta,
    pub spec: CsiDriverSpec,
}

#[view(of = storage_v1::CSIDriverSpec)]
pub struct CsiDriverSpec {
    pub storage_capacity: Option<bool>,
    pub attach_required: Option<bool>,
    pub prevent_pod_scheduling_if_missing: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_a_node_port_out_of_range_is_decoded() {
        let service =
            kontiki_json::json!({"spec": {"ports": [{"nodePort": 70000}, {"nodePort": 30000}]}});
        let ports = ServiceView::deserialize(&service)
            .expect("the API accepts it")
            .spec
            .ports;
        assert_eq!([ports[0].node_port, ports[1].node_port], [0, 30000]);
    }
}

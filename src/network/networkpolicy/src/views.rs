//! Partial types ("views") of NetworkPolicies, pods, Namespaces and Nodes, with only the fields
//! that policy enforcement reads.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::net::IpAddr;

use kontiki_api::core_v1::{self, ContainerRestartPolicy, PodPhase};
use kontiki_api::labels::LabelSelector;
use kontiki_api::networking_v1::PolicyType;
use kontiki_api::pod::InitContainer;
use kontiki_api::{ObjectMeta, OpenEnum, ViewOf, view};
use kontiki_host::Protocol;
pub use kontiki_reconcile::views::{NamespaceView, PeerNodeView};
use serde::Deserialize;

/// A NetworkPolicy.
#[view(of = networking_v1::NetworkPolicy, PartialEq)]
pub struct PolicyView {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The object's spec.
    pub spec: PolicySpec,
}

/// `NetworkPolicySpec`.
#[view(of = networking_v1::NetworkPolicySpec, PartialEq)]
pub struct PolicySpec {
    pub pod_selector: LabelSelector,
    pub policy_types: Vec<OpenEnum<PolicyType>>,
    pub ingress: Vec<RuleView>,
    pub egress: Vec<RuleView>,
}

/// `NetworkPolicyIngressRule` and `NetworkPolicyEgressRule`.
#[view(
    of = [networking_v1::NetworkPolicyEgressRule, networking_v1::NetworkPolicyIngressRule],
    PartialEq
)]
pub struct RuleView {
    /// The peers in `from` or `to`. An empty list allows all peers.
    #[serde(rename = "from", alias = "to")]
    pub peers: Vec<PeerView>,
    /// The destination ports. An empty list allows all ports.
    pub ports: Vec<PortView>,
}

/// `NetworkPolicyPeer`.
#[view(of = networking_v1::NetworkPolicyPeer, PartialEq)]
pub struct PeerView {
    pub pod_selector: Option<LabelSelector>,
    pub namespace_selector: Option<LabelSelector>,
    pub ip_block: Option<IpBlock>,
}

/// `IPBlock`.
#[view(of = networking_v1::IPBlock, PartialEq)]
pub struct IpBlock {
    pub cidr: String,
    pub except: Vec<String>,
}

/// `NetworkPolicyPort`.
#[view(of = networking_v1::NetworkPolicyPort, PartialEq)]
pub struct PortView {
    pub protocol: OpenEnum<core_v1::Protocol>,
    pub port: Option<PortOrName>,
    pub end_port: Option<i64>,
}

/// An `IntOrString`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum PortOrName {
    Number(i64),
    Name(String),
}

impl ViewOf<kontiki_api::view_of::IntOrString> for PortOrName {}

kontiki_reconcile::impl_view!(PolicyView);

/// A named port of a container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedPort {
    pub protocol: Protocol,
    pub name: String,
    pub port: u16,
}

/// A pod. Every node caches this view for each pod of the cluster, so it has only the fields that
/// policies need.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "ApiPod")]
pub struct PodView {
    /// The pod's name, labels and creation time.
    pub metadata: ObjectMeta,
    /// The pod's node; empty until the pod is scheduled.
    pub node_name: String,
    /// Whether the pod has its own addresses: it does not use the host network, and has not
    /// terminated.
    pub has_own_addresses: bool,
    /// The addresses in the pod's status.
    pub addresses: Vec<IpAddr>,
    /// The named ports of the pod's containers.
    pub ports: Vec<NamedPort>,
}

kontiki_reconcile::impl_view!(PodView);

impl PodView {
    /// Whether this pod and `other` are equal in all fields that policies use.
    pub fn is_equivalent(&self, other: &PodView) -> bool {
        self.metadata.uid == other.metadata.uid
            && self.node_name == other.node_name
            && self.has_own_addresses == other.has_own_addresses
            && self.metadata.labels == other.metadata.labels
            && (&self.addresses, &self.ports) == (&other.addresses, &other.ports)
    }
}

#[view(of = core_v1::Pod)]
struct ApiPod {
    metadata: ObjectMeta,
    spec: ApiPodSpec,
    status: ApiPodStatus,
}

#[view(of = core_v1::PodSpec)]
struct ApiPodSpec {
    node_name: String,
    host_network: bool,
    containers: Vec<ApiContainer>,
    init_containers: Vec<ApiContainer>,
}

#[view(of = core_v1::Container)]
struct ApiContainer {
    restart_policy: OpenEnum<ContainerRestartPolicy>,
    ports: Vec<ApiContainerPort>,
}

#[view(of = core_v1::ContainerPort)]
struct ApiContainerPort {
    name: String,
    protocol: OpenEnum<core_v1::Protocol>,
    container_port: u16,
}

#[view(of = core_v1::PodStatus)]
struct ApiPodStatus {
    phase: OpenEnum<PodPhase>,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<ApiPodIp>,
}

#[view(of = core_v1::PodIP)]
struct ApiPodIp {
    ip: String,
}

impl InitContainer for ApiContainer {
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy> {
        self.restart_policy.variant()
    }
}

impl From<ApiPod> for PodView {
    fn from(pod: ApiPod) -> PodView {
        let ApiPod {
            metadata,
            spec,
            status,
        } = pod;
        let has_ended = status.phase.is_terminal();
        // Sidecars are the only init containers that keep running beside the main containers.
        let sidecars = spec
            .init_containers
            .into_iter()
            .filter(ApiContainer::is_sidecar);
        let ports = spec.containers.into_iter().chain(sidecars);
        let ports = ports.flat_map(|c| c.ports).filter(|p| !p.name.is_empty());
        let ports = ports.filter_map(|p| {
            Some(NamedPort {
                protocol: Protocol::parse(p.protocol.as_str())?,
                name: p.name,
                port: p.container_port,
            })
        });
        let ips = status.pod_ips.iter();
        PodView {
            metadata: ObjectMeta {
                name: metadata.name,
                namespace: metadata.namespace,
                uid: metadata.uid,
                resource_version: metadata.resource_version,
                creation_timestamp: metadata.creation_timestamp,
                labels: metadata.labels,
                ..ObjectMeta::default()
            },
            node_name: spec.node_name,
            has_own_addresses: !spec.host_network && !has_ended,
            addresses: ips.filter_map(|i| i.ip.parse().ok()).collect(),
            ports: ports.collect(),
        }
    }
}

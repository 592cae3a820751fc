//! Plans what the node does with packets for Services in one address family, independently of the
//! backend. No I/O.
//!
//! [`service`] computes the [`ServiceRoute`]s of a Service: one for each [`Frontend`], the address
//! and port that clients connect to. A [`ProxyPlan`] holds the routes of all Services, resolves
//! conflicts between them, and reports changes.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
pub use kontiki_host::Protocol;

pub use crate::service_name::ServiceName;

mod conflicts;
mod endpoints;
// The schedulers of IPVS: the algorithms that choose the endpoint of a new connection.
mod scheduler;
mod service;
mod size;

pub use conflicts::{ProxyPlan, RouteChange, RouteChanges};
pub use scheduler::{SCHEDULER_ANNOTATION, Scheduler};
pub use service::{HealthCheck, ServicePlan, plan_service};
pub use size::{BUDGET, SizedService, size_of_object};

/// The properties of this node that the plan depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTopology {
    /// The node's name. Endpoints with this `nodeName` are local.
    pub node_name: String,
    /// The node's `topology.kubernetes.io/zone`, if it has one.
    pub zone: Option<String>,
    /// The Service range of the cluster. Only addresses of its family are planned.
    pub service_cidr: IpNet,
    /// Whether the node announces load balancer addresses with BGP.
    pub uses_bgp: bool,
    /// Whether a label excludes the node from external load balancers.
    pub is_excluded_from_load_balancers: bool,
    /// The addresses of the masters, on which no Service gets the ports of their components.
    pub master_ips: Vec<IpAddr>,
    /// The node's external address, and the address that a NAT translates it to.
    pub translated_address: Option<(IpAddr, IpAddr)>,
}

/// Whether an address stands for the node itself or for a whole network, or is an IPv4 address in
/// the notation of IPv6.
fn is_special_address(ip: IpAddr) -> bool {
    ip.is_unspecified()
        || ip.is_loopback()
        || ip.is_multicast()
        || ip == std::net::Ipv4Addr::BROADCAST
        || ip.to_canonical() != ip
}

/// An address and port that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    /// The address; `None` for node ports, which are on all addresses of the node.
    pub address: Option<IpAddr>,
    /// The protocol.
    pub protocol: Protocol,
    /// The port.
    pub port: u16,
}

/// `10.96.0.1/tcp/443`, or for a node port `node/tcp/30080`.
impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(ip) => write!(f, "{ip}/")?,
            None => f.write_str("node/")?,
        }
        write!(f, "{}/{}", self.protocol.name(), self.port)
    }
}

/// An endpoint of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PlannedEndpoint {
    /// The address of the pod.
    pub ip: IpAddr,
    /// The port of the pod.
    pub port: u16,
    /// Whether the endpoint is on this node.
    pub local: bool,
}

/// The target of packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PacketTarget {
    /// One of these endpoints; there is at least one.
    Endpoints(Arc<[PlannedEndpoint]>),
    /// There are no endpoints: packets are rejected.
    Reject,
    /// The traffic policy is `Local`, and the node has no endpoint: packets are dropped, so that
    /// load balancers use another node.
    Drop,
}

impl PacketTarget {
    /// The endpoints; may be empty.
    pub fn endpoints(&self) -> &[PlannedEndpoint] {
        match self {
            PacketTarget::Endpoints(e) => e,
            PacketTarget::Reject | PacketTarget::Drop => &[],
        }
    }
}

/// Which connections get the node's address as source, so that responses return through this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Masquerade {
    /// Connections from clients outside the pod range.
    NonPodClients,
    /// All connections.
    All,
}

/// The forwarding rule for the packets to a [`Frontend`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRoute {
    /// The Service that the route belongs to.
    pub service: Arc<ServiceName>,
    /// Whether the frontend is a cluster IP of the node's Service range. Other Services cannot
    /// claim it.
    pub is_cluster_ip_in_service_cidr: bool,
    /// The target of the packets.
    pub target: PacketTarget,
    /// Which packets get the node's address as their source.
    pub masquerade: Masquerade,
    /// With `externalTrafficPolicy: Local` the target for clients outside of the cluster, without
    /// masquerading. Pods and the node itself use `target`.
    pub external_clients_target: Option<PacketTarget>,
    /// The source ranges that may connect; empty for all.
    pub source_ranges: Vec<IpNet>,
    /// The timeout of session affinity; `None` without affinity.
    pub affinity_seconds: Option<u32>,
    /// How an endpoint is chosen.
    pub scheduler: Scheduler,
    /// The cluster IP and port, if the Service has a scheduler annotation. A backend that supports
    /// the scheduler only for cluster IPs forwards packets there.
    pub cluster_address_for_scheduler: Option<SocketAddr>,
}

impl ServiceRoute {
    /// The route of a Service without further settings.
    #[cfg(test)]
    pub(crate) fn with_target(target: PacketTarget) -> ServiceRoute {
        ServiceRoute {
            service: Arc::new(ServiceName::default()),
            is_cluster_ip_in_service_cidr: true,
            target,
            masquerade: Masquerade::NonPodClients,
            external_clients_target: None,
            source_ranges: Vec::new(),
            affinity_seconds: None,
            scheduler: Scheduler::Default,
            cluster_address_for_scheduler: None,
        }
    }

    /// All endpoints of both targets, possibly with duplicates.
    pub fn endpoints(&self) -> impl Iterator<Item = &PlannedEndpoint> {
        let external_target = self
            .external_clients_target
            .as_ref()
            .map_or(&[][..], PacketTarget::endpoints);
        self.target.endpoints().iter().chain(external_target)
    }
}

#[cfg(test)]
mod tests;

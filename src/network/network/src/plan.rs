//! Computes the desired routes, rules and VXLAN entries of this node for one address family, from
//! the list of all nodes. The underlay is the host's link that carries the traffic between nodes.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::{KernelRoute, Mac, RouteKind, RoutingRule, Vxlan, WireGuardPublicKey};

use crate::mode::NodeTransport;
use crate::node_view::NetworkNode;
use crate::routing_state::{
    KONTIKI_ROUTE_PROTOCOL, POD_TO_NODE_ROUTE_TABLE, RULE_PRIORITY, RoutingState, TUNNEL_PORT,
    VXLAN_LINK, WIREGUARD_LINK,
};
use crate::underlay::Underlay;
use kontiki_config::NetworkMode;

/// The VXLAN network identifier.
const VNI: u32 = 10_244;

/// The properties of this node that the plan depends on.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode<'a> {
    /// The node's name; the list of all nodes contains it.
    pub(crate) name: &'a str,
    /// The node's pod range.
    pub(crate) pod_cidr: IpNet,
    /// The pod range of the cluster.
    pub(crate) cluster_cidr: IpNet,
    pub(crate) underlay: &'a Underlay,
    /// The source address of the node's tunnel packets, which can be of the other family.
    pub(crate) tunnel_address: IpAddr,
    /// The addresses of the masters (control plane nodes).
    pub(crate) master_addresses: &'a BTreeSet<IpAddr>,
    pub(crate) mode: NetworkMode,
    /// The MTU of the node's pods.
    pub(crate) mtu_bytes: u32,
}

/// The state that connects this node to the pods of all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkPlan {
    /// The VXLAN link, if the mode has one.
    pub(crate) vxlan: Option<Vxlan>,
    pub(crate) routing: RoutingState,
    /// Nodes that are reached without encapsulation. They have routes to the pods, so masquerading
    /// is not necessary.
    pub(crate) unencapsulated_node_ips: BTreeSet<IpAddr>,
    /// The addresses of nodes that are allowed IPs of a WireGuard peer.
    encrypted_nodes: BTreeSet<IpAddr>,
    /// Nodes whose pods cannot be reached, by name.
    pub(crate) excluded_nodes: BTreeMap<String, ExclusionReason>,
}

/// Why the pods of a node cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExclusionReason {
    /// The node's pod range is outside the pod range of the cluster.
    OutsideClusterCidr { range: IpNet, cluster: IpNet },
    /// The node's pod range overlaps the range of an older node.
    OverlappingRange { range: IpNet, other: String },
    /// The node has no internal address of this family yet.
    NoAddress,
    /// The node has the same address as the local node.
    SameAddressAsLocalNode(IpAddr),
    /// The node has not published a valid WireGuard key yet.
    NoWireGuardKey,
    /// The node has the WireGuard key of an older node at another address.
    DuplicateKey { other: String },
    /// The two nodes have no common transport.
    NoTransport {
        address: IpAddr,
        mode: NetworkMode,
        local: NetworkMode,
    },
}

impl fmt::Display for ExclusionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExclusionReason::OutsideClusterCidr { range, cluster } => write!(
                f,
                "its pod range {range} is not in the cluster's, {cluster}; give all nodes the same --network-pod-cidr"
            ),
            ExclusionReason::OverlappingRange { range, other } => write!(
                f,
                "its pod range {range} overlaps that of node {other}, which is older; delete the Node that is not needed"
            ),
            ExclusionReason::NoAddress => f.write_str("it has no address of this family yet"),
            ExclusionReason::NoWireGuardKey => f.write_str("it has no WireGuard key yet"),
            ExclusionReason::DuplicateKey { other } => write!(
                f,
                "it has the WireGuard key of node {other}; delete the Node that is not needed, or remove the file wireguard.key from the copied machine"
            ),
            ExclusionReason::SameAddressAsLocalNode(ip) => write!(
                f,
                "it has this node's address {ip}; if it is an earlier name of this machine, delete the Node"
            ),
            ExclusionReason::NoTransport {
                address,
                mode,
                local,
            } if mode == local => write!(
                f,
                "{address} is on another link, which {mode} cannot reach; set network.mode to vxlan in the ClusterConfig"
            ),
            ExclusionReason::NoTransport { mode, local, .. } => write!(
                f,
                "its pod network is in mode {mode} and this node's in mode {local}; give all nodes the same --network-mode"
            ),
        }
    }
}

/// The MAC address of a node on the VXLAN network. It is derived from the node's address, so that
/// it need not be published, and a machine that replaces another is reachable at once.
fn vxlan_mac(node: IpAddr) -> Mac {
    // The first byte marks a unicast, locally administered address.
    match node {
        IpAddr::V4(node) => {
            let [a, b, c, d] = node.octets();
            Mac([0x0a, 0x6b, a, b, c, d])
        }
        IpAddr::V6(node) => {
            // FNV-1a, which is the same in all versions of the program.
            let step =
                |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            let hash = node.octets().into_iter().fold(0xcbf2_9ce4_8422_2325, step);
            let [_, _, _, a, b, c, d, e] = (hash ^ (hash >> 40)).to_be_bytes();
            Mac([0x0e, a, b, c, d, e])
        }
    }
}

/// The next hop on the VXLAN link for the pods of a node. It only selects a neighbour entry. In
/// IPv6 it is link-local, because the kernel refuses a next hop that is still routed through
/// another link.
fn next_hop(pods: IpNet, node: Mac) -> IpAddr {
    match pods.family() {
        IpFamily::V4 => pods.network(),
        IpFamily::V6 => {
            let suffix = node
                .0
                .into_iter()
                .fold(0, |n, byte| n << 8 | u128::from(byte));
            kontiki_base::ip::nth_address(IpFamily::V6.link_local(), suffix)
        }
    }
}

/// Excludes nodes whose pod range is outside of the cluster's, or whose range or WireGuard key
/// belongs to an older node. Returns the others, the oldest first. All nodes compute the same
/// result.
fn exclude_conflicts<'a>(
    cluster: IpNet,
    nodes: &'a [NetworkNode],
    excluded: &mut BTreeMap<String, ExclusionReason>,
) -> Vec<&'a NetworkNode> {
    let mut by_age: Vec<&NetworkNode> = nodes.iter().collect();
    by_age.sort_by_key(|node| (&node.creation_timestamp, &node.name));
    let mut accepted: BTreeMap<IpAddr, &NetworkNode> = BTreeMap::new();
    let mut key_owners: BTreeMap<WireGuardPublicKey, &NetworkNode> = BTreeMap::new();
    for node in by_age {
        let range = node.pod_cidr;
        let mut exclude = |reason| excluded.insert(node.name.clone(), reason);
        if !cluster.contains(&range) {
            exclude(ExclusionReason::OutsideClusterCidr { range, cluster });
            continue;
        }
        // A renamed machine has two Nodes with the same key and address, which are one peer.
        let owner = node
            .wireguard_key
            .map(|key| *key_owners.entry(key).or_insert(node));
        if let Some(owner) = owner.filter(|owner| owner.tunnel_address != node.tunnel_address) {
            let other = owner.name.clone();
            exclude(ExclusionReason::DuplicateKey { other });
            continue;
        }
        // Accepted ranges do not overlap, so only the last one that starts before the end of this
        // range can conflict.
        let previous = accepted.range(..=range.broadcast()).next_back();
        match previous {
            Some((_, other)) if other.pod_cidr.broadcast() >= range.network() => {
                let other = other.name.clone();
                exclude(ExclusionReason::OverlappingRange { range, other });
            }
            _ => drop(accepted.insert(range.network(), node)),
        }
    }
    let mut accepted: Vec<&NetworkNode> = accepted.into_values().collect();
    accepted.sort_by_key(|node| (&node.creation_timestamp, &node.name));
    accepted
}

/// Computes the state for this node.
///
/// # Errors
/// This node itself is excluded.
pub(crate) fn plan(
    local: &LocalNode<'_>,
    all_nodes: &[NetworkNode],
) -> Result<NetworkPlan, ExclusionReason> {
    let mut excluded = BTreeMap::new();
    let nodes = exclude_conflicts(local.cluster_cidr, all_nodes, &mut excluded);
    if let Some(reason) = excluded.remove(local.name) {
        return Err(reason);
    }
    let mut network_plan = NetworkPlan {
        vxlan: local.mode.has_vxlan().then(|| Vxlan {
            name: VXLAN_LINK.to_owned(),
            vni: VNI,
            port: TUNNEL_PORT,
            local: local.tunnel_address,
            mac: vxlan_mac(local.tunnel_address),
            mtu_bytes: local.mtu_bytes,
        }),
        routing: RoutingState::default(),
        unencapsulated_node_ips: BTreeSet::new(),
        encrypted_nodes: BTreeSet::new(),
        excluded_nodes: excluded,
    };
    network_plan
        .routing
        .add_route(unreachable_route(local.cluster_cidr));
    if local.mode != NetworkMode::HostGw {
        network_plan.routing.rules.push(RoutingRule {
            priority: RULE_PRIORITY,
            source: local.pod_cidr,
            table: POD_TO_NODE_ROUTE_TABLE,
        });
    }
    // A newer Node with the address of an older one has replaced it, so WireGuard has to assign
    // that address to the newer one.
    for other in nodes
        .into_iter()
        .rev()
        .filter(|other| other.name != local.name)
    {
        if let Err(reason) = network_plan.add_routes_to_node(local, other) {
            network_plan
                .excluded_nodes
                .insert(other.name.clone(), reason);
        }
    }
    if local.mode == NetworkMode::WireGuard {
        for node in all_nodes.iter().filter(|node| node.name != local.name) {
            network_plan.reject_unencrypted(local, node);
        }
    }
    Ok(network_plan)
}

/// Rejects packets to pod addresses without a node, instead of sending them to the default route.
pub(crate) fn unreachable_route(cluster_cidr: IpNet) -> KernelRoute {
    KernelRoute {
        destination: cluster_cidr,
        kind: RouteKind::Unreachable,
        protocol: KONTIKI_ROUTE_PROTOCOL,
        ..KernelRoute::default()
    }
}

impl NetworkPlan {
    fn add_routes_to_node(
        &mut self,
        local: &LocalNode<'_>,
        other: &NetworkNode,
    ) -> Result<(), ExclusionReason> {
        let address = other.address.ok_or(ExclusionReason::NoAddress)?;
        let tunnel_address = other.tunnel_address.ok_or(ExclusionReason::NoAddress)?;
        if address == local.underlay.address.addr() {
            return Err(ExclusionReason::SameAddressAsLocalNode(address));
        }
        let mode = other.mode.unwrap_or(local.mode);
        let transport =
            NodeTransport::between(local.mode, mode, local.underlay.is_on_link(address));
        let transport = transport.ok_or(ExclusionReason::NoTransport {
            address,
            mode,
            local: local.mode,
        })?;
        // Packets to the address of a master never use the pod network, because a master that runs
        // no pods is not part of it.
        let is_master = local.master_addresses.contains(&tunnel_address);
        let to_pods = KernelRoute {
            destination: other.pod_cidr,
            mtu_bytes: other.mtu_bytes.filter(|mtu| *mtu < local.mtu_bytes),
            protocol: KONTIKI_ROUTE_PROTOCOL,
            ..KernelRoute::default()
        };
        match transport {
            NodeTransport::Direct => {
                self.routing.add_route(KernelRoute {
                    link: local.underlay.link.clone(),
                    gateway: Some(address),
                    ..to_pods
                });
                if !is_master {
                    self.unencapsulated_node_ips.insert(address);
                }
            }
            NodeTransport::Vxlan => {
                self.add_vxlan_peer(&to_pods, address, tunnel_address, is_master);
            }
            NodeTransport::WireGuard => {
                let key = other.wireguard_key.ok_or(ExclusionReason::NoWireGuardKey)?;
                let endpoint = SocketAddr::new(tunnel_address, TUNNEL_PORT);
                // An allowed IP in the pod range would let the peer use the address of another
                // node's pod.
                let node = Some(address).filter(|ip| !local.cluster_cidr.contains(ip));
                self.add_wireguard_peer(&to_pods, key, endpoint, node, is_master);
            }
        }
        Ok(())
    }

    /// Adds a WireGuard peer with the routes to its pods and to its address `node`.
    fn add_wireguard_peer(
        &mut self,
        to_pods: &KernelRoute,
        key: WireGuardPublicKey,
        endpoint: SocketAddr,
        node: Option<IpAddr>,
        is_master: bool,
    ) {
        let to_pods = KernelRoute {
            link: WIREGUARD_LINK.to_owned(),
            ..to_pods.clone()
        };
        // The kernel assigns an allowed IP to one peer only.
        let node = node
            .filter(|ip| self.encrypted_nodes.insert(*ip))
            .map(IpNet::from);
        let peer = self.routing.peers.entry(key).or_default();
        peer.endpoint = Some(endpoint);
        peer.allowed_ips.insert(to_pods.destination);
        peer.allowed_ips.extend(node);
        if let Some(destination) = node.filter(|_| !is_master) {
            self.routing.add_route(KernelRoute {
                destination,
                table: POD_TO_NODE_ROUTE_TABLE,
                ..to_pods.clone()
            });
        }
        self.routing.add_route(to_pods);
    }

    /// Rejects packets from pods to the address of a worker without a tunnel, which would otherwise
    /// be sent unencrypted.
    fn reject_unencrypted(&mut self, local: &LocalNode<'_>, node: &NetworkNode) {
        let is_master = node
            .tunnel_address
            .is_some_and(|ip| local.master_addresses.contains(&ip));
        let Some(address) = node
            .address
            .filter(|ip| !is_master && !local.cluster_cidr.contains(ip))
        else {
            return;
        };
        let route = KernelRoute {
            table: POD_TO_NODE_ROUTE_TABLE,
            ..unreachable_route(address.into())
        };
        self.routing
            .routes
            .entry((POD_TO_NODE_ROUTE_TABLE, route.destination))
            .or_insert(route);
    }

    fn add_vxlan_peer(
        &mut self,
        to_pods: &KernelRoute,
        node: IpAddr,
        tunnel_address: IpAddr,
        is_master: bool,
    ) {
        let mac = vxlan_mac(tunnel_address);
        let gateway = next_hop(to_pods.destination, mac);
        self.routing.neighbours.insert(gateway, mac);
        self.routing.fdb.insert(mac, tunnel_address);
        let to_pods = KernelRoute {
            link: VXLAN_LINK.to_owned(),
            gateway: Some(gateway),
            onlink: gateway.is_ipv4(),
            ..to_pods.clone()
        };
        if !is_master {
            // Packets from pods to the node itself are encapsulated too, because the network may
            // drop packets from pod addresses.
            self.routing.add_route(KernelRoute {
                destination: node.into(),
                table: POD_TO_NODE_ROUTE_TABLE,
                ..to_pods.clone()
            });
        }
        self.routing.add_route(to_pods);
    }
}

#[cfg(test)]
pub(crate) mod tests;

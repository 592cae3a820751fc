//! Computes the desired routes, rules and VXLAN entries of this node for one address family, from
//! the list of all nodes. The underlay is the host's link that carries the traffic between nodes.
//! No I/O.

mod flannel_peers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::{KernelRoute, Mac, RouteKind, RoutingRule, Vxlan, WireGuardPublicKey};
use kontiki_reconcile::sites::{self, Location};

use crate::flannel::FlannelLease;
use crate::mode::NodeTransport;
use crate::node_view::NetworkNode;
use crate::paths::{Path, Paths};
use crate::routing_state::{
    KONTIKI_ROUTE_PROTOCOL, POD_TO_NODE_ROUTE_TABLE, RULE_PRIORITY, RoutingState, TUNNEL_PORT,
    VXLAN_LINK, WIREGUARD_LINK,
};
use crate::site_policy::SitePolicy;
use crate::underlay::Underlay;
use kontiki_config::NetworkMode;

/// The VXLAN network identifier.
const VNI: u32 = 10_244;
/// Routers forget an idle UDP flow after 30 seconds, some sooner.
const KEEPALIVE_SECONDS: u16 = 15;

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
    /// Where the node is, in the family of tunnel packets, which can be the other one.
    pub(crate) location: &'a Location,
    /// Whether the external address is on a link of the node, and not translated.
    pub(crate) holds_external_address: bool,
    /// The masters (control plane nodes).
    pub(crate) masters: &'a [Location],
    pub(crate) mode: NetworkMode,
    pub(crate) site_policy: SitePolicy,
    /// The MTU of the node's pods.
    pub(crate) mtu_bytes: u32,
}

impl LocalNode<'_> {
    /// Whether this node reaches a master at this address. Packets to it never use the pod network,
    /// because a master that runs no pods is not part of it.
    fn reaches_master_at(&self, address: IpAddr) -> bool {
        let mut masters = self.masters.iter();
        masters.any(|master| master.address_from(self.location) == Some(address))
    }

    fn is_outside_of_masters_site(&self, paths: &Paths<'_>) -> bool {
        let mut masters = self.masters.iter();
        masters.any(|master| paths.leaves_site(master))
    }

    /// Whether the host's own packets to the node at `other` go through the tunnel, as nothing else
    /// leads to its `address`. That covers Services whose endpoints are in the host network.
    fn tunnels_host_packets(&self, address: IpAddr, other: &Location, path: Path) -> bool {
        let is_spread = |location: &Location| *location != Location::at(location.address);
        let is_master =
            |location: &Location| self.masters.iter().any(|m| m.address == location.address);
        // A node's own annotations must not be enough to redirect the packets of other hosts.
        (is_spread(self.location) || self.masters.iter().any(is_spread))
            && path.to != Some(other.address)
            && sites::is_private(address)
            && !self.underlay.is_on_link(address)
            // Raft and the connections to the API must not depend on the pod network.
            && !(is_master(other) && (is_master(self.location) || path.to.is_none()))
    }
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
    /// The nodes of other sites that are reached through VXLAN.
    pub(crate) unencrypted_peers: BTreeSet<String>,
    /// The lease that this node publishes while it has peers that run flannel.
    pub(crate) flannel_lease: Option<FlannelLease>,
    /// The VXLAN link to those peers, if they use one.
    pub(crate) flannel_link: Option<Vxlan>,
    /// The addresses that may send packets to that link.
    pub(crate) flannel_senders: BTreeSet<IpAddr>,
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
    /// Another machine has the local node's address in its own network.
    SameAddressInOtherSite(IpAddr),
    /// The node has not published a valid WireGuard key yet.
    NoWireGuardKey,
    /// The node has the WireGuard key of an older node at another address.
    DuplicateKey { other: String },
    /// VXLAN does not pass a NAT without a fixed translation. The field says whether this node is
    /// behind one.
    BehindNat { is_local: bool },
    /// The node is in another site, and the mode does not encrypt. The field says whether this node
    /// is outside of the masters' site, or else the other one.
    Unencrypted { is_local: bool },
    /// Neither node has a public address, nor has a third.
    NoRelay,
    /// The node runs flannel in a way that this node cannot match.
    Flannel(FlannelMismatch),
    /// The two nodes have no common transport.
    NoTransport {
        address: IpAddr,
        mode: NetworkMode,
        local: NetworkMode,
    },
}

/// Why the pods of a node that runs flannel cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlannelMismatch {
    Backend,
    /// This node sends nothing in clear.
    Encryption,
    /// Its backend is `host-gw`, and it is on another link.
    OtherLink,
    /// An older node has another backend or VNI, or the same MAC address.
    OlderNode,
}

impl ExclusionReason {
    /// Whether the cause lasts until an administrator changes where this node is, or how it is
    /// connected.
    pub(crate) fn is_caused_by_location(&self) -> bool {
        matches!(
            self,
            ExclusionReason::BehindNat { is_local: true }
                | ExclusionReason::Unencrypted { is_local: true }
                | ExclusionReason::NoRelay
                | ExclusionReason::SameAddressInOtherSite(_)
        )
    }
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
            ExclusionReason::SameAddressInOtherSite(ip) => write!(f, "it has this node's address {ip} in another site; give one of the two another address"),
            ExclusionReason::BehindNat { is_local } => write!(
                f,
                "it is in another site, and {} has no public address; set network.mode to wireguard in the ClusterConfig",
                if *is_local { "this node" } else { "it" }
            ),
            ExclusionReason::Unencrypted { .. } => f.write_str(
                "it is in another site, and VXLAN would cross the internet unencrypted; set network.mode to wireguard in the ClusterConfig",
            ),
            ExclusionReason::NoRelay => f.write_str(
                "it is in another site, and no node has a public address; set node.externalIP on a node that both can reach at UDP port 8473",
            ),
            ExclusionReason::Flannel(mismatch) => {
                let how = match mismatch {
                    FlannelMismatch::Backend => "with another backend than vxlan or host-gw, or has invalid annotations",
                    FlannelMismatch::Encryption => "and this node's mode is wireguard",
                    FlannelMismatch::OtherLink => "with the backend host-gw on another link",
                    FlannelMismatch::OlderNode => "with annotations that conflict with those of an older node",
                };
                write!(f, "it runs flannel {how}; convert it to Kontiki")
            }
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
        let address = |node: &NetworkNode| node.location.as_ref().map(|l| l.address);
        if let Some(owner) = owner.filter(|owner| address(owner) != address(node)) {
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
    let (paths, tunnel_address) = (
        Paths::new(local.location, &nodes, local.masters),
        local.location.address,
    );
    let mut network_plan = NetworkPlan {
        vxlan: local.mode.has_vxlan().then(|| Vxlan {
            name: VXLAN_LINK.to_owned(),
            vni: VNI,
            port: TUNNEL_PORT,
            // With two addresses, the route to each peer has to select the source.
            local: match local.holds_external_address {
                true => tunnel_address.family().unspecified(),
                false => tunnel_address,
            },
            mac: vxlan_mac(tunnel_address),
            mtu_bytes: local.mtu_bytes,
        }),
        routing: RoutingState::default(),
        unencapsulated_node_ips: BTreeSet::new(),
        encrypted_nodes: BTreeSet::new(),
        unencrypted_peers: BTreeSet::new(),
        flannel_lease: None,
        flannel_link: None,
        flannel_senders: BTreeSet::new(),
        excluded_nodes: excluded,
    };
    network_plan
        .routing
        .add_route(unreachable_route(local.cluster_cidr));
    if local.mode != NetworkMode::HostGw {
        // A relay also forwards the packets of other nodes' pods to the addresses of nodes.
        let mut locations = nodes.iter().filter_map(|node| node.location.as_ref());
        let is_relay = paths.relay.is_some_and(|relay| relay.name == local.name)
            && locations.any(|location| location.site != local.location.site);
        network_plan.routing.rules.push(RoutingRule {
            priority: RULE_PRIORITY,
            source: if is_relay {
                local.cluster_cidr
            } else {
                local.pod_cidr
            },
            table: POD_TO_NODE_ROUTE_TABLE,
        });
    }
    let nodes = network_plan.add_flannel_peers(local, nodes, &paths);
    // A newer Node with the address of an older one has replaced it, so WireGuard has to assign
    // that address to the newer one.
    for other in nodes
        .into_iter()
        .rev()
        .filter(|other| other.name != local.name)
    {
        if let Err(reason) = network_plan.add_routes_to_node(local, other, &paths) {
            if matches!(reason, ExclusionReason::Unencrypted { .. }) {
                network_plan.reject_unencrypted(local, other);
            }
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
        paths: &Paths<'_>,
    ) -> Result<(), ExclusionReason> {
        let address = other.address.ok_or(ExclusionReason::NoAddress)?;
        let location = other.location.as_ref().ok_or(ExclusionReason::NoAddress)?;
        let (mode, path) = (other.mode.unwrap_or(local.mode), paths.to(location));
        if address == local.underlay.address.addr() {
            return Err(match path.crosses_sites {
                true => ExclusionReason::SameAddressInOtherSite(address),
                false => ExclusionReason::SameAddressAsLocalNode(address),
            });
        }
        // Two private networks can have the same range.
        let is_on_link = local.underlay.is_on_link(address) && !path.crosses_sites;
        let transport = NodeTransport::between(local.mode, mode, is_on_link);
        let transport = transport.ok_or(ExclusionReason::NoTransport {
            address,
            mode,
            local: local.mode,
        })?;
        let leaves_site = paths.leaves_site(location);
        // Outside of the tunnel, the packets of pods to a master in another site would be in clear.
        let is_master = local.reaches_master_at(location.address)
            && !(leaves_site && transport == NodeTransport::WireGuard);
        let mut to_pods = KernelRoute {
            destination: other.pod_cidr,
            mtu_bytes: other.mtu_bytes.filter(|mtu| *mtu < local.mtu_bytes),
            protocol: KONTIKI_ROUTE_PROTOCOL,
            ..KernelRoute::default()
        };
        let is_address_tunnelled = match transport {
            NodeTransport::Direct => {
                to_pods.link.clone_from(&local.underlay.link);
                to_pods.gateway = Some(address);
                if !is_master {
                    self.unencapsulated_node_ips.insert(address);
                }
                false
            }
            NodeTransport::Vxlan => {
                let is_local = path.back.is_none();
                let endpoint = path.to.filter(|_| !is_local);
                let endpoint = endpoint.ok_or(ExclusionReason::BehindNat { is_local })?;
                if leaves_site {
                    if [local.site_policy, other.site_policy].contains(&SitePolicy::Refused) {
                        let is_local = local.is_outside_of_masters_site(paths);
                        return Err(ExclusionReason::Unencrypted { is_local });
                    }
                    self.unencrypted_peers.insert(other.name.clone());
                }
                self.add_vxlan_peer(&mut to_pods, vxlan_mac(location.address), endpoint);
                true
            }
            NodeTransport::WireGuard => {
                let (key, peer_path) = wireguard_peer(other, path, paths)?;
                // An allowed IP in the pod range would let the peer use the address of another
                // node's pod. The kernel assigns an allowed IP to one peer only.
                let is_allowed =
                    !local.cluster_cidr.contains(&address) && self.encrypted_nodes.insert(address);
                let peer = self.routing.peers.entry(key).or_default();
                peer.endpoint = peer_path.to.map(|ip| SocketAddr::new(ip, TUNNEL_PORT));
                peer.keepalive_seconds = if peer_path.crosses_sites {
                    KEEPALIVE_SECONDS
                } else {
                    0
                };
                peer.allowed_ips.insert(other.pod_cidr);
                peer.allowed_ips
                    .extend(is_allowed.then(|| IpNet::from(address)));
                WIREGUARD_LINK.clone_into(&mut to_pods.link);
                is_allowed
            }
        };
        if is_address_tunnelled && !is_master {
            // Packets from pods to the node itself are encapsulated too, because the network may
            // drop packets from pod addresses.
            let to_node = KernelRoute {
                destination: address.into(),
                ..to_pods.clone()
            };
            if local.tunnels_host_packets(address, location, path) {
                self.routing.add_route(to_node.clone());
            }
            self.routing.add_route(KernelRoute {
                table: POD_TO_NODE_ROUTE_TABLE,
                ..to_node
            });
        }
        self.routing.add_route(to_pods);
        Ok(())
    }

    /// Rejects packets from pods to the address of a worker without a tunnel, which would otherwise
    /// be sent unencrypted.
    fn reject_unencrypted(&mut self, local: &LocalNode<'_>, node: &NetworkNode) {
        let is_master = node
            .location
            .as_ref()
            .is_some_and(|l| local.reaches_master_at(l.address));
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

    /// Adds the entries for a node, and makes the route to its pods use them.
    fn add_vxlan_peer(&mut self, to_pods: &mut KernelRoute, mac: Mac, endpoint: IpAddr) {
        let gateway = next_hop(to_pods.destination, mac);
        self.routing.neighbours.insert(gateway, mac);
        self.routing.fdb.insert(mac, endpoint);
        VXLAN_LINK.clone_into(&mut to_pods.link);
        to_pods.gateway = Some(gateway);
        to_pods.onlink = gateway.is_ipv4();
    }
}

/// The key of the peer that takes the packets for a node, and the path to that peer.
fn wireguard_peer(
    node: &NetworkNode,
    path: Path,
    paths: &Paths<'_>,
) -> Result<(WireGuardPublicKey, Path), ExclusionReason> {
    let key = node.wireguard_key.ok_or(ExclusionReason::NoWireGuardKey)?;
    if !path.needs_relay() {
        return Ok((key, path));
    }
    let relay =
        |relay: &NetworkNode| Some((relay.wireguard_key?, paths.to(relay.location.as_ref()?)));
    paths.relay.and_then(relay).ok_or(ExclusionReason::NoRelay)
}

#[cfg(test)]
pub(crate) mod tests;

//! Reads the pod network's routes, rules, neighbours, VXLAN forwarding entries and WireGuard peers
//! from the kernel, compares them with the desired state, and applies the difference.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily, error_chain};
use kontiki_host::{
    HostNetwork, KernelRoute, LinkError, Mac, RoutingRule, WireGuardPeer, WireGuardPublicKey,
};

use crate::flannel;

/// The VXLAN link to other nodes.
pub const VXLAN_LINK: &str = "kontiki-vxlan";
/// The WireGuard link to other nodes.
pub const WIREGUARD_LINK: &str = "kontiki-wg";
/// The UDP port of VXLAN or WireGuard; a node never has both. Other pod networks, VPNs, Docker and
/// hypervisors use the usual ports.
pub const TUNNEL_PORT: u16 = 8473;
/// The protocol number of Kontiki's routes, which `ip route` shows as `proto`.
pub(crate) const KONTIKI_ROUTE_PROTOCOL: u8 = 107;
/// The routing table for packets from pods to the addresses of nodes.
pub(crate) const POD_TO_NODE_ROUTE_TABLE: u32 = 10_244;
/// The priority of the routing rule: before the main table, and after the rules of other programs.
pub(crate) const RULE_PRIORITY: u32 = 10_244;

/// A set of routing entries, either desired or read from the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutingState {
    /// Routes by table and destination.
    pub(crate) routes: BTreeMap<(u32, IpNet), KernelRoute>,
    pub(crate) rules: Vec<RoutingRule>,
    /// The forwarding database (FDB) of the VXLAN link: nodes by MAC address.
    pub(crate) fdb: BTreeMap<Mac, IpAddr>,
    /// The MAC addresses of next hops on the VXLAN link.
    pub(crate) neighbours: BTreeMap<IpAddr, Mac>,
    /// Like `fdb` and `neighbours`, for each family's link to the nodes that run flannel.
    pub(crate) flannel_fdb: BTreeMap<(IpFamily, Mac), IpAddr>,
    pub(crate) flannel_neighbours: BTreeMap<IpAddr, Mac>,
    /// The peers of the WireGuard link.
    pub(crate) peers: BTreeMap<WireGuardPublicKey, WireGuardPeer>,
}

/// A change of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RoutingChange {
    SetFdbEntry(Mac, IpAddr),
    AddNeighbour(IpAddr, Mac),
    SetFlannelFdbEntry((IpFamily, Mac), IpAddr),
    AddFlannelNeighbour(IpAddr, Mac),
    SetPeer(WireGuardPublicKey, WireGuardPeer),
    SetRoute(KernelRoute),
    AddRule(RoutingRule),
    RemoveRule(RoutingRule),
    RemoveRoute(KernelRoute),
    RemoveNeighbour(IpAddr),
    RemoveFdbEntry(Mac),
    RemoveFlannelNeighbour(IpAddr),
    RemoveFlannelFdbEntry((IpFamily, Mac)),
    RemovePeer(WireGuardPublicKey),
}

/// The desired entries that do not exist, or have another value.
fn missing_or_changed<K: Ord + Copy, V: PartialEq + Clone>(
    desired: &BTreeMap<K, V>,
    current: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    let new = desired
        .iter()
        .filter(move |(k, v)| current.get(k) != Some(v));
    new.map(|(k, v)| (*k, v.clone()))
}

/// The keys of the current entries that are not desired.
fn stale_keys<K: Ord + Copy, V>(
    current: &BTreeMap<K, V>,
    desired: &BTreeMap<K, V>,
) -> impl Iterator<Item = K> {
    current
        .keys()
        .copied()
        .filter(move |k| !desired.contains_key(k))
}

impl RoutingState {
    pub(crate) fn add_route(&mut self, route: KernelRoute) {
        self.routes.insert((route.table, route.destination), route);
    }

    /// Adds the entries of another family.
    pub(crate) fn extend(&mut self, other: RoutingState) {
        self.routes.extend(other.routes);
        self.rules.extend(other.rules);
        self.fdb.extend(other.fdb);
        self.neighbours.extend(other.neighbours);
        self.flannel_fdb.extend(other.flannel_fdb);
        self.flannel_neighbours.extend(other.flannel_neighbours);
        for (key, peer) in other.peers {
            let merged = self.peers.entry(key).or_default();
            merged.endpoint = peer.endpoint;
            merged.keepalive_seconds = peer.keepalive_seconds;
            merged.allowed_ips.extend(peer.allowed_ips);
        }
    }

    /// Reads the current state of these families from the kernel.
    async fn read(
        host: &HostNetwork,
        families: DualStack<IpFamily>,
    ) -> Result<RoutingState, LinkError> {
        let mut state = RoutingState {
            fdb: host.vxlans.fdb_entries(VXLAN_LINK).await?,
            peers: host.wireguards.peers(WIREGUARD_LINK).await?,
            ..RoutingState::default()
        };
        for family in families {
            state
                .neighbours
                .extend(host.vxlans.neighbours(VXLAN_LINK, family).await?);
            for r in host.links.routes(family).await? {
                if r.protocol == KONTIKI_ROUTE_PROTOCOL {
                    state.add_route(r);
                }
            }
            let rules = host.links.rules(family).await?.into_iter();
            state
                .rules
                .extend(rules.filter(|r| r.table == POD_TO_NODE_ROUTE_TABLE));
        }
        Ok(state)
    }

    /// Adds the entries of the link to the nodes that run flannel.
    async fn read_flannel(
        &mut self,
        host: &HostNetwork,
        family: IpFamily,
    ) -> Result<(), LinkError> {
        let link = flannel::link_name(family);
        let fdb = host.vxlans.fdb_entries(link).await?.into_iter();
        self.flannel_fdb
            .extend(fdb.map(|(mac, to)| ((family, mac), to)));
        self.flannel_neighbours
            .extend(host.vxlans.neighbours(link, family).await?);
        Ok(())
    }

    /// The changes to the desired state. Neighbours, FDB entries and peers are added before the
    /// routes that use them, and removed after them.
    pub(crate) fn changes_to(&self, desired: &RoutingState) -> Vec<RoutingChange> {
        let mut changes = Vec::new();
        let forward = missing_or_changed(&desired.fdb, &self.fdb);
        changes.extend(forward.map(|(mac, to)| RoutingChange::SetFdbEntry(mac, to)));
        let neighbours = missing_or_changed(&desired.neighbours, &self.neighbours);
        changes.extend(neighbours.map(|(ip, mac)| RoutingChange::AddNeighbour(ip, mac)));
        let forward = missing_or_changed(&desired.flannel_fdb, &self.flannel_fdb);
        changes.extend(forward.map(|(key, to)| RoutingChange::SetFlannelFdbEntry(key, to)));
        let neighbours = missing_or_changed(&desired.flannel_neighbours, &self.flannel_neighbours);
        changes.extend(neighbours.map(|(ip, mac)| RoutingChange::AddFlannelNeighbour(ip, mac)));
        let mut current_peers = self.peers.clone();
        for (key, peer) in &mut current_peers {
            // The kernel learns the endpoint of a peer behind a NAT from its packets.
            if desired.peers.get(key).is_some_and(|p| p.endpoint.is_none()) {
                peer.endpoint = None;
            }
        }
        let peers = missing_or_changed(&desired.peers, &current_peers);
        changes.extend(peers.map(|(key, peer)| RoutingChange::SetPeer(key, peer)));
        let routes = missing_or_changed(&desired.routes, &self.routes);
        changes.extend(routes.map(|(_, r)| RoutingChange::SetRoute(r)));
        let new = desired.rules.iter().filter(|r| !self.rules.contains(r));
        changes.extend(new.map(|r| RoutingChange::AddRule(*r)));
        let old = self.rules.iter().filter(|r| !desired.rules.contains(r));
        changes.extend(old.map(|r| RoutingChange::RemoveRule(*r)));
        let old = stale_keys(&self.routes, &desired.routes);
        changes.extend(old.map(|k| RoutingChange::RemoveRoute(self.routes[&k].clone())));
        let old = stale_keys(&self.neighbours, &desired.neighbours);
        changes.extend(old.map(RoutingChange::RemoveNeighbour));
        changes.extend(stale_keys(&self.fdb, &desired.fdb).map(RoutingChange::RemoveFdbEntry));
        let old = stale_keys(&self.flannel_neighbours, &desired.flannel_neighbours);
        changes.extend(old.map(RoutingChange::RemoveFlannelNeighbour));
        let old = stale_keys(&self.flannel_fdb, &desired.flannel_fdb);
        changes.extend(old.map(RoutingChange::RemoveFlannelFdbEntry));
        changes.extend(stale_keys(&self.peers, &desired.peers).map(RoutingChange::RemovePeer));
        changes
    }
}

async fn apply(host: &HostNetwork, change: &RoutingChange) -> Result<(), LinkError> {
    let (links, vxlans) = (&host.links, &host.vxlans);
    match change {
        RoutingChange::SetFdbEntry(mac, to) => vxlans.ensure_fdb_entry(VXLAN_LINK, *mac, *to).await,
        RoutingChange::AddNeighbour(ip, mac) => {
            vxlans.ensure_neighbour(VXLAN_LINK, *ip, *mac).await
        }
        RoutingChange::SetRoute(r) => links.ensure_route(r).await,
        RoutingChange::AddRule(r) => links.ensure_rule(r).await,
        RoutingChange::RemoveRule(r) => links.remove_rule(r).await,
        RoutingChange::RemoveRoute(r) => links.remove_route(r).await,
        RoutingChange::RemoveNeighbour(ip) => vxlans.remove_neighbour(VXLAN_LINK, *ip).await,
        RoutingChange::RemoveFdbEntry(mac) => vxlans.remove_fdb_entry(VXLAN_LINK, *mac).await,
        RoutingChange::SetFlannelFdbEntry((family, mac), to) => {
            vxlans
                .ensure_fdb_entry(flannel::link_name(*family), *mac, *to)
                .await
        }
        RoutingChange::AddFlannelNeighbour(ip, mac) => {
            vxlans
                .ensure_neighbour(flannel::link_name(ip.family()), *ip, *mac)
                .await
        }
        RoutingChange::RemoveFlannelNeighbour(ip) => {
            vxlans
                .remove_neighbour(flannel::link_name(ip.family()), *ip)
                .await
        }
        RoutingChange::RemoveFlannelFdbEntry((family, mac)) => {
            vxlans
                .remove_fdb_entry(flannel::link_name(*family), *mac)
                .await
        }
        RoutingChange::SetPeer(key, peer) => {
            host.wireguards
                .ensure_peer(WIREGUARD_LINK, *key, peer)
                .await
        }
        RoutingChange::RemovePeer(key) => host.wireguards.remove_peer(WIREGUARD_LINK, *key).await,
    }
}

/// Changes the kernel to the desired state. All changes are tried, even if some fail.
///
/// # Errors
/// The first failure.
pub(crate) async fn reconcile(
    host: &HostNetwork,
    families: DualStack<IpFamily>,
    desired: &RoutingState,
) -> Result<(), LinkError> {
    let mut current = RoutingState::read(host, families).await?;
    for family in families {
        // A link without desired entries is removed as a whole.
        if desired.flannel_fdb.keys().any(|(of, _)| *of == family) {
            current.read_flannel(host, family).await?;
        }
    }
    let changes = current.changes_to(desired);
    let mut result = Ok(());
    for change in &changes {
        if let Err(e) = apply(host, change).await {
            tracing::debug!(
                ?change,
                error = error_chain(&e),
                "the route to a node cannot be changed"
            );
            result = result.and(Err(e));
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::{cluster_nodes, first_node_routing, first_node_wireguard_routing};

    /// Whether the route has its neighbour and FDB entry.
    fn is_complete(state: &RoutingState, route: &KernelRoute) -> bool {
        let next_hop = route.gateway.filter(|_| route.link == VXLAN_LINK);
        next_hop.is_none_or(|ip| {
            let mac = state.neighbours.get(&ip);
            mac.is_some_and(|mac| state.fdb.contains_key(mac))
        })
    }

    fn apply(state: &mut RoutingState, change: RoutingChange) {
        match change {
            RoutingChange::SetFdbEntry(mac, to) => drop(state.fdb.insert(mac, to)),
            RoutingChange::AddNeighbour(ip, mac) => drop(state.neighbours.insert(ip, mac)),
            RoutingChange::SetRoute(r) => state.add_route(r),
            RoutingChange::AddRule(r) => state.rules.push(r),
            RoutingChange::RemoveRule(r) => state.rules.retain(|o| *o != r),
            RoutingChange::RemoveRoute(r) => drop(state.routes.remove(&(r.table, r.destination))),
            RoutingChange::RemoveNeighbour(ip) => drop(state.neighbours.remove(&ip)),
            RoutingChange::RemoveFdbEntry(mac) => drop(state.fdb.remove(&mac)),
            RoutingChange::SetFlannelFdbEntry(key, to) => drop(state.flannel_fdb.insert(key, to)),
            RoutingChange::AddFlannelNeighbour(ip, mac) => {
                state.flannel_neighbours.insert(ip, mac);
            }
            RoutingChange::RemoveFlannelNeighbour(ip) => drop(state.flannel_neighbours.remove(&ip)),
            RoutingChange::RemoveFlannelFdbEntry(key) => drop(state.flannel_fdb.remove(&key)),
            RoutingChange::SetPeer(key, peer) => drop(state.peers.insert(key, peer)),
            RoutingChange::RemovePeer(key) => drop(state.peers.remove(&key)),
        }
    }

    #[test]
    fn routes_are_complete_after_each_change() {
        let states = [
            RoutingState::default(),
            first_node_routing(&cluster_nodes(4)),
            first_node_routing(&cluster_nodes(2)),
            first_node_wireguard_routing(3),
            first_node_routing(&{
                let mut moved = cluster_nodes(4);
                moved[2].address = Some([203, 0, 113, 77].into());
                moved[2].location = moved[2].address.map(kontiki_reconcile::sites::Location::at);
                moved
            }),
        ];
        for from in &states {
            for to in &states {
                let mut now = from.clone();
                for change in from.changes_to(to) {
                    apply(&mut now, change);
                    assert!(now.routes.values().all(|r| is_complete(&now, r)));
                }
                assert_eq!(now, *to);
                assert_eq!(now.changes_to(to), []);
            }
        }
    }
}

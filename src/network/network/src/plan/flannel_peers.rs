//! Plans the routes to the nodes that run flannel, and the lease by which they reach this node.

use kontiki_base::HasIpFamily;
use kontiki_config::NetworkMode;
use kontiki_host::{KernelRoute, Vxlan};

use super::{ExclusionReason, FlannelMismatch, LocalNode, NetworkPlan, next_hop, vxlan_mac};
use crate::flannel::{self, FLANNEL_PORT, FlannelBackend, FlannelLease};
use crate::node_view::NetworkNode;
use crate::paths::Paths;
use crate::routing_state::KONTIKI_ROUTE_PROTOCOL;
use crate::site_policy::SitePolicy;
use crate::underlay::overhead_bytes;

/// The lease of this node in a network with this backend. It keeps what it can of the `former`
/// one, so that the entries of flannel's nodes stay valid.
fn own_lease(
    local: &LocalNode<'_>,
    former: Option<FlannelLease>,
    backend: FlannelBackend,
) -> FlannelLease {
    let internal = local.underlay.address.addr();
    // k3s publishes the external address with `--flannel-external-ip`.
    let external = local.location.external_address;
    let external = external.filter(|ip| former.is_some_and(|lease| lease.address == *ip));
    let mac = match former.map(|lease| lease.backend) {
        Some(FlannelBackend::Vxlan { mac, .. }) => mac,
        _ => vxlan_mac(internal),
    };
    FlannelLease {
        address: external.unwrap_or(internal),
        backend: match backend {
            FlannelBackend::Vxlan { vni, .. } => FlannelBackend::Vxlan { vni, mac },
            other => other,
        },
        runs_flannel: false,
    }
}

impl NetworkPlan {
    /// Adds the peers among `nodes`, which has the oldest first, and returns the other nodes.
    pub(super) fn add_flannel_peers<'a>(
        &mut self,
        local: &LocalNode<'_>,
        mut nodes: Vec<&'a NetworkNode>,
        paths: &Paths<'_>,
    ) -> Vec<&'a NetworkNode> {
        let own = nodes.iter().find(|node| node.name == local.name);
        let former = own.and_then(|node| node.flannel_lease);
        nodes.retain(|node| {
            let is_peer = |lease: &FlannelLease| lease.runs_flannel && node.name != local.name;
            let Some(lease) = node.flannel_lease.filter(is_peer) else {
                return true;
            };
            let own = self.flannel_lease;
            let own = own.unwrap_or_else(|| own_lease(local, former, lease.backend));
            match self.add_flannel_peer(local, own, node, lease, paths) {
                Ok(()) => self.flannel_lease = Some(own),
                Err(reason) => drop(self.excluded_nodes.insert(node.name.clone(), reason)),
            }
            false
        });
        if let Some(FlannelBackend::Vxlan { vni, mac }) = self.flannel_lease.map(|l| l.backend) {
            let (underlay, family) = (local.underlay, local.pod_cidr.family());
            let overhead = overhead_bytes(NetworkMode::Vxlan, family);
            self.flannel_link = Some(Vxlan {
                name: flannel::link_name(family).to_owned(),
                vni,
                port: FLANNEL_PORT,
                local: match local.holds_external_address {
                    true => family.unspecified(),
                    false => underlay.address.addr(),
                },
                mac,
                mtu_bytes: (underlay.mtu_bytes.saturating_sub(overhead)).min(local.mtu_bytes),
            });
        }
        nodes
    }

    fn add_flannel_peer(
        &mut self,
        local: &LocalNode<'_>,
        own: FlannelLease,
        node: &NetworkNode,
        lease: FlannelLease,
        paths: &Paths<'_>,
    ) -> Result<(), ExclusionReason> {
        let mismatch = |mismatch| Err(ExclusionReason::Flannel(mismatch));
        if local.mode == NetworkMode::WireGuard {
            return mismatch(FlannelMismatch::Encryption);
        }
        if lease.address == own.address {
            return Err(ExclusionReason::SameAddressAsLocalNode(lease.address));
        }
        let leaves_site = node.location.as_ref().is_some_and(|l| paths.leaves_site(l));
        if leaves_site && local.site_policy == SitePolicy::Refused {
            let is_local = local.is_outside_of_masters_site(paths);
            return Err(ExclusionReason::Unencrypted { is_local });
        }
        let mut route = KernelRoute {
            destination: node.pod_cidr,
            protocol: KONTIKI_ROUTE_PROTOCOL,
            ..KernelRoute::default()
        };
        let family = lease.address.family();
        match (lease.backend, own.backend) {
            (FlannelBackend::Unsupported, _) => return mismatch(FlannelMismatch::Backend),
            (FlannelBackend::HostGw, FlannelBackend::HostGw) => {
                if !local.underlay.is_on_link(lease.address) {
                    return mismatch(FlannelMismatch::OtherLink);
                }
                route.link.clone_from(&local.underlay.link);
                route.gateway = Some(lease.address);
            }
            (FlannelBackend::Vxlan { vni, mac }, FlannelBackend::Vxlan { vni: own_vni, .. })
                if vni == own_vni && !self.routing.flannel_fdb.contains_key(&(family, mac)) =>
            {
                let gateway = next_hop(node.pod_cidr, mac);
                self.routing.flannel_neighbours.insert(gateway, mac);
                self.routing
                    .flannel_fdb
                    .insert((family, mac), lease.address);
                flannel::link_name(family).clone_into(&mut route.link);
                route.gateway = Some(gateway);
                route.onlink = gateway.is_ipv4();
                self.flannel_senders.insert(lease.address);
                self.flannel_senders.extend(node.address);
            }
            _ => return mismatch(FlannelMismatch::OlderNode),
        }
        self.routing.add_route(route);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::Mac;

    use super::*;
    use crate::plan::tests::{cluster_nodes, plan_in_mode};

    fn vxlan(vni: u32, last: u8) -> FlannelBackend {
        let mac = Mac([2, 0, 0, 0, 0, last]);
        FlannelBackend::Vxlan { vni, mac }
    }

    /// The plan of the first node, if the nodes have leases of flannel with these backends.
    fn plan(mode: NetworkMode, backends: &[FlannelBackend]) -> NetworkPlan {
        let mut nodes = cluster_nodes(5);
        for (node, backend) in nodes.iter_mut().zip(backends) {
            node.flannel_lease = node.address.map(|address| FlannelLease {
                address,
                backend: *backend,
                runs_flannel: true,
            });
        }
        plan_in_mode(mode, &nodes).expect("there is no conflict")
    }

    fn mismatches(plan: &NetworkPlan) -> Vec<(&str, FlannelMismatch)> {
        let excluded = plan.excluded_nodes.iter();
        Vec::from_iter(excluded.filter_map(|(name, reason)| match reason {
            ExclusionReason::Flannel(mismatch) => Some((name.as_str(), *mismatch)),
            _ => None,
        }))
    }

    #[test]
    fn the_node_keeps_its_mac_address_and_follows_its_oldest_peer() {
        let backends = [vxlan(1, 1), vxlan(1, 2), vxlan(7, 3), vxlan(1, 2)];
        let plan = plan(NetworkMode::Vxlan, &backends);
        assert_eq!(plan.flannel_lease.map(|l| l.backend), Some(vxlan(1, 1)));
        let conflict = FlannelMismatch::OlderNode;
        assert_eq!(mismatches(&plan), [("n3", conflict), ("n4", conflict)]);
        assert_eq!(plan.flannel_senders, [[198, 51, 100, 2].into()].into());
    }

    #[test]
    fn without_a_peer_that_can_be_reached_there_is_neither_link_nor_lease() {
        use FlannelBackend::{HostGw, Unsupported};
        let (clear, encrypted) = (NetworkMode::Vxlan, NetworkMode::WireGuard);
        for (mode, backends, mismatch) in [
            (clear, &[vxlan(1, 1)][..], None),
            (clear, &[Unsupported; 2], Some(FlannelMismatch::Backend)),
            (clear, &[HostGw; 2], Some(FlannelMismatch::OtherLink)),
            (
                encrypted,
                &[vxlan(1, 1), vxlan(1, 2)],
                Some(FlannelMismatch::Encryption),
            ),
        ] {
            let plan = plan(mode, backends);
            assert_eq!(
                mismatches(&plan),
                Vec::from_iter(mismatch.map(|m| ("n2", m)))
            );
            assert_eq!((plan.flannel_lease, plan.flannel_link), (None, None));
        }
    }
}

//! Decides whether packets between two nodes go directly or through a relay, and to which address.
//! Both nodes compute the same result from the same Nodes. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kontiki_config::NetworkMode;
use kontiki_reconcile::sites::{Location, is_private};

use crate::node_view::NetworkNode;

/// The addresses of the tunnel packets between this node and another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// Where this node reaches the other; `None` if that one has to send first.
    pub(crate) to: Option<IpAddr>,
    /// Where the other node reaches this one.
    pub(crate) back: Option<IpAddr>,
    pub(crate) crosses_sites: bool,
}

impl Path {
    /// Whether neither node can send first.
    pub(crate) fn needs_relay(self) -> bool {
        self.to.is_none() && self.back.is_none()
    }
}

/// The paths from this node to all others.
pub(crate) struct Paths<'a> {
    /// The address that each external address leads to.
    external_addresses: BTreeMap<IpAddr, IpAddr>,
    local: &'a Location,
    /// Whether the site without a name is a private network behind a NAT.
    has_translated_masters: bool,
    /// The node that forwards between nodes without a direct path.
    pub(crate) relay: Option<&'a NetworkNode>,
}

impl<'a> Paths<'a> {
    /// `nodes` has the oldest first.
    pub(crate) fn new(
        local: &'a Location,
        nodes: &[&'a NetworkNode],
        masters: &[Location],
    ) -> Paths<'a> {
        let mut paths = Paths {
            external_addresses: BTreeMap::new(),
            local,
            has_translated_masters: masters
                .iter()
                .any(|m| m.site.is_none() && m.external_address.is_some() && is_private(m.address)),
            relay: None,
        };
        // A router forwards the port to only one of the nodes that name its address.
        for location in nodes.iter().rev().filter_map(|node| node.location.as_ref()) {
            let translation = location.external_address.map(|ip| (ip, location.address));
            paths.external_addresses.extend(translation);
        }
        let candidates = nodes.iter().filter_map(|node| {
            let location = paths.effective(node.location.as_ref()?);
            let is_encrypted =
                node.mode == Some(NetworkMode::WireGuard) && node.wireguard_key.is_some();
            let is_worker = !masters.iter().any(|m| m.address == location.address);
            // A relay can read what it forwards, so masters come first.
            (is_encrypted && location.public_address().is_some())
                .then_some(((node.is_unreachable, is_worker), *node))
        });
        paths.relay = candidates
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, node)| node);
        paths
    }

    /// The location without an external address that belongs to an older node. A node with a public
    /// address on its link is not behind the masters' NAT, and gets a site that no setting can
    /// name.
    fn effective(&self, location: &Location) -> Location {
        let is_own = |ip: &IpAddr| {
            self.external_addresses
                .get(ip)
                .is_none_or(|to| *to == location.address)
        };
        Location {
            external_address: location.external_address.filter(is_own),
            site: location.site.clone().or_else(|| {
                (self.has_translated_masters && !is_private(location.address)).then(String::new)
            }),
            address: location.address,
        }
    }

    /// Whether packets to or from the machine at this location leave the private network.
    pub(crate) fn leaves_site(&self, other: &Location) -> bool {
        let path = self.to(other);
        path.crosses_sites
            || (path.to, path.back) != (Some(other.address), Some(self.local.address))
    }

    /// The path to the node at this location.
    pub(crate) fn to(&self, other: &Location) -> Path {
        let (local, other) = (self.effective(self.local), self.effective(other));
        Path {
            to: other.address_from(&local),
            back: local.address_from(&other),
            crosses_sites: local.site != other.site,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::cluster_nodes;

    fn translated(address: [u8; 4]) -> Location {
        Location {
            external_address: Some([203, 0, 113, 1].into()),
            ..Location::at(address.into())
        }
    }

    #[test]
    fn a_public_node_waits_for_a_private_one_only_if_the_masters_are_behind_a_nat() {
        let (public, private) = (
            Location::at([198, 51, 100, 1].into()),
            Location::at([10, 0, 0, 2].into()),
        );
        let path = |masters: &[Location]| Paths::new(&public, &[], masters).to(&private);
        assert_eq!(path(&[]).to, Some(private.address));
        let path = path(&[translated([10, 0, 0, 1])]);
        assert_eq!((path.to, path.back), (None, Some(public.address)));
    }

    #[test]
    fn an_external_address_leads_to_the_oldest_node_that_names_it() {
        let (older, newer) = (translated([10, 0, 0, 1]), translated([10, 0, 0, 2]));
        let mut nodes = cluster_nodes(2);
        (nodes[0].location, nodes[1].location) = (Some(older.clone()), Some(newer.clone()));
        let local = Location {
            site: Some("home".into()),
            ..Location::at([192, 168, 1, 1].into())
        };
        let paths = Paths::new(&local, &[&nodes[0], &nodes[1]], &[]);
        assert_eq!(paths.to(&older).to, older.external_address);
        assert!(paths.to(&newer).needs_relay());
    }
}

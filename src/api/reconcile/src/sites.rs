//! Decides at which address one machine of a cluster reaches another. A site is a private network.
//! Machines that name none are in the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kontiki_api::core_v1::NodeAddressType;
use kontiki_base::{HasIpFamily, IpFamily};
use serde::{Deserialize, Serialize};

use crate::views::{EndpointSliceView, EndpointView, NodeView};

/// The annotation of a Node, or of a master's Lease, with `node.site`.
pub const SITE_ANNOTATION: &str = "kontiki.dev/site";
/// The annotation of a Node, or of a master's Lease, with `node.externalIP`. An `ExternalIP` in the
/// status does not serve: cloud controllers set it for nodes that must use their private network.
pub const EXTERNAL_ADDRESS_ANNOTATION: &str = "kontiki.dev/external-address";
/// The annotation of the EndpointSlice `default/kubernetes` with a JSON list of the [`Location`]s
/// of those masters that have a site or an external address.
pub const LOCATIONS_ANNOTATION: &str = "kontiki.dev/locations";
/// The condition of a Node that still uses VXLAN between sites, although no setting allows that.
pub const UNENCRYPTED_CONDITION: &str = "PodNetworkUnencrypted";

/// Where a machine is, in the primary address family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Location {
    /// Its address in its own network.
    pub address: IpAddr,
    /// The address that leads to it from other networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_address: Option<IpAddr>,
    /// The name of its network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

/// Whether an address has a meaning only within one network (RFC 1918, RFC 6598, RFC 4193).
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

impl Location {
    /// A machine without a site and an external address.
    pub fn at(address: IpAddr) -> Location {
        Location {
            address,
            external_address: None,
            site: None,
        }
    }

    /// The machine with this address and these annotations.
    pub fn annotated(address: IpAddr, annotations: &BTreeMap<String, String>) -> Location {
        let external = annotations.get(EXTERNAL_ADDRESS_ANNOTATION);
        let external = external.and_then(|text| text.parse::<IpAddr>().ok());
        Location {
            address,
            external_address: external.filter(|ip| ip.is_ipv4() == address.is_ipv4()),
            site: annotations.get(SITE_ANNOTATION).cloned(),
        }
    }

    /// The annotations that [`Location::annotated`] reads; `None` for one that has to be absent.
    pub fn annotations(&self) -> [(&'static str, Option<String>); 2] {
        let external = self.external_address.map(|ip| ip.to_string());
        [
            (SITE_ANNOTATION, self.site.clone()),
            (EXTERNAL_ADDRESS_ANNOTATION, external),
        ]
    }

    /// The address at which machines of all sites reach this one.
    pub fn public_address(&self) -> Option<IpAddr> {
        let own = Some(self.address).filter(|ip| !is_private(*ip));
        self.external_address.or(own)
    }

    /// The address at which `other` reaches this machine; `None` if it cannot open a connection.
    pub fn address_from(&self, other: &Location) -> Option<IpAddr> {
        // A machine with a public address on its link is not behind the same NAT as this one.
        let is_outside = self.site.is_none()
            && self.external_address.is_some()
            && is_private(self.address) != is_private(other.address);
        match self.site == other.site && !is_outside {
            true => Some(self.address),
            false => self.public_address(),
        }
    }
}

/// Whether the status of an Ingress, a Gateway or a load balancer on these nodes lists an address.
/// Once a node has a public `ExternalIP`, clients are outside, and private addresses would fail.
pub fn is_published<'a>(nodes: impl Iterator<Item = &'a NodeView>) -> impl Fn(IpAddr) -> bool {
    let external =
        |node: &NodeView| IpFamily::ALL.map(|f| node.address(NodeAddressType::ExternalIP, f));
    let public = nodes
        .flat_map(external)
        .flatten()
        .filter(|ip| !is_private(*ip));
    let families = BTreeSet::from_iter(public.map(|ip| ip.family()));
    move |ip| !is_private(ip) || !families.contains(&ip.family())
}

/// The endpoints of the EndpointSlice `default/kubernetes`, each with its location.
pub fn masters(slice: &EndpointSliceView) -> Vec<(&EndpointView, Location)> {
    let text = slice.metadata.annotations.get(LOCATIONS_ANNOTATION);
    let listed = text.and_then(|text| serde_json::from_str::<Vec<Location>>(text).ok());
    let listed = listed.unwrap_or_default();
    let endpoints = slice.endpoints.iter().filter_map(|endpoint| {
        let address = endpoint.addresses.first()?.parse().ok()?;
        let found = listed.iter().find(|l| l.address == address).cloned();
        Some((endpoint, found.unwrap_or(Location::at(address))))
    });
    endpoints.collect()
}

/// The EndpointSlice `default/kubernetes` with the masters that a machine reaches, at the addresses
/// for it. If it reaches none the slice is unchanged, as the pod network may lead to them.
pub fn masters_seen_from(slice: &EndpointSliceView, machine: &Location) -> EndpointSliceView {
    let reached = masters(slice).into_iter().filter_map(|(endpoint, master)| {
        Some(EndpointView {
            addresses: vec![master.address_from(machine)?.to_string()],
            ..endpoint.clone()
        })
    });
    let (mut seen, reached) = (slice.clone(), Vec::from_iter(reached));
    if !reached.is_empty() {
        seen.endpoints = reached;
    }
    seen
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    /// Reads `ADDRESS[>EXTERNAL][@SITE]`.
    fn location(text: &str) -> Location {
        let (addresses, site) = text.split_once('@').unwrap_or((text, ""));
        let (address, external) = addresses.split_once('>').unwrap_or((addresses, ""));
        Location {
            address: address.parse().expect("an address"),
            external_address: external.parse().ok(),
            site: Some(site.to_owned()).filter(|site| !site.is_empty()),
        }
    }

    #[test]
    fn private_addresses_serve_within_a_site_and_public_ones_between_sites() {
        for (from, to, expected) in [
            ("10.0.0.1", "172.16.0.2", "172.16.0.2"),
            ("198.51.100.1", "10.0.0.2", "10.0.0.2"),
            ("10.0.1.1", "10.0.0.2>203.0.113.2", "10.0.0.2"),
            ("10.0.1.1>203.0.113.1", "10.0.0.2>203.0.113.2", "10.0.0.2"),
            ("198.51.100.1", "10.0.0.2>203.0.113.2", "203.0.113.2"),
            ("198.51.100.1@a", "10.0.0.2>203.0.113.2@a", "10.0.0.2"),
            ("10.0.0.1@home", "10.0.0.2>203.0.113.2", "203.0.113.2"),
            ("10.0.0.1@home", "198.51.100.2", "198.51.100.2"),
            ("10.0.0.1@home", "10.0.0.2@home", "10.0.0.2"),
            ("10.0.0.1@home", "10.0.0.2", ""),
            ("198.51.100.1", "100.64.0.2@home", ""),
            ("2001:db8::1", "fd00::2@home", ""),
        ] {
            let found = location(to).address_from(&location(from));
            assert_eq!(found, expected.parse().ok(), "from {from} to {to}");
        }
    }

    #[test]
    fn another_site_sees_the_masters_that_have_a_public_address() {
        let seen = |locations: &[Location], from: &str| {
            let slice = json!({
                "metadata": {"annotations": {LOCATIONS_ANNOTATION: json!(locations).to_string()}},
                "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2"]}],
            });
            let slice = kontiki_json::from_value(slice).expect("a slice");
            let endpoints = masters_seen_from(&slice, &location(from)).endpoints;
            Vec::from_iter(endpoints.into_iter().flat_map(|e| e.addresses)).join(" ")
        };
        let public = [location("10.0.0.2>203.0.113.2")];
        assert_eq!(seen(&public, "10.0.0.9"), "10.0.0.1 10.0.0.2");
        assert_eq!(seen(&public, "192.168.1.9@home"), "203.0.113.2");
        assert_eq!(seen(&[], "192.168.1.9@home"), "10.0.0.1 10.0.0.2");
    }
}

//! Manages the Service interface: a bridge without ports that holds the Service addresses, with its
//! routes.
//!
//! The route of the Service range points to this link. The route gives the node's own connections a
//! source address, so that nftables can translate them, and the link drops any packet that is not
//! translated. It is a bridge because every kernel that runs pods supports bridges. IPVS handles
//! only packets to local addresses, so in IPVS mode there is also a `local` route, which makes the
//! whole range local without any address on the link.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::{HostNetwork, KernelRoute, LinkError, Links, RouteKind, sysctl};

use crate::error::ProxyError;
use crate::plan::Protocol;

/// The name of the link.
pub const SERVICE_INTERFACE: &str = "kontiki-svc";

/// A Service address and port that the node itself listens on, such as the cluster DNS address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalVip {
    /// The address.
    pub ip: IpAddr,
    /// The protocol.
    pub protocol: Protocol,
    /// The port.
    pub port: u16,
    /// The port of the socket. Another one leaves `port` to programs that listen on all addresses.
    pub target_port: u16,
}

/// The parameters of the Service range's route to the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServiceRange {
    /// The Service range.
    pub(crate) cidr: IpNet,
    /// The source address of the node's own packets.
    pub(crate) node_ip: IpAddr,
    /// Whether the range is local, for IPVS.
    pub(crate) has_local_route: bool,
}

impl ServiceRange {
    fn route(self, kind: RouteKind) -> KernelRoute {
        KernelRoute {
            destination: self.cidr,
            kind,
            link: SERVICE_INTERFACE.to_owned(),
            source: Some(self.node_ip),
            ..KernelRoute::default()
        }
    }
}

/// Creates the link with its routes, and adds these addresses.
pub(crate) async fn ensure(
    host: &HostNetwork,
    range: ServiceRange,
    addresses: &BTreeSet<IpAddr>,
) -> Result<(), ProxyError> {
    let links = &host.links;
    links.ensure_bridge(SERVICE_INTERFACE).await?;
    if range.cidr.family() == IpFamily::V6 {
        sysctl::enable_ipv6(&*host.sysctls, SERVICE_INTERFACE).map_err(ProxyError::NoIpv6)?;
    }
    let (local, unicast) = (
        range.route(RouteKind::Local),
        range.route(RouteKind::Unicast),
    );
    // The unicast route always exists, so that no packet leaves the node while the local route is
    // changed.
    links.ensure_route(&unicast).await?;
    if range.has_local_route {
        links.ensure_route(&local).await?;
    } else {
        links.remove_route(&local).await?;
    }
    for ip in addresses {
        links
            .ensure_address(SERVICE_INTERFACE, (*ip).into())
            .await?;
    }
    Ok(())
}

/// The name of the link that has this address.
pub(crate) fn link_with_address(addresses: &[(String, IpNet)], ip: IpAddr) -> Option<String> {
    let found = addresses.iter().find(|(_, address)| address.addr() == ip);
    found.map(|(link, _)| link.clone())
}

/// Also assigns IPv6 load balancer addresses to the node's own link, where neighbour solicitations
/// arrive. They are assigned to the Service interface first, which is how a later process
/// recognizes them.
pub(crate) async fn assign_ipv6_to_node_link(
    links: &dyn Links,
    node_ip: IpAddr,
    addresses: &BTreeSet<IpAddr>,
) -> Result<(), LinkError> {
    if node_ip.is_ipv4() || addresses.is_empty() {
        return Ok(());
    }
    let Some(link) = link_with_address(&links.addresses().await?, node_ip) else {
        return Ok(());
    };
    for ip in addresses {
        // A temporary address is never the source of the node's own connections. With
        // `Duration::MAX` it does not expire.
        links
            .ensure_temporary_address(&link, *ip, Duration::MAX)
            .await?;
    }
    Ok(())
}

/// Removes all addresses except the kept ones from the link, together with the copies that
/// [`assign_ipv6_to_node_link`] has added.
pub(crate) async fn retain(
    links: &dyn Links,
    keep: impl Fn(IpAddr) -> bool + Send + Sync,
) -> Result<(), LinkError> {
    let addresses = links.addresses().await?;
    let is_stale = |a: &IpNet| !keep(a.addr()) && !IpFamily::V6.link_local().contains(a);
    for (link, stale) in &addresses {
        if link != SERVICE_INTERFACE || !is_stale(stale) {
            continue;
        }
        for (other_link, address) in &addresses {
            if other_link != link && address == stale && stale.family() == IpFamily::V6 {
                links.remove_address(other_link, *stale).await?;
            }
        }
        links.remove_address(link, *stale).await?;
    }
    Ok(())
}

/// Removes the link with its routes and addresses.
pub(crate) async fn remove(links: &dyn Links) -> Result<(), LinkError> {
    retain(links, |_| false).await?;
    links.remove_link(SERVICE_INTERFACE).await
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn other_addresses_are_removed() {
        let (host, parts) = HostNetwork::fake();
        let only = |last: u8| BTreeSet::from([IpAddr::from([10, 96, 0, last])]);
        let range = |is_local| ServiceRange {
            cidr: "10.96.0.0/12".parse().expect("valid"),
            node_ip: [192, 0, 2, 1].into(),
            has_local_route: is_local,
        };
        ensure(&host, range(true), &only(10)).await.expect("works");
        let routes = parts.links.routes(IpFamily::V4).await.expect("works");
        assert!(routes.contains(&range(true).route(RouteKind::Local)));
        ensure(&host, range(false), &only(11))
            .await
            .expect("works again");
        retain(&*host.links, |ip| only(11).contains(&ip))
            .await
            .expect("works");
        let addresses = parts.links.addresses().await.expect("works");
        assert_eq!(
            addresses,
            [(
                SERVICE_INTERFACE.to_owned(),
                "10.96.0.11/32".parse().expect("valid")
            )]
        );
        assert_eq!(
            parts.links.routes(IpFamily::V4).await.expect("works"),
            [range(false).route(RouteKind::Unicast)]
        );
        remove(&*host.links).await.expect("works");
        assert!(
            parts
                .links
                .routes(IpFamily::V4)
                .await
                .expect("works")
                .is_empty()
        );
    }
}

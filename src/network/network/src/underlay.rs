//! Finds the underlay, which is the link that carries traffic between nodes, and computes the MTU
//! that it allows for pods. Only reads kernel state.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::Links;

use crate::error::NetworkError;
use kontiki_config::NetworkMode;

/// The bytes that a mode adds to each packet.
pub(crate) fn overhead_bytes(mode: NetworkMode, tunnel_family: IpFamily) -> u32 {
    let ip_and_udp = match tunnel_family {
        IpFamily::V4 => 28,
        IpFamily::V6 => 48,
    };
    match mode {
        // The VXLAN header has 8 bytes, the inner Ethernet header 14.
        NetworkMode::Vxlan | NetworkMode::VxlanCrossSubnet => ip_and_udp + 22,
        // The WireGuard header and the authentication tag have 16 bytes each.
        NetworkMode::WireGuard => ip_and_udp + 32,
        NetworkMode::HostGw => 0,
    }
}

/// Every host must accept packets of this size (RFC 791, RFC 8200).
pub(crate) fn mtu_bytes_min(family: IpFamily) -> u32 {
    match family {
        IpFamily::V4 => 576,
        IpFamily::V6 => 1280,
    }
}

/// The MTU assumed for a node whose address is on the loopback link, as is usual with BGP. The MTU
/// of that link is meaningless.
const MTU_BYTES_ETHERNET: u32 = 1500;
const LOOPBACK: &str = "lo";

/// The link with the node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Underlay {
    pub(crate) link: String,
    /// The node's address with its prefix length.
    pub(crate) address: IpNet,
    pub(crate) mtu_bytes: u32,
}

impl Underlay {
    /// Finds the link with this address.
    ///
    /// # Errors
    /// No link has the address.
    pub(crate) async fn find(links: &dyn Links, node_ip: IpAddr) -> Result<Underlay, NetworkError> {
        let addresses = links.addresses().await?;
        let found = addresses.into_iter().find(|(_, net)| net.addr() == node_ip);
        let (name, address) = found.ok_or(NetworkError::NoLinkWithNodeAddress(node_ip))?;
        let link = links.link(&name).await?.filter(|_| name != LOOPBACK);
        Ok(Underlay {
            mtu_bytes: link.map_or(MTU_BYTES_ETHERNET, |l| l.mtu_bytes),
            link: name,
            address,
        })
    }

    /// Whether another node is on the same link.
    pub(crate) fn is_on_link(&self, node_ip: IpAddr) -> bool {
        self.link != LOOPBACK && self.address.contains(&node_ip)
    }

    /// The MTU for pods: the requested one, or the largest that the link allows. `tunnel_family` is
    /// the family of tunnel packets.
    ///
    /// # Errors
    /// The requested MTU is out of range.
    pub(crate) fn pod_mtu_bytes(
        &self,
        mode: NetworkMode,
        tunnel_family: IpFamily,
        requested: Option<u32>,
    ) -> Result<u32, NetworkError> {
        let mtu_max = self
            .mtu_bytes
            .saturating_sub(overhead_bytes(mode, tunnel_family));
        let mtu = requested.unwrap_or(mtu_max);
        let mtu_min = mtu_bytes_min(self.address.family());
        if (mtu_min..=mtu_max).contains(&mtu) {
            return Ok(mtu);
        }
        Err(NetworkError::Mtu {
            requested: mtu,
            link: self.link.clone(),
            mtu_min,
            mtu_max,
            mode,
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::HostNetwork;

    use super::*;

    fn underlay(mtu_bytes: u32) -> Underlay {
        Underlay {
            link: "eth0".into(),
            address: "192.0.2.1/24".parse().expect("valid"),
            mtu_bytes,
        }
    }

    #[test]
    fn the_mtu_of_pods_is_that_of_the_link_without_overhead() {
        let size = |link, mode, requested| {
            underlay(link)
                .pod_mtu_bytes(mode, IpFamily::V4, requested)
                .ok()
        };
        assert_eq!(size(1500, NetworkMode::Vxlan, None), Some(1450));
        assert_eq!(size(1500, NetworkMode::WireGuard, None), Some(1440));
        assert_eq!(size(9000, NetworkMode::HostGw, None), Some(9000));
        assert_eq!(
            size(1500, NetworkMode::VxlanCrossSubnet, Some(1400)),
            Some(1400)
        );
        assert_eq!(size(1500, NetworkMode::Vxlan, Some(1500)), None);
        assert_eq!(size(1500, NetworkMode::Vxlan, Some(100)), None);
        let e = underlay(1500).pod_mtu_bytes(NetworkMode::Vxlan, IpFamily::V4, Some(1500));
        let text = e.expect_err("too large").to_string();
        assert!(
            text.contains("at most 1450") && text.contains("eth0"),
            "{text}"
        );
    }

    #[test]
    fn ipv6_has_a_larger_header_and_a_larger_minimum() {
        let size = |mtu_bytes| {
            let link = Underlay {
                address: "2001:db8::1/64".parse().expect("valid"),
                ..underlay(mtu_bytes)
            };
            link.pod_mtu_bytes(NetworkMode::Vxlan, IpFamily::V6, None)
                .ok()
        };
        assert_eq!(
            (size(1500), size(1350), size(1349)),
            (Some(1430), Some(1280), None)
        );
    }

    #[tokio::test]
    async fn the_link_is_the_one_with_the_nodes_address() {
        let (host, _) = HostNetwork::fake();
        host.links.ensure_bridge("eth1").await.expect("works");
        let address = "192.0.2.1/24".parse().expect("valid");
        let added = host.links.ensure_address("eth1", address).await;
        added.expect("works");
        let find = async |ip: [u8; 4]| Underlay::find(&*host.links, ip.into()).await;
        let found = find([192, 0, 2, 1]).await.expect("there");
        assert_eq!((&*found.link, found.mtu_bytes), ("eth1", 1500));
        assert!(
            found.is_on_link([192, 0, 2, 9].into()) && !found.is_on_link([192, 0, 3, 9].into())
        );
        let e = find([192, 0, 2, 2]).await.expect_err("no link has it");
        assert!(e.to_string().contains("--node-ip"), "{e}");
    }
}

//! The configuration of the service proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily};
use kontiki_config::ProxyMode;
use kontiki_reconcile::sites::Location;

use crate::bgp::BgpConfig;
use crate::service_interface::LocalVip;

/// The addresses of one IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyFamily {
    /// The node's address: the source of its own connections to Services.
    pub node_ip: IpAddr,
    /// The Service range of the cluster.
    pub service_cidr: IpNet,
    /// The pod range of the cluster. Connections from other addresses are masqueraded.
    pub cluster_cidr: Option<IpNet>,
}

impl ProxyFamily {
    /// IPv4 with kubeadm's address ranges.
    pub fn ipv4(node_ip: Ipv4Addr) -> ProxyFamily {
        let net = |a, b, prefix| IpNet::new_assert([a, b, 0, 0].into(), prefix);
        ProxyFamily {
            node_ip: node_ip.into(),
            service_cidr: net(10, 96, 12),
            cluster_cidr: Some(net(10, 244, 16)),
        }
    }
}

impl HasIpFamily for ProxyFamily {
    fn family(&self) -> IpFamily {
        self.service_cidr.family()
    }
}

/// The configuration of a node's proxy.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// The node's name. Endpoints with this `nodeName` are local.
    pub node_name: String,
    /// The families of the cluster.
    pub families: DualStack<ProxyFamily>,
    /// Where the node is, which selects the addresses of the masters.
    pub location: Location,
    /// Service addresses that the node itself listens on, such as the cluster DNS address.
    pub local_vips: Vec<LocalVip>,
    /// TCP ports of the node's own components, such as the kubelet. Services cannot use them on
    /// addresses of the node.
    pub node_component_ports: Vec<u16>,
    /// Whether pods may connect to the cloud's metadata service.
    pub allows_metadata_access: bool,
    /// The address of `/healthz` and `/livez`, if any.
    pub healthz_address: Option<SocketAddr>,
    /// The address of `/metrics`, if any.
    pub metrics_address: Option<SocketAddr>,
    /// The backend.
    pub mode: ProxyMode,
    /// The minimum time between two updates of the kernel. Changes within it are batched.
    pub sync_interval_min: Duration,
    /// The routers that load balancer addresses are announced to. Families without a router use ARP
    /// or neighbour discovery.
    pub bgp: Option<BgpConfig>,
}

impl ProxyConfig {
    /// The defaults for a node, without HTTP servers.
    pub fn new(node_name: impl Into<String>, families: DualStack<ProxyFamily>) -> ProxyConfig {
        ProxyConfig {
            node_name: node_name.into(),
            families,
            location: Location::at(families.primary().node_ip),
            local_vips: Vec::new(),
            node_component_ports: Vec::new(),
            allows_metadata_access: false,
            healthz_address: None,
            metrics_address: None,
            mode: ProxyMode::Auto,
            sync_interval_min: Duration::from_millis(100),
            bgp: None,
        }
    }

    /// Whether load balancer addresses of this family are announced with BGP.
    pub(crate) fn uses_bgp(&self, family: IpFamily) -> bool {
        let mut peers = self.bgp.iter().flat_map(|bgp| &bgp.peers);
        peers.any(|peer| peer.address.ip().family() == family)
    }

    /// The [`ProxyConfig::local_vips`] of a family.
    pub(crate) fn local_vips_of(&self, family: IpFamily) -> impl Iterator<Item = &LocalVip> {
        self.local_vips
            .iter()
            .filter(move |v| v.ip.family() == family)
    }
}

//! The configuration types of the pod network: address ranges, CNI directories, mode and MTU. No
//! I/O.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily};

use kontiki_config::NetworkMode;
use kontiki_reconcile::sites::Location;

use crate::cni::Plugins;

/// The addresses of one IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIpAndCidrs {
    /// The node's address, for traffic between nodes.
    pub node_ip: IpAddr,
    /// The pod range of the cluster.
    pub cluster_cidr: IpNet,
    /// The Service range of the cluster.
    pub service_cidr: IpNet,
}

impl NodeIpAndCidrs {
    /// IPv4 with kubeadm's address ranges.
    pub fn ipv4_with_default_cidrs(node_ip: Ipv4Addr) -> NodeIpAndCidrs {
        NodeIpAndCidrs {
            node_ip: node_ip.into(),
            cluster_cidr: IpNet::new_assert([10, 244, 0, 0].into(), 16),
            service_cidr: IpNet::new_assert([10, 96, 0, 0].into(), 12),
        }
    }
}

impl HasIpFamily for NodeIpAndCidrs {
    fn family(&self) -> IpFamily {
        self.cluster_cidr.family()
    }
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// The node's name.
    pub node_name: String,
    /// The address families of the cluster. Tunnel packets between the nodes use the primary
    /// family.
    pub families: DualStack<NodeIpAndCidrs>,
    /// The public address that leads to the node, in the primary family.
    pub external_address: Option<IpAddr>,
    /// The node's site.
    pub site: Option<String>,
    /// Whether VXLAN may connect this node to other sites.
    pub allows_unencrypted_sites: bool,
    /// The directory of the CNI configuration.
    pub cni_conf_dir: PathBuf,
    /// The directory of the CNI plugins.
    pub cni_bin_dir: PathBuf,
    /// The plugins in it that connect pods.
    pub cni_plugins: Plugins,
    /// The directory in which the plugins keep allocated addresses.
    pub ipam_dir: PathBuf,
    /// The file with the private key for [`NetworkMode::WireGuard`]. It is created if it does not
    /// exist.
    pub wireguard_key_file: PathBuf,
    /// The bridge of the pods.
    pub bridge: String,

    /// How packets reach pods of other nodes.
    pub mode: NetworkMode,
    /// The MTU of the pods; `None` for the largest that the link between the nodes allows.
    pub mtu_bytes: Option<u32>,
}

impl NetworkConfig {
    pub(crate) fn location(&self) -> Location {
        Location {
            address: self.families.primary().node_ip,
            external_address: self.external_address,
            site: self.site.clone(),
        }
    }

    pub(crate) fn service_cidrs(&self) -> Vec<IpNet> {
        Vec::from_iter(self.families.into_iter().map(|family| family.service_cidr))
    }

    /// The defaults for a node: Debian's paths and plugins.
    pub fn new(node_name: impl Into<String>, families: DualStack<NodeIpAndCidrs>) -> NetworkConfig {
        NetworkConfig {
            node_name: node_name.into(),
            families,
            external_address: None,
            site: None,
            allows_unencrypted_sites: false,
            cni_conf_dir: "/etc/cni/net.d".into(),
            cni_bin_dir: "/usr/lib/cni".into(),
            cni_plugins: Plugins::Standard,
            ipam_dir: "/var/lib/cni/networks".into(),
            wireguard_key_file: "/etc/kontiki/wireguard.key".into(),
            bridge: "kontiki0".into(),
            mode: NetworkMode::default(),
            mtu_bytes: None,
        }
    }
}

//! Reads the host properties that serve as defaults for options: hostname, addresses and the CNI
//! plugin directory. Changes nothing.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily, Tasks};
use kontiki_host::HostNetwork;

/// Properties of a host.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostFacts {
    /// The hostname; `None` if it is not valid UTF-8.
    pub(crate) name: Option<String>,
    /// For each family the source address of the default route, else the first address that is not
    /// loopback or link-local.
    pub(crate) addresses: Vec<IpAddr>,
    /// All addresses that are not loopback or link-local, with their prefix lengths.
    pub(crate) networks: Vec<IpNet>,
    /// The directory of the CNI plugins.
    pub(crate) cni_bin_dir: PathBuf,
}

impl HostFacts {
    /// Reads the properties of this host. Addresses on links that Kontiki creates are ignored.
    pub(crate) async fn read(pod_bridge: Option<&str>) -> HostFacts {
        let kontiki_links = [
            pod_bridge.unwrap_or("kontiki0"),
            kontiki_network::VXLAN_LINK,
            kontiki_network::WIREGUARD_LINK,
            kontiki_proxy::SERVICE_INTERFACE,
            "lo",
        ];
        let (kontiki_addresses, others): (Vec<_>, Vec<_>) = link_addresses()
            .await
            .into_iter()
            .partition(|(link, _)| kontiki_links.contains(&link.as_str()));
        let mut networks: Vec<IpNet> = others.into_iter().map(|(_, net)| net).collect();
        networks.retain(|net| {
            let (ip, family) = (net.addr(), net.family());
            // The IPv6 address of a load balancer is assigned both to the link for Service
            // addresses and to the node's own link.
            let is_balancer =
                family == IpFamily::V6 && kontiki_addresses.iter().any(|(_, a)| a == net);
            !ip.is_loopback() && !family.link_local().contains(&ip) && !is_balancer
        });
        let address = |family: IpFamily| {
            let mut candidates = networks
                .iter()
                .map(IpNet::addr)
                .filter(|a| a.family() == family);
            let default_route_address = default_route_source(family)
                .filter(|source| candidates.clone().any(|a| a == *source));
            default_route_address.or_else(|| candidates.next())
        };
        let addresses = IpFamily::ALL.into_iter().filter_map(address).collect();
        let cni_bin_dirs = [
            super::packaged_cni_bin_dir(),
            super::STANDARD_CNI_BIN_DIR.into(),
        ];
        let cni_bin_dir = cni_bin_dirs.iter().find(|dir| dir.join("bridge").is_file());
        HostFacts {
            name: rustix::system::uname()
                .nodename()
                .to_str()
                .ok()
                .map(str::to_owned),
            addresses,
            networks,
            cni_bin_dir: cni_bin_dir.unwrap_or(&cni_bin_dirs[0]).clone(),
        }
    }

    /// Whether a link of the host has this address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|net| net.addr() == address)
    }

    /// The facts of a host in tests.
    #[cfg(test)]
    pub(crate) fn fake() -> HostFacts {
        HostFacts {
            name: Some("Raft-1".to_owned()),
            addresses: vec![[192, 0, 2, 1].into()],
            networks: Vec::new(),
            cni_bin_dir: "/usr/lib/cni".into(),
        }
    }
}

async fn link_addresses() -> Vec<(String, IpNet)> {
    let tasks = Tasks::default();
    // `host` must live until the tasks are stopped: dropping it stops its netlink task.
    let host = HostNetwork::open_in_current_namespace(&tasks);
    let addresses = match &host {
        Ok(host) => host.links.addresses().await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    tasks.stop().await;
    addresses
}

/// The kernel selects the source address when a UDP socket is connected; no packet is sent.
fn default_route_source(family: IpFamily) -> Option<IpAddr> {
    // Addresses for documentation (RFC 5737, RFC 3849), which are not assigned to any host.
    let remote = match family {
        IpFamily::V4 => IpAddr::from([203, 0, 113, 1]),
        IpFamily::V6 => IpAddr::from([0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1]),
    };
    let socket = UdpSocket::bind((family.unspecified(), 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

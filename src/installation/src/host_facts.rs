//! Reads the host properties that serve as defaults for settings: its name, its addresses,
//! and the paths of programs. Changes nothing on the host.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily, Tasks};
use kontiki_config::{HostFacts, Layers, NetworkSettings, RuntimeSettings, STANDARD_CNI_BIN_DIR};
use kontiki_host::{HostNetwork, command};

/// Chooses between the programs that a release has installed with this one, and the host's.
pub fn choose_programs(uses_host_programs: bool) {
    let installed = || {
        let program = kontiki_updater::launcher::installed_program().ok()?;
        let prefix = program.parent()?.parent()?;
        let dir = prefix.join(kontiki_machine::release::RUNTIME_DIR);
        dir.join("containerd").is_file().then_some(dir)
    };
    command::set_bundled_dir(installed().filter(|_| !uses_host_programs));
}

fn bundled_runtime_file(name: &str) -> Option<PathBuf> {
    let file = command::bundled_dir()?.join(name);
    file.exists().then_some(file)
}

/// Where a release, or else Debian, has installed the standard CNI plugins.
pub fn packaged_cni_bin_dir() -> PathBuf {
    bundled_runtime_file("cni").unwrap_or_else(|| "/usr/lib/cni".into())
}

/// Reads the properties of this host. Addresses on links that Kontiki creates are ignored.
pub async fn read(pod_bridge: &str) -> HostFacts {
    let kontiki_links = [
        pod_bridge,
        kontiki_network::VXLAN_LINK,
        kontiki_network::WIREGUARD_LINK,
        kontiki_network::FLANNEL_LINKS[0],
        kontiki_network::FLANNEL_LINKS[1],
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
        let is_balancer = family == IpFamily::V6 && kontiki_addresses.iter().any(|(_, a)| a == net);
        !ip.is_loopback() && !family.link_local().contains(&ip) && !is_balancer
    });
    // An address without a network of its own may be the virtual IP of the API.
    networks.sort_by_key(|net| net.prefix_len() == net.max_prefix_len());
    let address = |family: IpFamily| {
        let mut candidates = networks
            .iter()
            .map(IpNet::addr)
            .filter(|a| a.family() == family);
        let default_route_address =
            default_route_source(family).filter(|source| candidates.clone().any(|a| a == *source));
        default_route_address.or_else(|| candidates.next())
    };
    let addresses = IpFamily::ALL.into_iter().filter_map(address).collect();
    let cni_bin_dirs = [packaged_cni_bin_dir(), STANDARD_CNI_BIN_DIR.into()];
    let cni_bin_dir = cni_bin_dirs.iter().find(|dir| dir.join("bridge").is_file());
    HostFacts {
        name: rustix::system::uname()
            .nodename()
            .to_str()
            .ok()
            .map(str::to_owned),
        addresses,
        networks,
        cni_bin_dir: Some(cni_bin_dir.unwrap_or(&cni_bin_dirs[0]).clone()),
        containerd: bundled_runtime_file("containerd"),
        resolv_conf: Some(kontiki_dns::default_resolv_conf_path()),
    }
}

/// As [`read`], for the node with these settings. They also choose the programs that this process
/// runs from now on.
pub async fn read_for(layers: &Layers) -> HostFacts {
    choose_programs(layers.get(RuntimeSettings::host_programs));
    read(&layers.get(NetworkSettings::bridge)).await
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

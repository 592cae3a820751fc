//! Creates the pod bridge and the tunnel link (VXLAN or WireGuard), assigns their addresses, and
//! sets the sysctls that forwarding needs.

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily};
use kontiki_host::command::HostProgram;
use kontiki_host::links::vxlan_link_address;
use kontiki_host::sysctl::{self, SysctlError};
use kontiki_host::{HostNetwork, Sysctls, Vxlan, WireGuard, WireGuardPublicKey};

use crate::error::NetworkError;
use crate::flannel::FLANNEL_LINKS;
use crate::routing_state::{VXLAN_LINK, WIREGUARD_LINK};
use crate::underlay::Underlay;

/// Loose mode accepts packets on a link that the return route does not use. A pod answers a request
/// from a node's address through the tunnel link, while that address is on another link.
const REVERSE_PATH_LOOSE: &str = "2";
/// The protocol of routes from router advertisements (`RTPROT_RA`).
const PROTOCOL_ADVERTISED: u8 = 9;
const MODPROBE: HostProgram = HostProgram {
    name: "modprobe",
    package: "kmod",
};

/// The link that encapsulates packets to other nodes.
#[derive(Debug)]
pub(crate) enum TunnelLink {
    Vxlan(Vxlan),
    WireGuard(WireGuard),
}

/// Sets up the links for these pod ranges, and returns the public key of a WireGuard link.
/// `underlays` are the host's links that carry the traffic between nodes, one for each family.
pub(crate) async fn set_up(
    host: &HostNetwork,
    bridge: &str,
    tunnel: Option<&TunnelLink>,
    pod_cidr: DualStack<IpNet>,
    underlays: &[Underlay],
) -> Result<Option<WireGuardPublicKey>, NetworkError> {
    let (links, sysctls) = (&host.links, &*host.sysctls);
    links.ensure_bridge(bridge).await?;
    let tunnel_link = tunnel.map(|tunnel| match tunnel {
        TunnelLink::Vxlan(_) => VXLAN_LINK,
        TunnelLink::WireGuard(_) => WIREGUARD_LINK,
    });
    // The link of an earlier mode holds the UDP port.
    for link in [VXLAN_LINK, WIREGUARD_LINK] {
        if tunnel_link != Some(link) {
            links.remove_link(link).await?;
        }
    }
    let mut public_key = None;
    match tunnel {
        Some(TunnelLink::Vxlan(link)) => host.vxlans.ensure_vxlan(link).await?,
        Some(TunnelLink::WireGuard(link)) => {
            public_key = Some(host.wireguards.ensure_wireguard(link).await?);
        }
        None => {}
    }
    for underlay in underlays {
        let family = underlay.address.family();
        enable_bridge_filter(sysctls, family).await?;
        match family {
            IpFamily::V4 => enable_ipv4_forwarding(sysctls, bridge, tunnel_link)?,
            IpFamily::V6 => {
                let routes = links.routes(family).await?;
                let learned = routes.iter().filter(|r| r.protocol == PROTOCOL_ADVERTISED);
                let mut uplinks = vec![&*underlay.link];
                uplinks.extend(learned.map(|r| &*r.link).filter(|link| !link.is_empty()));
                enable_ipv6_forwarding(sysctls, bridge, tunnel_link, &uplinks)?;
            }
        }
    }
    // The source addresses of the node's own packets to remote pods. They make the replies return
    // through the tunnel. `vxlan_link_address` is the address of a pod range that no pod gets.
    let sources = pod_cidr.map(|range| IpNet::from(vxlan_link_address(range)));
    if let Some(link) = tunnel_link {
        for source in sources {
            links.ensure_address(link, source).await?;
        }
    }
    // A recreated Node can have another range.
    for (link, address) in links.addresses().await? {
        let family = address.family();
        let Some(range) = pod_cidr.get(family) else {
            continue;
        };
        let is_stale = match &*link {
            _ if IpFamily::V6.link_local().contains(&address) => false,
            VXLAN_LINK | WIREGUARD_LINK => sources.get(family) != Some(address),
            name if FLANNEL_LINKS.contains(&name) => sources.get(family) != Some(address),
            name => name == bridge && !range.contains(&address.addr()),
        };
        if is_stale {
            links.remove_address(&link, address).await?;
        }
    }
    Ok(public_key)
}

/// Sets up the link to the nodes that run flannel, for the family of this pod range.
pub(crate) async fn set_up_flannel(
    host: &HostNetwork,
    link: &Vxlan,
    pod_cidr: IpNet,
) -> Result<(), NetworkError> {
    host.vxlans.ensure_vxlan(link).await?;
    match pod_cidr.family() {
        IpFamily::V4 => configure_ipv4_tunnel(&*host.sysctls, &link.name)?,
        IpFamily::V6 => sysctl::enable_ipv6(&*host.sysctls, &link.name)?,
    }
    let source = IpNet::from(vxlan_link_address(pod_cidr));
    Ok(host.links.ensure_address(&link.name, source).await?)
}

/// Whether another program has turned off a sysctl without which pods have no network, or no
/// policies. Hardening guides put such settings into the files of `sysctl --system`.
pub(crate) fn has_lost_sysctl(sysctls: &dyn Sysctls, family: IpFamily) -> bool {
    let mut names = [forwarding_sysctl(family), bridge_filter_sysctl(family)].into_iter();
    names.any(|name| sysctls.get(name).is_ok_and(|value| value == "0"))
}

fn forwarding_sysctl(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "net/ipv4/ip_forward",
        IpFamily::V6 => "net/ipv6/conf/all/forwarding",
    }
}

fn bridge_filter_sysctl(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "net/bridge/bridge-nf-call-iptables",
        IpFamily::V6 => "net/bridge/bridge-nf-call-ip6tables",
    }
}

fn enable_ipv4_forwarding(
    sysctls: &dyn Sysctls,
    bridge: &str,
    tunnel: Option<&str>,
) -> Result<(), SysctlError> {
    let set = |link: &str, name, value| sysctls.set(&format!("net/ipv4/conf/{link}/{name}"), value);
    sysctls.set(forwarding_sysctl(IpFamily::V4), "1")?;
    // A packet from pod to pod through a Service leaves on the link that it arrived on. The kernel
    // would send an ICMP redirect, and following that would bypass the Service.
    set("all", "send_redirects", "0")?;
    set(bridge, "send_redirects", "0")?;
    tunnel.map_or(Ok(()), |link| configure_ipv4_tunnel(sysctls, link))
}

fn configure_ipv4_tunnel(sysctls: &dyn Sysctls, link: &str) -> Result<(), SysctlError> {
    sysctls.set(&format!("net/ipv4/conf/{link}/send_redirects"), "0")?;
    sysctls.set(
        &format!("net/ipv4/conf/{link}/rp_filter"),
        REVERSE_PATH_LOOSE,
    )
}

fn enable_ipv6_forwarding(
    sysctls: &dyn Sysctls,
    bridge: &str,
    tunnel: Option<&str>,
    uplinks: &[&str],
) -> Result<(), SysctlError> {
    // With `accept_ra` = 1, a forwarding host ignores router advertisements and loses the default
    // route that it learned from them.
    for link in uplinks {
        let accept_ra = format!("net/ipv6/conf/{link}/accept_ra");
        if sysctls.get(&accept_ra)? == "1" {
            sysctls.set(&accept_ra, "2")?;
        }
    }
    sysctls.set(forwarding_sysctl(IpFamily::V6), "1")?;
    sysctl::enable_ipv6(sysctls, bridge)?;
    if let Some(tunnel) = tunnel {
        sysctl::enable_ipv6(sysctls, tunnel)?;
    }
    Ok(())
}

/// Applies nftables rules to packets of bridges, which can require a kernel module. Without that,
/// packets between pods of one node bypass nftables, and a client would get answers from the
/// endpoint's address instead of the Service's.
async fn enable_bridge_filter(sysctls: &dyn Sysctls, family: IpFamily) -> Result<(), NetworkError> {
    let name = bridge_filter_sysctl(family);
    match sysctls.set(name, "1") {
        // The sysctl exists only once the module is loaded. `b""` is the standard input of
        // modprobe.
        Err(e) if e.is_missing() => {
            MODPROBE
                .run(&["br_netfilter"], b"")
                .await
                .map_err(NetworkError::BridgeFilter)?;
            Ok(sysctls.set(name, "1")?)
        }
        other => Ok(other?),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::FakeSysctls;

    use super::*;

    #[test]
    fn forwarding_does_not_change_whether_router_advertisements_are_accepted() {
        const NAME: &str = "net/ipv6/conf/eth0/accept_ra";
        for (before, after) in [("0", "0"), ("1", "2"), ("2", "2")] {
            let sysctls = FakeSysctls::default();
            sysctls.set(NAME, before).expect("works");
            enable_ipv6_forwarding(&sysctls, "kontiki0", Some(VXLAN_LINK), &["eth0"])
                .expect("works");
            assert_eq!(sysctls.get(NAME).expect("works"), after);
        }
    }

    #[tokio::test]
    async fn only_links_with_routes_from_routers_keep_accepting_advertisements() {
        let (host, _fakes) = HostNetwork::fake();
        let name = |link: &str| format!("net/ipv6/conf/{link}/accept_ra");
        for link in ["eth0", "eth1", "docker0"] {
            host.links.ensure_bridge(link).await.expect("works");
            host.sysctls.set(&name(link), "1").expect("works");
        }
        for (link, destination, protocol) in [
            ("eth1", "::/0", PROTOCOL_ADVERTISED),
            ("docker0", "fd02::/64", 2),
        ] {
            let route = kontiki_host::KernelRoute {
                destination: destination.parse().expect("valid"),
                link: link.into(),
                protocol,
                ..Default::default()
            };
            host.links.ensure_route(&route).await.expect("works");
        }
        let underlay = Underlay {
            link: "eth0".into(),
            address: "fd01::1/64".parse().expect("valid"),
            mtu_bytes: 1500,
        };
        let pod_cidr: IpNet = "fd00:10:244::/64".parse().expect("valid");
        let underlays = [underlay];
        let done = set_up(&host, "kontiki0", None, pod_cidr.into(), &underlays);
        done.await.expect("works");
        let after = ["eth0", "eth1", "docker0"].map(|link| host.sysctls.get(&name(link)));
        assert_eq!(after.map(|value| value.expect("works")), ["2", "2", "1"]);
    }
}

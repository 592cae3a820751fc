//! Prepares the bridge, and connects a pod to it.

use std::io;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use crate::addresses::gateway;
use crate::error::{Context, Error};
use crate::links::{Link, Links, Mac, VethEnd, set_sysctl};
use crate::loopback;
use crate::namespace::Namespace;

/// Shows that the MAC address of the bridge is fixed, which netlink does not report.
const ALIAS: &str = "pods of Kontiki";
/// After this time without a carrier, ADD fails.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(10);
const CARRIER_POLL_INTERVAL: Duration = Duration::from_micros(500);

/// Creates the bridge if it is missing, and gives it the gateway addresses. The caller holds the
/// lock of the network.
pub(crate) fn prepare(host: &Links, name: &str, ranges: &[IpNet]) -> io::Result<Link> {
    let mut bridge = match host.find(name)? {
        Some(link) => link,
        None => host.ensure_bridge(name).and_then(|()| host.get(name))?,
    };
    if !bridge.is_bridge {
        return Err(io::Error::other("the link is not a bridge"));
    }
    // Otherwise it has the lowest address of its ports, which pods would keep using after that port
    // has gone. Setting it for each pod would empty the node's table of neighbours.
    if !bridge.has_alias {
        if bridge.mac == Mac::default() {
            bridge.mac = Mac::random()?;
        }
        // The node forwards nothing to pods while its link-local address is tentative.
        set_sysctl("ipv6", name, "accept_dad", "0");
        host.set_mac(name, bridge.mac, Some(ALIAS))?;
    }
    // A pod must not become the node's router.
    set_sysctl("ipv6", name, "accept_ra", "0");
    if !bridge.is_up {
        host.set_up(name, true)?;
    }
    for address in ranges.iter().copied().map(gateway) {
        if address.addr().is_ipv6() {
            set_sysctl("ipv6", name, "disable_ipv6", "0");
        }
        if host.ensure_address(bridge.index, address)? {
            remove_earlier_gateways(host, bridge.index, address)?;
        }
    }
    Ok(bridge)
}

/// The node gets another range if its Node is deleted, and registered again.
fn remove_earlier_gateways(host: &Links, index: u32, gateway: IpNet) -> io::Result<()> {
    for address in host.addresses(Some(index))? {
        let is_earlier = match (address, gateway) {
            (IpNet::V4(_), IpNet::V4(_)) => true,
            (IpNet::V6(old), IpNet::V6(_)) => !old.addr().is_unicast_link_local(),
            _ => false,
        };
        if is_earlier && address != gateway {
            host.remove_address(index, address)?;
        }
    }
    // An address of IPv4 is removed with the first one of its subnet.
    host.ensure_address(index, gateway)?;
    Ok(())
}

/// Sets up both ends of a new veth pair, and gives the pod its addresses and routes.
pub(crate) fn configure_pod(
    host: &Links,
    port: &str,
    pod: &Namespace,
    interface: &VethEnd<'_>,
    addresses: &[IpNet],
) -> Result<(), Error> {
    let name = interface.name;
    // A port needs no address of its own, nor a route from a pod.
    set_sysctl("ipv6", port, "disable_ipv6", "1");
    pod.run(|| {
        set_sysctl("ipv4", name, "arp_notify", "1");
        set_sysctl("ipv6", name, "accept_dad", "0");
        if addresses.iter().any(|address| address.addr().is_ipv6()) {
            set_sysctl("ipv6", loopback::LINK, "disable_ipv6", "0");
            set_sysctl("ipv6", name, "disable_ipv6", "0");
            set_sysctl("ipv6", name, "keep_addr_on_down", "1");
            set_sysctl("ipv6", name, "ndisc_notify", "1");
        }
    })?;
    host.enable_port(port)
        .context(format_args!("set {port} up"))?;
    for link in [loopback::LINK, name] {
        pod.links
            .set_up(link, true)
            .context(format_args!("set {link} up"))?;
    }
    wait_for_carrier(host, port)?;
    let index = wait_for_carrier(&pod.links, name)?.index;
    for address in addresses {
        let added = pod.links.ensure_address(index, *address);
        added.context(format_args!("assign {address}"))?;
        let routed = pod.links.add_default_route(index, gateway(*address).addr());
        routed.context(format_args!("add the default route for {address}"))?;
    }
    // This makes the kernel announce the addresses, which neighbours may know from an earlier pod.
    let announced = pod.links.set_mac(name, interface.mac, None);
    announced.context("announce the addresses")
}

/// The kernel processes a carrier in the background. Until then the link drops packets.
#[allow(clippy::disallowed_methods, reason = "it polls with a deadline")]
fn wait_for_carrier(links: &Links, name: &str) -> Result<Link, Error> {
    let started = Instant::now();
    loop {
        let link = links.get(name).context(format_args!("read {name}"))?;
        if link.is_running {
            return Ok(link);
        }
        if started.elapsed() > CARRIER_TIMEOUT {
            return Err(Error::Check(format!("the carrier of {name}")));
        }
        std::thread::sleep(CARRIER_POLL_INTERVAL.max(started.elapsed() / 4));
    }
}

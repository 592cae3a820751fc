//! The nftables rules of host ports.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::request::{Network, Protocol};

pub(super) const TABLE: &str = "kontiki-host-ports";
/// The bit that the standard plugin `portmap` uses, and other programs therefore avoid.
const MASQUERADE_MARK: &str = "0x2000";
/// Services, and the tables of iptables, come first.
const DNAT_PRIORITY: i32 = -99;

/// A host port in one address family.
pub(super) struct Forward {
    pub(super) protocol: Protocol,
    /// `None` for all addresses of the node.
    pub(super) host_ip: Option<IpAddr>,
    pub(super) host_port: u16,
    pub(super) pod: SocketAddr,
    pub(super) pod_range: IpNet,
}

impl Forward {
    pub(super) fn family(&self) -> &'static str {
        family(self.pod.ip())
    }

    fn rules(&self) -> [String; 2] {
        let ip = self.family();
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let address = self
            .host_ip
            .map_or_default(|address| format!("{ip} daddr {address} "));
        let matches = format!("{address}{protocol} dport {}", self.host_port);
        // The pod would answer these clients past the node, or could not answer them at all.
        let clients = match self.pod_range {
            IpNet::V4(range) => format!("{{ {range}, 127.0.0.0/8 }}"),
            IpNet::V6(range) => range.to_string(),
        };
        [
            format!("{matches} {ip} saddr {clients} meta mark set meta mark or {MASQUERADE_MARK}"),
            format!("{matches} dnat to {}", self.pod),
        ]
    }
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// The transaction that replaces all rules. Of two forwards for the same packet, the first counts.
///
/// The table of IPv4 stays without forwards, as `route_localnet` does. Tables are flushed and not
/// replaced, so the agent does not take a change for the reload of a firewall.
pub(super) fn script(network: &Network, forwards: &[Forward]) -> String {
    let mut script = String::new();
    for ip in ["ip", "ip6"] {
        let table = format!("{ip} {TABLE}");
        let forwards = Vec::from_iter(forwards.iter().filter(|forward| forward.family() == ip));
        script += &format!("add table {table}\n");
        if ip == "ip6" && forwards.is_empty() {
            script += &format!("delete table {table}\n");
            continue;
        }
        script += &format!("flush table {table}\n");
        let mut chain = |name: &str, hook: &str, rules: &[String]| {
            script += &format!("add chain {table} {name} {hook}\n");
            script.extend(
                rules
                    .iter()
                    .map(|rule| format!("add rule {table} {name} {rule}\n")),
            );
        };
        let services = network
            .service_ranges
            .iter()
            .filter(|range| family(range.addr()) == ip);
        let services = services.map(|range| format!("{ip} daddr {} return", range.trunc()));
        let ports = services.chain(forwards.iter().flat_map(|forward| forward.rules()));
        chain("ports", "", &Vec::from_iter(ports));
        // Other hosts must not reach a port of 127.0.0.1. IPv6 cannot route from ::1 at all, and a
        // refusal lets a client of `localhost` try IPv4.
        let (from_others, from_node) = match ip {
            "ip" => ("ip daddr != 127.0.0.0/8 ", ""),
            _ => ("", "ip6 daddr != ::1 "),
        };
        for (name, matches) in [("prerouting", from_others), ("output", from_node)] {
            let hook = format!("{{ type nat hook {name} priority {DNAT_PRIORITY}; }}");
            chain(
                name,
                &hook,
                &[format!("{matches}fib daddr type local jump ports")],
            );
        }
        chain(
            "postrouting",
            "{ type nat hook postrouting priority 100; }",
            &[format!("meta mark and {MASQUERADE_MARK} != 0 masquerade")],
        );
        if ip == "ip" {
            // `route_localnet` would open the node's loopback addresses to pods (CVE-2020-8558).
            let bridge = &network.bridge;
            let to_loopback = format!("iifname \"{bridge}\" ip daddr 127.0.0.0/8");
            chain(
                "input",
                "{ type filter hook input priority -10; }",
                &["ct status dnat accept", "drop"]
                    .map(|verdict| format!("{to_loopback} {verdict}")),
            );
        }
    }
    script
}

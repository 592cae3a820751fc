//! Generates the commands for the masquerading nftables table of one address family: pod packets
//! that leave the cluster get the node's address, and those of the built-in gateway an address of
//! their own. Tunnel packets are excluded from connection tracking, because the connections inside
//! them are tracked, and pods cannot send any. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::HasIpFamily;
use kontiki_host::gateway_source::{GATEWAY_PROXY_ID, gateway_source_address};
use kontiki_host::nft::{self, delete_table_commands};

use crate::config::NodeIpAndCidrs;
use crate::flannel::FLANNEL_PORT;
use crate::routing_state::{TUNNEL_PORT, VXLAN_LINK, WIREGUARD_LINK};

/// The name of the table.
pub(crate) const TABLE: &str = "kontiki-network";
/// If this chain exists, so does the table.
pub(crate) const CHAIN: &str = "postrouting";

/// The commands that replace the table. Packets to `direct_nodes`, the nodes that are reached
/// without a tunnel, are not masqueraded. With `tunnel_peers`, other senders cannot use the tunnel.
/// The same holds for `flannel_peers` and the tunnel to them, which exists only if there are any.
pub(crate) fn commands(
    network_family: &NodeIpAndCidrs,
    bridge: &str,
    pod_cidr: IpNet,
    direct_nodes: &BTreeSet<IpAddr>,
    tunnel_peers: Option<&BTreeSet<IpAddr>>,
    flannel_peers: &BTreeSet<IpAddr>,
) -> String {
    let flannel_peers = Some(flannel_peers).filter(|peers| !peers.is_empty());
    let family = network_family.family();
    let table = nft::qualified_table_name(family, TABLE);
    let (ip, address) = (nft::family_name(family), nft::address_type(family));
    let mut text = delete_table_commands(&table);
    text += &format!("add table {table}\n");
    let sets = [
        ("direct-nodes", Some(direct_nodes)),
        ("tunnel-peers", tunnel_peers),
    ];
    let of_flannel = flannel_peers.map(|peers| ("flannel-peers", Some(peers)));
    for (set, addresses) in sets.into_iter().chain(of_flannel) {
        text += &format!("add set {table} {set} {{ type {address}; }}\n");
        let addresses: Vec<String> = addresses
            .into_iter()
            .flatten()
            .map(ToString::to_string)
            .collect();
        if !addresses.is_empty() {
            text += &format!("add element {table} {set} {{ {} }}\n", addresses.join(", "));
        }
    }
    let hook = "type nat hook postrouting priority 100; policy accept;";
    text += &format!("add chain {table} {CHAIN} {{ {hook} }}\n");
    // Packets on a tunnel link stay in the cluster.
    let rule = format!(
        "{ip} saddr {pod_cidr} {ip} daddr != {{ {}, {}, {} }} {ip} daddr != @direct-nodes \
         oifname != {{ \"{bridge}\", \"{VXLAN_LINK}\", \"{WIREGUARD_LINK}\" }} masquerade fully-random",
        network_family.cluster_cidr,
        network_family.service_cidr,
        family.multicast()
    );
    text += &format!("add rule {table} {CHAIN} {rule}\n");
    // The node's usual source address is also that of masqueraded clients of node ports, so a
    // NetworkPolicy on another node could not admit the gateway without them.
    let (pods, node_ip) = (network_family.cluster_cidr, network_family.node_ip);
    text += &format!(
        "add rule {table} {CHAIN} meta skuid {GATEWAY_PROXY_ID} {ip} daddr {pods} \
         {ip} daddr != {pod_cidr} fib saddr type local snat to {}\n",
        gateway_source_address(pod_cidr)
    );
    // The socket of a tunnel listens on all addresses and accepts any sender. A pod could send it
    // encapsulated packets with any source address, and so bypass network policies.
    for hook in ["prerouting", "output"] {
        text += &format!(
            "add chain {table} tunnel-{hook} {{ type filter hook {hook} priority raw; policy accept; }}\n"
        );
    }
    let flannel = flannel_peers.map(|_| ("flannel", FLANNEL_PORT, true));
    let own = ("tunnel", TUNNEL_PORT, tunnel_peers.is_some());
    for (name, port, has_peers) in [own].into_iter().chain(flannel) {
        text += &format!("add chain {table} {name}-port\n");
        let mut rules = vec![
            format!("iifname \"{bridge}\" {ip} daddr != {pods} drop"),
            format!("{ip} daddr {pods} {ip} daddr != {node_ip} fib daddr type != unicast drop"),
        ];
        if has_peers {
            // VXLAN also accepts broadcasts and multicasts. Unicast packets are for another host.
            rules.push(format!(
                "{ip} saddr != @{name}-peers fib daddr type != unicast drop"
            ));
        }
        for rule in rules {
            text += &format!("add rule {table} {name}-port {rule}\n");
        }
        text += &format!(
            "add rule {table} tunnel-prerouting udp dport {port} notrack jump {name}-port\n\
             add rule {table} tunnel-output udp dport {port} notrack\n"
        );
    }
    text
}

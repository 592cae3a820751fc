//! Sets up the network of a lab (a local test cluster): a bridge in the supervisor's network
//! namespace, a veth pair to each node, and nftables rules for partitions. The supervisor is the
//! process that runs the nodes. A *host number* is the host part of an IP address in the lab's
//! networks.

use std::collections::BTreeSet;

use kontiki_base::{DualStack, IpFamily};

use crate::Error;
use crate::programs::{IP, NFT};
use crate::protocol::TrafficDirection;
use crate::topology::{
    FAKE_NODE_HOST_NUMBERS, NodeConfig, SUPERVISOR_HOST_NUMBER, address_with_prefix, mac_address,
};

const BRIDGE: &str = "lab";
const TABLE: &str = "bridge kontiki_lab";

/// The Ethernet frames that the bridge drops, as pairs of source and destination link (bridge
/// port).
pub(crate) type DroppedFrames = BTreeSet<(String, String)>;

/// The frames that are dropped to cut a node off from others. Clients outside of the lab still
/// reach it, because frames of the supervisor are never dropped.
pub(crate) fn dropped_frames(
    node: &NodeConfig,
    others: &[&NodeConfig],
    direction: TrafficDirection,
) -> DroppedFrames {
    let node_port = node.bridge_port();
    let mut dropped = DroppedFrames::new();
    for other in others.iter().map(|m| m.bridge_port()) {
        if other == node_port {
            continue;
        }
        if direction != TrafficDirection::Out {
            dropped.insert((other.clone(), node_port.clone()));
        }
        if direction != TrafficDirection::In {
            dropped.insert((node_port.clone(), other));
        }
    }
    dropped
}

/// The nftables commands that drop exactly these frames.
fn rules(dropped: &DroppedFrames) -> String {
    let mut text = format!("flush set {TABLE} lost\n");
    if !dropped.is_empty() {
        let pairs: Vec<String> = dropped
            .iter()
            .map(|(from, to)| format!("\"{from}\" . \"{to}\""))
            .collect();
        text += &format!("add element {TABLE} lost {{ {} }}\n", pairs.join(", "));
    }
    text
}

/// Creates the bridge and the nftables rules.
pub(crate) async fn create(
    families: DualStack<IpFamily>,
    has_fake_nodes: bool,
) -> Result<(), Error> {
    let mac = mac_address(SUPERVISOR_HOST_NUMBER);
    let mut links = format!("link set lo up\nlink add {BRIDGE} address {mac} type bridge\n");
    if families.has_family(IpFamily::V6) {
        crate::node_init::set_ipv6(true)?;
    }
    for family in families {
        links += &format!(
            "addr add {} dev {BRIDGE}\n",
            address_with_prefix(family, SUPERVISOR_HOST_NUMBER)
        );
    }
    for host in FAKE_NODE_HOST_NUMBERS.filter(|_| has_fake_nodes) {
        let address = address_with_prefix(families.primary(), host);
        links += &format!("addr add {address} dev {BRIDGE}\n");
    }
    links += &format!("link set {BRIDGE} up\n");
    IP.run(&["-batch", "-"], links.as_bytes()).await?;
    let table = format!(
        "table {TABLE} {{\n\
         set lost {{ type ifname . ifname; }}\n\
         chain forward {{ type filter hook forward priority 0; policy accept; iifname . oifname @lost drop; }}\n\
         }}\n"
    );
    NFT.run(&["-f", "-"], table.as_bytes()).await?;
    Ok(())
}

/// Connects the network namespace of a node to the bridge; `pid` is a process in the namespace.
pub(crate) async fn connect(node: &NodeConfig, pid: u32) -> Result<(), Error> {
    let port = node.bridge_port();
    let links = format!(
        "link add {port} type veth peer name eth0 address {} netns {pid}\n\
         link set {port} master {BRIDGE} up\n",
        mac_address(node.address_host_part())
    );
    IP.run(&["-batch", "-"], links.as_bytes()).await?;
    Ok(())
}

/// Takes nodes off the bridge, without a sign to them or to the others.
pub(crate) async fn unplug(nodes: impl Iterator<Item = &NodeConfig>) {
    let links: String = nodes
        .map(|node| format!("link set {} nomaster\n", node.bridge_port()))
        .collect();
    let _already_off = IP.run(&["-force", "-batch", "-"], links.as_bytes()).await;
}

/// Removes the veth pair of a node, if it exists.
pub(crate) async fn disconnect(node: &NodeConfig) {
    let _not_there = IP.run(&["link", "del", &node.bridge_port()], b"").await;
}

/// Replaces the set of dropped frames.
pub(crate) async fn apply_dropped_frames(dropped: &DroppedFrames) -> Result<(), Error> {
    NFT.run(&["-f", "-"], rules(dropped).as_bytes()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::node_configs;

    fn pairs(direction: TrafficDirection) -> Vec<(String, String)> {
        // Three masters, with the host numbers 11 to 13, and no workers.
        let all = node_configs(3, 0, DualStack::default()).expect("valid");
        let others: Vec<&NodeConfig> = all.iter().collect();
        dropped_frames(&all[0], &others, direction)
            .into_iter()
            .collect()
    }

    fn pair(from: &str, to: &str) -> (String, String) {
        (from.to_owned(), to.to_owned())
    }

    #[test]
    fn directions_are_from_the_view_of_the_node() {
        let inward = [pair("port12", "port11"), pair("port13", "port11")];
        let outward = [pair("port11", "port12"), pair("port11", "port13")];
        assert_eq!(pairs(TrafficDirection::In), inward);
        assert_eq!(pairs(TrafficDirection::Out), outward);
        assert_eq!(pairs(TrafficDirection::Both).len(), 4);
    }

    #[test]
    fn rules_contain_exactly_the_dropped_frames() {
        assert_eq!(
            rules(&DroppedFrames::new()),
            "flush set bridge kontiki_lab lost\n"
        );
        let text = rules(&DroppedFrames::from([pair("port11", "port12")]));
        assert!(
            text.ends_with("add element bridge kontiki_lab lost { \"port11\" . \"port12\" }\n"),
            "{text}"
        );
    }
}

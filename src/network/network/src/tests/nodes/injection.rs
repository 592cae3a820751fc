//! Tests that pods and foreign hosts cannot send encapsulated packets to the tunnel of a node,
//! which would let them choose any source address. Nodes and pods are network namespaces.

use std::net::{Ipv4Addr, UdpSocket};

use crate::TUNNEL_PORT;
use kontiki_config::NetworkMode;

use super::{TestCluster, send_packet_of_size};

#[test]
#[ignore = "needs root"]
fn only_nodes_reach_the_port_of_the_tunnel() {
    let cluster = TestCluster::new(NetworkMode::VxlanCrossSubnet, 3);
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    for node in &cluster.nodes {
        node.ns.nft(&format!(
            "add table ip seen; add chain ip seen input {{ type filter hook input priority 0; }}; \
             add rule ip seen input udp dport {TUNNEL_PORT} counter"
        ));
    }
    let other_pod = TestCluster::pod_ip_on_node(1);
    // The first packet waits for the resolution of the neighbours, which could reorder it.
    send_packet_of_size(&first.pod, &second.pod, other_pod, 100);
    let socket = first
        .pod
        .run_inside(|| UdpSocket::bind("0.0.0.0:0").expect("a free port"));
    let bridges = [1, 2].map(|node| Ipv4Addr::new(10, 244, node, 1));
    for to in [first.address, second.address].into_iter().chain(bridges) {
        socket.send_to(b"x", (to, TUNNEL_PORT)).expect("sent");
    }
    let foreign = cluster
        .router
        .run_inside(|| UdpSocket::bind("0.0.0.0:0").expect("a free port"));
    foreign
        .send_to(b"x", (second.address, TUNNEL_PORT))
        .expect("sent");
    send_packet_of_size(&first.pod, &second.pod, other_pod, 100);
    for node in &cluster.nodes {
        assert_eq!(node.ns.packet_count("ip seen input"), 0);
    }
}

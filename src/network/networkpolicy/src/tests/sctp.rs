//! Tests policies for SCTP ports. The packets come from raw sockets, so the kernel needs no SCTP
//! sockets. The pods `a`, `b` and `c` are network namespaces at 10.244.0.5 to 10.244.0.7.

use std::net::UdpSocket;

use kontiki_host::testing::NetworkNamespace;
use kontiki_json::json;
use rustix::net::{AddressFamily, SocketType, ipproto};

use crate::tests::node::{Enforcement, SHORT_TIMEOUT, TestNode, WAIT, udp_reaches};

/// A raw socket for SCTP over IPv4. It is wrapped in `UdpSocket` only for that type's send and
/// receive methods.
fn raw_socket(namespace: &NetworkNamespace) -> UdpSocket {
    let open = || rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::SCTP));
    UdpSocket::from(namespace.run_inside(open).expect("a raw socket"))
}

/// The first packet of an association (RFC 9260), with the checksum that conntrack verifies.
fn init_packet(port: u16) -> Vec<u8> {
    const CRC32C_POLYNOMIAL: u32 = 0x82f6_3b78;
    const INIT_CHUNK: [u8; 20] = [1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1];
    let ports = [40_000_u16.to_be_bytes(), port.to_be_bytes()].concat();
    // The verification tag and the checksum are zero at first.
    let mut packet = [&ports[..], &[0; 8], &INIT_CHUNK].concat();
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * CRC32C_POLYNOMIAL);
    let add = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), shift);
    let checksum = !packet.iter().fold(u32::MAX, add);
    packet[8..12].copy_from_slice(&checksum.to_le_bytes());
    packet
}

#[test]
#[ignore = "needs root"]
fn sctp_is_limited_to_peers_and_ports() {
    let test_node = TestNode::new();
    let _enforcement = Enforcement::start(&test_node);
    let [a, b, c] = [&test_node.pods[0], &test_node.pods[1], &test_node.pods[2]];
    let arrives = |from: &NetworkNamespace, port: u16| {
        let server = raw_socket(c);
        server
            .set_read_timeout(Some(SHORT_TIMEOUT))
            .expect("a setting");
        let sent = raw_socket(from).send_to(&init_packet(port), ("10.244.0.7", 0));
        sent.expect("it is sent");
        server.recv(&mut [0; 64]).is_ok()
    };
    WAIT.until_blocking("there is no policy", || arrives(b, 80) && arrives(a, 8080));
    let rule = json!({"from": [{"podSelector": {"matchLabels": {"app": "a"}}}], "ports": [{"protocol": "SCTP", "port": 80}]});
    test_node.put_policy_for_app("c", "c", &json!({"ingress": [rule]}));
    WAIT.until_blocking("another peer is dropped", || !arrives(b, 80));
    assert!(arrives(a, 80));
    assert!(!arrives(a, 8080), "another port");
    assert!(!udp_reaches(a, "10.244.0.7:80"), "another protocol");
}

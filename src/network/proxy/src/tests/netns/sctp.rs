//! Tests that the service proxy forwards SCTP. The kernel may not support SCTP sockets, so the test
//! builds the first packet of an association.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

use kontiki_json::json;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketType, ipproto};

use crate::tests::netns::cluster::{
    TestProxy, endpoint, node_with_pods, put_service_with_ip, put_slice,
};
use crate::tests::netns::node::{TIMEOUT, pod_ip};

const IP_HEADER_BYTES: usize = 20;

/// CRC-32C, the checksum of SCTP.
fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = !0u32;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
        }
    }
    !crc
}

/// A packet with an INIT chunk, the first one of an association.
fn init_packet(from: u16, to: u16) -> Vec<u8> {
    let mut packet = Vec::new();
    packet.extend(from.to_be_bytes());
    packet.extend(to.to_be_bytes());
    packet.extend([0; 8]);
    packet.extend([1, 0, 0, 20]);
    // Initiate tag, receiver window, outbound and inbound streams, initial sequence number.
    packet.extend([0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
    let checksum = crc32c(&packet);
    packet[8..12].copy_from_slice(&checksum.to_le_bytes());
    packet
}

fn raw_sctp_socket() -> OwnedFd {
    net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::SCTP)).expect("a raw socket")
}

#[test]
#[ignore = "needs root"]
fn sctp_packets_are_forwarded() {
    let (test_node, api) = node_with_pods();
    let ports = json!({"ports": [{"name": "s", "protocol": "SCTP", "port": 80}]});
    put_service_with_ip(&api, "s", "10.96.0.20", &ports);
    // The EndpointSlice has the target port 8080. The proxy runs on the node `n1`.
    put_slice(&api, "s", &[endpoint(pod_ip(0), "n1")]);
    let _proxy = TestProxy::start(&test_node, &api);
    let server = test_node.pods[0].run_inside(raw_sctp_socket);
    sockopt::set_socket_timeout(&server, Timeout::Recv, Some(TIMEOUT)).expect("a setting");
    test_node.pods[1].run_inside(|| {
        let to = SocketAddr::from((Ipv4Addr::new(10, 96, 0, 20), 0));
        net::sendto(
            raw_sctp_socket(),
            &init_packet(4000, 80),
            SendFlags::empty(),
            &to,
        )
        .expect("it is sent");
    });
    let mut packet = [0; 256];
    let (read, _) = net::recv(&server, &mut packet, RecvFlags::empty()).expect("it arrives");
    let port = &packet[IP_HEADER_BYTES + 2..IP_HEADER_BYTES + 4];
    assert_eq!(port, 8080u16.to_be_bytes(), "{:?}", &packet[..read]);
}

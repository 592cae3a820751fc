//! Makes an idle TCP client send a packet, without knowing its sequence numbers.
//!
//! An established socket answers any SYN with a "challenge ACK" (RFC 5961, section 4). The SYN also
//! has the flag ACK, so that connection tracking does not take it for a new connection.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use crate::checksum::checksum;

const TCP: u8 = 6;
const TCP_HEADER_BYTES: u8 = 20;
const SYN_ACK: u8 = 0x12;
const HOP_LIMIT: u8 = 64;

/// Sends the packet in the name of `server`.
pub(super) fn send(server: SocketAddr, client: SocketAddr) -> io::Result<()> {
    let (family, mut packet) = match client {
        // The kernel fills in the length and the checksum.
        SocketAddr::V4(_) => (
            AddressFamily::INET,
            vec![0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0],
        ),
        SocketAddr::V6(_) => (
            AddressFamily::INET6,
            vec![0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, TCP, HOP_LIMIT],
        ),
    };
    packet.extend(addresses_and_segment(server, client));
    let socket = rustix::net::socket_with(
        family,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(ipproto::RAW),
    )?;
    rustix::net::sendto(
        socket,
        &packet,
        SendFlags::DONTWAIT,
        &SocketAddr::new(client.ip(), 0),
    )?;
    Ok(())
}

/// The end of the IP header, and the TCP header.
fn addresses_and_segment(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (source, destination) = (octets(from), octets(to));
    let mut segment = [0; TCP_HEADER_BYTES as usize];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    // The header's length in words, and the flags.
    segment[12..14].copy_from_slice(&[(TCP_HEADER_BYTES / 4) << 4, SYN_ACK]);
    let sum = checksum(&source, &destination, TCP, &segment);
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    [&source[..], &destination, &segment].concat()
}

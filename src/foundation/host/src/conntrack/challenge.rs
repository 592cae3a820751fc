//! Makes an idle TCP client send a packet, without knowing its sequence numbers.
//!
//! An established socket answers any SYN with a "challenge ACK" (RFC 5961, section 4). The SYN also
//! has the flag ACK, so that connection tracking does not take it for a new connection.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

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
    let mut bytes = [octets(from), octets(to)].concat();
    bytes.extend(
        [from.port(), to.port()]
            .into_iter()
            .flat_map(u16::to_be_bytes),
    );
    // Sequence and acknowledgment numbers, header length, flags and window.
    bytes.extend([
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        (TCP_HEADER_BYTES / 4) << 4,
        SYN_ACK,
        0,
        0,
    ]);
    let words = bytes
        .chunks(2)
        .map(|word| u32::from(word[0]) << 8 | u32::from(word[1]));
    let sum = words.sum::<u32>() + u32::from(TCP) + u32::from(TCP_HEADER_BYTES);
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    // The checksum, and the urgent pointer.
    bytes.extend((!fold(fold(sum)) << 16).to_be_bytes());
    bytes
}

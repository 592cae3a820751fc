//! Encodes and parses IPv6 Neighbour Discovery packets (RFC 4861), including duplicate address
//! detection (RFC 4862). No I/O.

use std::net::Ipv6Addr;

use super::NeighbourPacket;
use crate::Mac;

/// `ETH_P_IPV6` of linux/if_ether.h.
const PROTOCOL: u16 = 0x86dd;
const HEADER_BYTES: usize = 40;
const ICMPV6: u8 = 58;
/// The hop limit that proves that no router has forwarded a packet. Neighbours accept no other
/// value.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The flag of an advertisement that replaces cached entries.
const OVERRIDE: u8 = 0x20;
/// The option with the target's MAC address: its type, and its length in units of 8 bytes.
const TARGET_MAC: [u8; 2] = [2, 1];
/// All nodes on the link.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

fn checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> u16 {
    crate::checksum::checksum(&source.octets(), &destination.octets(), ICMPV6, message)
}

/// A message about `target`. The checksum field of an ICMPv6 message is in bytes 2 and 3.
fn packet(
    (kind, flags): (u8, u8),
    source: Ipv6Addr,
    destination: Ipv6Addr,
    target: Ipv6Addr,
    option: &[u8],
) -> NeighbourPacket {
    let mut message = vec![kind, 0, 0, 0, flags, 0, 0, 0];
    message.extend(target.octets());
    message.extend(option);
    let sum = checksum(source, destination, &message).to_be_bytes();
    message[2..4].copy_from_slice(&sum);
    let length = u16::try_from(message.len()).expect("messages are short");
    // The IPv6 header: version 6, without traffic class and flow label.
    let mut content = vec![0x60, 0, 0, 0];
    content.extend(length.to_be_bytes());
    content.extend([ICMPV6, HOP_LIMIT]);
    content.extend(source.octets());
    content.extend(destination.octets());
    content.extend(message);
    let [.., a, b, c, d] = destination.octets();
    NeighbourPacket {
        protocol: PROTOCOL,
        // The MAC address of a multicast group (RFC 2464, 7).
        destination: Mac([0x33, 0x33, a, b, c, d]),
        content,
    }
}

/// An unsolicited advertisement to all neighbours.
pub(super) fn announcement(mac: Mac, address: Ipv6Addr) -> NeighbourPacket {
    let option = [&TARGET_MAC[..], &mac.0].concat();
    let kind = (ADVERTISEMENT, OVERRIDE);
    packet(kind, address, ALL_NODES, address, &option)
}

/// A solicitation without a source address. The owner of the address replies to all neighbours.
pub(super) fn probe(address: Ipv6Addr) -> NeighbourPacket {
    let [.., a, b, c] = address.octets();
    // The solicited-node multicast group of the address (RFC 4291, 2.7.1).
    let group = Ipv6Addr::new(
        0xff02,
        0,
        0,
        0,
        0,
        1,
        0xff00 | u16::from(a),
        u16::from_be_bytes([b, c]),
    );
    let kind = (SOLICITATION, 0);
    packet(kind, Ipv6Addr::UNSPECIFIED, group, address, &[])
}

/// The neighbour that advertises this address.
pub(super) fn owner(packet: &[u8], address: Ipv6Addr) -> Option<Mac> {
    // Byte 6 of the IPv6 header is the next header.
    if packet.get(6) != Some(&ICMPV6) {
        return None;
    }
    let message = packet.get(HEADER_BYTES..)?.strip_prefix(&[ADVERTISEMENT])?;
    // Code, checksum and flags take 7 bytes. The target address follows.
    let option = message.get(7..)?.strip_prefix(&address.octets())?;
    let mac = option.strip_prefix(&TARGET_MAC)?.first_chunk::<6>()?;
    Some(Mac(*mac))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn messages_have_a_valid_checksum_and_name_the_owner() {
        let (mac, address) = (Mac([2, 0, 0, 0, 0, 7]), "fd00::7:8".parse().expect("valid"));
        let sent = announcement(mac, address);
        assert_eq!(sent.destination, Mac([0x33, 0x33, 0, 0, 0, 1]));
        let message = &sent.content[HEADER_BYTES..];
        // Over a message with its checksum, the sum is zero.
        assert_eq!(checksum(address, ALL_NODES, message), 0);
        assert_eq!(owner(&sent.content, address), Some(mac));
        assert_eq!(owner(&sent.content, ALL_NODES), None);
        let question = probe(address);
        assert_eq!(question.destination, Mac([0x33, 0x33, 0xff, 7, 0, 8]));
        assert_eq!(owner(&question.content, address), None);
        for length in 0..sent.content.len() {
            assert_eq!(owner(&sent.content[..length], address), None, "{length}");
        }
    }
}

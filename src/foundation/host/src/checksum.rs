//! The Internet checksum (RFC 1071) of a message with its IP pseudo-header. No I/O.

/// `source` and `destination` are the octets of the addresses. The pseudo-headers of IPv4 and IPv6
/// have the same sum apart from them.
pub(crate) fn checksum(source: &[u8], destination: &[u8], protocol: u8, message: &[u8]) -> u16 {
    let length = u32::try_from(message.len()).expect("messages are short");
    let mut bytes = [source, destination].concat();
    bytes.extend(length.to_be_bytes());
    bytes.extend([0, 0, 0, protocol]);
    bytes.extend(message);
    checksum_of(&bytes)
}

/// The checksum of a message without a pseudo-header.
pub(crate) fn checksum_of(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|w| {
        let low = w.get(1).copied().unwrap_or_default();
        u32::from(u16::from_be_bytes([w[0], low]))
    });
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).expect("it was folded")
}

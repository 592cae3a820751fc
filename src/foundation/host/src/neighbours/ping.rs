//! ICMP echo requests.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};
use tokio::net::UdpSocket;

use crate::checksum::checksum_of;

const TRIES: u32 = 3;
const REPLY_TIMEOUT: Duration = Duration::from_millis(600);
const HEADER_BYTES: usize = 8;

/// Whether an address answers a packet of this size, which includes the IP header.
///
/// # Errors
/// The process may not open a raw socket, or there is no route.
pub async fn ping(address: IpAddr, packet_bytes: usize) -> io::Result<bool> {
    let (family, protocol, request_type, reply_type, ip_bytes) = match address {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP, 8, 0, 20),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6, 128, 129, 40),
    };
    let socket = rustix::net::socket_with(
        family,
        SocketType::RAW,
        SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        Some(protocol),
    )?;
    // A raw socket has the same calls as one for UDP.
    let socket = UdpSocket::from_std(socket.into())?;
    socket.connect(SocketAddr::new(address, 0)).await?;
    let mut request = vec![0; packet_bytes.saturating_sub(ip_bytes).max(HEADER_BYTES)];
    request[0] = request_type;
    request[4..HEADER_BYTES].copy_from_slice(&std::process::id().to_be_bytes());
    // For IPv6, the kernel replaces the checksum, and removes the IP header of the reply.
    let checksum = checksum_of(&request);
    request[2..4].copy_from_slice(&checksum.to_be_bytes());
    let (mut reply, start) = (
        vec![0; request.len() + ip_bytes],
        if address.is_ipv4() { ip_bytes } else { 0 },
    );
    for _ in 0..TRIES {
        socket.send(&request).await?;
        let answered = async {
            loop {
                let length = socket.recv(&mut reply).await?;
                if reply[start] == reply_type && reply.get(start + 4..length) == Some(&request[4..])
                {
                    return Ok(true);
                }
            }
        };
        if let Ok(result) = tokio::time::timeout(REPLY_TIMEOUT, answered).await {
            return result;
        }
    }
    Ok(false)
}

//! [`BroadcastSocket`]: UDP over IPv4 on a link that has no address yet.
//!
//! An ordinary socket would get no answer that is sent to the address on offer, and would send with
//! the address of another link.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::net::{self, RecvFlags, SendFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{LinkAddress, open};
use crate::Mac;
use crate::checksum::{checksum, checksum_of};

/// `ETH_P_IP` of `linux/if_ether.h`.
const PROTOCOL: u16 = 0x0800;
const UDP: u8 = 17;
const IP_HEADER_BYTES: u16 = 20;
const UDP_HEADER_BYTES: u16 = 8;
const PACKET_BYTES_MAX: usize = 9000;

/// Sends broadcasts from a port, and receives what is sent to that port of any address.
#[derive(Debug)]
pub struct BroadcastSocket {
    socket: AsyncFd<OwnedFd>,
    all_hosts: LinkAddress,
    port: u16,
}

impl BroadcastSocket {
    /// Opens it on the link with this index.
    ///
    /// # Errors
    /// There is no such link, or the process may not open packet sockets.
    pub fn open(link: u32, port: u16) -> io::Result<BroadcastSocket> {
        let socket = open()?;
        accept_only(&socket, port)?;
        let all_hosts = LinkAddress::new(link, PROTOCOL, Mac([0xff; 6]));
        net::bind(&socket, &all_hosts)?;
        #[allow(unsafe_code, reason = "tokio has no safe way to watch a descriptor")]
        // SAFETY: an `OwnedFd` has the same open descriptor until it is dropped.
        let socket = unsafe { AsyncFd::register(socket) }?;
        Ok(BroadcastSocket {
            socket,
            all_hosts,
            port,
        })
    }

    /// Sends a datagram to a port of all hosts on the link.
    ///
    /// # Errors
    /// The link is down, or the datagram is too long.
    pub fn send(&self, source: Ipv4Addr, port: u16, payload: &[u8]) -> io::Result<()> {
        let from = SocketAddrV4::new(source, self.port);
        let packet = encode(from, port, payload).ok_or(io::ErrorKind::InvalidInput)?;
        net::sendto(&self.socket, &packet, SendFlags::DONTWAIT, &self.all_hosts)?;
        Ok(())
    }

    /// The payload of the next datagram.
    ///
    /// # Errors
    /// The link has gone down.
    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            let read = |s: &OwnedFd| Ok(net::recv(s, &mut packet[..], RecvFlags::DONTWAIT)?.0);
            let length = self.socket.async_io(Interest::READABLE, read).await?;
            if let Some(payload) = payload(&packet[..length]) {
                return Ok(payload.to_vec());
            }
        }
    }
}

fn encode(from: SocketAddrV4, port: u16, payload: &[u8]) -> Option<Vec<u8>> {
    const VERSION_AND_HEADER_WORDS: u8 = 0x45;
    const TIME_TO_LIVE: u8 = 64;
    let (source, destination) = (from.ip().octets(), Ipv4Addr::BROADCAST.octets());
    let length = u16::try_from(payload.len()).ok()?;
    let total = length.checked_add(IP_HEADER_BYTES + UDP_HEADER_BYTES)?;
    let header = [from.port(), port, length + UDP_HEADER_BYTES, 0].map(u16::to_be_bytes);
    let mut udp = [header.as_flattened(), payload].concat();
    // A sum of zero means that there is none, which IPv4 allows.
    let sum = checksum(&source, &destination, UDP, &udp);
    udp[6..8].copy_from_slice(&sum.to_be_bytes());
    let mut packet = vec![VERSION_AND_HEADER_WORDS, 0];
    packet.extend(total.to_be_bytes());
    packet.extend([0, 0, 0, 0, TIME_TO_LIVE, UDP, 0, 0]);
    packet.extend([source, destination].as_flattened());
    let sum = checksum_of(&packet);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    Some([packet, udp].concat())
}

/// The checksum is not verified: virtual cards deliver packets without a complete one.
fn payload(packet: &[u8]) -> Option<&[u8]> {
    let udp = packet.get(usize::from(packet.first()? & 0xf) * 4..)?;
    let length = u16::from_be_bytes(*udp.get(4..)?.first_chunk()?);
    udp.get(UDP_HEADER_BYTES.into()..length.into())
}

/// Makes the kernel drop all but UDP to this port, as a busy link would overflow the socket.
#[allow(unsafe_code, reason = "rustix cannot attach a filter")]
fn accept_only(socket: &OwnedFd, port: u16) -> io::Result<()> {
    use libc::{BPF_ABS, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_JSET};
    use libc::{BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
    const FRAGMENT_OFFSET: u32 = 0x1fff;
    // An operation, the instructions to skip if it is true and if it is false, and its operand.
    let mut program = [
        (BPF_LD | BPF_B | BPF_ABS, 0, 0, 9),
        (BPF_JMP | BPF_JEQ, 0, 6, UDP.into()),
        (BPF_LD | BPF_H | BPF_ABS, 0, 0, 6),
        (BPF_JMP | BPF_JSET, 4, 0, FRAGMENT_OFFSET),
        // The length of the IP header, and then the destination port after it.
        (BPF_LDX | BPF_B | BPF_MSH, 0, 0, 0),
        (BPF_LD | BPF_H | BPF_IND, 0, 0, 2),
        (BPF_JMP | BPF_JEQ, 0, 1, port.into()),
        (BPF_RET, 0, 0, u32::MAX),
        (BPF_RET, 0, 0, 0),
    ]
    .map(|(code, jt, jf, k)| {
        let code = u16::try_from(code).expect("it has 8 bits");
        libc::sock_filter { code, jt, jf, k }
    });
    let filter = libc::sock_fprog {
        len: u16::try_from(program.len()).expect("it is short"),
        filter: program.as_mut_ptr(),
    };
    let bytes = libc::socklen_t::try_from(size_of_val(&filter)).expect("it is small");
    let (socket, level, name) = (socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
    // SAFETY: `filter` has this size, and it and `program` outlive the call, which copies them.
    match unsafe { libc::setsockopt(socket, level, name, (&raw const filter).cast(), bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

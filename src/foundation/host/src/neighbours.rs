//! Announces an address to the neighbours on a link, and probes which neighbour has an address,
//! through packet sockets.
//!
//! Neighbours cache the owner of an address for minutes. An announcement updates their caches after
//! an address has moved; the kernel sends one only when a whole link comes up. IPv4 uses ARP for
//! this (RFC 5227), and IPv6 uses Neighbour Discovery (RFC 4861).

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::net::addr::{SocketAddrArg, SocketAddrLen, SocketAddrOpaque};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketType};

use crate::{Link, Mac};

mod arp;
pub mod broadcast;
mod ndp;
pub mod ping;
#[cfg(test)]
mod tests;

/// The receive buffer size. Replies are shorter, and the rest of longer packets is irrelevant.
const PACKET_BYTES_MAX: usize = 128;

/// Sends address announcements and probes on a link.
pub trait Neighbours: Send + Sync + 'static {
    /// Announces to all neighbours on a link that this host has the address.
    ///
    /// # Errors
    /// The link does not exist or is not an Ethernet link, or the packet socket cannot be opened.
    fn announce(&self, link: &Link, address: IpAddr) -> io::Result<()>;

    /// Probes for the address, and returns the MAC address of the first neighbour that replies
    /// within the timeout. Blocks the thread. This host does not reply to its own probe.
    ///
    /// # Errors
    /// As for [`Neighbours::announce`].
    fn probe(&self, link: &Link, address: IpAddr, timeout: Duration) -> io::Result<Option<Mac>>;
}

/// A packet for neighbours, without its Ethernet header.
#[derive(Debug, PartialEq, Eq)]
struct NeighbourPacket {
    /// The Ethernet protocol (`ETH_P_*`).
    protocol: u16,
    destination: Mac,
    content: Vec<u8>,
}

/// The address of a neighbour on a link (`sockaddr_ll`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
struct LinkAddress {
    family: u16,
    /// The Ethernet protocol, in network byte order.
    protocol: u16,
    index: i32,
    hardware_type: u16,
    packet_type: u8,
    length: u8,
    address: [u8; 8],
}

impl LinkAddress {
    fn new(index: u32, protocol: u16, address: Mac) -> LinkAddress {
        let [a, b, c, d, e, f] = address.0;
        LinkAddress {
            family: AddressFamily::PACKET.as_raw(),
            protocol: protocol.to_be(),
            index: index.cast_signed(),
            hardware_type: 0,
            packet_type: 0,
            length: 6,
            address: [a, b, c, d, e, f, 0, 0],
        }
    }
}

// SAFETY: the pointer is to a `sockaddr_ll`, as `LinkAddress` is laid out, which lives for as long
// as the call.
#[allow(unsafe_code, reason = "rustix has no address of this family")]
unsafe impl SocketAddrArg for LinkAddress {
    unsafe fn with_sockaddr<R>(
        &self,
        f: impl FnOnce(*const SocketAddrOpaque, SocketAddrLen) -> R,
    ) -> R {
        let length = SocketAddrLen::try_from(size_of::<LinkAddress>()).expect("it is small");
        f(std::ptr::from_ref(self).cast(), length)
    }
}

/// A packet socket that receives nothing until it is bound.
fn open() -> io::Result<OwnedFd> {
    Ok(net::socket_with(
        AddressFamily::PACKET,
        SocketType::DGRAM,
        net::SocketFlags::CLOEXEC,
        None,
    )?)
}

fn send(socket: &OwnedFd, link: &Link, packet: &NeighbourPacket) -> io::Result<()> {
    let to = LinkAddress::new(link.index, packet.protocol, packet.destination);
    net::sendto(socket, &packet.content, SendFlags::empty(), &to)?;
    Ok(())
}

/// The real implementation, bound to the network namespace in which it was opened.
#[derive(Debug)]
pub struct PacketSocketNeighbours(Mutex<Option<OwnedFd>>);

impl PacketSocketNeighbours {
    /// Opens the socket for announcements. If that fails, every announcement returns an error.
    pub fn open() -> PacketSocketNeighbours {
        PacketSocketNeighbours(Mutex::new(open().ok()))
    }
}

impl Neighbours for PacketSocketNeighbours {
    fn announce(&self, link: &Link, address: IpAddr) -> io::Result<()> {
        let socket = self.0.lock();
        let socket = socket.as_ref().ok_or(io::ErrorKind::PermissionDenied)?;
        let packets = match address {
            IpAddr::V4(ip) => arp::announcement(link.mac, ip).into(),
            IpAddr::V6(ip) => vec![ndp::announcement(link.mac, ip)],
        };
        packets.iter().try_for_each(|p| send(socket, link, p))
    }

    /// The thread has to be in the network namespace of the link.
    fn probe(&self, link: &Link, address: IpAddr, timeout: Duration) -> io::Result<Option<Mac>> {
        let mut request = match address {
            IpAddr::V4(ip) => arp::probe(link.mac, ip),
            IpAddr::V6(ip) => ndp::probe(ip),
        };
        let Some(owner) = ask(link, address, &request, timeout)? else {
            return Ok(None);
        };
        // Switches with EVPN answer a broadcast from their cache, also for a host that is gone.
        // They forward a question to that host alone (RFC 9161).
        request.destination = owner;
        ask(link, address, &request, timeout)
    }
}

/// Sends a probe, and returns the first other host that claims the address.
fn ask(
    link: &Link,
    address: IpAddr,
    request: &NeighbourPacket,
    timeout: Duration,
) -> io::Result<Option<Mac>> {
    let socket = open()?;
    let bind_address = LinkAddress::new(link.index, request.protocol, Mac::default());
    net::bind(&socket, &bind_address)?;
    send(&socket, link, request)?;
    let deadline = Instant::now() + timeout;
    let mut packet = [0; PACKET_BYTES_MAX];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(None);
        }
        set_socket_timeout(&socket, Timeout::Recv, Some(remaining))?;
        let length = match net::recv(&socket, &mut packet, RecvFlags::empty()) {
            Ok((length, _)) => length,
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => continue,
            Err(e) => return Err(e.into()),
        };
        let packet = packet.get(..length).unwrap_or(&packet);
        let owner = match address {
            IpAddr::V4(ip) => arp::owner(packet, ip),
            IpAddr::V6(ip) => ndp::owner(packet, ip),
        };
        if let Some(mac) = owner.filter(|mac| *mac != link.mac) {
            return Ok(Some(mac));
        }
    }
}

/// A fake that records announcements, and replies to probes for configured addresses.
#[derive(Debug, Default)]
pub struct FakeNeighbours {
    announcements: Mutex<Vec<(String, IpAddr)>>,
    owners: Mutex<BTreeMap<IpAddr, Mac>>,
}

impl FakeNeighbours {
    /// All announcements in order, as link name and address.
    pub fn announcements(&self) -> Vec<(String, IpAddr)> {
        self.announcements.lock().clone()
    }

    /// Sets or clears the neighbour that owns an address.
    pub fn set_owner(&self, address: IpAddr, owner: Option<Mac>) {
        let mut owners = self.owners.lock();
        match owner {
            Some(mac) => owners.insert(address, mac),
            None => owners.remove(&address),
        };
    }
}

impl Neighbours for FakeNeighbours {
    fn announce(&self, link: &Link, address: IpAddr) -> io::Result<()> {
        self.announcements.lock().push((link.name.clone(), address));
        Ok(())
    }

    fn probe(&self, _link: &Link, address: IpAddr, _timeout: Duration) -> io::Result<Option<Mac>> {
        Ok(self.owners.lock().get(&address).copied())
    }
}

//! Proxies UDP. Each client gets its own socket to one endpoint, and keeps that endpoint as long as
//! it sends datagrams and the endpoint belongs to a backend of the port.

use std::collections::{HashMap, HashSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{CancellationToken, HasIpFamily};
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::Instant;

use super::ProxyState;
use super::limits::{UDP_CLIENTS_MAX, UDP_IDLE_TIMEOUT};
use crate::config::SocketPort;

/// The longest datagram.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// How often idle sessions and the sessions of removed endpoints are ended.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// A client, and the address of the node to which it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flow {
    client: SocketAddr,
    local: IpAddr,
}

/// A socket on all addresses of the node, which answers from the address that a client has used.
/// The kernel would choose the source by the route to the client, which then drops the answer.
pub(crate) struct ListenerSocket(UdpSocket);

impl ListenerSocket {
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<ListenerSocket> {
        if socket.local_addr()?.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        }
        UdpSocket::from_std(socket).map(ListenerSocket)
    }

    /// Receives a datagram, and returns its length.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Flow)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let receive = || {
            let (socket, mut parts) = (self.0.as_raw_fd(), [IoSliceMut::new(buffer)]);
            let message = recvmsg::<SockaddrStorage>(
                socket,
                &mut parts,
                Some(&mut control),
                MsgFlags::empty(),
            )?;
            let local = message.cmsgs()?.find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(info.ipi6_addr.s6_addr.into()),
                _ => None,
            });
            let client = message.address.and_then(|address| {
                let v4 = address.as_sockaddr_in().map(|a| SocketAddr::from(*a));
                v4.or_else(|| address.as_sockaddr_in6().map(|a| SocketAddr::from(*a)))
            });
            let (client, local) = client.zip(local).ok_or(io::ErrorKind::InvalidData)?;
            Ok((message.bytes, Flow { client, local }))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    async fn send(&self, datagram: &[u8], flow: Flow) -> io::Result<usize> {
        let send = |source: ControlMessage<'_>| {
            let (socket, client) = (self.0.as_raw_fd(), SockaddrStorage::from(flow.client));
            let parts = [IoSlice::new(datagram)];
            Ok(sendmsg(
                socket,
                &parts,
                &[source],
                MsgFlags::empty(),
                Some(&client),
            )?)
        };
        let send = || match flow.local {
            IpAddr::V4(ip) => send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(ip.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            })),
            IpAddr::V6(ip) => send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_ifindex: 0,
                ipi6_addr: in6_addr {
                    s6_addr: ip.octets(),
                },
            })),
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

struct Session {
    socket: Arc<UdpSocket>,
    endpoint: SocketAddr,
    last_used: Instant,
    /// Stops the task that forwards replies.
    cancel: CancellationToken,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

/// Forwards the datagrams of a port until the port is closed.
pub(crate) async fn serve(
    shared: Arc<ProxyState>,
    socket: ListenerSocket,
    port: SocketPort,
    closed: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut sessions: HashMap<Flow, Session> = HashMap::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut next_cleanup = Instant::now() + CLEANUP_INTERVAL;
    loop {
        let received = tokio::select! {
            received = socket.receive(&mut buffer) => received,
            () = tokio::time::sleep_until(next_cleanup), if !sessions.is_empty() => {
                let (now, endpoints) = (Instant::now(), endpoint_addresses(&shared, port));
                sessions.retain(|_, s| now - s.last_used < UDP_IDLE_TIMEOUT && endpoints.contains(&s.endpoint));
                next_cleanup = now + CLEANUP_INTERVAL;
                continue;
            }
            () = closed.cancelled() => return,
        };
        // An error refers to an earlier datagram that a client rejected.
        let Ok((length, client)) = received else {
            continue;
        };
        if !sessions.contains_key(&client) {
            if sessions.len() >= UDP_CLIENTS_MAX {
                continue;
            }
            let Some(session) = open_session(&shared, &socket, port, client).await else {
                continue;
            };
            sessions.insert(client, session);
        }
        if let Some(session) = sessions.get_mut(&client) {
            session.last_used = Instant::now();
            if session.socket.send(&buffer[..length]).await.is_err() {
                // The endpoint is unreachable, so the next datagram goes to another endpoint.
                sessions.remove(&client);
            }
        }
    }
}

/// The endpoints of all backends of a port.
fn endpoint_addresses(shared: &ProxyState, port: SocketPort) -> HashSet<SocketAddr> {
    let mut addresses = HashSet::new();
    if let Some(backends) = shared.tcp_udp_backends_by_port.read().get(&port) {
        for backend in backends.items() {
            addresses.extend(backend.endpoints().addresses());
        }
    }
    addresses
}

async fn open_session(
    shared: &Arc<ProxyState>,
    listener: &Arc<ListenerSocket>,
    port: SocketPort,
    client: Flow,
) -> Option<Session> {
    let backend = shared
        .tcp_udp_backends_by_port
        .read()
        .get(&port)?
        .choose()?
        .clone();
    let in_flight = backend.endpoints().choose_except(&[])?;
    let endpoint = in_flight.endpoint.address;
    let local_address = SocketAddr::new(endpoint.ip().family().unspecified(), 0);
    let socket = Arc::new(UdpSocket::bind(local_address).await.ok()?);
    socket.connect(endpoint).await.ok()?;
    let session = Session {
        socket: socket.clone(),
        endpoint,
        last_used: Instant::now(),
        cancel: CancellationToken::new(),
    };
    let (listener, cancel) = (listener.clone(), session.cancel.clone());
    shared.tasks.spawn_transient("UDP client", async move {
        // While this guard lives, the session counts as load of its endpoint.
        let _in_flight = in_flight;
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let received = tokio::select! {
                received = socket.recv(&mut buffer) => received,
                () = cancel.cancelled() => return,
            };
            // An error refers to a datagram that the endpoint rejected.
            if let Ok(length) = received {
                // The client may be unreachable.
                let _ = listener.send(&buffer[..length], client).await;
            }
        }
    });
    Some(session)
}

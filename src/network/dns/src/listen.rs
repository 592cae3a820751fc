//! Binds the DNS server's TCP and UDP sockets to the same address.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_recv_buffer_size_force};
use tokio::net::{TcpListener, UdpSocket};

use crate::config::DnsError;

/// The receive buffer of the UDP socket. Requests that do not fit are lost, and their clients wait
/// for seconds. The kernel's default of 200 KB holds the requests of 5 ms on a busy node.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// How many ports are tried for port 0. The kernel chooses one that is free for TCP, which may be
/// in use for UDP.
const PORT_ATTEMPTS_MAX: usize = 20;

/// The sockets of both protocols at one address.
#[derive(Debug)]
pub struct ListenSockets {
    pub(crate) address: SocketAddr,
    pub(crate) tcp: TcpListener,
    pub(crate) udp: UdpSocket,
}

impl ListenSockets {
    /// The TCP and the UDP socket.
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.tcp.as_fd(), self.udp.as_fd()]
    }

    /// Takes over the [`ListenSockets::descriptors`] of an earlier process, with the requests that
    /// wait in them; `None` if they have another address.
    pub fn adopt([tcp, udp]: [OwnedFd; 2], address: SocketAddr) -> Option<ListenSockets> {
        let tcp = TcpListener::from_std(tcp.into()).ok()?;
        let udp = UdpSocket::from_std(udp.into()).ok()?;
        (tcp.local_addr().ok()? == address).then_some(ListenSockets { address, tcp, udp })
    }

    /// Port 0 stands for any port that is free for both protocols.
    ///
    /// # Errors
    /// The address is in use, or not one of this machine.
    pub async fn bind(address: SocketAddr) -> Result<ListenSockets, DnsError> {
        let mut attempts = 1;
        loop {
            match ListenSockets::bind_once(address).await {
                Err(DnsError::Listen { source, .. })
                    if source.kind() == ErrorKind::AddrInUse
                        && address.port() == 0
                        && attempts < PORT_ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                result => return result,
            }
        }
    }

    async fn bind_once(address: SocketAddr) -> Result<ListenSockets, DnsError> {
        let failed = |protocol| {
            move |source| DnsError::Listen {
                address,
                protocol,
                source,
            }
        };
        let tcp = TcpListener::bind(address).await.map_err(failed("TCP"))?;
        let address = tcp.local_addr().map_err(failed("TCP"))?;
        let udp = UdpSocket::bind(address).await.map_err(failed("UDP"))?;
        // `SO_RCVBUFFORCE` can exceed the host's limit if the process has `CAP_NET_ADMIN`.
        set_socket_recv_buffer_size_force(&udp, RECEIVE_BUFFER_BYTES)
            .or_else(|_| set_socket_recv_buffer_size(&udp, RECEIVE_BUFFER_BYTES))
            .map_err(|e| failed("UDP")(e.into()))?;
        Ok(ListenSockets { address, tcp, udp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_zero_gets_a_port_that_is_free_for_both_protocols() {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        // One in a hundred ports is in use for UDP, so that some first attempts fail.
        let bind_udp = |_| std::net::UdpSocket::bind(any_port).expect("a port");
        let _taken: Vec<_> = (0..300).map(bind_udp).collect();
        for _ in 0..1000 {
            let sockets = ListenSockets::bind(any_port).await.expect("it listens");
            assert_eq!(sockets.udp.local_addr().expect("bound"), sockets.address);
        }
    }
}

//! Binds the proxy's listener sockets. The node agent keeps them open, so that connections queue up
//! while the proxy process restarts.

use std::io::Result;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use crate::config::SocketPort;

/// The length of the accept queue.
const BACKLOG: i32 = 4096;
/// The idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// `TCP_USER_TIMEOUT`: the kernel closes a connection whose client accepts no data for this long,
/// so the proxy needs no timer for slow readers.
const USER_TIMEOUT_MS: u32 = 60_000;

/// Binds a port on all addresses.
///
/// # Errors
/// Another program uses the port.
pub(super) fn bind(port: SocketPort) -> Result<OwnedFd> {
    let kind = if port.is_udp {
        SocketType::DGRAM
    } else {
        SocketType::STREAM
    };
    match bind_address((Ipv6Addr::UNSPECIFIED, port.number).into(), kind) {
        // The machine has no IPv6.
        Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL) => Ok(bind_address(
            (Ipv4Addr::UNSPECIFIED, port.number).into(),
            kind,
        )?),
        bound => Ok(bound?),
    }
}

/// Binds the TCP socket for metrics.
///
/// # Errors
/// The address is in use.
pub(super) fn bind_metrics(address: SocketAddr) -> Result<OwnedFd> {
    Ok(bind_address(address, SocketType::STREAM)?)
}

fn bind_address(address: SocketAddr, kind: SocketType) -> std::result::Result<OwnedFd, Errno> {
    let family = if address.is_ipv6() {
        AddressFamily::INET6
    } else {
        AddressFamily::INET
    };
    let socket = rustix::net::socket_with(
        family,
        kind,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // The proxy process of an earlier agent may still have the port bound until the new process
    // takes over. Programs of other users cannot share the port.
    sockopt::set_socket_reuseport(&socket, true)?;
    if kind == SocketType::STREAM {
        sockopt::set_socket_reuseaddr(&socket, true)?;
        // Accepted connections inherit these options.
        sockopt::set_tcp_nodelay(&socket, true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_user_timeout(&socket, USER_TIMEOUT_MS)?;
    }
    rustix::net::bind(&socket, &address)?;
    if kind == SocketType::STREAM {
        rustix::net::listen(&socket, BACKLOG)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_inherit_the_timeout_for_slow_readers() {
        let socket =
            bind_address((Ipv4Addr::LOCALHOST, 0).into(), SocketType::STREAM).expect("bound");
        let listener = tokio::net::TcpListener::from_std(socket.into()).expect("a listener");
        let address = listener.local_addr().expect("an address");
        let _client = tokio::net::TcpStream::connect(address)
            .await
            .expect("connected");
        let (accepted, _) = listener.accept().await.expect("accepted");
        assert_eq!(sockopt::tcp_user_timeout(&accepted), Ok(USER_TIMEOUT_MS));
    }
}

//! The per-connection state of a client of the gateway's proxy, which the requests of that
//! connection share. No I/O.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use kontiki_base::connections::CountedConnection;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::headers::ForwardedHeaderValues;
use super::server_tls::ListenerId;
use crate::config::{ListenerProtocol, ProxyListener};

/// The state that the requests of one connection share. The connection counts as open as long as
/// this value lives.
#[derive(Debug)]
pub(crate) struct DownstreamClient {
    pub(crate) address: IpAddr,
    /// Whether the client is a proxy whose `X-Forwarded-*` headers are trusted.
    pub(crate) is_trusted_proxy: bool,
    /// The port of the listener's socket.
    pub(crate) listener_port: u16,
    /// The port that the client connected to.
    pub(crate) public_port: u16,
    pub(crate) is_tls: bool,
    /// The Gateway's listener with which the TLS handshake was made.
    pub(crate) tls_listener: OnceLock<ListenerId>,
    pub(crate) headers: ForwardedHeaderValues,
    /// Notified by each request while the process shuts down gracefully ("drains"), so that the
    /// connection closes after that request.
    pub(crate) request_received: Notify,
    open_connections: Gauge,
    _connection_permit: (OwnedSemaphorePermit, CountedConnection),
}

impl DownstreamClient {
    pub(crate) fn new(
        address: IpAddr,
        is_trusted_proxy: bool,
        port: u16,
        listener: ProxyListener,
        open_connections: &Gauge,
        permit: (OwnedSemaphorePermit, CountedConnection),
    ) -> Arc<DownstreamClient> {
        open_connections.inc();
        let is_tls = listener.protocol == ListenerProtocol::Tls;
        Arc::new(DownstreamClient {
            address,
            is_trusted_proxy,
            listener_port: port,
            public_port: listener.public_port,
            is_tls,
            tls_listener: OnceLock::new(),
            headers: ForwardedHeaderValues::new(address, listener.public_port, is_tls),
            request_received: Notify::new(),
            open_connections: open_connections.clone(),
            _connection_permit: permit,
        })
    }
}

impl Drop for DownstreamClient {
    fn drop(&mut self) {
        self.open_connections.dec();
    }
}

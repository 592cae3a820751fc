//! The per-connection state of a client of the proxy.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::headers::{ClientHeaders, client_address};

/// The state that the requests of one connection share. The connection counts as open as long as this value lives.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) address: IpAddr,
    /// The listener port that the client connected to.
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    pub(crate) headers: ClientHeaders,
    /// Notified by each request.
    pub(crate) has_request: Notify,
    open: Gauge,
    _slot: OwnedSemaphorePermit,
}

impl Client {
    pub(crate) fn new(
        peer: SocketAddr,
        port: u16,
        is_tls: bool,
        open: &Gauge,
        slot: OwnedSemaphorePermit,
    ) -> Arc<Client> {
        open.inc();
        let address = client_address(peer);
        Arc::new(Client {
            address,
            port,
            is_tls,
            headers: ClientHeaders::new(address, port, is_tls),
            has_request: Notify::new(),
            open: open.clone(),
            _slot: slot,
        })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.open.dec();
    }
}

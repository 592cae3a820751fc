//! Proxies UDP. Each client gets its own socket to one endpoint, and keeps that endpoint as long as
//! it sends datagrams and the endpoint belongs to a backend of the port.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{CancellationToken, HasIpFamily};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use super::ProxyState;
use super::limits::{UDP_CLIENTS_MAX, UDP_IDLE_TIMEOUT};

/// The longest datagram.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// How often idle sessions and the sessions of removed endpoints are ended.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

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
    socket: UdpSocket,
    port: u16,
    closed: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut next_cleanup = Instant::now() + CLEANUP_INTERVAL;
    loop {
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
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
fn endpoint_addresses(shared: &ProxyState, port: u16) -> HashSet<SocketAddr> {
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
    listener: &Arc<UdpSocket>,
    port: u16,
    client: SocketAddr,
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
                let _ = listener.send_to(&buffer[..length], client).await;
            }
        }
    });
    Some(session)
}

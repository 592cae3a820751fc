//! The proxy: serves clients according to a [`GatewayConfig`](crate::GatewayConfig). It never uses
//! the Kubernetes API.
//!
//! Entry point: [`Proxy`]. [`process::run`] runs it in a separate, unprivileged process, which
//! [`supervisor`](crate::supervisor) starts.
//!
//! Invariants: every resource that a client, a backend or a configuration can grow has a limit in
//! `limits`. An error in one part of the configuration affects only that part.

// Detects idle HTTP/2 connections of clients.
mod activity;
// Sends the requests of forward authentication.
mod auth_client;
mod backends;
mod body;
pub mod changes;
// The state of one client connection.
mod client;
// TLS from the proxy to backends.
mod client_tls;
mod connections;
// The connection over which the node agent configures the proxy process.
pub(crate) mod control;
mod datagrams;
mod filters;
mod forward;
mod headers;
mod hosts;
mod limits;
mod listener;
mod metrics_server;
mod path;
// The compiled match conditions of routes.
mod pattern;
pub mod process;
mod proxy_protocol;
mod response_body;
// Sends a request to an endpoint of a backend, with retries.
mod send;
mod send_timeout;
mod server_tls;
mod stats;
// The byte stream types of connections, with or without TLS.
mod traffic;
mod transport;
mod trusted_proxies;
mod uptime;

use std::collections::HashMap;
use std::io::Write;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_base::connections::ConnectionsPerClient;
use kontiki_base::{CancellationToken, Metrics, Tasks};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::config::{HostKey, ProxyListener, SocketPort};
use backends::{Backends, SharedBackend, WeightedChoice};
use changes::ProxyConfigChange;
use filters::rate_limit::RateLimitState;
use hosts::{HostTable, ProxyVirtualHost};
use limits::{
    CLIENT_IDLE_TIMEOUT_DEFAULT, CONNECTIONS_MAX, DRAIN_TIMEOUT, IDLE_TIMEOUT,
    MIRRORED_REQUESTS_MAX,
};
use server_tls::ServerTls;
use stats::GatewayStats;
pub use trusted_proxies::TrustedProxies;

/// A proxy that runs in this process.
#[derive(Debug)]
pub struct Proxy {
    shared: Arc<ProxyState>,
    runtime: Handle,
    changed_hosts: Mutex<Vec<(HostKey, Option<Arc<ProxyVirtualHost>>)>>,
    listeners: Mutex<HashMap<SocketPort, CancellationToken>>,
}

/// The state that all connections share.
#[derive(Debug)]
struct ProxyState {
    hosts: RwLock<HostTable>,
    tcp_udp_backends_by_port: RwLock<HashMap<SocketPort, WeightedChoice<Arc<SharedBackend>>>>,
    backends: Backends,
    tls: ServerTls,
    trusted_proxies: TrustedProxies,
    client_idle_timeout: RwLock<Duration>,
    stats: Arc<GatewayStats>,
    tasks: Tasks,
    /// One permit per open connection.
    connection_permits: Arc<Semaphore>,
    connections_per_client: ConnectionsPerClient,
    mirror_permits: Arc<Semaphore>,
    rate_limits: Arc<RateLimitState>,
    /// When cancelled, connections close after their current request.
    draining: CancellationToken,
    /// A lock-free copy of the state of `draining`.
    is_draining: AtomicBool,
}

impl Proxy {
    /// A proxy without listeners, in the current async runtime. With a writer, it logs each request
    /// as a line of JSON.
    pub fn new(
        access_log: Option<Box<dyn Write + Send>>,
        trusted_proxies: TrustedProxies,
        tasks: &Tasks,
    ) -> Proxy {
        let shared = Arc::new(ProxyState {
            hosts: RwLock::default(),
            tcp_udp_backends_by_port: RwLock::default(),
            backends: Backends::default(),
            tls: ServerTls::new(),
            trusted_proxies,
            client_idle_timeout: RwLock::new(CLIENT_IDLE_TIMEOUT_DEFAULT),
            stats: Arc::new(GatewayStats::new(access_log)),
            tasks: tasks.clone(),
            connection_permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            connections_per_client: ConnectionsPerClient::default(),
            mirror_permits: Arc::new(Semaphore::new(MIRRORED_REQUESTS_MAX)),
            rate_limits: Arc::default(),
            draining: CancellationToken::new(),
            is_draining: AtomicBool::new(false),
        });
        let cleanup_state = shared.clone();
        tasks.spawn("cleanup of the gateway", async move {
            loop {
                tokio::select! {
                    () = cleanup_state.tasks.token().cancelled() => return,
                    () = tokio::time::sleep(IDLE_TIMEOUT / 2) => {}
                }
                cleanup_state.backends.remove_unused();
                cleanup_state.rate_limits.remove_idle(Instant::now());
            }
        });
        Proxy {
            shared,
            runtime: Handle::current(),
            changed_hosts: Mutex::default(),
            listeners: Mutex::default(),
        }
    }

    /// Sets the time after which the connections that are accepted from now on close when idle.
    pub(crate) fn set_client_idle_timeout(&self, timeout: Duration) {
        *self.shared.client_idle_timeout.write() = timeout;
    }

    /// The metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.stats.metrics
    }

    /// What it has seen of a source of routes, such as `Ingress shop/web`.
    pub fn observations(&self, source: &str) -> crate::observations::Observations {
        self.shared.stats.observations(source)
    }

    /// Applies a change. Host changes take effect together at the next
    /// [`Proxy::commit_host_changes`]. `socket` is the socket of a new listener.
    ///
    /// # Errors
    /// A listener has no socket, or the runtime cannot use it.
    pub fn apply(&self, change: ProxyConfigChange, socket: Option<OwnedFd>) -> std::io::Result<()> {
        let shared = &self.shared;
        match change {
            ProxyConfigChange::Backend { name, backend } => {
                shared.backends.configure(&name, backend.as_ref());
            }
            ProxyConfigChange::Host { key, host } => {
                let host = host.map(|h| {
                    Arc::new(ProxyVirtualHost::new(
                        &key,
                        &h,
                        &shared.backends,
                        &shared.stats,
                        &shared.tls,
                    ))
                });
                self.changed_hosts.lock().push((key, host));
            }
            ProxyConfigChange::Stream { port, backends } => {
                let mut streams = shared.tcp_udp_backends_by_port.write();
                match backends {
                    Some(backends) => streams.insert(
                        port,
                        WeightedChoice::new(&backends, |b| shared.backends.get_or_create(&b.name)),
                    ),
                    None => streams.remove(&port),
                };
            }
            ProxyConfigChange::Listen { port, listener } => {
                let socket = socket.ok_or(std::io::ErrorKind::NotConnected)?;
                let closed = self.listen(port, listener, socket)?;
                if let Some(earlier) = self.listeners.lock().insert(port, closed) {
                    earlier.cancel();
                }
            }
            ProxyConfigChange::Close { port } => {
                if let Some(closed) = self.listeners.lock().remove(&port) {
                    closed.cancel();
                }
            }
        }
        Ok(())
    }

    fn listen(
        &self,
        port: SocketPort,
        settings: ProxyListener,
        socket: OwnedFd,
    ) -> std::io::Result<CancellationToken> {
        let _runtime = self.runtime.enter();
        let closed = self.shared.draining.child_token();
        let (shared, token) = (self.shared.clone(), closed.clone());
        if port.is_udp {
            let socket = UdpSocket::from(socket);
            socket.set_nonblocking(true)?;
            let socket = datagrams::ListenerSocket::new(socket)?;
            self.shared.tasks.spawn_transient(
                "UDP listener",
                datagrams::serve(shared, socket, port, token),
            );
        } else {
            let listener = TcpListener::from(socket);
            listener.set_nonblocking(true)?;
            let listener = tokio::net::TcpListener::from_std(listener)?;
            self.shared.tasks.spawn_transient(
                "listener",
                listener::accept(shared, listener, port.number, settings, token),
            );
        }
        Ok(closed)
    }

    /// Activates the pending host changes.
    pub fn commit_host_changes(&self) {
        let changed = std::mem::take(&mut *self.changed_hosts.lock());
        let mut hosts = self.shared.hosts.write();
        // The replaced hosts are dropped outside the lock.
        let replaced: Vec<Option<Arc<ProxyVirtualHost>>> = changed
            .into_iter()
            .map(|(key, host)| hosts.set(&key, host))
            .collect();
        drop(hosts);
        drop(replaced);
        self.shared.stats.remove_unused();
    }

    /// Stops accepting connections, and waits until all requests have finished, for at most the
    /// drain timeout.
    pub async fn drain(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        self.shared.draining.cancel();
        let all_permits = u32::try_from(CONNECTIONS_MAX).expect("the limit fits in u32");
        // A timeout also completes the drain.
        let _ = tokio::time::timeout(
            DRAIN_TIMEOUT,
            self.shared.connection_permits.acquire_many(all_permits),
        )
        .await;
    }
}

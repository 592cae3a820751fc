//! Accepts and tracks the reverse tunnels that nodes open to this master, through which it reaches
//! kubelets and pods that it cannot dial directly.
//!
//! A node can open a tunnel only for its own name, and the tunnel carries only connections to that
//! node, so a node never sees the traffic of other nodes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use kontiki_api::{ApiError, Reason};
use kontiki_auth::authorizer::node::node_identity;
use kontiki_base::{Clock, Tasks, error_chain};
use kontiki_cost::Mutex;
use kontiki_listener::HttpRequest;
use kontiki_tunnel::{DialError, Dialer, PROTOCOL, TunnelStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use super::silences::Silences;
use crate::server::body::Body;
use crate::server::respond;
use kontiki_api::user::UserInfo;

/// The maximum number of tunnels per node. A node opens one to each master, but may reach the same
/// master through a load balancer as well.
const TUNNELS_PER_NODE_MAX: usize = 4;
/// The longest time between two readings of the clock while a tunnel waits for its expiry. Timers
/// do not notice changes of the system clock.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The tunnels by node name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Tunnels(
    Arc<Mutex<HashMap<String, Vec<Arc<Tunnel>>>>>,
    Arc<Mutex<Silences>>,
);

/// An open tunnel.
pub(crate) struct Tunnel {
    dialer: Dialer,
    /// Whether the tunnel has connected to the node when a direct connection failed or was slower.
    is_preferred: AtomicBool,
    /// When the node last sent something. It answers pings while the tunnel is idle.
    last_read: Arc<Mutex<Instant>>,
}

impl Tunnel {
    /// Opens a connection to an address of the node.
    ///
    /// # Errors
    /// The node refuses the connection, or the tunnel is closed.
    pub(crate) async fn dial(&self, host: &str, port: u16) -> Result<TunnelStream, DialError> {
        self.dialer.dial(host, port).await
    }

    /// Whether the tunnel should be tried before a direct connection.
    pub(crate) fn is_preferred(&self) -> bool {
        self.is_preferred.load(Ordering::Relaxed)
    }

    /// Records that the tunnel has connected to the node when a direct connection failed or was
    /// slower.
    pub(crate) fn set_preferred(&self) {
        self.is_preferred.store(true, Ordering::Relaxed);
    }
}

impl Tunnels {
    /// The newest open tunnel of a node.
    pub(crate) fn newest_for_node(&self, node: &str) -> Option<Arc<Tunnel>> {
        let by_node = self.0.lock();
        let open = by_node.get(node)?.iter().rfind(|t| !t.dialer.is_closed());
        open.cloned()
    }

    /// The nodes that have stopped answering; see [`Silences::silent_nodes`].
    pub(crate) fn silent_nodes(
        &self,
        lease_revision: impl Fn(&str) -> Option<u64>,
    ) -> BTreeSet<String> {
        let by_node = self.0.lock();
        let last_reads = by_node.iter().filter_map(|(node, tunnels)| {
            Some((
                node.as_str(),
                tunnels.iter().map(|t| *t.last_read.lock()).max()?,
            ))
        });
        self.1.lock().silent_nodes(last_reads, lease_revision)
    }

    fn add(&self, node: &str, tunnel: Arc<Tunnel>) -> Result<(), ApiError> {
        let mut by_node = self.0.lock();
        let node_tunnels = by_node.entry(node.to_owned()).or_default();
        node_tunnels.retain(|t| !t.dialer.is_closed());
        if node_tunnels.len() >= TUNNELS_PER_NODE_MAX {
            // The number is `Retry-After` in seconds.
            return Err(ApiError::too_many_requests("too many tunnels", 1));
        }
        node_tunnels.push(tunnel);
        Ok(())
    }

    fn remove(&self, node: &str, tunnel: &Arc<Tunnel>) {
        let mut by_node = self.0.lock();
        if let Some(node_tunnels) = by_node.get_mut(node) {
            node_tunnels.retain(|t| !Arc::ptr_eq(t, tunnel));
            if node_tunnels.is_empty() {
                by_node.remove(node);
            }
        }
    }

    /// Upgrades a connection to a tunnel of the node that opened it. The tunnel is closed when
    /// `expiry` completes; the node then opens another one with its renewed certificate.
    pub(crate) fn accept(
        &self,
        user: &UserInfo,
        expiry: impl Future<Output = ()> + Send + 'static,
        mut req: HttpRequest,
        tasks: &Tasks,
    ) -> Response<Body> {
        let node = match node_name_of(user) {
            Ok(node) => node.to_owned(),
            Err(e) => return respond::api_error(&e),
        };
        let protocol = req.headers().get(UPGRADE);
        if req.method() != Method::GET || protocol.is_none_or(|p| p != PROTOCOL) {
            let why = format!("this path requires a connection upgrade to {PROTOCOL}");
            return respond::api_error(&ApiError::bad_request(why));
        }
        let connection = hyper::upgrade::on(&mut req);
        let (tunnels, task_group) = (self.clone(), tasks.clone());
        tasks.spawn_transient_until_cancelled("node tunnel", async move {
            match connection.await {
                Ok(io) => {
                    tunnels
                        .run(&node, TokioIo::new(io), expiry, &task_group)
                        .await;
                }
                Err(e) => {
                    tracing::debug!(
                        node,
                        error = error_chain(&e),
                        "a tunnel could not be opened"
                    );
                }
            }
        });
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        response
    }

    /// Registers the tunnel of a node until it is closed.
    async fn run(
        &self,
        node: &str,
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        expiry: impl Future<Output = ()>,
        tasks: &Tasks,
    ) {
        let tasks = tasks.child();
        let last_read = Arc::new(Mutex::new(Instant::now()));
        let on_read = last_read.clone();
        let io = InspectReader::new(io, move |_| *on_read.lock() = Instant::now());
        let (dialer, connection) = match Dialer::start(io, &tasks).await {
            Ok(started) => started,
            Err(e) => {
                tracing::debug!(
                    node,
                    error = error_chain(&e),
                    "a tunnel could not be opened"
                );
                return;
            }
        };
        let tunnel = Arc::new(Tunnel {
            dialer,
            is_preferred: AtomicBool::new(false),
            last_read,
        });
        if let Err(e) = self.add(node, tunnel.clone()) {
            tracing::warn!(node, error = %e, "rejected a tunnel");
            return;
        }
        tracing::debug!(node, "a tunnel is open");
        tokio::select! {
            () = connection => {}
            // The cancellation also ends the open connections, which would keep the node from
            // opening a new tunnel.
            () = expiry => tasks.token().cancel(),
        }
        let last_read = *tunnel.last_read.lock();
        self.1.lock().tunnel_closed(node, last_read);
        self.remove(node, &tunnel);
        tracing::debug!(node, "a tunnel is closed");
    }
}

/// Completes when a certificate has expired, and never for a client without a certificate.
pub(crate) async fn wait_for_expiry(not_after: Option<Timestamp>, clock: Arc<dyn Clock>) {
    let Some(not_after) = not_after else {
        return std::future::pending().await;
    };
    while let Ok(remaining) = Duration::try_from(not_after.duration_since(clock.now())) {
        tokio::time::sleep(remaining.min(EXPIRY_CHECK_INTERVAL)).await;
    }
}

/// Returns the name of the node that a user authenticates as.
fn node_name_of(user: &UserInfo) -> Result<&str, ApiError> {
    node_identity(user).ok_or_else(|| {
        let why = format!("{:?} is not a node: only nodes may open tunnels", user.name);
        ApiError::new(Reason::Forbidden, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_open_tunnels() {
        let user = |name: &str, group: &str| UserInfo {
            name: name.into(),
            groups: vec![group.into()],
            ..UserInfo::default()
        };
        let node_name = |u: &UserInfo| node_name_of(u).map(str::to_owned).map_err(|e| e.code());
        assert_eq!(
            node_name(&user("system:node:n1", "system:nodes")),
            Ok("n1".into())
        );
        assert_eq!(
            node_name(&user("system:node:n1", "system:authenticated")),
            Err(403)
        );
        assert_eq!(
            node_name(&user("kubernetes-admin", "system:masters")),
            Err(403)
        );
    }

    #[tokio::test]
    async fn a_tunnel_is_closed_when_its_certificate_expires() {
        let clock = kontiki_base::FakeClock::at(Timestamp::UNIX_EPOCH);
        let not_after = Timestamp::UNIX_EPOCH + Duration::from_millis(5);
        let expired = wait_for_expiry(Some(not_after), Arc::new(clock.clone()));
        let (tunnels, tasks) = (Tunnels::default(), Tasks::default());
        let (at_master, at_node) = tokio::io::duplex(4096);
        let pod = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let port = pod.local_addr().expect("bound").port();
        let use_and_expire = async {
            let tunnel = loop {
                match tunnels.newest_for_node("n1") {
                    Some(tunnel) => break tunnel,
                    None => tokio::task::yield_now().await,
                }
            };
            let stream = tunnel.dial("127.0.0.1", port).await.expect("connected");
            clock.advance(Duration::from_secs(1));
            stream
        };
        // The node's end has a filter that allows connections to every address.
        let all = async {
            tokio::join!(
                tunnels.run("n1", at_master, expired, &tasks),
                kontiki_tunnel::serve(at_node, Arc::new(|_| true), &tasks),
                use_and_expire,
            )
        };
        let ended = tokio::time::timeout(Duration::from_secs(30), all).await;
        assert!(
            ended.is_ok(),
            "both ends stop although a connection is open"
        );
        assert!(tunnels.newest_for_node("n1").is_none());
    }
}

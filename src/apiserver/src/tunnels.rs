//! Accepts and tracks the reverse tunnels that nodes open to this master, through which it reaches kubelets and pods that it cannot dial
//! directly.
//!
//! A node can open a tunnel only for its own name, and the tunnel carries only connections to that node, so a node never sees the traffic
//! of other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kontiki_api::{ApiError, Reason};
use kontiki_base::{Tasks, chain};
use kontiki_tunnel::{DialError, Dialer, PROTOCOL, Stream};
use parking_lot::Mutex;

use crate::body::Body;
use crate::respond;
use kontiki_api::user::UserInfo;

/// The maximum number of tunnels per node. A node opens one to each master, but may reach the same master through a load balancer as well.
const TUNNELS_PER_NODE_MAX: usize = 4;
/// The prefix of the user names of nodes.
const NODE_PREFIX: &str = "system:node:";
const NODES: &str = "system:nodes";

/// The tunnels by node name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Tunnels(Arc<Mutex<HashMap<String, Vec<Arc<Tunnel>>>>>);

/// An open tunnel.
pub(crate) struct Tunnel {
    dialer: Dialer,
    /// Whether the tunnel has connected to the node when a direct connection failed or was slower.
    is_preferred: AtomicBool,
}

impl Tunnel {
    /// Opens a connection to an address of the node.
    ///
    /// # Errors
    /// The node refuses the connection, or the tunnel is closed.
    pub(crate) async fn dial(&self, host: &str, port: u16) -> Result<Stream, DialError> {
        self.dialer.dial(host, port).await
    }

    /// Whether the tunnel should be tried before a direct connection.
    pub(crate) fn is_preferred(&self) -> bool {
        self.is_preferred.load(Ordering::Relaxed)
    }

    /// Records that the tunnel has connected to the node when a direct connection failed or was slower.
    pub(crate) fn set_preferred(&self) {
        self.is_preferred.store(true, Ordering::Relaxed);
    }
}

impl Tunnels {
    /// The newest open tunnel of a node.
    pub(crate) fn newest_for_node(&self, node: &str) -> Option<Arc<Tunnel>> {
        let all = self.0.lock();
        let open = all.get(node)?.iter().rfind(|t| !t.dialer.is_closed());
        open.cloned()
    }

    fn add(&self, node: &str, tunnel: Arc<Tunnel>) -> Result<(), ApiError> {
        let mut all = self.0.lock();
        let node_tunnels = all.entry(node.to_owned()).or_default();
        node_tunnels.retain(|t| !t.dialer.is_closed());
        if node_tunnels.len() >= TUNNELS_PER_NODE_MAX {
            return Err(ApiError::too_many_requests("too many tunnels", 1));
        }
        node_tunnels.push(tunnel);
        Ok(())
    }

    fn remove(&self, node: &str, tunnel: &Arc<Tunnel>) {
        let mut all = self.0.lock();
        if let Some(node_tunnels) = all.get_mut(node) {
            node_tunnels.retain(|t| !Arc::ptr_eq(t, tunnel));
            if node_tunnels.is_empty() {
                all.remove(node);
            }
        }
    }

    /// Upgrades a connection to a tunnel of the node that opened it.
    pub(crate) fn accept(
        &self,
        user: &UserInfo,
        mut req: Request<Incoming>,
        tasks: &Tasks,
    ) -> Response<Body> {
        let node = match node_of(user) {
            Ok(node) => node.to_owned(),
            Err(e) => return respond::api_error(&e),
        };
        let protocol = req.headers().get(UPGRADE);
        if req.method() != Method::GET || protocol.is_none_or(|p| p != PROTOCOL) {
            let why = format!("this path requires a connection upgrade to {PROTOCOL}");
            return respond::api_error(&ApiError::bad_request(why));
        }
        let connection = hyper::upgrade::on(&mut req);
        let (tunnels, own) = (self.clone(), tasks.clone());
        tasks.spawn_transient("node tunnel", async move {
            let group = own.token().clone();
            let run = async {
                match connection.await {
                    Ok(io) => tunnels.run(&node, io, &own).await,
                    Err(e) => {
                        tracing::debug!(node, error = chain(&e), "a tunnel could not be opened");
                    }
                }
            };
            tokio::select! {
                () = group.cancelled() => {}
                () = run => {}
            }
        });
        let mut answer = Response::new(Body::empty());
        *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = answer.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        answer
    }

    /// Registers the tunnel of a node until it is closed.
    async fn run(&self, node: &str, io: hyper::upgrade::Upgraded, tasks: &Tasks) {
        let (dialer, life) = match Dialer::start(TokioIo::new(io), tasks).await {
            Ok(started) => started,
            Err(e) => {
                tracing::debug!(node, error = chain(&e), "a tunnel could not be opened");
                return;
            }
        };
        let tunnel = Arc::new(Tunnel {
            dialer,
            is_preferred: AtomicBool::new(false),
        });
        if let Err(e) = self.add(node, tunnel.clone()) {
            tracing::warn!(node, error = %e, "rejected a tunnel");
            return;
        }
        tracing::debug!(node, "a tunnel is open");
        life.await;
        self.remove(node, &tunnel);
        tracing::debug!(node, "a tunnel is closed");
    }
}

/// Returns the name of the node that a user authenticates as.
fn node_of(user: &UserInfo) -> Result<&str, ApiError> {
    let name = user.name.strip_prefix(NODE_PREFIX);
    name.filter(|_| user.is_in(NODES)).ok_or_else(|| {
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
        let node_name = |u: &UserInfo| node_of(u).map(str::to_owned).map_err(|e| e.code());
        assert_eq!(node_name(&user("system:node:n1", NODES)), Ok("n1".into()));
        assert_eq!(
            node_name(&user("system:node:n1", "system:authenticated")),
            Err(403)
        );
        assert_eq!(
            node_name(&user("kubernetes-admin", "system:masters")),
            Err(403)
        );
    }
}

//! [`TimeoutConnector`]: limits the time for TCP and TLS handshakes, as a server may accept
//! connections and never respond.

use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use kontiki_http::{Connection, Connector};
use tower_service::Service;

/// How long a client waits for a master that is silent.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimeouts {
    /// How long connecting may take, including the TLS handshake.
    pub(crate) connect: Duration,
    /// The silence after which the client sends an HTTP/2 ping.
    pub(crate) ping_interval: Duration,
    /// A connection is closed, and its requests fail, if a ping is not answered within this time.
    pub(crate) ping_timeout: Duration,
}

impl ConnectionTimeouts {
    /// For components that repeat their requests: they leave a dead master within seconds, and
    /// sometimes one that is only slow.
    pub const FAILOVER: ConnectionTimeouts = ConnectionTimeouts {
        connect: Duration::from_secs(2),
        ping_interval: Duration::from_secs(5),
        ping_timeout: Duration::from_secs(3),
    };
}

/// The times of client-go, for commands: they outlast a busy master or a slow link.
impl Default for ConnectionTimeouts {
    fn default() -> ConnectionTimeouts {
        ConnectionTimeouts {
            connect: Duration::from_secs(10),
            ping_interval: Duration::from_secs(30),
            ping_timeout: Duration::from_secs(15),
        }
    }
}

type BoxError = Box<dyn Error + Send + Sync>;
type Connecting = dyn Future<Output = Result<TokioIo<Connection>, BoxError>> + Send;

/// How often the time limit is doubled.
const DOUBLINGS_MAX: u32 = 3;
/// Lets the time limit of TCP, which is not doubled, end first.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(10);

/// A connector for HTTPS with a time limit. The limit doubles with each TLS handshake that exceeds
/// it, because a master that thousands of nodes connect to lets them wait for their turn. The owner
/// resets `doublings` when a master responds.
#[derive(Clone)]
pub(crate) struct TimeoutConnector {
    inner: Connector,
    timeout: Duration,
    doublings: Arc<AtomicU32>,
}

impl TimeoutConnector {
    pub(crate) fn new(
        inner: Connector,
        timeout: Duration,
        doublings: Arc<AtomicU32>,
    ) -> TimeoutConnector {
        TimeoutConnector {
            inner,
            timeout,
            doublings,
        }
    }
}

impl Service<http::Uri> for TimeoutConnector {
    type Response = TokioIo<Connection>;
    type Error = BoxError;
    type Future = Pin<Box<Connecting>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, to: http::Uri) -> Self::Future {
        let doublings = self.doublings.clone();
        let before = doublings.load(Ordering::Relaxed);
        let timeout = self.timeout * (1 << before) + TIMEOUT_MARGIN;
        let connecting = tokio::time::timeout(timeout, self.inner.call(to));
        Box::pin(async move {
            let connected = connecting.await.inspect_err(|_| {
                doublings.store(DOUBLINGS_MAX.min(before + 1), Ordering::Relaxed);
            })?;
            Ok(connected?)
        })
    }
}

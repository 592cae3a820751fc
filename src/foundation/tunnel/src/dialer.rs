//! The master's end of a reverse tunnel: opens TCP connections from the node by sending HTTP/2
//! `CONNECT` requests over the node's connection.

use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Collected, Empty, Limited};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::rt::{Sleep, Timer};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_base::clock::round_up_to_tick;
use kontiki_base::{Tasks, error_chain};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    MASTER_KEEP_ALIVE_INTERVAL, MASTER_KEEP_ALIVE_TIMEOUT, PORT_CLOSED, STREAM_WINDOW_BYTES,
    TUNNEL_WINDOW_BYTES, TaskExecutor,
};

/// The maximum length of the error text that is read from a rejection.
const REASON_BYTES_MAX: usize = 1000;

/// Makes a master ping many nodes in one wake-up.
struct CoarseTimer(TokioTimer);

impl Timer for CoarseTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.0.sleep_until(round_up_to_tick(deadline))
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        self.0.reset(sleep, round_up_to_tick(deadline));
    }
}

/// A connection through a tunnel.
pub type TunnelStream = TokioIo<Upgraded>;

/// Opens connections through a tunnel.
#[derive(Clone, Debug)]
pub struct Dialer(SendRequest<Empty<Bytes>>);

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The node refuses the address or cannot connect to it.
    #[error("{0}")]
    Refused(String),
    /// Nothing listens on the port.
    #[error("{0}")]
    PortClosed(String),
    /// The tunnel is closed.
    #[error("the tunnel to the node is closed")]
    Closed(#[source] hyper::Error),
    /// The host is not valid.
    #[error("{0} is no address")]
    InvalidAddress(String),
}

impl Dialer {
    /// Starts the protocol on a connection that the node has opened. The returned future runs the
    /// tunnel until the connection ends.
    ///
    /// # Errors
    /// The node does not support the protocol.
    pub async fn start<S>(
        connection: S,
        tasks: &Tasks,
    ) -> Result<(Dialer, impl Future<Output = ()> + Send + use<S>), DialError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, driver) = Builder::new(TaskExecutor(tasks.clone()))
            .timer(CoarseTimer(TokioTimer::new()))
            .keep_alive_interval(MASTER_KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(MASTER_KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
            .handshake(TokioIo::new(connection))
            .await
            .map_err(DialError::Closed)?;
        let run = async move {
            if let Err(e) = driver.await {
                tracing::debug!(error = error_chain(&e), "a tunnel failed");
            }
        };
        Ok((Dialer(sender), run))
    }

    /// Whether the tunnel is closed.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Opens a connection to a host and port, as seen from the node.
    ///
    /// # Errors
    /// The node refuses or cannot connect, or the tunnel is closed.
    pub async fn dial(&self, host: &str, port: u16) -> Result<TunnelStream, DialError> {
        let unbracketed = host.trim_matches(['[', ']']);
        let authority = if unbracketed.contains(':') {
            format!("[{unbracketed}]:{port}")
        } else {
            format!("{unbracketed}:{port}")
        };
        let uri: Uri = authority
            .parse()
            .map_err(|_| DialError::InvalidAddress(authority))?;
        let mut request = Request::new(Empty::new());
        *request.method_mut() = Method::CONNECT;
        *request.uri_mut() = uri;
        let mut sender = self.0.clone();
        let response = sender.send_request(request).await;
        let response = response.map_err(DialError::Closed)?;
        if response.status() == StatusCode::OK {
            let stream = hyper::upgrade::on(response).await;
            return Ok(TokioIo::new(stream.map_err(DialError::Closed)?));
        }
        let status = response.status();
        let reason = Limited::new(response.into_body(), REASON_BYTES_MAX).collect();
        let reason = reason.await.map_or_default(Collected::to_bytes);
        let reason = String::from_utf8_lossy(&reason).into_owned();
        Err(match status {
            PORT_CLOSED => DialError::PortClosed(reason),
            _ if reason.is_empty() => DialError::Refused(status.to_string()),
            _ => DialError::Refused(reason),
        })
    }
}

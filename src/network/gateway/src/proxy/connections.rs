//! Opens and pools the proxy's connections to backend endpoints.
//!
//! The request that uses an HTTP/1.1 connection also polls it, so that no other task has to be
//! woken. HTTP/2 connections are shared, and each has its own task.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kontiki_base::Tasks;
use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::task::coop::unconstrained;

use super::body::BackendRequestBody;
use super::client_tls::ClientTls;
use super::limits::{
    BACKEND_HTTP2_CONNECTIONS_MAX, BACKEND_STREAMS_PER_CONNECTION, BACKEND_WINDOW_BYTES,
    BUFFER_BYTES_MAX, CONNECT_TIMEOUT, HEAD_BYTES_MAX, IDLE_CONNECTIONS_MAX, IDLE_TIMEOUT,
    KEEPALIVE_INTERVAL, PING_INTERVAL, STREAM_BUFFER_BYTES_MAX,
};
use super::transport::{Payload, PeekedTcpStream, ProxyTransport};
use crate::config::BackendProtocol;

/// Why an endpoint cannot be reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("it does not accept the connection within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    #[error("it does not accept the connection")]
    Tcp(#[source] std::io::Error),
    #[error("the TLS handshake failed")]
    Tls(#[source] std::io::Error),
    #[error("it does not speak HTTP/2")]
    Http2(#[source] Option<hyper::Error>),
    #[error("the certificates for the backend are invalid")]
    InvalidCertificates,
}

/// Opens connections to the endpoints of a backend.
#[derive(Debug, Default)]
pub(crate) struct BackendConnector {
    pub(crate) protocol: BackendProtocol,
    /// `None` if the endpoints do not use TLS, or the TLS configuration is invalid.
    tls: Option<ClientTls>,
}

impl BackendConnector {
    pub(crate) fn new(backend: &str, protocol: &BackendProtocol) -> BackendConnector {
        let tls = match protocol {
            BackendProtocol::Https(settings) => ClientTls::new(settings.as_ref())
                .inspect_err(|e| {
                    tracing::warn!(
                        backend,
                        error = e,
                        "a backend has invalid certificates and receives no requests"
                    );
                })
                .ok(),
            _ => None,
        };
        BackendConnector {
            protocol: protocol.clone(),
            tls,
        }
    }

    pub(crate) async fn connect(
        &self,
        address: SocketAddr,
        payload: Payload,
    ) -> Result<ProxyTransport, ConnectError> {
        let connected = async {
            let stream = connect_tcp(address).await.map_err(ConnectError::Tcp)?;
            // No bytes have been read ahead, so there are none to replay.
            let stream = PeekedTcpStream::new(Bytes::new(), stream);
            if payload == Payload::Unchanged || !matches!(self.protocol, BackendProtocol::Https(_))
            {
                return Ok(ProxyTransport::Tcp(stream));
            }
            let tls = self.tls.as_ref().ok_or(ConnectError::InvalidCertificates)?;
            let stream = tls
                .connect(address.ip(), stream, payload)
                .await
                .map_err(ConnectError::Tls)?;
            if payload == Payload::Http2 && stream.get_ref().1.alpn_protocol() != Some(b"h2") {
                return Err(ConnectError::Http2(None));
            }
            Ok(ProxyTransport::Tls(Box::new(stream.into())))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connected)
            .await
            .map_err(|_| ConnectError::Timeout)?
    }
}

/// Connects without a timeout, and enables TCP keepalive to detect dead peers. HTTP/2 pings would
/// make gRPC servers hang up: by default they allow one in five minutes.
async fn connect_tcp(address: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, PING_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    Ok(stream)
}

/// An HTTP/1.1 connection to an endpoint.
pub(crate) struct Http1Connection {
    sender: http1::SendRequest<BackendRequestBody>,
    /// `None` once the connection is closed.
    connection: Option<http1::Connection<TokioIo<ProxyTransport>, BackendRequestBody>>,
    has_ended: bool,
    idle_since: Instant,
}

impl std::fmt::Debug for Http1Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Http1Connection").finish_non_exhaustive()
    }
}

impl Http1Connection {
    async fn open(
        connector: &BackendConnector,
        address: SocketAddr,
    ) -> Result<Box<Http1Connection>, ConnectError> {
        let stream = connector.connect(address, Payload::Http1).await?;
        let mut builder = http1::Builder::new();
        builder
            .max_buf_size(BUFFER_BYTES_MAX)
            .max_header_size(HEAD_BYTES_MAX);
        let (sender, connection) = builder
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|e| ConnectError::Tcp(std::io::Error::other(e)))?;
        Ok(Box::new(Http1Connection {
            sender,
            connection: Some(connection),
            has_ended: false,
            idle_since: Instant::now(),
        }))
    }

    /// Performs pending reads and writes. The connection makes progress only while this is called.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) {
        if let Some(connection) = self.connection.as_mut().filter(|_| !self.has_ended) {
            // Requests and bodies on the connection get the error.
            self.has_ended = connection.poll_without_shutdown(cx).is_ready();
        }
    }

    /// Whether an idle connection can send a request.
    fn is_usable(&mut self) -> bool {
        // Nothing waits here. With the task's waker, sending the request would wake the task that
        // is already running.
        let cx = &mut Context::from_waker(Waker::noop());
        for _ in 0..2 {
            self.drive(cx);
            if self.has_ended {
                break;
            }
            if let Poll::Ready(ready) = self.sender.poll_ready(cx) {
                return ready.is_ok();
            }
        }
        false
    }

    /// Sends a request, and waits for the headers of the response.
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request")]
    pub(crate) async fn send(
        &mut self,
        request: Request<BackendRequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<BackendRequestBody>>> {
        let mut response = pin!(unconstrained(self.sender.try_send_request(request)));
        // Only `drive` completes the response, so the response needs no waker, which would cause a
        // second poll of the task. Without a waker it must be exempt from tokio's budget.
        let mut poll_response = || {
            response
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
        };
        poll_fn(|cx| {
            self.drive(cx);
            let result = poll_response();
            if result.is_ready() || !self.has_ended {
                return result;
            }
            // Dropping the connection fails the requests that it has not picked up yet.
            self.connection = None;
            poll_response()
        })
        .await
    }

    /// The bare connection after an upgrade, with the bytes that were read already.
    pub(crate) fn into_upgraded(mut self: Box<Self>) -> Option<(Bytes, ProxyTransport)> {
        let parts = self.connection.take()?.into_parts();
        Some((parts.read_buf, parts.io.into_inner()))
    }
}

/// An HTTP/2 connection that requests share.
#[derive(Debug)]
struct Http2Connection {
    sender: http2::SendRequest<BackendRequestBody>,
    /// Each request in flight holds a clone, so the reference count is the load of the connection.
    requests: Arc<()>,
}

/// A request's stream on a shared HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct Http2Stream {
    pub(crate) sender: http2::SendRequest<BackendRequestBody>,
    pub(crate) http2_stream_guard: Arc<()>,
}

/// The open connections to an endpoint.
#[derive(Debug, Default)]
pub(crate) struct ConnectionPool {
    #[allow(
        clippy::vec_box,
        reason = "without the box, each request would copy a kilobyte"
    )]
    http1: Mutex<Vec<Box<Http1Connection>>>,
    http2: Mutex<Vec<Http2Connection>>,
    /// Requests that arrive while a connection is opened wait for it.
    http2_open_lock: tokio::sync::Mutex<()>,
}

impl ConnectionPool {
    /// Returns an HTTP/1.1 connection for one request, and whether it is reused. The endpoint may
    /// close a reused connection at any moment.
    pub(crate) async fn http1(
        &self,
        connector: &BackendConnector,
        address: SocketAddr,
    ) -> Result<(Box<Http1Connection>, bool), ConnectError> {
        loop {
            // This is not in the loop condition, where the lock would be held for the whole
            // iteration.
            let idle = self.http1.lock().pop();
            let Some(mut connection) = idle else {
                // Boxed, so that the state of a TLS handshake is not a part of the future of every
                // request.
                let opened = Box::pin(Http1Connection::open(connector, address)).await?;
                return Ok((opened, false));
            };
            if connection.is_usable() {
                return Ok((connection, true));
            }
        }
    }

    /// Returns a connection to the pool after its response was read completely. If the endpoint
    /// responded before it had the whole request, the connection is closed instead.
    pub(crate) fn return_to_pool(&self, mut connection: Box<Http1Connection>) {
        if connection.has_ended || !connection.sender.is_ready() {
            return;
        }
        connection.idle_since = Instant::now();
        let mut idle = self.http1.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    /// Closes all idle HTTP/1.1 connections: if the endpoint has closed one, it has probably closed
    /// the others too.
    pub(crate) fn close_idle_http1(&self) {
        self.http1.lock().clear();
    }

    /// Returns a stream on a shared HTTP/2 connection.
    pub(crate) async fn http2(
        &self,
        connector: &BackendConnector,
        address: SocketAddr,
        tasks: &Tasks,
    ) -> Result<Http2Stream, ConnectError> {
        if let Some(stream) = self.stream_on_existing_connection() {
            return Ok(stream);
        }
        // Boxed, so that the state of a handshake is not a part of the future of every request.
        Box::pin(self.open_http2(connector, address, tasks)).await
    }

    async fn open_http2(
        &self,
        connector: &BackendConnector,
        address: SocketAddr,
        tasks: &Tasks,
    ) -> Result<Http2Stream, ConnectError> {
        let _opening = self.http2_open_lock.lock().await;
        if let Some(stream) = self.stream_on_existing_connection() {
            return Ok(stream);
        }
        let transport = connector.connect(address, Payload::Http2).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_BUFFER_BYTES_MAX)
            .initial_connection_window_size(BACKEND_WINDOW_BYTES)
            .max_send_buf_size(STREAM_BUFFER_BYTES_MAX as usize)
            .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
        let handshake = builder.handshake(TokioIo::new(transport)).await;
        let (sender, connection) = handshake.map_err(|e| ConnectError::Http2(Some(e)))?;
        tasks.spawn_transient("HTTP/2 connection to a backend", async move {
            if let Err(error) = connection.await {
                tracing::debug!(%address, %error, "an HTTP/2 connection to a backend failed");
            }
        });
        let requests = Arc::new(());
        let stream = Http2Stream {
            sender: sender.clone(),
            http2_stream_guard: requests.clone(),
        };
        self.http2.lock().push(Http2Connection { sender, requests });
        Ok(stream)
    }

    fn stream_on_existing_connection(&self) -> Option<Http2Stream> {
        let mut open = self.http2.lock();
        open.retain(|c| !c.sender.is_closed());
        let can_open_more = open.len() < BACKEND_HTTP2_CONNECTIONS_MAX;
        let connection = open.iter().min_by_key(|c| Arc::strong_count(&c.requests))?;
        if can_open_more && Arc::strong_count(&connection.requests) > BACKEND_STREAMS_PER_CONNECTION
        {
            return None;
        }
        Some(Http2Stream {
            sender: connection.sender.clone(),
            http2_stream_guard: connection.requests.clone(),
        })
    }

    /// Closes connections that have been idle for too long.
    pub(crate) fn close_idle(&self) {
        self.http1
            .lock()
            .retain(|c| c.idle_since.elapsed() < IDLE_TIMEOUT);
        self.http2.lock().retain(|c| !c.sender.is_closed());
    }
}

//! Accepts TCP connections, detects their protocol (HTTP/1.1, HTTP/2 or TLS), and serves or tunnels
//! them.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use http::StatusCode;
use http::header::{CONNECTION, HeaderValue};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_base::connections::client_key;
use kontiki_base::{Backoff, CancellationToken};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::ProxyState;
use super::activity::Activity;
use super::backends::SharedBackend;
use super::client::DownstreamClient;
use super::forward::respond;
use super::headers::client_address;
use super::limits::{
    BUFFER_BYTES_MAX, ENDPOINTS_TRIED_MAX, HEAD_BYTES_MAX, PING_INTERVAL, REQUEST_HEADER_TIMEOUT,
    STREAM_BUFFER_BYTES_MAX, STREAMS_MAX, has_room_for_client,
};
use super::proxy_protocol;
use super::send_timeout::SendTimeoutExecutor;
use super::server_tls::{HostTls, INTERNAL_ERROR_RECORD, read_client_hello};
use super::transport::{Payload, PeekedTcpStream, ProxyTransport};
use crate::config::{ListenerProtocol, ProxyListener, SocketPort};

/// The first bytes that an HTTP/2 client sends.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Enough for the headers of most requests.
const FIRST_READ_BYTES: usize = 2048;
/// How long an idle connection stays open while the process drains (shuts down gracefully). Its
/// client may be about to send a request, which would be lost.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connections that are accepted from the kernel's queue after a port was
/// closed.
const ACCEPTED_LATE_MAX: usize = 4096;
/// The backoff after `accept` fails, which happens when the process runs out of file descriptors.
const ACCEPT_DELAY_INITIAL: Duration = Duration::from_millis(5);
const ACCEPT_DELAY_MAX: Duration = Duration::from_secs(1);

/// Accepts connections on a port until it is closed, and then the connections that the kernel has
/// already queued.
pub(crate) async fn accept(
    shared: Arc<ProxyState>,
    listener: TcpListener,
    port: u16,
    settings: ProxyListener,
    closed: CancellationToken,
) {
    let mut backoff = Backoff::new(ACCEPT_DELAY_INITIAL, ACCEPT_DELAY_MAX);
    let mut accepted_late = 0;
    while accepted_late < ACCEPTED_LATE_MAX {
        accepted_late += usize::from(closed.is_cancelled());
        let permit = tokio::select! {
            permit = shared.connection_permits.clone().acquire_owned() => permit,
            () = closed.cancelled() => return,
        };
        let Ok(permit) = permit else { return };
        let accepted = tokio::select! {
            // Queued connections take priority.
            biased;
            accepted = listener.accept() => accepted,
            () = closed.cancelled() => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                backoff.reset();
                let connection = serve(shared.clone(), stream, peer, port, settings, permit);
                shared
                    .tasks
                    .spawn_transient("connection of a client", connection);
            }
            Err(error) => {
                tracing::debug!(port, %error, "a connection cannot be accepted");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

async fn serve(
    shared: Arc<ProxyState>,
    mut stream: TcpStream,
    peer: SocketAddr,
    port: u16,
    settings: ProxyListener,
    permit: OwnedSemaphorePermit,
) {
    let mut address = client_address(peer);
    let mut is_trusted_proxy = shared.trusted_proxies.contains(address);
    if is_trusted_proxy && shared.trusted_proxies.use_proxy_protocol {
        let Ok(Ok(source)) = timeout(
            REQUEST_HEADER_TIMEOUT,
            proxy_protocol::read_header(&mut stream),
        )
        .await
        else {
            tracing::debug!(%address, "a trusted proxy has sent no header of the PROXY protocol");
            return;
        };
        address = source.map_or(address, |source| source.to_canonical());
        // A proxy that uses the PROXY protocol passes on the HTTP headers of its client unchanged,
        // so they cannot be trusted.
        is_trusted_proxy = false;
    }
    // A trusted proxy stands for many clients.
    let has_room = |of_client, total| is_trusted_proxy || has_room_for_client(of_client, total);
    let Some(counted) = shared
        .connections_per_client
        .admit(client_key(address), has_room)
    else {
        return tracing::debug!(%address, "a client has too many connections");
    };
    let client = DownstreamClient::new(
        address,
        is_trusted_proxy,
        port,
        settings,
        &shared.stats.connections,
        (permit, counted),
    );
    match settings.protocol {
        ListenerProtocol::Http => serve_plain(shared, client, stream).await,
        ListenerProtocol::Tls => serve_tls(shared, client, stream).await,
        ListenerProtocol::Tcp => {
            let backend = shared
                .tcp_udp_backends_by_port
                .read()
                .get(&SocketPort::tcp(port))
                .and_then(|b| b.choose().cloned());
            if let Some(backend) = backend {
                tunnel(stream, Bytes::new(), &backend, Payload::Unchanged).await;
            }
        }
        ListenerProtocol::Udp => {}
    }
}

async fn serve_plain(
    shared: Arc<ProxyState>,
    client: Arc<DownstreamClient>,
    mut stream: TcpStream,
) {
    let mut read = BytesMut::with_capacity(FIRST_READ_BYTES);
    let read_preface = async {
        // Bytes that differ from the preface belong to HTTP/1.1.
        while read.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&read) {
            if stream.read_buf(&mut read).await? == 0 {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof));
            }
        }
        Ok(())
    };
    if !matches!(
        timeout(REQUEST_HEADER_TIMEOUT, read_preface).await,
        Ok(Ok(()))
    ) {
        return;
    }
    let is_http2 = read.starts_with(HTTP2_PREFACE);
    let transport = ProxyTransport::Tcp(PeekedTcpStream::new(read.freeze(), stream));
    serve_http(shared, client, transport, is_http2).await;
}

async fn serve_tls(shared: Arc<ProxyState>, client: Arc<DownstreamClient>, mut stream: TcpStream) {
    let Ok(Ok((hostname, read))) =
        timeout(REQUEST_HEADER_TIMEOUT, read_client_hello(&mut stream)).await
    else {
        return;
    };
    let found = shared.hosts.read().tls(client.listener_port, &hostname);
    let (tls, listener) = found.unzip();
    if let Some(listener) = listener.flatten() {
        client.tls_listener.get_or_init(|| listener);
    }
    match tls {
        Some(HostTls::Terminate(config, stream_backends)) => {
            let handshake = TlsAcceptor::from(config).accept(PeekedTcpStream::new(read, stream));
            let Ok(Ok(stream)) = timeout(REQUEST_HEADER_TIMEOUT, handshake).await else {
                return;
            };
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            let transport = ProxyTransport::Tls(Box::new(stream.into()));
            let Some(backends) = stream_backends else {
                return serve_http(shared, client, transport, is_http2).await;
            };
            if let Some(backend) = backends.choose() {
                tunnel(transport, Bytes::new(), backend, Payload::Decrypted).await;
            }
        }
        Some(HostTls::Passthrough(backends)) => {
            if let Some(backend) = backends.choose() {
                tunnel(stream, read, backend, Payload::Unchanged).await;
            }
        }
        // The client may have disconnected.
        Some(HostTls::InvalidCertificate) => drop(stream.write_all(&INTERNAL_ERROR_RECORD).await),
        // The Gateway API requires that the connection is closed, without an alert.
        None => {}
    }
}

async fn serve_http(
    shared: Arc<ProxyState>,
    client: Arc<DownstreamClient>,
    transport: ProxyTransport,
    is_http2: bool,
) {
    let (state, service_client) = (shared.clone(), client.clone());
    let activity = is_http2.then(Arc::<Activity>::default);
    let request_counter = activity.clone();
    let service = service_fn(move |request| {
        let (state, service_client) = (state.clone(), service_client.clone());
        let active = request_counter.as_ref().map(Activity::begin_request);
        let (request, unread) = kontiki_listener::UnreadBody::track(request);
        async move {
            let mut response = respond(&state, &service_client, request).await;
            if let Some(unread) = unread {
                unread.finish(&mut response).await;
            }
            kontiki_listener::set_date(response.headers_mut());
            response.body_mut().keep_request_active_until_drop(active);
            let is_last = !is_http2 && state.is_draining.load(Ordering::Relaxed);
            if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let io = TokioIo::new(transport);
    let idle_timeout = *shared.client_idle_timeout.read();
    if let Some(activity) = activity {
        // The executor drops a stream whose client does not accept a chunk of the response in time.
        let mut builder = http2::Builder::new(SendTimeoutExecutor);
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL)
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_BUFFER_BYTES_MAX)
            .max_send_buf_size(STREAM_BUFFER_BYTES_MAX as usize)
            .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
        let connection = pin!(builder.serve_connection(io, service));
        let idle = activity.wait_until_idle_for(idle_timeout);
        let shut_down = http2::Connection::graceful_shutdown;
        tokio::select! {
            () = run_connection(connection, &shared, &client, idle, shut_down) => {}
            // A graceful shutdown waits for the client, which may not even have sent its preface.
            () = activity.wait_until_idle_for(2 * idle_timeout) => {}
        }
    } else {
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(idle_timeout)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX);
        let connection = pin!(builder.serve_connection(io, service).with_upgrades());
        run_connection(
            connection,
            &shared,
            &client,
            // The timeout for the headers of the next request closes an idle connection.
            pending(),
            http1::UpgradeableConnection::graceful_shutdown,
        )
        .await;
    }
}

/// Runs a connection until it closes. While the process drains, the connection closes after its
/// next request. It also closes when `idle` completes.
async fn run_connection<C: Future>(
    mut connection: Pin<&mut C>,
    shared: &ProxyState,
    client: &DownstreamClient,
    idle: impl Future<Output = ()>,
    shut_down: impl FnOnce(Pin<&mut C>),
) {
    let mut idle = pin!(idle);
    let mut is_drained = pin!(async {
        shared.draining.cancelled().await;
        // Clears the notification of earlier requests. The response to the next request announces
        // that the connection closes.
        let _ = client.request_received.notified().now_or_never();
        let _ = timeout(LAST_REQUEST_TIMEOUT, client.request_received.notified()).await;
    });
    // All connections share the token's lock, so the token is polled only once, and again when the
    // process drains.
    let mut is_registered = false;
    let has_ended = poll_fn(|cx| {
        if connection.as_mut().poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        if idle.as_mut().poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        if is_registered && !shared.is_draining.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        is_registered = true;
        is_drained.as_mut().poll(cx).map(|()| false)
    });
    // Errors are caused by the client: it sends invalid data, is too slow, or has disconnected.
    if !has_ended.await {
        shut_down(connection.as_mut());
        let _ = connection.await;
    }
}

/// Copies bytes in both directions. `read_ahead` holds the bytes that were already read from the
/// client.
async fn tunnel(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    read_ahead: Bytes,
    backend: &SharedBackend,
    payload: Payload,
) {
    let endpoints = backend.endpoints();
    let mut tried = Vec::new();
    while tried.len() < ENDPOINTS_TRIED_MAX as usize {
        // Chooses an endpoint that was not tried yet. The guard counts this connection as load of
        // the endpoint until it is dropped.
        let Some(in_flight) = endpoints.choose_except(&tried) else {
            return;
        };
        let address = in_flight.endpoint.address;
        let connected = endpoints.connector.connect(address, payload).await;
        in_flight.endpoint.record_reachability(connected.is_ok());
        let Ok(mut stream) = connected else {
            tried.push(address);
            continue;
        };
        if stream.write_all(&read_ahead).await.is_ok() {
            // Errors are ignored, because either side may close abruptly.
            let _ = tokio::io::copy_bidirectional(&mut client, &mut stream).await;
        }
        return;
    }
}

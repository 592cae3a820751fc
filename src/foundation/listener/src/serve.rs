//! Accepts connections, limits them, and serves HTTP/1.1 and HTTP/2 on them.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_base::CancellationToken;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;

use crate::connections::{
    CLOSE_UNUSED_INTERVAL, ConnectionGuard, ConnectionLimits, ServedConnection, ServedConnections,
};
use crate::date::set_date;
use crate::header_deadline::{HeaderDeadline, Transport};
use crate::socket::ListeningSocket;
use crate::{HttpRequest, UnreadBody};

/// How long a TLS handshake may take.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum size of a request's URL and headers; beyond it the status is 431. hyper collects
/// them before they count against any limit.
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// How long open requests may take when their connection is closed.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
/// How long to wait before accepting again after an error such as too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How many TLS handshakes begin within one [`HANDSHAKE_TURN`].
const HANDSHAKE_TURNS: usize = 4;
/// A timer of this length ends a turn. On a busy runtime it fires late, so that new clients are
/// admitted more slowly, and those that are connected stay served.
const HANDSHAKE_TURN: Duration = Duration::from_millis(1);

/// What clients speak on a socket.
#[derive(Clone, Debug)]
pub enum HttpTransport {
    /// HTTP/1.1 without TLS.
    Http1,
    /// HTTP/2 without TLS.
    Http2,
    /// HTTP/2 over TLS if ALPN selects `h2`, otherwise HTTP/1.1.
    Tls(Arc<ServerConfig>),
}

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct HttpListener {
    /// What its clients speak.
    pub transport: HttpTransport,
    /// The limits of its connections.
    pub limits: ConnectionLimits,
    /// The maximum number of concurrent requests of one HTTP/2 connection. Further ones wait in the
    /// client.
    pub streams_max: u32,
    /// How much of one HTTP/2 request a client may send before the handler reads it.
    pub stream_window_bytes: u32,
    /// The interval of HTTP/2 pings, which detect dead clients.
    pub ping_interval: Duration,
    /// How long the answer to a ping may take.
    pub ping_timeout: Duration,
    /// The number of open connections.
    pub open_connections: Gauge,
    /// Counts connections that were refused or evicted because of a limit.
    pub over_limit: Counter,
    /// Counts TLS handshakes that failed or took too long.
    pub handshakes_failed: Counter,
    /// The runtime for TLS handshakes, if they must not delay the one that serves requests.
    pub handshake_runtime: Option<Handle>,
}

/// The client of a connection.
#[derive(Debug)]
pub struct HttpPeer {
    /// Its address; IPv4 also on an IPv6 socket.
    pub address: IpAddr,
    /// The chain that it has presented in the TLS handshake; empty if it has none.
    pub certificates: Vec<CertificateDer<'static>>,
    connection: Arc<ServedConnection>,
    close_signal: Mutex<Option<CloseSignal>>,
}

struct CloseSignal(Pin<Box<dyn Future<Output = ()> + Send>>);

impl std::fmt::Debug for CloseSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CloseSignal")
    }
}

impl HttpPeer {
    /// Closes the connection when the future completes, with its open requests and upgraded
    /// streams. It has to be called before the handler of the connection is returned.
    pub fn close_when(&self, signal: impl Future<Output = ()> + Send + 'static) {
        *self.close_signal.lock() = Some(CloseSignal(Box::pin(signal)));
    }

    /// Records that the client has presented a valid credential, which protects its connection from
    /// the limits for unauthenticated ones. Its address stands for its user.
    pub fn set_authenticated(&self) {
        self.set_user(&self.address.to_string());
    }

    /// As [`HttpPeer::set_authenticated`]. The connections of a user share a limit for unread
    /// responses.
    pub fn set_user(&self, user: &str) {
        self.connection.set_authenticated(user);
    }
}

/// A response extension for a body that is complete on the server but sent in parts. A client that
/// pauses for [`ConnectionLimits::read_time`] while it reads such a body is disconnected.
#[derive(Clone, Copy, Debug)]
pub struct FiniteBody {
    /// What the body keeps in memory until its last part is sent.
    pub memory_bytes: usize,
}

/// Answers the requests of one connection: any `Fn(HttpRequest)` whose future returns
/// `io::Result<Response<_>>`. An error aborts the request, and over HTTP/1.1 the connection.
pub trait RequestHandler: Send + 'static {
    /// The body of its responses.
    type Body: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static;
    /// The future of a response.
    type Future: Future<Output = io::Result<Response<Self::Body>>> + Send + 'static;

    /// Answers a request.
    fn call(&self, request: HttpRequest) -> Self::Future;
}

impl<H, F, B> RequestHandler for H
where
    H: Fn(HttpRequest) -> F + Send + 'static,
    F: Future<Output = io::Result<Response<B>>> + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    type Body = B;
    type Future = F;

    fn call(&self, request: HttpRequest) -> F {
        self(request)
    }
}

impl HttpListener {
    /// A server with the API server's limits and time-outs.
    pub fn new(transport: HttpTransport) -> HttpListener {
        HttpListener {
            transport,
            limits: ConnectionLimits::with_total(ConnectionLimits::default().total),
            streams_max: 1000,
            stream_window_bytes: 1 << 18,
            ping_interval: Duration::from_secs(30),
            ping_timeout: Duration::from_secs(20),
            open_connections: Gauge::default(),
            over_limit: Counter::default(),
            handshakes_failed: Counter::default(),
            handshake_runtime: None,
        }
    }

    /// Serves until `stop` is cancelled. `on_connection` returns the handler for each client, after
    /// its handshake.
    ///
    /// At the end the socket is closed at once, and open requests get three seconds. Dropping the
    /// future closes all connections immediately.
    pub async fn serve<H: RequestHandler>(
        self,
        socket: impl ListeningSocket,
        stop: CancellationToken,
        on_connection: impl Fn(Arc<HttpPeer>) -> H + Send + Sync + 'static,
    ) {
        let connections = ServedConnections::new(self.limits, self.over_limit.clone());
        let server = Arc::new((self, on_connection, Semaphore::new(HANDSHAKE_TURNS)));
        let (mut tasks, mut next_check) = (JoinSet::new(), Instant::now());
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = socket.accept() => accepted,
                Some(ended) = tasks.join_next() => {
                    log_panic(ended);
                    continue;
                }
                () = sleep_until(next_check), if !tasks.is_empty() => {
                    connections.close_idle_or_stalled();
                    next_check = Instant::now() + CLOSE_UNUSED_INTERVAL;
                    continue;
                }
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(open) = connections.open(address, &stop) else {
                tracing::debug!(%address, "a client has too many connections");
                continue;
            };
            let server = server.clone();
            tasks.spawn(async move {
                let (listener, on_connection, turns) = &*server;
                let _counted = CountedConnection::new(&listener.open_connections);
                tokio::select! {
                    () = listener.serve_connection(stream, address, &open, on_connection, turns) => {}
                    () = listener.close_if_unauthenticated(&open) => {}
                }
            });
        }
        drop(socket);
        while let Some(ended) = tasks.join_next().await {
            log_panic(ended);
        }
    }

    /// Returns when the connection has been unauthenticated for too long, or else never.
    async fn close_if_unauthenticated(&self, open: &ConnectionGuard) {
        if let Some(time_max) = self.limits.unauthenticated_time_max {
            sleep(time_max).await;
            if !open.connection().is_authenticated() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    async fn serve_connection<H: RequestHandler>(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        address: IpAddr,
        open: &ConnectionGuard,
        on_connection: &(impl Fn(Arc<HttpPeer>) -> H + Sync),
        turns: &Semaphore,
    ) {
        let mut peer = HttpPeer {
            address,
            certificates: Vec::new(),
            connection: open.connection().clone(),
            close_signal: Mutex::default(),
        };
        let mut is_http2 = matches!(self.transport, HttpTransport::Http2);
        let stream: Box<dyn Transport> = if let HttpTransport::Tls(config) = &self.transport {
            let close = open.close_token();
            let handshake = async {
                let handshake = TlsAcceptor::from(config.clone()).accept(stream);
                let handshake = Box::pin(timeout(HANDSHAKE_TIME_MAX, handshake));
                match &self.handshake_runtime {
                    Some(runtime) => runtime
                        .spawn(close.clone().run_until_cancelled_owned(handshake))
                        .await
                        .ok()
                        .flatten(),
                    None => Some(handshake.await),
                }
            };
            let queues = [&*open.connection().handshake_places, turns];
            let ended = close
                .run_until_cancelled(in_turn(queues, handshake))
                .await
                .flatten();
            let Some(result) = ended else {
                return;
            };
            let stream = match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(stream) => stream,
                Err(error) => {
                    self.handshakes_failed.inc();
                    return tracing::debug!(%error, "a TLS handshake failed");
                }
            };
            let (_, session) = stream.get_ref();
            is_http2 = session.alpn_protocol() == Some(b"h2");
            peer.certificates = session.peer_certificates().unwrap_or_default().to_vec();
            Box::new(stream)
        } else {
            Box::new(stream)
        };
        let peer = Arc::new(peer);
        let handler = on_connection(peer.clone());
        let signal = peer.close_signal.lock().take();
        let served = Box::pin(self.serve_http(stream, is_http2, open, handler));
        match signal {
            None => served.await,
            Some(CloseSignal(signal)) => tokio::select! {
                biased;
                () = signal => {}
                () = served => {}
            },
        }
    }

    async fn serve_http(
        &self,
        stream: Box<dyn Transport>,
        is_http2: bool,
        open: &ConnectionGuard,
        handler: impl RequestHandler,
    ) {
        let (token, connection) = (open.close_token(), open.connection().clone());
        let service = service_fn(move |request: Request<Incoming>| {
            // hyper drops the body of such a response only in HTTP/1.1.
            let omits_body = is_http2 && request.method() == hyper::Method::HEAD;
            let mut open_request = connection.begin_request();
            let (mut request, unread) = UnreadBody::track(request);
            open_request.track_head(&mut request);
            let is_read = request.method() == hyper::Method::GET;
            // The future can have many kilobytes, which hyper and tokio would copy each time that
            // they move it.
            let response = (!open_request.is_refused()).then(|| Box::pin(handler.call(request)));
            Box::pin(async move {
                let response = match response {
                    Some(response) => Some(response.await?),
                    None => None,
                };
                let response =
                    response.filter(|r| !open_request.refuses_response(memory_of(r), is_read));
                let bytes = response.as_ref().map_or(0, memory_of);
                let mut response = response.map_or_else(too_many_requests, |response| {
                    response.map(|body| (!omits_body).then_some(body))
                });
                if let Some(unread) = unread {
                    unread.finish(&mut response).await;
                }
                set_date(response.headers_mut());
                let is_finite = response.extensions().get::<FiniteBody>().is_some();
                io::Result::Ok(response.map(|body| open_request.track_body(body, is_finite, bytes)))
            })
        });
        let (alive, dropped) = oneshot::channel();
        let io = TokioIo::new(HeaderDeadline::new(
            stream,
            open.connection().clone(),
            is_http2,
            alive,
        ));
        if is_http2 {
            let streams = StreamTasks::default();
            let _abort = AbortOnDrop(streams.clone());
            let connection = http2::Builder::new(streams.clone())
                .timer(TokioTimer::new())
                .max_concurrent_streams(self.streams_max)
                .max_header_list_size(HEADER_BYTES_MAX)
                .keep_alive_interval(self.ping_interval)
                .keep_alive_timeout(self.ping_timeout)
                .initial_stream_window_size(self.stream_window_bytes)
                .initial_connection_window_size(1 << 20)
                .max_send_buf_size(1 << 20)
                .serve_connection(io, service);
            run(
                pin!(connection),
                token,
                http2::Connection::graceful_shutdown,
            )
            .await;
        } else {
            let connection = http1::Builder::new()
                // hyper's deadline would also end connections that are idle for a shorter time than
                // upstream allows.
                .header_read_timeout(None)
                .max_buf_size(HEADER_BYTES_MAX as usize)
                .serve_connection(io, service)
                .with_upgrades();
            run(
                pin!(connection),
                token,
                http1::UpgradeableConnection::graceful_shutdown,
            )
            .await;
        }
        // After an upgrade another task has the stream. It still counts for the limits, as a
        // connection with a request.
        let _upgraded = open.connection().begin_request();
        token.run_until_cancelled(dropped).await;
    }
}

/// The memory of a response's body. A long one that is not a [`FiniteBody`] is taken for a stream.
fn memory_of(response: &Response<impl Body>) -> usize {
    const STREAM_BYTES: u64 = 1 << 20;
    match response.extensions().get::<FiniteBody>() {
        Some(body) => body.memory_bytes,
        None => response.body().size_hint().lower().min(STREAM_BYTES) as usize,
    }
}

fn too_many_requests<B>() -> Response<Option<B>> {
    let mut response = Response::new(None);
    *response.status_mut() = hyper::StatusCode::TOO_MANY_REQUESTS;
    response
        .headers_mut()
        .insert(hyper::header::RETRY_AFTER, 1.into());
    response
}

/// Begins a handshake after those that have waited longer in the queue of its address, and then in
/// that of all addresses. A slow client does not keep its turn.
async fn in_turn<T>([own, all]: [&Semaphore; 2], handshake: impl Future<Output = T>) -> T {
    let turn = (own.acquire().await, all.acquire().await);
    let mut handshake = pin!(handshake);
    if let Ok(ended) = timeout(HANDSHAKE_TURN, &mut handshake).await {
        return ended;
    }
    drop(turn);
    handshake.await
}

/// Runs a connection until it ends, or until `close` is cancelled and its requests have ended.
async fn run<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<&mut C>,
    close: &CancellationToken,
    shut_down: fn(Pin<&mut C>),
) {
    match close.run_until_cancelled(connection.as_mut()).await {
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::debug!(%error, "a connection ended"),
        None => {
            shut_down(connection.as_mut());
            drop(timeout(DRAIN_TIME_MAX, connection).await);
        }
    }
}

fn log_panic(ended: Result<(), JoinError>) {
    if let Some(error) = ended.err().filter(JoinError::is_panic) {
        tracing::error!(%error, "serving a request panicked");
    }
}

/// Counts a connection until it is dropped.
struct CountedConnection<'a>(&'a Gauge);

impl CountedConnection<'_> {
    fn new(gauge: &Gauge) -> CountedConnection<'_> {
        gauge.inc();
        CountedConnection(gauge)
    }
}

impl Drop for CountedConnection<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Runs the streams of one HTTP/2 connection, and aborts them with it.
#[derive(Clone, Default)]
struct StreamTasks(Arc<Mutex<JoinSet<()>>>);

struct AbortOnDrop(StreamTasks);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.0.lock().abort_all();
    }
}

impl<F> hyper::rt::Executor<F> for StreamTasks
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        let mut set = self.0.lock();
        while let Some(done) = set.try_join_next() {
            log_panic(done);
        }
        set.spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handshakes_begin_in_order_and_silent_clients_lose_their_turn() {
        let (turns, begun, start) = (
            Semaphore::new(HANDSHAKE_TURNS),
            Mutex::new(Vec::new()),
            Instant::now(),
        );
        let unlimited = Semaphore::new(Semaphore::MAX_PERMITS);
        let handshakes = (0..3 * HANDSHAKE_TURNS).map(|client| {
            let begun = &begun;
            in_turn([&unlimited, &turns], async move {
                begun.lock().push((client, start.elapsed()));
                sleep(HANDSHAKE_TIME_MAX).await;
            })
        });
        futures::future::join_all(handshakes).await;
        for (position, (client, waited)) in begun.into_inner().into_iter().enumerate() {
            let round = u32::try_from(client / HANDSHAKE_TURNS).expect("few rounds");
            assert_eq!((client, waited), (position, HANDSHAKE_TURN * round));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_from_one_address_does_not_delay_the_handshake_of_another() {
        let connections = ServedConnections::new(ConnectionLimits::default(), Counter::default());
        let (turns, stop, start) = (
            Semaphore::new(HANDSHAKE_TURNS),
            CancellationToken::new(),
            Instant::now(),
        );
        let hosts = std::iter::repeat_n(1, 200).chain([2]);
        let handshakes = hosts.map(async |host| {
            let open = connections
                .open([192, 0, 2, host].into(), &stop)
                .expect("below the limits");
            let handshake = async {
                let waited = start.elapsed();
                sleep(HANDSHAKE_TIME_MAX).await;
                waited
            };
            in_turn([&open.connection().handshake_places, &turns], handshake).await
        });
        let waited = futures::future::join_all(handshakes).await;
        assert!(
            waited[199] > HANDSHAKE_TURN && waited[200].is_zero(),
            "{waited:?}"
        );
    }
}

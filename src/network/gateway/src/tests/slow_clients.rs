//! Tests that slow and idle clients cannot hold the proxy's connections or memory. The tests
//! advance the clock instead of waiting.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::config::{BackendProtocol, GatewayBackend, HttpRoute, ListenerProtocol};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

/// How far the clock is advanced at a time, and how often at most.
const STEP: Duration = Duration::from_secs(20);
const STEPS_MAX: usize = 600;
/// The real time in which the sockets make progress after each step.
const PAUSE: Duration = Duration::from_millis(50);
/// More than the buffers of the kernel and of the proxy hold together.
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// The flow-control window of each stream of the HTTP/2 client.
const WINDOW_BYTES: u32 = 64 << 10;

/// Advances the clock until the future completes.
pub(crate) async fn advance_clock_until<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    for _ in 0..STEPS_MAX {
        if let Ok(output) = timeout(PAUSE, future.as_mut()).await {
            return output;
        }
        tokio::time::pause();
        tokio::time::advance(STEP).await;
        tokio::time::resume();
    }
    panic!("the proxy has no timeout for this client");
}

/// A gateway with one route. As the routes of Ingresses do, it retries, and so buffers short
/// bodies.
fn gateway(endpoint: std::net::SocketAddr) -> ProxyUnderTest {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        retries: 1,
        ..HttpRoute::default()
    };
    gateway.set_routes_and_web_backend(vec![route], backend_with_endpoints(&[endpoint]));
    gateway
}

async fn connect(gateway: &ProxyUnderTest, bytes: &str) -> TcpStream {
    let connected = TcpStream::connect(("127.0.0.1", gateway.port)).await;
    let mut stream = connected.expect("connected");
    stream.write_all(bytes.as_bytes()).await.expect("sent");
    stream
}

async fn read_until_closed(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    // The proxy may reset the connection.
    let _ = advance_clock_until(stream.read_to_end(&mut response)).await;
    String::from_utf8_lossy(&response).into_owned()
}

type Http2Sender = SendRequest<BoxBody<Bytes, Infallible>>;

/// Opens an HTTP/2 connection that answers pings. The task ends with the connection.
async fn connect_http2(gateway: &ProxyUnderTest) -> (Http2Sender, JoinHandle<hyper::Result<()>>) {
    let stream = TokioIo::new(connect(gateway, "").await);
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .initial_stream_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await
        .expect("HTTP/2");
    (sender, tokio::spawn(connection))
}

async fn get(sender: &mut Http2Sender) {
    let request = Request::get("http://shop/").body(Empty::new().boxed());
    let response = sender.send_request(request.expect("valid")).await;
    let body = response.expect("a response").into_body().collect().await;
    body.expect("a body");
}

/// Starts a response that lasts until its backend connection closes. Returns the client's body and
/// that connection.
async fn start_response(sender: &mut Http2Sender, listener: &TcpListener) -> (Incoming, TcpStream) {
    let request = Request::get("http://shop/").body(Empty::new().boxed());
    let response = sender.send_request(request.expect("valid"));
    let (mut backend, _) = listener.accept().await.expect("accepted");
    assert!(backend.read(&mut [0; 1024]).await.expect("a request") > 0);
    let head = backend.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
    head.expect("sent");
    (response.await.expect("a response").into_body(), backend)
}

#[tokio::test]
async fn slow_headers_end_the_connection() {
    let (echo, requests) = echo_server().await;
    let gateway = gateway(echo);
    for sent in ["", "PRI * HT", "GET / HTTP/1.1\r\nhost: a\r\nx: "] {
        read_until_closed(connect(&gateway, sent).await).await;
    }
    assert_eq!(requests.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_slow_body_gets_a_timeout() {
    let (echo, requests) = echo_server().await;
    let gateway = gateway(echo);
    let request = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1000000\r\n\r\npart";
    let stream = connect(&gateway, request).await;
    while requests.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(PAUSE).await;
    }
    assert_eq!(status_code(&read_until_closed(stream).await), "408");
}

#[tokio::test]
async fn a_slow_body_over_http2_gets_a_timeout() {
    let gateway = gateway(echo_server().await.0);
    let (mut sender, _connection) = connect_http2(&gateway).await;
    let never = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let request = Request::post("http://shop/").header("content-length", "10");
    let slow = sender.send_request(request.body(BoxBody::new(never)).expect("valid"));
    // The proxy has received the slow request when it answers a later one.
    get(&mut sender).await;
    assert_eq!(
        advance_clock_until(slow)
            .await
            .expect("a response")
            .status(),
        408
    );
}

#[tokio::test]
async fn an_idle_http2_connection_is_closed() {
    let gateway = gateway(echo_server().await.0);
    let (mut sender, connection) = connect_http2(&gateway).await;
    get(&mut sender).await;
    let _closed = advance_clock_until(connection).await.expect("no panic");
}

#[tokio::test]
async fn an_idle_connection_stays_open_for_the_configured_time() {
    let idle_timeout = Duration::from_secs(620);
    let gateway = gateway(echo_server().await.0);
    gateway.proxy.set_client_idle_timeout(idle_timeout);
    let start = tokio::time::Instant::now();
    let mut stream = connect(&gateway, "GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    stream.read_u8().await.expect("a response");
    read_until_closed(stream).await;
    assert!(start.elapsed() >= idle_timeout, "{:?}", start.elapsed());

    let start = tokio::time::Instant::now();
    let (mut sender, connection) = connect_http2(&gateway).await;
    get(&mut sender).await;
    let _closed = advance_clock_until(connection).await.expect("no panic");
    assert!(start.elapsed() >= idle_timeout, "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_quiet_http2_backend_is_not_pinged() {
    const PREFACE_BYTES: usize = 24;
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const HEADERS: u8 = 1;
    const PING: u8 = 6;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    let backend = GatewayBackend {
        protocol: BackendProtocol::H2c,
        ..backend_with_endpoints(&[listener.local_addr().expect("an address")])
    };
    gateway.set_routes_and_web_backend(vec![route], backend);
    let _client = connect(&gateway, "GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let (mut backend, _) = listener.accept().await.expect("accepted");
    backend.write_all(&EMPTY_SETTINGS).await.expect("sent");
    let mut preface = [0; PREFACE_BYTES];
    backend.read_exact(&mut preface).await.expect("a preface");
    let mut next_frame_type = async || {
        let length_and_type = backend.read_u32().await.expect("the connection is open");
        let mut rest = vec![0; 5 + (length_and_type >> 8) as usize];
        backend.read_exact(&mut rest).await.expect("a frame");
        length_and_type.to_be_bytes()[3]
    };
    while next_frame_type().await != HEADERS {}
    let is_pinged = advance_clock_until(async {
        let ping = async { while next_frame_type().await != PING {} };
        timeout(Duration::from_mins(5), ping).await.is_ok()
    });
    assert!(!is_pinged.await);
}

#[tokio::test]
async fn a_slow_reader_slows_its_backend_down() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let gateway = gateway(listener.local_addr().expect("an address"));
    let client = connect(&gateway, "GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let (mut backend, _) = listener.accept().await.expect("accepted");
    assert!(backend.read(&mut [0; 1024]).await.expect("a request") > 0);
    let head = backend.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
    head.expect("sent");
    let (chunk, mut sent_bytes) = (vec![0; 64 << 10], 0);
    while let Ok(written) = timeout(PAUSE * 4, backend.write(&chunk)).await {
        sent_bytes += written.expect("sent");
        assert!(
            sent_bytes < BUFFERED_BYTES_MAX,
            "the proxy buffers the response"
        );
    }
    // The kernel ends such a connection after its user timeout, and the proxy then releases the
    // backend.
    drop(client);
    advance_clock_until(async { while backend.write(&chunk).await.is_ok() {} }).await;
}

#[tokio::test]
async fn an_unread_http2_response_releases_its_backend_and_a_quiet_one_stays() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let gateway = gateway(listener.local_addr().expect("an address"));
    let (mut sender, _connection) = connect_http2(&gateway).await;
    let burst = vec![0; 4 * WINDOW_BYTES as usize];

    // The burst makes this stream wait for its window before it becomes quiet.
    let (mut quiet, mut quiet_backend) = start_response(&mut sender, &listener).await;
    let (sent, ()) = tokio::join!(quiet_backend.write_all(&burst), async {
        let mut received_bytes = 0;
        while received_bytes < burst.len() {
            let frame = quiet.frame().await.expect("open").expect("a frame");
            received_bytes += frame.data_ref().map_or(0, Bytes::len);
        }
    });
    sent.expect("sent");

    let (unread, mut backend) = start_response(&mut sender, &listener).await;
    advance_clock_until(async { while backend.write(&burst).await.is_ok() {} }).await;
    assert!(unread.collect().await.is_err(), "the stream is not reset");

    quiet_backend.write_all(b"last").await.expect("sent");
    drop(quiet_backend);
    assert_eq!(quiet.collect().await.expect("a body").to_bytes(), "last");
}

#[tokio::test]
async fn an_unread_http2_response_ends_the_request_body_at_an_http2_backend() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    let (bodies, mut received) = tokio::sync::mpsc::channel(1);
    let service = service_fn(move |request: Request<Incoming>| {
        let bodies = bodies.clone();
        async move {
            if request.method() == Method::GET {
                std::future::pending::<()>().await;
            }
            bodies.send(request.into_body()).await.expect("received");
            let chunk = Bytes::from(vec![0; 16 << 10]);
            let frames = futures::stream::repeat_with(move || {
                Ok::<_, Infallible>(Frame::data(chunk.clone()))
            });
            Ok::<_, Infallible>(Response::new(StreamBody::new(frames)))
        }
    });
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("accepted");
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
    });
    let gateway = gateway(address);
    gateway.update(|config| {
        let backend = GatewayBackend {
            protocol: BackendProtocol::H2c,
            ..backend_with_endpoints(&[address])
        };
        config.backends.insert("web".into(), backend);
    });
    let (mut sender, _connection) = connect_http2(&gateway).await;
    // This request keeps the connection from being closed as idle, which would also end the request
    // body.
    let request = Request::get("http://shop/").body(Empty::new().boxed());
    let _unanswered = sender.send_request(request.expect("valid"));

    let never = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let request = Request::post("http://shop/").body(BoxBody::new(never));
    let response = sender.send_request(request.expect("valid")).await;
    let _unread = response.expect("a response");
    let body = received.recv().await.expect("a request");
    assert!(advance_clock_until(body.collect()).await.is_err());
}

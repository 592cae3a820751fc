//! A listener on a real socket: its limits hold, whatever its handler does.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::{ConnectionLimits, HttpListener, HttpRequest, HttpTransport};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::CancellationToken;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(25);

async fn start(limits: ConnectionLimits) -> SocketAddr {
    start_with(HttpTransport::Http1, limits).await
}

/// Starts a server on which `/login` authenticates a client, `/panic` panics and `/text` has a
/// body.
async fn start_with(transport: HttpTransport, limits: ConnectionLimits) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = socket.local_addr().expect("bound");
    let listener = HttpListener {
        limits,
        ..HttpListener::new(transport)
    };
    tokio::spawn(listener.serve(socket, CancellationToken::new(), |peer| {
        move |request: HttpRequest| {
            let mut body = Bytes::new();
            match request.uri().path() {
                "/text" => body = Bytes::from_static(b"text"),
                "/large" => body = vec![0; 1 << 20].into(),
                "/login" => peer.set_authenticated(),
                path => assert_ne!(path, "/panic"),
            }
            std::future::ready(Ok(Response::new(Full::new(body))))
        }
    }));
    address
}

/// Connects from the loopback address that ends with `host`.
async fn connect(host: u8, server: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind((Ipv4Addr::new(127, 0, 0, host), 0).into())
        .expect("bound");
    socket.connect(server).await.expect("connected")
}

/// Whether a request is answered; false if the connection is closed instead.
async fn is_answered(client: &mut TcpStream, path: &str) -> bool {
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n");
    let mut response = [0; 256];
    let exchange = async {
        client.write_all(request.as_bytes()).await?;
        client.read(&mut response).await
    };
    let read = timeout(DEADLINE, exchange).await.expect("in time");
    read.is_ok() && response.starts_with(b"HTTP/1.1 200")
}

#[tokio::test]
async fn silent_connections_of_one_address_do_not_block_another() {
    let server = start(ConnectionLimits::with_total(16)).await;
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(connect(2, server).await);
    }
    assert!(is_answered(&mut connect(3, server).await, "/").await);
    let mut served = 0;
    for client in &mut silent {
        served += usize::from(is_answered(client, "/").await);
    }
    assert_eq!(served, 4, "a quarter of the connections");
}

#[tokio::test]
async fn only_unauthenticated_connections_are_closed_after_their_time() {
    let unauthenticated_time_max = Some(Duration::from_secs(2));
    let server = start(ConnectionLimits {
        unauthenticated_time_max,
        ..ConnectionLimits::default()
    })
    .await;
    let mut user = connect(2, server).await;
    assert!(is_answered(&mut user, "/login").await);
    let mut anonymous = connect(2, server).await;
    assert!(is_answered(&mut anonymous, "/").await);
    let closed = timeout(DEADLINE, anonymous.read_to_end(&mut Vec::new()))
        .await
        .is_ok();
    assert!(closed && is_answered(&mut user, "/").await);
}

#[tokio::test]
async fn a_panic_of_a_handler_costs_only_its_connection() {
    let server = start(ConnectionLimits::with_total(4)).await;
    for _ in 0..3 {
        assert!(!is_answered(&mut connect(2, server).await, "/panic").await);
    }
    assert!(is_answered(&mut connect(3, server).await, "/").await);
}

#[tokio::test]
async fn the_response_to_head_has_no_body_in_http2() {
    let server = start_with(HttpTransport::Http2, ConnectionLimits::default()).await;
    let io = TokioIo::new(connect(2, server).await);
    let handshake = http2::handshake::<_, _, Empty<Bytes>>(TokioExecutor::new(), io);
    let (mut client, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    for (method, expected) in [(Method::GET, "text"), (Method::HEAD, "")] {
        let request = Request::builder().method(method).uri("http://test/text");
        let request = request.body(Empty::new()).expect("a request");
        let response = client.send_request(request).await.expect("a response");
        let body = response.into_body().collect().await.expect("a valid body");
        assert_eq!(body.to_bytes(), expected);
    }
}

/// Sends a POST whose body the handler does not read, and returns the head of the response.
async fn post(client: &mut TcpStream, headers: &str, body: &[u8]) -> String {
    let head = format!("POST / HTTP/1.1\r\nHost: test\r\n{headers}\r\n\r\n");
    let request = [head.as_bytes(), body].concat();
    client.write_all(&request).await.expect("sent");
    let mut response = Vec::with_capacity(256);
    let read = timeout(DEADLINE, client.read_buf(&mut response)).await;
    read.expect("in time").expect("a response");
    String::from_utf8(response).expect("text")
}

#[tokio::test]
async fn an_unread_body_does_not_cost_the_next_request() {
    let mut client = connect(2, start(ConnectionLimits::default()).await).await;
    // hyper itself discards only what arrives in one read.
    post(&mut client, "Content-Length: 60000", &vec![0; 60_000]).await;
    let chunks = "1\r\na\r\n".repeat(10) + "0\r\n\r\n";
    post(&mut client, "Transfer-Encoding: chunked", chunks.as_bytes()).await;
    assert!(is_answered(&mut client, "/").await);
}

#[tokio::test]
async fn the_end_of_a_connection_is_announced_if_an_unread_body_is_late_or_large() {
    let server = start(ConnectionLimits::default()).await;
    for length in ["1", "1000000000", "1\r\nExpect: 100-continue"] {
        let headers = format!("Content-Length: {length}");
        let response = post(&mut connect(2, server).await, &headers, b"").await;
        assert!(
            response.starts_with("HTTP/1.1 200") && response.contains("connection: close"),
            "{length}: {response}"
        );
    }
}

/// Requests `/large` 100 times on a new connection, and returns the accepted responses unread.
async fn unread_responses(host: u8, server: SocketAddr, first: &str) -> Vec<Response<Incoming>> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(16 << 10);
    let handshake = builder.handshake(TokioIo::new(connect(host, server).await));
    let (mut client, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut get = |path: &str| {
        let request = Request::get(format!("http://test{path}")).body(Empty::<Bytes>::new());
        client.send_request(request.expect("a request"))
    };
    assert_eq!(get(first).await.expect("a response").status(), 200);
    let responses = futures::future::join_all((0..100).map(|_| get("/large"))).await;
    Vec::from_iter(
        responses
            .into_iter()
            .flatten()
            .filter(|r| r.status() == 200),
    )
}

#[tokio::test]
async fn unread_responses_count_against_their_address_connection_and_user() {
    let server = start_with(HttpTransport::Http2, ConnectionLimits::default()).await;
    let mut anonymous = unread_responses(2, server, "/text").await;
    anonymous.extend(unread_responses(2, server, "/text").await);
    assert!((1..=12).contains(&anonymous.len()), "{}", anonymous.len());

    let mut of_user = Vec::new();
    for _ in 0..5 {
        let responses = unread_responses(2, server, "/login").await;
        assert!(responses.len() <= 24, "{}", responses.len());
        of_user.extend(responses);
    }
    assert!((32..=64).contains(&of_user.len()), "{}", of_user.len());
    assert!(!unread_responses(3, server, "/login").await.is_empty());

    let bodies = of_user.into_iter().map(|r| r.into_body().collect());
    let read = timeout(DEADLINE, futures::future::try_join_all(bodies)).await;
    read.expect("in time").expect("all are complete");
    assert!(!unread_responses(2, server, "/login").await.is_empty());
}

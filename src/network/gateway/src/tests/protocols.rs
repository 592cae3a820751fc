//! Tests that the proxy forwards gRPC over HTTP/2, WebSocket upgrades, TCP streams and UDP
//! datagrams.
//!
//! `config.streams` has the backends of TCP and UDP listeners, by port.

use std::convert::Infallible;
use std::time::Duration;

use crate::config::{BackendProtocol, GatewayBackend, HttpRoute, ListenerProtocol};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::tests::{ProxyUnderTest, backend_with_endpoints, refs_to_web_backend};

fn route() -> HttpRoute {
    HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    }
}

#[tokio::test]
async fn grpc_passes_with_its_trailers() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(|request: Request<Incoming>| async move {
                assert_eq!(request.headers()["te"], "trailers");
                let authority = request.uri().authority().map(ToString::to_string);
                let body = request
                    .into_body()
                    .collect()
                    .await
                    .expect("a body")
                    .to_bytes();
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", "0".parse().expect("valid"));
                trailers.insert(
                    "authority",
                    authority.unwrap_or_default().parse().expect("valid"),
                );
                let frames =
                    [Frame::data(body), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
                Ok::<_, Infallible>(Response::new(StreamBody::new(futures::stream::iter(
                    frames,
                ))))
            });
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let backend = GatewayBackend {
        protocol: BackendProtocol::H2c,
        ..backend_with_endpoints(&[address])
    };
    gateway.set_routes_and_web_backend(vec![route()], backend);

    let stream = TcpStream::connect(("127.0.0.1", gateway.port))
        .await
        .expect("connected");
    let connected =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.expect("HTTP/2");
    tokio::spawn(connection);
    for _ in 0..3 {
        let request = Request::post("http://shop/pkg.Service/Call")
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let request = request
            .body(Full::new(Bytes::from("hello")))
            .expect("valid");
        let response = sender.send_request(request).await.expect("a response");
        let body = response.into_body().collect().await.expect("a body");
        let trailers = body.trailers().expect("trailers");
        assert_eq!(
            (&trailers["grpc-status"], &trailers["authority"]),
            (&"0".parse().unwrap(), &"shop".parse().unwrap())
        );
        assert_eq!(body.to_bytes(), "hello");
    }
}

#[tokio::test]
async fn a_websocket_passes_bytes_in_both_directions() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut socket = tokio_tungstenite::accept_async(stream)
                    .await
                    .expect("a WebSocket");
                while let Some(Ok(message)) = futures::StreamExt::next(&mut socket).await {
                    if message.is_close() {
                        return;
                    }
                    futures::SinkExt::send(&mut socket, message)
                        .await
                        .expect("sent");
                }
            });
        }
    });
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    gateway.set_routes_and_web_backend(vec![route()], backend_with_endpoints(&[address]));
    let stream = TcpStream::connect(("127.0.0.1", gateway.port))
        .await
        .expect("connected");
    let (mut socket, _) = tokio_tungstenite::client_async("ws://shop/chat", stream)
        .await
        .expect("a WebSocket");
    for text in ["one", "two"] {
        futures::SinkExt::send(&mut socket, text.into())
            .await
            .expect("sent");
        let answer = futures::StreamExt::next(&mut socket)
            .await
            .expect("open")
            .expect("a message");
        assert_eq!(answer.to_text().expect("text"), text);
    }
}

#[tokio::test]
async fn streams_and_datagrams_reach_their_backend() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let tcp = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (mut read, mut write) = stream.split();
            tokio::io::copy(&mut read, &mut write)
                .await
                .expect("copied");
        }
    });
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    let udp = socket.local_addr().expect("an address");
    tokio::spawn(async move {
        let mut buffer = [0; 100];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            socket
                .send_to(&buffer[..length], client)
                .await
                .expect("sent");
        }
    });
    let start = |protocol, address| {
        let gateway = ProxyUnderTest::start(protocol);
        gateway.update(|config| {
            config
                .streams
                .insert(protocol.port(gateway.port), refs_to_web_backend());
            config
                .backends
                .insert("web".into(), backend_with_endpoints(&[address]));
        });
        gateway
    };
    let gateway = start(ListenerProtocol::Tcp, tcp);
    let mut client = TcpStream::connect(("127.0.0.1", gateway.port))
        .await
        .expect("connected");
    client.write_all(b"hello").await.expect("sent");
    client.shutdown().await.expect("half closed");
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.expect("an answer");
    assert_eq!(answer, "hello");

    let gateway = start(ListenerProtocol::Udp, udp);
    let client = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    // The answer has to come from this address, though the route to the client has another source.
    client
        .connect(("127.0.0.2", gateway.port))
        .await
        .expect("connected");
    for text in [b"one", b"two"] {
        client.send(text).await.expect("sent");
        let mut buffer = [0; 100];
        let length = client.recv(&mut buffer).await.expect("an answer");
        assert_eq!(&buffer[..length], text);
    }
}

#[tokio::test]
async fn a_udp_session_moves_when_its_endpoint_is_removed() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Udp);
    let client = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    let listener = ("127.0.0.1", gateway.port);
    let first = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    let second = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    // The first socket stays open, so no send error ends the session.
    for endpoint in [&first, &second] {
        let address = endpoint.local_addr().expect("an address");
        gateway.update(|config| {
            config.streams.insert(
                ListenerProtocol::Udp.port(gateway.port),
                refs_to_web_backend(),
            );
            config
                .backends
                .insert("web".into(), backend_with_endpoints(&[address]));
        });
        let send_until_received = async {
            let mut buffer = [0; 16];
            loop {
                client.send_to(b"ping", listener).await.expect("sent");
                let received = timeout(Duration::from_millis(50), endpoint.recv_from(&mut buffer));
                if received.await.is_ok() {
                    break;
                }
            }
        };
        timeout(Duration::from_secs(30), send_until_received)
            .await
            .expect("the current endpoint receives the datagrams");
    }
}

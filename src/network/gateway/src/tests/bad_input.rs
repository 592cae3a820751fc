//! Tests that the proxy handles malformed HTTP requests safely, and prevents request smuggling.

use std::sync::atomic::Ordering;

use crate::config::{HttpRoute, ListenerProtocol};

use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

#[tokio::test]
async fn no_request_is_smuggled_in_another_one() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let (echo, backend_request_count) = echo_server().await;
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    gateway.set_routes_and_web_backend(vec![route], backend_with_endpoints(&[echo]));
    let long = format!(
        "GET / HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n",
        "y".repeat(40_000)
    );
    let many = format!(
        "GET / HTTP/1.1\r\nhost: a\r\n{}\r\n",
        "x: y\r\n".repeat(200)
    );
    for (name, request, expected, forwarded_requests) in [
        // The length is ignored and the connection is closed, so the second request is not read.
        (
            "length and chunks",
            "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\nGET /admin HTTP/1.1\r\nhost: a\r\n\r\n",
            "200",
            1,
        ),
        (
            "chunks and length",
            "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\ncontent-length: 4\r\n\r\n0\r\n\r\nGET /admin HTTP/1.1\r\nhost: a\r\n\r\n",
            "200",
            1,
        ),
        (
            "two lengths",
            "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab",
            "400",
            0,
        ),
        (
            "an unknown encoding",
            "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: xchunked\r\n\r\n0\r\n\r\n",
            "400",
            0,
        ),
        (
            "a folded header",
            "GET / HTTP/1.1\r\nhost: a\r\nx: a\r\n b\r\n\r\n",
            "400",
            0,
        ),
        (
            "a space before the colon",
            "GET / HTTP/1.1\r\nhost: a\r\ncontent-length : 5\r\n\r\n",
            "400",
            0,
        ),
        (
            "two hosts",
            "GET / HTTP/1.1\r\nhost: a\r\nhost: b\r\nconnection: close\r\n\r\n",
            "400",
            0,
        ),
        (
            "no host",
            "GET / HTTP/1.1\r\nconnection: close\r\n\r\n",
            "400",
            0,
        ),
        (
            "a tunnel",
            "CONNECT a:1 HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
            "405",
            0,
        ),
        ("a long header", &long, "431", 0),
        ("many headers", &many, "431", 0),
        ("no HTTP", "\x16\x03\x01garbage\r\n\r\n", "400", 0),
    ] {
        backend_request_count.store(0, Ordering::SeqCst);
        let response = gateway.exchange(request).await;
        assert_eq!(status_code(&response), expected, "{name}: {response}");
        assert_eq!(
            backend_request_count.load(Ordering::SeqCst),
            forwarded_requests,
            "{name}"
        );
        assert!(
            !response.contains("content-length: 4\n"),
            "{name}: {response}"
        );
    }
}

#[tokio::test]
async fn a_chunked_get_keeps_its_body_and_loses_the_proxy_header() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    gateway.set_routes_and_web_backend(
        vec![route],
        backend_with_endpoints(&[echo_server().await.0]),
    );
    let request = "GET / HTTP/1.1\r\nhost: a\r\nproxy: elsewhere\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n5\r\nquery\r\n0\r\n\r\n";
    let response = gateway.exchange(request).await;
    assert!(
        response.ends_with("\nquery") && !response.contains("elsewhere"),
        "{response}"
    );
}

#[tokio::test]
async fn the_body_of_a_refused_request_does_not_cost_the_next_one() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let chunks = "1\r\na\r\n".repeat(10);
    let requests = format!(
        "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n{chunks}0\r\n\r\n\
         GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
    );
    let responses = gateway.exchange(&requests).await;
    assert_eq!(responses.matches("HTTP/1.1 404").count(), 2, "{responses}");
}

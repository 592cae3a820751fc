//! Tests how the proxy determines the address of a client behind a load balancer, from
//! `X-Forwarded-For` or the PROXY protocol. All connections of these tests come from 127.0.0.1.
//!
//! Routes lead to the backend named `web`, an echo server. `exchange` sends raw bytes, and returns
//! all that arrives until the connection closes.

use crate::config::{Filter, HttpRoute, ListenerProtocol, ValueMatch};
use crate::proxy::TrustedProxies;

use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

const PROXY_HEADER: &str = "PROXY TCP4 203.0.113.9 127.0.0.1 1024 80\r\n";

/// A gateway whose only route allows the clients in 203.0.113.0/24.
async fn gateway(trusted: &str, use_proxy_protocol: bool) -> ProxyUnderTest {
    let proxies = TrustedProxies {
        ranges: vec![trusted.parse().expect("valid")],
        use_proxy_protocol,
    };
    let gateway = ProxyUnderTest::start_with_trusted_proxies(proxies, ListenerProtocol::Http);
    let route = HttpRoute {
        filters: vec![Filter::AllowSources(vec![
            "203.0.113.0/24".parse().expect("valid"),
        ])],
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    gateway.set_routes_and_web_backend(
        vec![route],
        backend_with_endpoints(&[echo_server().await.0]),
    );
    gateway
}

fn request(forwarded_for: &str) -> String {
    format!(
        "GET / HTTP/1.1\r\nhost: shop\r\nx-forwarded-for: {forwarded_for}\r\nx-forwarded-proto: https\r\nconnection: close\r\n\r\n"
    )
}

fn assert_headers(response: &str, lines: &[&str]) {
    for line in lines {
        assert!(response.lines().any(|l| l == *line), "{line}: {response}");
    }
}

#[tokio::test]
async fn only_trusted_proxies_set_the_client_by_headers() {
    let trusting = gateway("127.0.0.0/8", false).await;
    let response = trusting.exchange(&request("192.0.2.66, 203.0.113.9")).await;
    assert_headers(
        &response,
        &[
            "x-forwarded-for: 203.0.113.9",
            "x-real-ip: 203.0.113.9",
            "x-forwarded-proto: https",
            "x-scheme: https",
            "x-forwarded-host: shop",
        ],
    );
    let forged = request("203.0.113.9, 192.0.2.66");
    assert_eq!(status_code(&trusting.exchange(&forged).await), "403");

    let untrusting = gateway("10.0.0.0/8", false).await;
    assert_eq!(
        status_code(&untrusting.exchange(&request("203.0.113.9")).await),
        "403"
    );
}

#[tokio::test]
async fn only_trusted_proxies_set_the_client_by_the_proxy_protocol() {
    let trusting = gateway("127.0.0.0/8", true).await;
    let with_header = format!("{PROXY_HEADER}{}", request("203.0.113.66"));
    let response = trusting.exchange(&with_header).await;
    // The headers of the request are written by the client, not by the load balancer.
    assert_headers(
        &response,
        &["x-forwarded-for: 203.0.113.9", "x-forwarded-proto: http"],
    );
    assert_eq!(trusting.exchange(&request("203.0.113.9")).await, "");

    let untrusting = gateway("10.0.0.0/8", true).await;
    assert_eq!(status_code(&untrusting.exchange(&with_header).await), "400");
    assert_eq!(
        status_code(&untrusting.exchange(&request("203.0.113.9")).await),
        "403"
    );
}

#[tokio::test]
async fn routes_see_the_forwarded_scheme_of_trusted_proxies_only() {
    for (trusted, expected) in [("127.0.0.0/8", "200"), ("10.0.0.0/8", "404")] {
        let gateway = gateway(trusted, false).await;
        let mut route = HttpRoute {
            backends: refs_to_web_backend(),
            ..HttpRoute::default()
        };
        let https = ValueMatch::Exact("https".into());
        route
            .matches
            .headers
            .push(("x-forwarded-proto".into(), https));
        gateway.set_routes_and_web_backend(
            vec![route],
            backend_with_endpoints(&[echo_server().await.0]),
        );
        let response = gateway.exchange(&request("203.0.113.9")).await;
        assert_eq!(status_code(&response), expected, "{trusted} is trusted");
    }
}

//! Tests the limits of clients over real sockets. All connections come from 127.0.0.1.

use std::time::Duration;

use kontiki_base::testing::Wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::config::{Filter, HttpRoute, ListenerProtocol, RateLimit};
use crate::proxy::TrustedProxies;
use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

const REQUEST: &str = "GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";

fn limited(limit: RateLimit) -> HttpRoute {
    HttpRoute {
        source: "Ingress shop/web".into(),
        filters: vec![Filter::RateLimit(Box::new(limit))],
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    }
}

#[tokio::test]
async fn a_rate_outlasts_changes_and_counts_the_client_that_a_trusted_proxy_names() {
    for (trusted, of_other_client) in [("127.0.0.0/8", "200"), ("10.0.0.0/8", "503")] {
        let proxies = TrustedProxies {
            ranges: vec![trusted.parse().expect("a range")],
            use_proxy_protocol: false,
        };
        let gateway = ProxyUnderTest::start_with_trusted_proxies(proxies, ListenerProtocol::Http);
        let backend = backend_with_endpoints(&[echo_server().await.0]);
        let mut route = limited(RateLimit {
            per_minute: 1,
            burst_multiplier: 2,
            ..RateLimit::default()
        });
        for expected in ["200", "200", "200", "503"] {
            route.retries += 1;
            gateway.set_routes_and_web_backend(vec![route.clone()], backend.clone());
            assert_eq!(status_code(&gateway.exchange(REQUEST).await), expected);
        }
        let other = REQUEST.replace("shop", "shop\r\nx-forwarded-for: 203.0.113.9");
        assert_eq!(
            status_code(&gateway.exchange(&other).await),
            of_other_client
        );
    }
}

#[tokio::test]
async fn a_request_is_in_progress_until_its_response_or_its_tunnel_ends() {
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    for (headers, response) in [
        (
            "",
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\na".to_owned(),
        ),
        (
            upgrade,
            format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\n"),
        ),
    ] {
        let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
        let route = limited(RateLimit {
            concurrent: 1,
            ..RateLimit::default()
        });
        let serve = |address| {
            gateway.set_routes_and_web_backend(
                vec![route.clone()],
                backend_with_endpoints(&[address]),
            );
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        serve(listener.local_addr().expect("an address"));
        let mut client = TcpStream::connect(("127.0.0.1", gateway.port))
            .await
            .expect("connected");
        let request = format!("GET / HTTP/1.1\r\nhost: shop\r\n{headers}\r\n");
        client.write_all(request.as_bytes()).await.expect("sent");
        let (mut backend, _) = listener.accept().await.expect("accepted");
        backend.read_u8().await.expect("a request");
        backend.write_all(response.as_bytes()).await.expect("sent");
        client.read_u8().await.expect("a response");

        serve(echo_server().await.0);
        assert_eq!(status_code(&gateway.exchange(REQUEST).await), "503");
        drop((client, backend));
        Wait::at_most(Duration::from_secs(30))
            .until("the next request passes", async || {
                status_code(&gateway.exchange(REQUEST).await) == "200"
            })
            .await;
    }
}

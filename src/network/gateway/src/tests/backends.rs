//! Tests the proxy's retries, error statuses and cookie affinity, with backends that reset, hang or
//! send invalid responses.

use std::net::SocketAddr;
use std::time::Duration;

use crate::config::{EndpointAffinity, GatewayBackend, HttpRoute, ListenerProtocol};
use crate::observations::TrafficSlot;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

const GET: &str = "GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";
const POST: &str =
    "POST / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ncontent-length: 2\r\n\r\nhi";

/// Starts a server that responds to every request with these bytes; with `None` it never responds.
async fn fixed_response_server(answer: Option<&'static str>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = [0; 1024];
            // The client may disconnect early.
            let _ = stream.read(&mut buffer).await;
            match answer {
                Some(answer) => drop(stream.write_all(answer.as_bytes()).await),
                None => open.push(stream),
            }
        }
    });
    address
}

fn closed_port() -> SocketAddr {
    kontiki_base::testing::reserve_tcp_port().expect("a port")
}

fn route() -> HttpRoute {
    HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    }
}

#[tokio::test]
async fn requests_are_retried_only_where_that_is_safe() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let (echo, _) = echo_server().await;
    let resets = fixed_response_server(Some("")).await;
    let retried = HttpRoute {
        retries: 3,
        ..route()
    };
    let unavailable =
        fixed_response_server(Some("HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n")).await;
    let on_status = HttpRoute {
        retry_on: vec![503],
        ..retried.clone()
    };
    for (name, route, request, endpoint) in [
        (
            "an endpoint refuses connections",
            &route(),
            POST,
            closed_port(),
        ),
        ("an endpoint resets", &retried, GET, resets),
        (
            "the route retries on a status",
            &on_status,
            POST,
            unavailable,
        ),
    ] {
        gateway.set_routes_and_web_backend(
            vec![route.clone()],
            backend_with_endpoints(&[endpoint, echo]),
        );
        for _ in 0..10 {
            let response = gateway.exchange(request).await;
            assert_eq!(status_code(&response), "200", "{name}: {response}");
        }
    }
    // The endpoint may already have processed the request.
    gateway.set_routes_and_web_backend(vec![retried], backend_with_endpoints(&[resets]));
    assert_eq!(status_code(&gateway.exchange(POST).await), "502");
}

#[tokio::test]
async fn a_route_has_the_latency_and_the_errors_of_its_backends() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let route = HttpRoute {
        source: "Ingress shop/web".into(),
        request_timeout: Some(Duration::from_millis(300)),
        ..route()
    };
    let closed = closed_port();
    let hangs = fixed_response_server(None).await;
    for endpoint in [hangs, closed] {
        let backend = backend_with_endpoints(&[endpoint]);
        gateway.set_routes_and_web_backend(vec![route.clone()], backend);
        gateway.exchange(GET).await;
    }
    let seen = gateway.proxy.observations(&route.source);
    let sum = |count: fn(&TrafficSlot) -> u64| seen.traffic.iter().map(count).sum::<u64>();
    assert_eq!(sum(TrafficSlot::requests), 2);
    assert_eq!(sum(|slot| slot.errors.into()), 2);
    assert_eq!(sum(|slot| slot.connect_failures.into()), 1);
    assert!(sum(|slot| slot.slower_than(100)) >= 1, "{seen:?}");
    assert_eq!(seen.unreachable_endpoint, Some(closed));
}

#[tokio::test]
async fn backend_failures_give_502_503_or_504() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let with_backend_timeout = HttpRoute {
        backend_timeout: Some(Duration::from_millis(50)),
        ..route()
    };
    let with_request_timeout = HttpRoute {
        request_timeout: Some(Duration::from_millis(50)),
        ..route()
    };
    let hangs = fixed_response_server(None).await;
    for (name, route, backend, expected) in [
        ("no endpoints", &route(), backend_with_endpoints(&[]), "503"),
        (
            "nothing listens",
            &route(),
            backend_with_endpoints(&[closed_port()]),
            "502",
        ),
        (
            "garbage",
            &route(),
            backend_with_endpoints(&[fixed_response_server(Some("garbage\r\n\r\n")).await]),
            "502",
        ),
        (
            "two lengths",
            &route(),
            backend_with_endpoints(&[fixed_response_server(Some(
                "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab",
            ))
            .await]),
            "502",
        ),
        (
            "no answer",
            &with_backend_timeout,
            backend_with_endpoints(&[hangs]),
            "504",
        ),
        (
            "no answer in the time of the request",
            &with_request_timeout,
            backend_with_endpoints(&[hangs]),
            "504",
        ),
    ] {
        gateway.set_routes_and_web_backend(vec![route.clone()], backend);
        let response = gateway.exchange(GET).await;
        assert_eq!(status_code(&response), expected, "{name}: {response}");
    }
}

#[tokio::test]
async fn the_length_of_a_chunked_response_is_not_passed_on() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let answer = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\ntransfer-encoding: chunked\r\n\r\n5\r\nwhole\r\n0\r\n\r\n";
    gateway.set_routes_and_web_backend(
        vec![route()],
        backend_with_endpoints(&[fixed_response_server(Some(answer)).await]),
    );
    let response = gateway.exchange(GET).await;
    assert!(
        response.contains("whole") && !response.contains("content-length"),
        "{response}"
    );
}

#[tokio::test]
async fn a_cookie_keeps_a_client_at_its_endpoint() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    // Each server comes with the count of its requests.
    let (first, second) = (echo_server().await, echo_server().await);
    let backend = GatewayBackend {
        affinity: EndpointAffinity::Cookie("route".into()),
        ..backend_with_endpoints(&[first.0, second.0])
    };
    gateway.set_routes_and_web_backend(vec![route()], backend);
    let response = gateway.exchange(GET).await;
    let cookie = response
        .lines()
        .find_map(|l| l.strip_prefix("set-cookie: "))
        .expect("a cookie");
    let cookie = cookie.split(';').next().expect("a value");
    let request = GET.replacen("\r\n", &format!("\r\ncookie: a=b; {cookie}\r\n"), 1);
    for _ in 0..10 {
        assert!(!gateway.exchange(&request).await.contains("set-cookie"));
    }
    let mut counts = [first.1, second.1].map(|c| c.load(std::sync::atomic::Ordering::SeqCst));
    counts.sort_unstable();
    assert_eq!(counts, [0, 11]);
}

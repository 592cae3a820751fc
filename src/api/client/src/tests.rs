//! Tests of `RestClient` against scripted TLS servers on localhost: failover, retries and
//! certificate checks.
//!
//! `Client` is the typed wrapper around it; the string in `Client::new` is the field manager of its
//! writes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::{ConnectionTimeouts, RestClient, RestClientConfig};
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use kontiki_pki::{Ca, CertificateProfile, tls};
use kontiki_reconcile::{Api, CallError, Client, ListParams, WatchEvent, WatchParams};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

type Body = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

fn json_response(status: u16, v: &Value) -> http::Response<Body> {
    let body = Full::new(Bytes::from(v.to_string())).boxed();
    http::Response::builder()
        .status(status)
        .body(body)
        .expect("a response")
}

/// The scripted API: pods can be listed and watched; creations conflict.
fn respond(request: &HttpRequest, user: &str) -> http::Response<Body> {
    let query = request.uri().query().unwrap_or_default();
    match (request.method().as_str(), request.uri().path()) {
        ("GET", "/api/v1/pods") if query.contains("watch=true") => {
            assert!(query.contains("resourceVersion=5"), "{query}");
            let events = [
                "{\"type\":\"ADDED\",\"object\":{\"metadata\":{\"name\":\"a\"",
                "}}}\n{\"type\":\"BOOKMARK\",\"object\":{\"metadata\":{\"resourceVersion\":\"8\"}}}\n",
            ];
            let frames = events.map(|e| Ok(Frame::data(Bytes::from_static(e.as_bytes()))));
            let body = StreamBody::new(futures::stream::iter(frames));
            http::Response::new(BodyExt::boxed(body))
        }
        ("GET", "/api/v1/pods") => json_response(
            200,
            &json!({"metadata": {"resourceVersion": "5"}, "items": [{"metadata": {"name": "a"}}]}),
        ),
        ("GET", "/api/v1/nodes/me") => json_response(200, &json!({"user": user})),
        ("POST", "/api/v1/namespaces/ns/pods") => {
            assert_eq!(request.headers()["content-type"], "application/json");
            json_response(
                409,
                &json!({"kind": "Status", "status": "Failure", "reason": "AlreadyExists", "code": 409, "message": "there"}),
            )
        }
        _ => json_response(404, &json!({})),
    }
}

async fn serve(ca: &Ca) -> SocketAddr {
    serve_with_handler(ca, respond).await
}

async fn serve_with_handler(
    ca: &Ca,
    answer: impl Fn(&HttpRequest, &str) -> http::Response<Body> + Clone + Send + Sync + 'static,
) -> SocketAddr {
    let identity = ca
        .issue(&CertificateProfile::server(
            "master",
            &[],
            &["127.0.0.1".parse().expect("an address")],
        ))
        .expect("issued");
    let config = tls::server(&identity, ca.cert_pem(), &["h2"]).expect("a configuration");
    let server = HttpListener::new(HttpTransport::Tls(Arc::new(config)));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(server.serve(listener, Default::default(), move |peer| {
        let subject = peer
            .certificates
            .first()
            .and_then(|c| kontiki_pki::CertificateSubject::from_certificate(c).ok());
        let (user, answer) = (subject.map_or_default(|s| s.user), answer.clone());
        move |request: HttpRequest| std::future::ready(Ok(answer(&request, &user)))
    }));
    address
}

fn config(ca: &Ca, masters: Vec<String>) -> RestClientConfig {
    let identity = ca
        .issue(&CertificateProfile::client("system:node:n", "system:nodes"))
        .expect("issued");
    RestClientConfig {
        masters,
        ca_pem: ca.cert_pem().to_owned(),
        identity: Some(identity),
        ..RestClientConfig::default()
    }
}

/// An address without a listener.
fn closed_address() -> String {
    let address = kontiki_base::testing::reserve_tcp_port().expect("a port");
    format!("https://{address}")
}

#[tokio::test]
async fn requests_fail_over_to_an_available_master() {
    let ca = Ca::create("test").expect("a CA");
    let live = format!("https://{}", serve(&ca).await);
    let rest_client =
        RestClient::new(&config(&ca, vec![closed_address(), live.clone()])).expect("a client");
    let client = Client::new(Arc::new(rest_client.clone()), "test");
    let me: Value = client
        .get(known::nodes(), "", "me")
        .await
        .expect("an answer");
    assert_eq!(me["user"], "system:node:n");
    assert_eq!(rest_client.current_master(), format!("{live}/"));
    let page = rest_client
        .list(known::pods(), ListParams::default())
        .await
        .expect("a list");
    assert_eq!((page.items.len(), page.resource_version.as_str()), (1, "5"));
    let params = WatchParams {
        resource_version: "5".into(),
        ..WatchParams::default()
    };
    let events: Vec<WatchEvent> = rest_client
        .watch(known::pods(), params)
        .await
        .expect("a watch")
        .collect()
        .await;
    assert!(matches!(&events[..], [WatchEvent::Added(_), WatchEvent::Bookmark(r)] if r == "8"));
    let e = client
        .create(known::pods(), "ns", &json!({}))
        .await
        .expect_err("the pod exists");
    assert!(e.is_already_exists(), "{e}");
    let e = client
        .get::<Value>(known::nodes(), "", "other")
        .await
        .expect_err("the node does not exist");
    assert!(e.is_not_found(), "{e}");
}

#[tokio::test]
async fn without_a_connection_writes_certainly_had_no_effect() {
    let ca = Ca::create("test").expect("a CA");
    let client =
        RestClient::new(&config(&ca, vec![closed_address(), closed_address()])).expect("a client");
    let e = Client::new(Arc::new(client), "test")
        .create(known::pods(), "ns", &json!({}))
        .await
        .expect_err("no master is available");
    assert!(
        matches!(
            e,
            CallError::Unavailable {
                maybe_executed: false,
                ..
            }
        ),
        "{e:?}"
    );
}

#[tokio::test]
async fn interrupted_writes_may_have_had_an_effect() {
    let (ca, listener) = (
        Ca::create("test").expect("a CA"),
        TcpListener::bind("127.0.0.1:0").await.expect("a port"),
    );
    let identity = ca
        .issue(&CertificateProfile::server(
            "master",
            &[],
            &["127.0.0.1".parse().expect("an address")],
        ))
        .expect("issued");
    let tls = tls::server(&identity, ca.cert_pem(), &["h2"]).expect("a configuration");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.expect("a connection");
            let stream = TlsAcceptor::from(Arc::new(tls.clone()))
                .accept(tcp)
                .await
                .expect("a handshake");
            // The master fails after it has received the request.
            let service = service_fn(|_: http::Request<Incoming>| async {
                Err::<http::Response<Body>, _>(std::io::Error::other("dead"))
            });
            let served = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service);
            let _ended = tokio::time::timeout(Duration::from_secs(5), served).await;
        }
    });
    let client =
        RestClient::new(&config(&ca, vec![format!("https://{address}")])).expect("a client");
    let e = Client::new(Arc::new(client), "test")
        .create(known::pods(), "ns", &json!({}))
        .await
        .expect_err("the connection ends");
    assert!(
        matches!(
            e,
            CallError::Unavailable {
                maybe_executed: true,
                ..
            }
        ),
        "{e:?}"
    );
}

/// Forwards one connection to a server, and stalls for a time before the handshake and again after
/// `stall` is notified.
async fn stalling_link(server: SocketAddr, times: [Duration; 2], stall: Arc<Notify>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await?;
        let mut server = tokio::net::TcpStream::connect(server).await?;
        tokio::time::sleep(times[0]).await;
        let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
        tokio::select! {
            biased;
            () = stall.notified() => tokio::time::sleep(times[1]).await,
            copied = &mut copy => return copied,
        }
        copy.await
    });
    format!("https://{address}")
}

#[tokio::test]
async fn commands_outlast_a_stalled_master_and_components_leave_it() {
    let ca = Ca::create("test").expect("a CA");
    let server = serve(&ca).await;
    let reaches = async |timeouts, seconds: [u64; 2]| {
        let stall = Arc::new(Notify::new());
        let link = stalling_link(server, seconds.map(Duration::from_secs), stall.clone()).await;
        let config = RestClientConfig {
            timeouts,
            ..config(&ca, vec![link])
        };
        let client = RestClient::new(&config).expect("a client");
        let get = || client.request_raw(http::Method::GET, "/api/v1/pods", "", Bytes::new());
        let connects = get().await.is_ok();
        stall.notify_one();
        connects && get().await.is_ok()
    };
    let results = tokio::join!(
        reaches(ConnectionTimeouts::default(), [3, 0]),
        reaches(ConnectionTimeouts::default(), [0, 10]),
        reaches(ConnectionTimeouts::FAILOVER, [20, 0]),
        reaches(ConnectionTimeouts::FAILOVER, [0, 20]),
    );
    assert_eq!(results, (true, true, false, false));
}

/// Returns a request counter and a handler that answers the first `calls` requests with `status`
/// and `Retry-After: 0`, later ones with 201.
fn initially_unavailable_handler(
    calls: usize,
    status: u16,
) -> (
    Arc<AtomicUsize>,
    impl Fn(&HttpRequest, &str) -> http::Response<Body> + Clone + Send + Sync + 'static,
) {
    let count = Arc::new(AtomicUsize::new(0));
    let requests = count.clone();
    let answer = move |_: &HttpRequest, _: &str| {
        if requests.fetch_add(1, Ordering::SeqCst) >= calls {
            return json_response(201, &json!({"metadata": {"name": "made"}}));
        }
        let mut r = json_response(status, &json!({}));
        let now = http::HeaderValue::from_static("0");
        r.headers_mut().insert("retry-after", now);
        r
    };
    (count, answer)
}

#[tokio::test]
async fn requests_are_retried_after_retry_after() {
    let ca = Ca::create("test").expect("a CA");
    let create = |client: RestClient| async move {
        Client::new(Arc::new(client), "test")
            .create(known::pods(), "ns", &json!({}))
            .await
    };
    for status in [429, 503] {
        let (requests, busy) = initially_unavailable_handler(2, status);
        let (other_master_requests, good) = initially_unavailable_handler(0, status);
        let url = |address: SocketAddr| format!("https://{address}");
        let busy = url(serve_with_handler(&ca, busy).await);
        let good = url(serve_with_handler(&ca, good).await);
        let both = RestClient::new(&config(&ca, vec![busy.clone(), good])).expect("a client");
        create(both).await.expect("the other master is available");
        let counts = || {
            (
                requests.load(Ordering::SeqCst),
                other_master_requests.load(Ordering::SeqCst),
            )
        };
        assert_eq!(counts(), (1, 1));
        let one = RestClient::new(&config(&ca, vec![busy])).expect("a client");
        create(one).await.expect("the master becomes available");
        assert_eq!(counts().0, 3);
    }
    // The number of retries is limited, and a write that may have had an effect is not retried.
    let (requests, never_available) = initially_unavailable_handler(usize::MAX, 503);
    let never_available = format!("https://{}", serve_with_handler(&ca, never_available).await);
    let client = RestClient::new(&config(&ca, vec![never_available])).expect("a client");
    let e = create(client)
        .await
        .expect_err("the master stays unavailable");
    assert!(matches!(e, CallError::Refused(_)), "{e:?}");
    assert_eq!(requests.load(Ordering::SeqCst), 6);
    let (requests, unknown) = initially_unavailable_handler(usize::MAX, 504);
    let unknown = format!("https://{}", serve_with_handler(&ca, unknown).await);
    let client = RestClient::new(&config(&ca, vec![unknown])).expect("a client");
    create(client).await.expect_err("the outcome is unknown");
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn an_error_has_the_delay_of_the_header() {
    let ca = Ca::create("test").expect("a CA");
    let late = serve_with_handler(&ca, |_, _| {
        let mut response = json_response(504, &json!("no Status"));
        response.headers_mut().insert("retry-after", 3.into());
        response
    });
    let masters = vec![format!("https://{}", late.await)];
    let client = RestClient::new(&config(&ca, masters)).expect("a client");
    let client = Client::new(Arc::new(client), "test");
    let result = client.create(known::pods(), "ns", &json!({})).await;
    assert!(
        matches!(&result, Err(CallError::Refused(e)) if e.0.retry_after_seconds == 3),
        "{result:?}"
    );
}

#[tokio::test]
async fn servers_of_another_ca_are_refused() {
    let (trusted_ca, foreign_ca) = (
        Ca::create("ours").expect("a CA"),
        Ca::create("theirs").expect("a CA"),
    );
    let address = serve(&foreign_ca).await;
    let client = RestClient::new(&config(&trusted_ca, vec![format!("https://{address}")]))
        .expect("a client");
    let e = client
        .list(known::pods(), ListParams::default())
        .await
        .expect_err("another CA");
    assert!(e.to_string().contains("certificate"), "{e}");
}

#[test]
fn invalid_configurations_are_refused() {
    let ca = Ca::create("test").expect("a CA");
    assert!(
        RestClient::new(&config(&ca, vec![]))
            .expect_err("none")
            .to_string()
            .contains("no master is given")
    );
    for bad in ["10.0.0.1:6443", "http://h", "https://"] {
        assert!(
            RestClient::new(&config(&ca, vec![bad.into()])).is_err(),
            "{bad}"
        );
    }
}

#[tokio::test]
async fn many_small_unread_frames_do_not_close_the_connection() {
    const FRAMES: usize = 2000;
    let ca = Ca::create("test").expect("a CA");
    let answer = |request: &HttpRequest, user: &str| {
        if request.uri().path() != "/lines" {
            return respond(request, user);
        }
        let frames = (0..FRAMES).map(|_| Ok(Frame::data(Bytes::from_static(b"a line\n"))));
        http::Response::new(BodyExt::boxed(StreamBody::new(futures::stream::iter(
            frames,
        ))))
    };
    let master = format!("https://{}", serve_with_handler(&ca, answer).await);
    let client = RestClient::new(&config(&ca, vec![master])).expect("a client");
    let lines = client.get_stream("/lines").await.expect("a response");
    // The frames arrive during these requests.
    for _ in 0..20 {
        let pods = client.list(known::pods(), ListParams::default());
        pods.await.expect("the connection stays open");
    }
    let bytes: Vec<usize> = lines
        .map(|frame| frame.expect("a frame").len())
        .collect()
        .await;
    assert_eq!(bytes.iter().sum::<usize>(), FRAMES * 7);
}

//! Tests of the webhook client's addresses, TLS names and connection reuse, against an HTTPS server
//! on the loopback interface.

use std::net::Ipv4Addr;

use async_trait::async_trait;
use kontiki_base::Metrics;
use kontiki_http::Connection;
use kontiki_json::json;
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use kontiki_model::{FakeObjectReader, Field};
use kontiki_pki::{Ca, CertificateProfile};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::egress::service_endpoints::ServiceEndpoint;
use kontiki_json::Value;

#[test]
fn addresses_have_upstreams_defaults() {
    let service = |port: Value| json!({"service": {"namespace": "n", "name": "s", "path": "/a/", "port": port}});
    for (config, authority, path) in [
        (service(Value::Null), "s.n.svc:443", "/a"),
        (service(json!(8443)), "s.n.svc:8443", "/a"),
        (json!({"url": "https://[::1]:9/x/y"}), "[::1]:9", "/x/y"),
        (json!({"url": "https://a.example"}), "a.example", "/"),
    ] {
        let endpoint = WebhookEndpoint::new(Field::root(&config));
        assert_eq!((&*endpoint.authority, &*endpoint.path), (authority, path));
    }
    let local = WebhookEndpoint::new(Field::root(&json!({"url": "https://[::1]:9"})));
    assert!(matches!(&local.address, WebhookAddress::Url { host, port: 9 } if is_loopback(host)));
    for invalid in [json!({}), json!(null), json!({"url": "https:// x"})] {
        let endpoint = WebhookEndpoint::new(Field::root(&invalid));
        assert!(
            matches!(endpoint.address, WebhookAddress::Invalid(_)),
            "{invalid}"
        );
    }
}

/// A dialer that connects to a local server for every endpoint.
struct LoopbackDialer {
    port: u16,
    dialled: Mutex<Vec<ServiceEndpoint>>,
}

#[async_trait]
impl EndpointDialer for LoopbackDialer {
    async fn dial(&self, endpoint: &ServiceEndpoint) -> std::io::Result<Connection> {
        self.dialled.lock().push(endpoint.clone());
        Connection::direct((Ipv4Addr::LOCALHOST, self.port)).await
    }
}

/// Starts a server that answers with the `Host` of the request, and returns its port.
async fn serve(ca: &Ca, name: &str, tasks: &Tasks) -> u16 {
    let identity = ca.issue(&CertificateProfile::server(
        "webhook",
        &[name.to_owned()],
        &[],
    ));
    let identity = identity.expect("a certificate");
    let tls = kontiki_pki::tls::server(&identity, ca.cert_pem(), &["http/1.1"]);
    let server = HttpListener::new(HttpTransport::Tls(Arc::new(tls.expect("a configuration"))));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let answer = async |request: HttpRequest| {
        let host = request.headers()[HOST].as_bytes().to_vec();
        Ok(Response::new(Full::new(Bytes::from(host))))
    };
    tasks.spawn(
        "webhook",
        server.serve(listener, tasks.token().clone(), move |_| answer),
    );
    port
}

#[tokio::test]
async fn a_service_is_dialled_at_its_endpoint_and_verified_by_its_dns_name() {
    let tasks = Tasks::default();
    let ca = Ca::create("webhooks").expect("a CA");
    let labels = json!({"kubernetes.io/service-name": "hook"});
    let objects = FakeObjectReader(vec![
        (
            "",
            "services",
            json!({"metadata": {"name": "hook", "namespace": "tools"}, "spec": {"ports": [{"port": 443}]}}),
        ),
        (
            "discovery.k8s.io",
            "endpointslices",
            json!({
                "metadata": {"name": "hook-1", "namespace": "tools", "labels": labels},
                "ports": [{"port": 8443}], "endpoints": [{"addresses": ["10.1.2.3"], "nodeName": "n1"}],
            }),
        ),
    ]);
    let service = json!({"service": {"namespace": "tools", "name": "hook", "port": 443}, "caBundle": BASE64_STANDARD.encode(ca.cert_pem())});
    for (certificate_name, expected) in [
        ("hook.tools.svc", Ok("hook.tools.svc:443")),
        (
            "hook.tools",
            Err(
                "tls: failed to verify certificate: x509: certificate is valid for hook.tools, not hook.tools.svc",
            ),
        ),
    ] {
        let dialer = Arc::new(LoopbackDialer {
            port: serve(&ca, certificate_name, &tasks).await,
            dialled: Mutex::default(),
        });
        let client = WebhookClient {
            dialer: dialer.clone(),
            tasks: tasks.clone(),
            metrics: AdmissionMetrics::new(&Metrics::default()),
        };
        let endpoint = WebhookEndpoint::new(Field::root(&service));
        let post = async || {
            let post = WebhookPost {
                body: Bytes::from_static(b"{}"),
                timeout: Duration::from_secs(10),
                response_bytes_max: 1024,
            };
            endpoint.post(&client, &objects, &post).await
        };
        match (post().await, expected) {
            (Ok(body), Ok(expected)) => assert_eq!(&body[..], expected.as_bytes()),
            (Err(e), Err(expected)) => assert!(e.to_string().ends_with(expected), "{e}"),
            (answered, expected) => panic!("{answered:?} is not {expected:?}"),
        }
        let pod = ServiceEndpoint {
            node: "n1".into(),
            host: "10.1.2.3".into(),
            port: 8443,
        };
        if expected.is_ok() {
            // The connection is used again.
            post().await.expect("an answer");
        }
        assert_eq!(*dialer.dialled.lock(), [pod]);
    }
}

/// Calls a server that gives this response, and `moved` for the path `/a/`. Like Python's
/// `http.server`, it ends a response by closing the connection without `close_notify`.
async fn call_http_1_0_server(response: &str) -> Result<Bytes, PostError> {
    let ca = Ca::create("webhooks").expect("a CA");
    let profile = CertificateProfile::server("webhook", &[], &[Ipv4Addr::LOCALHOST.into()]);
    let identity = ca.issue(&profile).expect("a certificate");
    let tls = kontiki_pki::tls::server(&identity, ca.cert_pem(), &["http/1.1"]);
    let tls = TlsAcceptor::from(Arc::new(tls.expect("a configuration")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let response = response.replace("SERVER", &address.to_string());
    let serve = async {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = tls.accept(stream).await.expect("a handshake");
            let mut request = Vec::new();
            while !request.ends_with(b"{}") {
                request.push(stream.read_u8().await.expect("a request"));
            }
            let is_moved = request.starts_with(b"POST /a/");
            let response = if is_moved {
                "200 OK\r\n\r\nmoved"
            } else {
                &response
            };
            let response = format!("HTTP/1.0 {response}");
            stream.write_all(response.as_bytes()).await.expect("sent");
            stream.flush().await.expect("sent");
        }
    };
    let client = WebhookClient {
        dialer: Arc::new(LoopbackDialer {
            port: 0,
            dialled: Mutex::default(),
        }),
        tasks: Tasks::default(),
        metrics: AdmissionMetrics::new(&Metrics::default()),
    };
    let config = json!({"url": format!("https://{address}/a/"), "caBundle": BASE64_STANDARD.encode(ca.cert_pem())});
    let endpoint = WebhookEndpoint::new(Field::root(&config));
    let post = WebhookPost {
        body: Bytes::from_static(b"{}"),
        timeout: Duration::from_secs(10),
        response_bytes_max: 1024,
    };
    let objects = FakeObjectReader(Vec::new());
    tokio::select! {
        () = serve => panic!("the server cannot accept connections"),
        result = endpoint.post(&client, &objects, &post) => result,
    }
}

#[tokio::test]
async fn a_response_without_a_length_ends_with_its_connection() {
    let whole = call_http_1_0_server("200 OK\r\n\r\n{}").await;
    assert_eq!(whole.expect("a response"), "{}");
    let truncated = call_http_1_0_server("200 OK\r\ncontent-length: 3\r\n\r\n{}").await;
    assert!(truncated.is_err());
}

#[tokio::test]
async fn redirects_are_followed_only_within_the_server() {
    for (code, location, is_followed) in [
        (307, "/a/", true),
        (308, "https://SERVER/a/?timeout=10s", true),
        (302, "/a/", false),
        (307, "/endless", false),
        (307, "https://127.0.0.1:1/a/", false),
    ] {
        let response = format!("{code} Moved\r\nlocation: {location}\r\n\r\n");
        match call_http_1_0_server(&response).await {
            Ok(body) => assert!(is_followed && body == "moved", "{location}"),
            Err(e) => assert!(!is_followed && e.to_string().contains("redirect"), "{e}"),
        }
    }
}

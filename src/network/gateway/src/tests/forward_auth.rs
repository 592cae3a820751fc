//! Tests forward authentication over real sockets. The backend `web` echoes its requests, and the
//! backend `auth` answers as the client's `Authorization` tells it to.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::config::{
    AuthProtocol, AuthRoute, AuthServer, CorsPolicy, Filter, ForwardAuth, HttpRoute,
    ListenerProtocol, PathMatch, VirtualHost,
};
use crate::ingress::restrictions::NGINX_PREFIX;
use crate::ingress::settings::Settings;
use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo, echo_server, refs_to_web_backend, status_code,
};

/// Starts a server whose status is the value of `Authorization`, or else 401. It keeps the text of
/// its last request.
async fn auth_server() -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    let last = Arc::new(Mutex::new(String::new()));
    let shared = last.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let last = shared.clone();
            let service = service_fn(move |request| verdict(request, last.clone()));
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, last)
}

async fn verdict(
    request: Request<Incoming>,
    last: Arc<Mutex<String>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let status = request.headers().get("authorization");
    let status = status.and_then(|v| v.to_str().ok()?.parse::<u16>().ok());
    let Ok(echoed) = echo(request, Arc::default()).await;
    let Ok(text) = echoed.into_body().collect().await;
    *last.lock() = String::from_utf8_lossy(&text.to_bytes()).into_owned();
    let response = Response::builder()
        .status(status.unwrap_or(401))
        .header("x-user", "alice")
        .header("x-internal", "secret")
        .header("set-cookie", "session=1")
        .header("set-cookie", "session_2=2")
        .header("www-authenticate", "Bearer")
        .header("location", "/login");
    Ok(response.body("page of the server".into()).expect("valid"))
}

struct Fixture {
    gateway: ProxyUnderTest,
    auth_request: Arc<Mutex<String>>,
    backend_requests: Arc<AtomicUsize>,
}

impl Fixture {
    async fn new() -> Fixture {
        let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
        let (auth, auth_request) = auth_server().await;
        let (web, backend_requests) = echo_server().await;
        gateway.update(|config| {
            for (name, address) in [("auth", auth), ("web", web)] {
                let backend = backend_with_endpoints(&[address]);
                config.backends.insert(name.into(), backend);
            }
        });
        Fixture {
            gateway,
            auth_request,
            backend_requests,
        }
    }

    fn set_routes(&self, hostname: &str, routes: Vec<HttpRoute>) {
        let host = VirtualHost {
            routes,
            ..VirtualHost::default()
        };
        let key = self.gateway.host_key(hostname);
        self.gateway
            .update(|config| drop(config.hosts.insert(key, host)));
    }

    /// Sends a request with this first line, further headers and body. Only one with the status 200
    /// may reach the backend.
    async fn send(&self, line: &str, headers: &str, body: &str) -> String {
        let before = self.backend_requests.load(Ordering::SeqCst);
        let request = format!(
            "{line} HTTP/1.1\r\nhost: Shop:8080\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = self.gateway.exchange(&request).await;
        let forwarded = self.backend_requests.load(Ordering::SeqCst) - before;
        assert_eq!(
            forwarded,
            usize::from(status_code(&response) == "200"),
            "{response}"
        );
        response
    }

    async fn get(&self, verdict: u16) -> String {
        self.send("GET /a?b=c", &format!("authorization: {verdict}\r\n"), "")
            .await
    }
}

fn protected(auth: ForwardAuth) -> HttpRoute {
    HttpRoute {
        filters: vec![Filter::ForwardAuth(Box::new(auth))],
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    }
}

/// A route with these annotations of ingress-nginx.
fn annotated(server: AuthServer, annotations: &[(&str, &str)]) -> HttpRoute {
    let all = annotations.iter();
    let all = BTreeMap::from_iter(all.map(|(k, v)| (format!("{NGINX_PREFIX}{k}"), (*v).into())));
    let (settings, problems) = Settings::from_annotations(&all);
    assert_eq!(problems, []);
    let settings = settings.forward_auth.expect("it has a URL");
    protected(ForwardAuth {
        server,
        protocol: AuthProtocol::Nginx(settings.request),
        response_headers: settings.response_headers,
    })
}

fn auth_backend() -> AuthServer {
    AuthServer::Backend("auth".into())
}

#[track_caller]
fn assert_lines(text: &str, present: &[&str], absent: &[&str]) {
    for line in present {
        assert!(text.lines().any(|l| l == *line), "{line}: {text}");
    }
    for part in absent {
        assert!(!text.contains(part), "{part}: {text}");
    }
}

#[tokio::test]
async fn the_backend_gets_the_identity_from_the_server_and_never_from_the_client() {
    let fixture = Fixture::new().await;
    let annotations = [
        ("auth-url", "http://sso.shop.svc:4180/verify?for=$host"),
        ("auth-response-headers", "X-User, X-Groups, Authorization"),
        (
            "auth-snippet",
            "proxy_set_header X-Client \"at $remote_addr\";",
        ),
    ];
    fixture.set_routes("", vec![annotated(auth_backend(), &annotations)]);
    let forged = ["x-user", "X_User", "x-groups", "x.groups"];
    let described = [
        "x-original-url",
        "x_original_uri",
        "x-forwarded-uri",
        "x-client",
    ];
    let headers = |names: [&str; 4]| {
        let forged = names.map(|name| format!("{name}: forged\r\n")).concat();
        format!("authorization: 202\r\ncookie: a=b\r\n{forged}")
    };
    assert_lines(
        &fixture.send("PUT /a?b=c", &headers(forged), "text").await,
        &[
            "PUT /a?b=c",
            "x-user: alice",
            "text",
            "set-cookie: session=1",
            "set-cookie: session_2=2",
        ],
        &["forged", "secret", "authorization"],
    );
    fixture
        .send("PUT /a?b=c", &headers(described), "text")
        .await;
    assert_lines(
        &fixture.auth_request.lock(),
        &[
            "GET /verify?for=shop",
            "host: sso.shop.svc",
            "cookie: a=b",
            "x-original-url: http://Shop:8080/a?b=c",
            "x-original-method: PUT",
            "x-auth-request-redirect: /a?b=c",
            "x-real-ip: 127.0.0.1",
            "x-client: at 127.0.0.1",
        ],
        &["forged", "text", "content-length"],
    );
}

#[tokio::test]
async fn the_status_of_the_server_counts_as_with_nginx() {
    let fixture = Fixture::new().await;
    let url = ("auth-url", "http://sso.shop.svc/verify$request_uri");
    fixture.set_routes("", vec![annotated(auth_backend(), &[url])]);
    for (verdict, status) in [
        (204, "200"),
        (401, "401"),
        (403, "403"),
        (302, "500"),
        (404, "500"),
    ] {
        assert_eq!(
            status_code(&fixture.get(verdict).await),
            status,
            "{verdict}"
        );
    }
    let hidden = ["secret", "cookie", "page of the server"];
    assert_lines(
        &fixture.get(401).await,
        &["www-authenticate: Bearer"],
        &hidden,
    );
    for path in ["/../health", "/%2e%2E%2fhealth", "/..;/health"] {
        let response = fixture
            .send(&format!("GET {path}"), "authorization: 200\r\n", "")
            .await;
        assert_eq!(status_code(&response), "400", "{path}");
    }

    for (sign_in, location) in [
        (
            "https://$host/start?rd=$escaped_request_uri",
            "https://shop/start?rd=%2Fa%3Fb%3Dc",
        ),
        (
            "https://sso/",
            "https://sso/?rd=http://Shop:8080%2Fa%3Fb%3Dc",
        ),
        (
            "/?rm=$request_method",
            "/?rm=GET&rd=http://Shop:8080%2Fa%3Fb%3Dc",
        ),
    ] {
        let route = annotated(auth_backend(), &[url, ("auth-signin", sign_in)]);
        fixture.set_routes("", vec![route]);
        let location = format!("location: {location}");
        let lines = ["HTTP/1.1 302 Found", &location, "set-cookie: session=1"];
        assert_lines(&fixture.get(401).await, &lines, &[]);
        assert_eq!(status_code(&fixture.get(403).await), "403");
    }

    // A socket that is bound, and does not listen, refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().expect("a socket");
    closed.bind(([127, 0, 0, 1], 0).into()).expect("bound");
    for endpoints in [&[closed.local_addr().expect("an address")][..], &[]] {
        let backend = backend_with_endpoints(endpoints);
        let gateway = &fixture.gateway;
        gateway.update(|config| drop(config.backends.insert("auth".into(), backend)));
        let lines = ["HTTP/1.1 500 Internal Server Error"];
        assert_lines(&fixture.get(200).await, &lines, &["127.0.0.1"]);
    }
}

#[tokio::test]
async fn a_route_of_the_gateway_answers_only_if_it_is_the_intended_one() {
    let fixture = Fixture::new().await;
    let through = |hostname: Option<&str>, method| {
        let server = AuthServer::Route(AuthRoute {
            port: fixture.gateway.port,
            hostname: hostname.map(Into::into),
            namespace: hostname.map(|_| "sso".into()),
        });
        annotated(
            server,
            &[
                ("auth-url", "https://$host/oauth2/auth"),
                ("auth-method", method),
            ],
        )
    };
    let of_server = |namespace: &str, filters| {
        let mut route = HttpRoute {
            source: format!("Ingress {namespace}/login"),
            filters,
            backends: refs_to_web_backend(),
            ..HttpRoute::default()
        };
        route.backends[0].name = "auth".into();
        route.matches.path = PathMatch::Prefix("/oauth2".into());
        route
    };
    let status = async || status_code(&fixture.get(200).await).to_owned();

    // The request to the server matches the protected route itself.
    fixture.set_routes("shop", vec![through(None, "GET")]);
    assert_eq!(status().await, "500");
    let closed = Filter::AllowSources(Vec::new());
    for (filters, expected) in [
        (vec![], "200"),
        (vec![closed], "403"),
        (vec![Filter::Respond(200)], "500"),
    ] {
        fixture.set_routes(
            "shop",
            vec![of_server("shop", filters), through(None, "GET")],
        );
        assert_eq!(status().await, expected);
    }
    let cors = vec![Filter::Cors(CorsPolicy {
        origins: vec!["*".into()],
        ..CorsPolicy::default()
    })];
    fixture.set_routes(
        "shop",
        vec![of_server("shop", cors), through(None, "OPTIONS")],
    );
    let preflight = "origin: http://a\r\naccess-control-request-method: GET\r\n";
    assert_eq!(
        status_code(&fixture.send("GET /", preflight, "").await),
        "500"
    );

    fixture.set_routes("shop", vec![through(Some("login.example"), "GET")]);
    for (hostname, namespace, expected) in [
        ("", "sso", "500"),
        ("*.example", "sso", "500"),
        ("login.example", "other", "500"),
        ("login.example", "sso", "200"),
    ] {
        fixture.set_routes(hostname, vec![of_server(namespace, Vec::new())]);
        assert_eq!(status().await, expected, "{hostname} of {namespace}");
    }
}

#[tokio::test]
async fn external_auth_follows_the_gateway_api() {
    let fixture = Fixture::new().await;
    let set_route = |body_bytes_max| {
        let auth = ForwardAuth {
            server: auth_backend(),
            protocol: AuthProtocol::GatewayApi {
                path_prefix: "/verify".into(),
                request_headers: vec!["Cookie".into()],
                body_bytes_max,
            },
            response_headers: vec!["X-User".into(), "X-Groups".into()],
        };
        fixture.set_routes("", vec![protected(auth)]);
    };
    let headers = "authorization: 200\r\ncookie: a=b\r\nx-groups: forged\r\n";
    for (bytes_max, length, body) in [
        (0, "content-length: 0", ""),
        (4, "content-length: 4", "text"),
    ] {
        set_route(bytes_max);
        let response = fixture.send("PUT /../a?b=c", headers, "text").await;
        assert_lines(&response, &["x-user: alice", "text"], &["forged", "secret"]);
        let request = fixture.auth_request.lock().clone();
        let lines = [
            "PUT /verify/a?b=c",
            "host: Shop:8080",
            "cookie: a=b",
            length,
        ];
        assert_lines(&request, &lines, &["forged", "x-forwarded"]);
        assert!(request.ends_with(&format!("\n\n{body}")), "{request}");
    }
    assert_eq!(
        status_code(&fixture.send("PUT /", headers, "texts").await),
        "413"
    );

    let lines = [
        "HTTP/1.1 302 Found",
        "location: /login",
        "page of the server",
    ];
    assert_lines(&fixture.get(302).await, &lines, &["text/plain"]);
    for (verdict, status) in [(202, "403"), (401, "401"), (503, "500")] {
        assert_eq!(
            status_code(&fixture.get(verdict).await),
            status,
            "{verdict}"
        );
    }
}

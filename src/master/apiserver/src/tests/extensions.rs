//! Tests API aggregation (proxying, identity headers, discovery) against an API server with an
//! in-memory store and a local HTTPS extension server. Its names (`wardle`, `flunders`) are those
//! of upstream's sample API server. It is reached through the tunnel of a fake node.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Method, Request, Response};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper_util::rt::TokioIo;
use kontiki_api::catalogue::known;
use kontiki_api::{Resource, interned};
use kontiki_base::Tasks;
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use kontiki_pki::{Ca, CertificateProfile};
use kontiki_raft::{Op, Txn};
use kontiki_reconcile::ListParams;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

use super::custom_resources::wait_for_status;
use super::tunnels::POD_IP;
use super::{DEADLINE, TestApiServer, start_apiserver};

const GROUP_VERSION: &str = "/apis/wardle.example.com/v1alpha1";
const FLUNDERS: &str = "/apis/wardle.example.com/v1alpha1/namespaces/default/flunders";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

type ExtensionResponse = Response<BoxBody<Bytes, Infallible>>;

/// A fake extension server with the resource `flunders`, named after upstream's sample API server.
struct FakeExtensionServer {
    port: u16,
    ca: Ca,
    /// The path and headers of all requests.
    requests: Mutex<Vec<(String, HeaderMap)>>,
    is_broken: AtomicBool,
    tasks: Tasks,
}

impl FakeExtensionServer {
    /// Starts the server at the address of the pod. Clients need a certificate of the cluster.
    async fn start(c: &TestApiServer) -> Arc<FakeExtensionServer> {
        let ca = Ca::create("wardle").expect("a CA");
        let profile = CertificateProfile::server("wardle", &["wardle.default.svc".into()], &[]);
        let identity = ca.issue(&profile).expect("a certificate");
        let front_proxy_ca = c.pki.ca().front_proxy_ca().expect("a CA");
        let tls = kontiki_pki::tls::server(&identity, front_proxy_ca.cert_pem(), &["http/1.1"]);
        let server = HttpListener::new(HttpTransport::Tls(Arc::new(tls.expect("a configuration"))));
        let listener = TcpListener::bind((POD_IP, 0)).await.expect("a free port");
        let wardle = Arc::new(FakeExtensionServer {
            port: listener.local_addr().expect("bound").port(),
            ca,
            requests: Mutex::default(),
            is_broken: AtomicBool::new(false),
            tasks: Tasks::default(),
        });
        let (fake, token) = (wardle.clone(), wardle.tasks.token().clone());
        wardle.tasks.spawn(
            "wardle",
            server.serve(listener, token, move |peer| {
                assert!(
                    !peer.certificates.is_empty(),
                    "a client without a certificate"
                );
                let fake = fake.clone();
                move |request: HttpRequest| std::future::ready(Ok(fake.respond(request)))
            }),
        );
        wardle
    }

    fn respond(&self, mut request: HttpRequest) -> ExtensionResponse {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let sent = (uri.to_string(), request.headers().clone());
        self.requests.lock().push(sent);
        let answer = |status: u16, body: Value| {
            let body = Full::new(Bytes::from(body.to_string())).boxed();
            let answer = Response::builder().status(status);
            answer.body(body).expect("a response")
        };
        if self.is_broken.load(Ordering::SeqCst) {
            return answer(500, json!("out of order"));
        }
        let flunder = json!({"metadata": {"name": "f", "namespace": "default", "uid": "1"}});
        let is_watch = uri.query().is_some_and(|q| q.contains("watch"));
        match (method, uri.path()) {
            (Method::GET, GROUP_VERSION) => answer(
                200,
                json!({"kind": "APIResourceList", "groupVersion": "wardle.example.com/v1alpha1", "resources": [
                    {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder", "verbs": ["delete", "get", "list", "watch"]},
                ]}),
            ),
            (Method::GET, "/openapi/v3") => {
                let url = format!("/openapi/v3{GROUP_VERSION}?hash=1");
                let name = GROUP_VERSION.trim_start_matches('/');
                answer(200, json!({"paths": {name: {"serverRelativeURL": url}}}))
            }
            (Method::GET, "/openapi/v3/apis/wardle.example.com/v1alpha1") => {
                answer(200, json!({"openapi": "3.0.0"}))
            }
            (Method::GET, FLUNDERS) if is_watch => {
                // The watch stays open after its first event.
                let event = format!("{}\n", json!({"type": "ADDED", "object": flunder}));
                let first = futures::stream::iter([Ok(Frame::data(Bytes::from(event)))]);
                let body = StreamBody::new(first.chain(futures::stream::pending()));
                Response::new(BodyExt::boxed(body))
            }
            (Method::GET, FLUNDERS) => answer(
                200,
                json!({"kind": "FlunderList", "metadata": {"resourceVersion": "7"}, "items": [flunder]}),
            ),
            (Method::POST, FLUNDERS) => {
                let body = request
                    .into_body()
                    .map_err(|e| -> Infallible { panic!("{e}") });
                let mut answer = Response::new(body.boxed());
                *answer.status_mut() = http::StatusCode::CREATED;
                answer
            }
            (Method::GET, path) if path.ends_with("/moved") => {
                let mut answer = answer(302, Value::Null);
                let elsewhere = http::HeaderValue::from_static("https://elsewhere.example/");
                answer.headers_mut().insert("location", elsewhere);
                answer
            }
            (Method::GET, path) if path.ends_with("/echo") => {
                let connection = hyper::upgrade::on(&mut request);
                self.tasks.spawn_transient("echo", async move {
                    let connection = connection.await.expect("an upgrade");
                    let (mut read, mut write) = tokio::io::split(TokioIo::new(connection));
                    drop(tokio::io::copy(&mut read, &mut write).await);
                });
                let mut answer = answer(101, Value::Null);
                *answer.body_mut() = Full::default().boxed();
                let headers = answer.headers_mut();
                headers.insert("connection", http::HeaderValue::from_static("upgrade"));
                headers.insert("upgrade", http::HeaderValue::from_static("echo"));
                answer
            }
            (_, path) => answer(
                404,
                json!({"kind": "Status", "code": 404, "reason": "NotFound", "message": path}),
            ),
        }
    }

    /// Installs the server: its Service, and its APIService.
    async fn install(&self, c: &TestApiServer, tasks: &Tasks) {
        // The node `n1` and the pod `web`. The kubelet port is 0, as no kubelet is called.
        c.create_node_and_pod(0).await;
        c.open_tunnel(tasks).await;
        let create = async |path: &str, object: Value| {
            let created = c.send_as_admin(Method::POST, path, object).await;
            assert_eq!(created.status, 201, "{:?}", created.body);
            assert!(created.headers.get("warning").is_none());
        };
        let service = json!({"metadata": {"name": "wardle"}, "spec": {"ports": [{"port": 443}]}});
        create("/api/v1/namespaces/default/services", service).await;
        // Endpoints may not have loopback addresses, but tests have no others: the address is
        // changed in the store.
        let address = "10.0.0.99";
        let slice = json!({
            "metadata": {"name": "wardle", "labels": {"kubernetes.io/service-name": "wardle"}},
            "addressType": "IPv4", "ports": [{"name": "", "port": self.port}],
            "endpoints": [{"addresses": [address], "nodeName": "n1"}],
        });
        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        create(slices, slice).await;
        let key = "/registry/discovery.k8s.io/endpointslices/default/wardle";
        let stored = c.store.get(key.as_bytes(), None).expect("readable");
        let mut value = stored.expect("it is stored").value.to_vec();
        let at = value
            .windows(address.len())
            .position(|w| w == address.as_bytes());
        let at = at.expect("it has the address");
        value[at..at + address.len()].copy_from_slice(POD_IP.to_string().as_bytes());
        let op = Op::Put {
            key: key.into(),
            value: value.into(),
            ttl: None,
        };
        let txn = Txn {
            ops: vec![op],
            ..Txn::default()
        };
        c.store.txn(txn).await.expect("written");
        let spec = json!({
            "group": "wardle.example.com", "version": "v1alpha1", "groupPriorityMinimum": 17000, "versionPriority": 15,
            "service": {"namespace": "default", "name": "wardle"}, "caBundle": STANDARD.encode(self.ca.cert_pem()),
        });
        let metadata = json!({"name": "v1alpha1.wardle.example.com"});
        create(API_SERVICES, json!({"metadata": metadata, "spec": spec})).await;
        wait_for_status(c, FLUNDERS, 200).await;
    }

    /// The headers of the last request for a path.
    fn last_request_headers(&self, path: &str) -> HeaderMap {
        let requests = self.requests.lock();
        let (_, headers) = requests
            .iter()
            .rfind(|(p, _)| p == path)
            .expect("a request");
        headers.clone()
    }
}

impl TestApiServer {
    /// The version of the group in aggregated discovery, and the position of the group.
    async fn discovery_entry_and_position(&self) -> (Value, usize) {
        let request = Request::get("/apis")
            .header("host", "localhost")
            .header("accept", AGGREGATED)
            .body(Full::default())
            .expect("a request");
        let mut sender = self.connect(Some(&self.admin_identity())).await;
        let response = sender.send_request(request).await.expect("an answer");
        let body = response
            .into_body()
            .collect()
            .await
            .expect("a body")
            .to_bytes();
        let all: Value = serde_json::from_slice(&body).expect("JSON");
        let mut groups = all["items"].as_array().expect("groups").iter();
        let is_wardle = |g: &Value| g["metadata"]["name"] == "wardle.example.com";
        let at = groups.clone().position(is_wardle).expect("it is listed");
        (
            groups.nth(at).expect("it is there")["versions"][0].clone(),
            at,
        )
    }

    /// Waits until aggregated discovery reports this freshness for the group version.
    async fn wait_for_freshness(&self, freshness: &str) -> Value {
        let reached = async {
            loop {
                let (version, _) = self.discovery_entry_and_position().await;
                if version["freshness"] == freshness {
                    return version;
                }
            }
        };
        let reached = tokio::time::timeout(DEADLINE, reached).await;
        reached.unwrap_or_else(|_| panic!("the freshness never became {freshness}"))
    }

    async fn available_condition(&self) -> Value {
        let path = format!("{API_SERVICES}/v1alpha1.wardle.example.com");
        let service = self
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        service["status"]["conditions"][0].clone()
    }
}

#[tokio::test]
async fn requests_reach_the_extension_server_with_the_identity_of_the_user() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let wardle = FakeExtensionServer::start(&c).await;
    wardle.install(&c, &tasks).await;
    assert_eq!(
        c.available_condition().await["message"],
        "all checks passed"
    );

    let path = format!("{FLUNDERS}?fieldManager=x");
    let request = Request::post(&path)
        .header("host", "localhost")
        .header("x-remote-user", "forged")
        .header("x-remote-extra-scopes", "all")
        .header("authorization", "Basic c2VjcmV0")
        .body(Full::new(Bytes::from_static(b"{\"kind\":\"Flunder\"}")))
        .expect("a request");
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let response = sender.send_request(request).await.expect("an answer");
    assert_eq!(response.status(), 201);
    let body = response.into_body().collect().await.expect("a body");
    assert_eq!(&*body.to_bytes(), b"{\"kind\":\"Flunder\"}");
    let sent = wardle.last_request_headers(&path);
    assert_eq!(sent["x-remote-user"], "kubernetes-admin");
    let groups: Vec<_> = sent.get_all("x-remote-group").iter().collect();
    assert_eq!(groups, ["system:masters", "system:authenticated"]);
    assert!(!sent.contains_key("x-remote-extra-scopes"));
    assert!(!sent.contains_key("authorization"));

    let user = c
        .pki
        .ca()
        .issue(&CertificateProfile::client("jane", "developers"));
    let user = user.expect("a certificate");
    let secret = format!("{FLUNDERS}/secret");
    let refused = c.send(Some(&user), Method::GET, &secret, "").await;
    assert_eq!(refused.status, 403);
    assert!(
        !wardle
            .requests
            .lock()
            .iter()
            .any(|(path, _)| *path == secret)
    );
    let traversal = format!("{FLUNDERS}/f/status/..%2f../secrets");
    let refused = c.send_as_admin(Method::GET, &traversal, Value::Null).await;
    assert_eq!(refused.status, 400);

    let moved = format!("{FLUNDERS}/moved");
    let moved = c.send_as_admin(Method::GET, &moved, Value::Null).await;
    assert_eq!((moved.status, moved.headers.get("location")), (502, None));

    // In-process components reach the extension server, too.
    let flunders = interned::resource(Resource {
        group: "wardle.example.com",
        version: "v1alpha1",
        plural: "flunders",
        ..known::pods().clone()
    });
    let mut params = ListParams {
        namespace: "default".into(),
        ..ListParams::default()
    };
    let api = &c.server.in_process;
    let page = api.list(flunders, params.clone()).await.expect("a list");
    assert_eq!((page.items.len(), &*page.resource_version), (1, "7"));
    params.namespace = "other".into();
    let refused = api.list(flunders, params).await.expect_err("it has none");
    assert!(refused.is_not_found(), "{refused}");
    c.tasks.stop().await;
}

#[tokio::test]
async fn watches_and_upgrades_pass_through() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let wardle = FakeExtensionServer::start(&c).await;
    wardle.install(&c, &tasks).await;
    let watch = Request::get(format!("{FLUNDERS}?watch=1")).header("host", "localhost");
    let watch = watch.body(Full::default());
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let response = sender.send_request(watch.expect("a request")).await;
    let mut events = response.expect("an answer").into_body();
    let first = tokio::time::timeout(DEADLINE, events.frame()).await;
    let first = first.expect("it does not wait for the end");
    let first = first.expect("an event").expect("an event").into_data();
    let event: Value = serde_json::from_slice(&first.expect("data")).expect("an event");
    assert_eq!(event["type"], "ADDED");

    let admin = c.admin_identity();
    let tls = kontiki_pki::tls::client(c.pki.ca().cert_pem(), Some(&admin), &["http/1.1"]);
    let connector = TlsConnector::from(Arc::new(tls.expect("a configuration")));
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    let mut stream = connector
        .connect(name, c.connect_tcp().await)
        .await
        .expect("TLS");
    let request = format!(
        "GET {FLUNDERS}/f/echo HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("the head"));
    }
    assert!(head.starts_with(b"HTTP/1.1 101"));
    stream.write_all(b"hello").await.expect("sent");
    let mut echo = [0; 5];
    let read = tokio::time::timeout(DEADLINE, stream.read_exact(&mut echo)).await;
    read.expect("in time").expect("received");
    assert_eq!(&echo, b"hello");
    let metrics = c.metrics.encode();
    let open = metrics
        .lines()
        .find_map(|line| line.strip_prefix("apiserver_connections "));
    let open: u32 = open.expect("a gauge").parse().expect("a number");
    assert!(
        open >= 3,
        "the watch, the node's tunnel and the upgraded stream count: {open}"
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn discovery_shows_extension_servers_and_does_not_wait_for_them() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let wardle = FakeExtensionServer::start(&c).await;
    wardle.install(&c, &tasks).await;
    let version = c.wait_for_freshness("Current").await;
    assert_eq!(version["resources"][0]["resource"], "flunders");
    let (_, at) = c.discovery_entry_and_position().await;
    let groups = c
        .send_as_admin(Method::GET, "/apis", Value::Null)
        .await
        .json();
    assert_eq!(groups["groups"][at]["name"], "wardle.example.com");
    assert_eq!(
        groups["groups"][at + 1]["name"],
        "storage.k8s.io",
        "by priority"
    );
    let group = c.send_as_admin(Method::GET, "/apis/wardle.example.com", Value::Null);
    assert_eq!(
        group.await.json()["preferredVersion"]["version"],
        "v1alpha1"
    );
    let resources = c
        .send_as_admin(Method::GET, GROUP_VERSION, Value::Null)
        .await
        .json();
    assert_eq!(resources["resources"][0]["kind"], "Flunder");
    let index = c
        .send_as_admin(Method::GET, "/openapi/v3", Value::Null)
        .await
        .json();
    let document = &index["paths"]["apis/wardle.example.com/v1alpha1"]["serverRelativeURL"];
    let document = document.as_str().expect("a path");
    let document = c
        .send_as_admin(Method::GET, document, Value::Null)
        .await
        .json();
    assert_eq!(document["openapi"], "3.0.0");

    wardle.is_broken.store(true, Ordering::SeqCst);
    let path = format!("{API_SERVICES}/v1alpha1.wardle.example.com");
    // Any change of the APIService triggers an availability check.
    let touched = json!({"metadata": {"labels": {"a": "b"}}});
    c.send_as_admin(Method::PATCH, &path, touched).await;
    wait_for_status(&c, FLUNDERS, 503).await;
    let condition = c.available_condition().await;
    assert_eq!(condition["reason"], "FailedDiscoveryCheck");
    let why = condition["message"].as_str().expect("a message");
    assert!(
        why.starts_with("failing or missing response from https://10.96."),
        "{why}"
    );
    assert!(why.ends_with(": 500"), "{why}");
    assert!(
        c.wait_for_freshness("Stale")
            .await
            .get("resources")
            .is_none()
    );

    let unavailable = r#"aggregator_unavailable_apiservice{name="v1alpha1.wardle.example.com"}"#;
    assert!(c.metrics.encode().contains(&format!("{unavailable} 1")));

    wardle.is_broken.store(false, Ordering::SeqCst);
    wait_for_status(&c, FLUNDERS, 200).await;
    c.wait_for_freshness("Current").await;
    let metrics = c.metrics.encode();
    assert!(metrics.contains(&format!("{unavailable} 0")));
    let outages = r#"_total{name="v1alpha1.wardle.example.com",reason="FailedDiscoveryCheck"} 1"#;
    assert!(metrics.contains(outages), "{metrics}");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .status,
        200
    );
    wait_for_status(&c, GROUP_VERSION, 404).await;
    assert!(!c.metrics.encode().contains("name=\"v1alpha1.wardle"));
    c.tasks.stop().await;
}

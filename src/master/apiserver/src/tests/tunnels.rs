//! Tests proxying to pods through a node's reverse tunnel, against an API server with an in-memory
//! store and fake pods on the loopback interface.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use kontiki_base::Tasks;
use kontiki_client::{RestClient, RestClientConfig};
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_pki::{Ca, CertificateProfile, tls};
use kontiki_reconcile::Api;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{DEADLINE, TestApiServer, start_apiserver};

/// The address of the pod: a loopback address, as tests have no pod network.
pub(super) const POD_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 3));

impl TestApiServer {
    pub(super) async fn create_with_status(&self, path: &str, name: &str, mut object: Value) {
        let status = object["status"].take();
        let created = self.send_as_admin(Method::POST, path, object).await;
        assert_eq!(created.status, 201, "{path}: {:?}", created.body);
        let path = format!("{path}/{name}/status");
        let patched = self
            .send_as_admin(Method::PATCH, &path, json!({"status": status}))
            .await;
        assert_eq!(patched.status, 200, "{path}: {:?}", patched.body);
    }

    /// Creates a Node whose kubelet has this port, and the pod `web` on it.
    pub(super) async fn create_node_and_pod(&self, kubelet_port: u16) {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}}}});
        self.create_with_status("/api/v1/nodes", "n1", node).await;
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        assert_eq!(
            self.send_as_admin(Method::POST, accounts, account)
                .await
                .status,
            201
        );
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
            "spec": {"nodeName": "n1", "automountServiceAccountToken": false, "containers": [{"name": "web", "image": "web"}]},
            "status": {"phase": "Running", "podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}});
        self.create_with_status("/api/v1/namespaces/default/pods", "web", pod)
            .await;
    }

    /// Opens the tunnel of the node `n1`, which connects to the pod only, and returns the requested
    /// addresses.
    pub(super) async fn open_tunnel(&self, tasks: &Tasks) -> Arc<Mutex<Vec<IpAddr>>> {
        let requested = Arc::new(Mutex::new(Vec::new()));
        let node = CertificateProfile::client("system:node:n1", "system:nodes");
        let config = RestClientConfig {
            masters: vec![format!("https://{}", self.server.local_addresses[0])],
            ca_pem: self.pki.ca().cert_pem().to_owned(),
            identity: Some(self.pki.ca().issue(&node).expect("a certificate")),
            ..RestClientConfig::default()
        };
        let recorded = requested.clone();
        let is_allowed_address = Arc::new(move |ip| {
            recorded.lock().push(ip);
            ip == POD_IP
        });
        let remote = RestClient::new(&config).expect("a configuration");
        let api: Arc<dyn Api> = Arc::new(remote.clone());
        let location = kontiki_reconcile::sites::Location::at(POD_IP);
        remote.maintain_tunnels(&api, location, is_allowed_address, tasks);
        let closed_port_path = "/api/v1/namespaces/default/pods/web:1/proxy/";
        let opened = async {
            // Without a tunnel the server refuses local addresses.
            loop {
                let response = self
                    .send_as_admin(Method::GET, closed_port_path, Value::Null)
                    .await;
                let message = response.json()["message"].to_string();
                if !message.contains("address not allowed") {
                    return;
                }
            }
        };
        let in_time = tokio::time::timeout(DEADLINE, opened).await;
        in_time.expect("the node opens a tunnel");
        requested
    }
}

/// Starts a server that answers every request with this text, and returns its port.
pub(super) async fn start_web_server(tasks: &Tasks, response: &'static str) -> u16 {
    let listener = TcpListener::bind((POD_IP, 0)).await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    tasks.spawn_transient("web", async move {
        while let Ok((stream, _)) = listener.accept().await {
            respond(stream, response).await;
        }
    });
    port
}

/// Answers every request with `no certificate`, or with `a certificate` if the client has one.
/// Returns the port.
async fn start_tls_server(tasks: &Tasks, tls: TlsAcceptor) -> u16 {
    let listener = TcpListener::bind((POD_IP, 0)).await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    tasks.spawn_transient("web", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = tls.accept(stream).await.expect("TLS");
            let response = match stream.get_ref().1.peer_certificates() {
                Some(_) => {
                    "HTTP/1.1 200 OK\r\ncontent-length: 13\r\nconnection: close\r\n\r\na certificate"
                }
                None => "HTTP/1.1 200 OK\r\ncontent-length: 14\r\nconnection: close\r\n\r\nno certificate",
            };
            respond(stream, response).await;
        }
    });
    port
}

/// Starts a server that answers with the request itself, whose body has to end with `}`. Returns
/// the port.
async fn start_echo_server(tasks: &Tasks) -> u16 {
    let listener = TcpListener::bind((POD_IP, 0)).await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    tasks.spawn_transient("echo", async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"}") {
                stream.read_buf(&mut request).await.expect("a request");
            }
            let head = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n";
            let response = [head.as_bytes(), &request].concat();
            stream.write_all(&response).await.expect("sent");
        }
    });
    port
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) {
    let _request = stream.read(&mut [0; 4096]).await;
    let _sent = stream.write_all(response.as_bytes()).await;
}

#[tokio::test]
async fn pods_are_reached_through_the_tunnel_of_their_node() {
    let c = start_apiserver().await;
    let tasks = Tasks::default();
    let response = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
    let port = start_web_server(&tasks, response).await;
    // The server requests a client certificate, and its own one is not trusted.
    let foreign = Ca::create("other").expect("a CA");
    let identity = foreign.issue(&CertificateProfile::server("web", &[], &[]));
    let identity = identity.expect("a certificate");
    let tls = tls::server(&identity, c.pki.ca().cert_pem(), &["http/1.1"]).expect("usable");
    let tls_port = start_tls_server(&tasks, Arc::new(tls).into()).await;
    c.create_node_and_pod(0).await;

    let requested = c.open_tunnel(&tasks).await;
    let path = format!("/api/v1/namespaces/default/pods/web:{port}/proxy/");
    let response = c.send_as_admin(Method::GET, &path, Value::Null).await;
    assert_eq!((response.status, &*response.body), (200, &b"hello"[..]));
    assert_eq!(requested.lock()[0], POD_IP);

    let path = format!("/api/v1/namespaces/default/pods/https:web:{tls_port}/proxy/");
    let response = c.send_as_admin(Method::GET, &path, Value::Null).await;
    assert_eq!(
        (response.status, &*response.body),
        (200, &b"no certificate"[..])
    );

    // Only nodes may request the path that opens a tunnel.
    let admin = c
        .send_as_admin(Method::GET, kontiki_tunnel::PATH, Value::Null)
        .await;
    assert_eq!(admin.status, 403, "{:?}", admin.body);
}

#[tokio::test]
async fn forwarded_requests_have_a_body_and_no_credentials() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let port = start_echo_server(&tasks).await;
    c.create_node_and_pod(0).await;
    c.open_tunnel(&tasks).await;
    let bearer = "base64url.bearer.authorization.k8s.io.c2VjcmV0";
    let request = Request::get(format!(
        "/api/v1/namespaces/default/pods/web:{port}/proxy/search"
    ))
    .header("host", "localhost")
    .header("sec-websocket-protocol", format!("x, {bearer}, y"))
    .body(Full::new(Bytes::from_static(b"{\"q\":1}")))
    .expect("a request");
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let response = sender.send_request(request).await.expect("an answer");
    let body = response.into_body().collect().await.expect("a body");
    let echoed = String::from_utf8(body.to_bytes().to_vec()).expect("text");
    assert!(echoed.starts_with("GET /search HTTP/1.1\r\n"), "{echoed}");
    assert!(echoed.ends_with("\r\n\r\n{\"q\":1}"), "{echoed}");
    assert!(
        echoed.contains("sec-websocket-protocol: x, y\r\n") && !echoed.contains("bearer"),
        "{echoed}"
    );
    for wrong in ["web:abc", "web:99999", "ftp:web:80", "a:b:c:d"] {
        let path = format!("/api/v1/namespaces/default/pods/{wrong}/proxy/");
        let refused = c.send_as_admin(Method::GET, &path, Value::Null).await;
        assert_eq!(refused.status, 400, "{wrong}: {:?}", refused.body);
    }
    c.tasks.stop().await;
}

//! The harness of the API server's integration tests, which are in `serve/`. Each test starts a
//! server on the loopback interface with an in-memory store, and sends it HTTPS requests. A
//! `TestApiServer` is one such server with its store and CA; no controllers run.

#![allow(
    clippy::needless_pass_by_value,
    reason = "tests pass literals by value"
)]

// Allocation of cluster IPs.
mod addresses;
mod amplification;
mod audit;
mod authorization;
mod basic_requests;
mod certificates;
// Details of kube-apiserver's behaviour that clients rely on.
mod compatibility;
mod conversion;
mod custom_resources;
// The controller of CustomResourceDefinitions.
mod definitions;
// API aggregation.
mod extensions;
mod flowcontrol;
// Authentication with the JWTs of an external issuer.
mod issuers;
mod join;
// Refusal of writes by the controllers of earlier leaders.
mod leader;
mod master_endpoints;
// Several API servers on one store.
mod masters;
mod policies;
mod quotas;
mod requests;
mod resource_metrics;
// The list of upstream's validation rules.
mod rules;
// Sequences of requests with the answers of kube-apiserver.
mod sequences;
mod served_versions;
mod storage {
    mod encodings;
    mod encryption;
    mod history;
    mod large_objects;
    mod long_lists;
    mod stored_errors;
}
mod streams;
mod tokens;
mod tunnels;
mod watch_replay;
mod watches;
mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use crate::{
    AdmissionConfiguration, ApiServer, ApiServerConfig, KubeletAccess, RunningApiServer,
    TokenIssuer,
};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use kontiki_base::testing::Wait;
use kontiki_base::{Metrics, Tasks};
use kontiki_cost::CountingAllocator;
use kontiki_customendpoints::CustomEndpoints;
use kontiki_json::{Value, json};
use kontiki_pki::ca::FRONT_PROXY_COMMON_NAME;
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{CertificateProfile, Identity, Pki};
use kontiki_raft::Store;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

#[global_allocator]
static ALLOCATOR: CountingAllocator<std::alloc::System> = CountingAllocator(std::alloc::System);

/// The deadline of conditions that tests wait for.
const DEADLINE: Duration = Duration::from_secs(10);
const WAIT: Wait = Wait::at_most(DEADLINE);

struct TestApiServer {
    server: RunningApiServer,
    metrics: Metrics,
    tasks: Tasks,
    store: Arc<dyn Store>,
    pki: Pki,
    _dir: tempfile::TempDir,
}

struct TestResponse {
    status: u16,
    headers: http::HeaderMap,
    body: Bytes,
}

impl TestResponse {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&self.body)))
    }
}

async fn start_apiserver() -> TestApiServer {
    start_on_store(Arc::new(kontiki_raft::memory())).await
}

async fn start_on_store(store: Arc<dyn Store>) -> TestApiServer {
    start_with_endpoints(store, None).await
}

async fn start_with_endpoints(
    store: Arc<dyn Store>,
    endpoints: Option<Arc<dyn CustomEndpoints>>,
) -> TestApiServer {
    start_configured(store, |config| config.custom_endpoints = endpoints).await
}

/// Starts a server with a changed configuration.
async fn start_configured(
    store: Arc<dyn Store>,
    change: impl FnOnce(&mut ApiServerConfig),
) -> TestApiServer {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::load_or_create(dir.path()).expect("keys");
    let localhost = "127.0.0.1".parse().expect("an address");
    let serving = pki
        .ca()
        .issue(&CertificateProfile::server(
            "kube-apiserver",
            &[],
            &[localhost],
        ))
        .expect("a certificate");
    let kubelet_client = pki
        .ca()
        .issue(&CertificateProfile::client(
            "kube-apiserver-kubelet-client",
            "",
        ))
        .expect("a certificate");
    let front_proxy_ca = pki.ca().front_proxy_ca().expect("a CA");
    let front_proxy =
        front_proxy_ca.issue(&CertificateProfile::client(FRONT_PROXY_COMMON_NAME, ""));
    let front_proxy = front_proxy.expect("a certificate");
    let mut config = ApiServerConfig {
        served_version: kontiki_api::ServedVersion::default(),
        dashboard: None,
        explain: None,
        history_retention: tokio::sync::watch::channel(Duration::ZERO).1,
        listen: vec!["127.0.0.1:0".parse().expect("an address")],
        advertise_address: localhost,
        serving_certificate: ReloadableCertificate::new(&serving).expect("it is usable"),
        client_ca_pem: pki.ca().cert_pem().to_owned(),
        service_account_key_pem: pki.service_account_key_pem().to_owned(),
        rotated_service_account_keys: None,
        service_account_issuer: TokenIssuer::new("https://kubernetes.default.svc.cluster.local"),
        anonymous_access: crate::AnonymousAccess::Allowed,
        instance_authenticator: None,
        has_node_authorizer: true,
        authentication_config: None,
        retired_cas_pem: Vec::new(),
        revocations: kontiki_pki::RevocationList::default(),
        recent_clients: Arc::default(),
        kubelet_credentials: Some(KubeletAccess {
            certificate: ReloadableCertificate::new(&kubelet_client).expect("it is usable"),
            ca_pem: pki.ca().cert_pem().to_owned(),
            cluster_ca_pem: front_proxy_ca.cert_pem().to_owned(),
        }),
        front_proxy_ca_pem: front_proxy_ca.cert_pem().to_owned(),
        front_proxy_certificate: ReloadableCertificate::new(&front_proxy).expect("it is usable"),
        never_dials_tunnelled_nodes: false,
        service_cidr: "10.96.0.0/16".parse().expect("a range"),
        node_ports: (30000, 32767),
        admission: AdmissionConfiguration::default(),
        custom_endpoints: None,
        audit: None,
        memory: Arc::default(),
        build: kontiki_base::BuildInfo::default(),
    };
    change(&mut config);
    let (metrics, tasks) = (Metrics::default(), Tasks::default());
    let running = ApiServer::start(config, store.clone(), &metrics, &tasks)
        .await
        .expect("it starts");
    tokio::time::timeout(DEADLINE, running.wait_ready())
        .await
        .expect("it gets ready");
    TestApiServer {
        server: running,
        metrics,
        tasks,
        store,
        pki,
        _dir: dir,
    }
}

impl TestApiServer {
    fn admin_identity(&self) -> Identity {
        let profile = CertificateProfile::client("kubernetes-admin", "system:masters");
        self.pki.ca().issue(&profile).expect("a certificate")
    }

    async fn connect_tcp(&self) -> TcpStream {
        TcpStream::connect(self.server.local_addresses[0])
            .await
            .expect("connected")
    }

    async fn connect(
        &self,
        identity: Option<&Identity>,
    ) -> hyper::client::conn::http1::SendRequest<Full<Bytes>> {
        let config = kontiki_pki::tls::client(self.pki.ca().cert_pem(), identity, &["http/1.1"])
            .expect("a configuration");
        let name = ServerName::try_from("127.0.0.1").expect("a name");
        let tls = TlsConnector::from(Arc::new(config))
            .connect(name, self.connect_tcp().await)
            .await
            .expect("TLS");
        let (sender, conn) = hyper::client::conn::http1::handshake(TokioIo::new(tls))
            .await
            .expect("HTTP");
        self.tasks.spawn_transient("client", async move {
            drop(conn.await);
        });
        sender
    }

    async fn send(
        &self,
        identity: Option<&Identity>,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> TestResponse {
        self.send_with_token(identity, None, method, path, body)
            .await
    }

    async fn send_with_token(
        &self,
        identity: Option<&Identity>,
        token: Option<&str>,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> TestResponse {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header("content-type", content_type)
            .header("user-agent", "test/1");
        if let Some(t) = token {
            request = request.header("authorization", format!("Bearer {t}"));
        }
        let request = request.body(Full::new(body.into())).expect("a request");
        let mut sender = self.connect(identity).await;
        let response = sender.send_request(request).await.expect("an answer");
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("a body").to_bytes();
        TestResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        }
    }

    async fn send_as_admin(&self, method: Method, path: &str, body: Value) -> TestResponse {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        self.send(Some(&self.admin_identity()), method, path, body)
            .await
    }
}

const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";

fn configmap(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"a": "b"}}, "data": {"x": "1"}})
}

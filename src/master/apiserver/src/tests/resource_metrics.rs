//! Tests `metrics.k8s.io` against an API server with an in-memory store and a fake kubelet on the
//! loopback interface.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_pki::CertificateProfile;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{TestApiServer, start_apiserver};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

/// Starts a kubelet whose counters show half a core between two requests. Returns its port and the
/// number of requests.
async fn start_fake_kubelet(c: &TestApiServer, tasks: &Tasks) -> (u16, Arc<AtomicI64>) {
    let localhost = "127.0.0.1".parse().expect("an address");
    let profile = CertificateProfile::server("system:node:n1", &["n1".into()], &[localhost]);
    let identity = c.pki.ca().issue(&profile).expect("a certificate");
    let tls = kontiki_pki::tls::server(&identity, c.pki.ca().cert_pem(), &["http/1.1"]);
    let acceptor = TlsAcceptor::from(Arc::new(tls.expect("a configuration")));
    let listener = TcpListener::bind((localhost, 0)).await;
    let listener = listener.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let requests = Arc::new(AtomicI64::new(0));
    let counted = requests.clone();
    tasks.spawn_transient("kubelet", async move {
        // One connection is enough for all requests.
        let (stream, _) = listener.accept().await.expect("a connection");
        let stream = acceptor.accept(stream).await.expect("TLS");
        let service = service_fn(move |request: Request<Incoming>| {
            assert_eq!(request.uri().path(), "/metrics/resource");
            let n = counted.fetch_add(1, Ordering::SeqCst) + 1;
            let (at, cpu) = (n * 10_000, n * 5);
            let container = "{container=\"web\",namespace=\"default\",pod=\"web\"}";
            let text = format!(
                "node_cpu_usage_seconds_total {cpu} {at}\nnode_memory_working_set_bytes 1048576 {at}\n\
                 container_cpu_usage_seconds_total{container} {cpu} {at}\n\
                 container_memory_working_set_bytes{container} 2048 {at}\n"
            );
            std::future::ready(Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(text)))))
        });
        let connection = hyper::server::conn::http1::Builder::new();
        drop(connection.serve_connection(TokioIo::new(stream), service).await);
    });
    (port, requests)
}

#[tokio::test]
async fn metrics_are_those_of_the_kubelets() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let (port, requests) = start_fake_kubelet(&c, &tasks).await;
    c.create_node_and_pod(port).await;
    let get = async |path: &str| {
        let response = c
            .send_as_admin(Method::GET, &format!("{METRICS}{path}"), Value::Null)
            .await;
        (response.status, response.json())
    };
    let (_, resources) = get("").await;
    assert_eq!(resources["resources"][0]["kind"], "NodeMetrics");
    let (_, nodes) = get("/nodes").await;
    assert_eq!(nodes["kind"], "NodeMetricsList");
    let node = &nodes["items"][0];
    assert_eq!(node["usage"], json!({"cpu": "500m", "memory": "1Mi"}));
    assert_eq!(
        (&node["window"], &node["timestamp"]),
        (&json!("10s"), &json!("1970-01-01T00:00:20Z"))
    );
    let (_, pod) = get("/namespaces/default/pods/web").await;
    let usage = json!({"cpu": "500m", "memory": "2Ki"});
    assert_eq!(pod["containers"], json!([{"name": "web", "usage": usage}]));
    let (_, others) = get("/pods?labelSelector=app%3Dx").await;
    assert_eq!(others["items"], json!([]));
    let (status, missing) = get("/namespaces/default/pods/none").await;
    assert_eq!(
        (status, &missing["message"]),
        (404, &json!("pods \"none\" not found"))
    );
    assert_eq!(get("/nodes?watch=1").await.0, 405);
    assert_eq!(get("/services").await.0, 404);
    assert_eq!(
        requests.load(Ordering::SeqCst),
        2,
        "measurements are shared"
    );

    let get_path = async |path| c.send_as_admin(Method::GET, path, Value::Null).await;
    let (group, stable) = ("/apis/metrics.k8s.io", "/apis/metrics.k8s.io/v1/nodes");
    let preferred = async || get_path(group).await.json()["preferredVersion"]["version"].clone();
    assert_eq!(preferred().await, "v1");
    let nodes = get_path(stable).await.json();
    assert_eq!(nodes["apiVersion"], "metrics.k8s.io/v1");
    assert_eq!(
        nodes["items"][0]["usage"],
        get("/nodes").await.1["items"][0]["usage"]
    );

    // An APIService with an external server replaces the built-in metrics until it is deleted.
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let path = &format!("{services}/v1beta1.metrics.k8s.io");
    let apiservice = c.send_as_admin(Method::GET, path, Value::Null).await;
    assert_eq!(
        apiservice.status, 404,
        "the built-in metrics have no APIService, so a manifest can create one"
    );
    let server = json!({"namespace": "kube-system", "name": "metrics-server", "port": 443});
    let service = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1beta1.metrics.k8s.io"},
        "spec": {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": server, "insecureSkipTLSVerify": true},
    });
    let response = c.send_as_admin(Method::POST, services, service).await;
    assert_eq!(response.status, 201, "{:?}", response.body);
    let proxied = c
        .send_as_admin(Method::GET, &format!("{METRICS}/nodes"), Value::Null)
        .await;
    assert_eq!(proxied.status, 503);
    assert_eq!(get_path(stable).await.status, 404);
    assert_eq!(preferred().await, "v1beta1");
    assert_eq!(
        c.send_as_admin(Method::DELETE, path, Value::Null)
            .await
            .status,
        200
    );
    assert_eq!(get("/nodes").await.0, 200);
    c.tasks.stop().await;
}

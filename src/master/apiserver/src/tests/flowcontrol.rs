//! Tests API Priority and Fairness and the connection limits: a greedy client must not block other
//! clients. Runs an API server with an in-memory store.

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateProfile, Identity};
use rustls_pki_types::ServerName;
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

use super::WAIT;
use super::{CONFIGMAPS, DEADLINE, TestApiServer, start_apiserver};

const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
/// The number of unfinished requests; more than the server's seats (its concurrency limit).
const UNFINISHED_REQUESTS: usize = 700;

fn identity(c: &TestApiServer, user: &str, group: &str) -> Identity {
    let profile = CertificateProfile::client(user, group);
    c.pki.ca().issue(&profile).expect("a certificate")
}

async fn wait_for_object(
    c: &TestApiServer,
    what: &str,
    path: &str,
    is_met: impl Fn(&Value) -> bool,
) -> Value {
    WAIT.until(what, async || {
        let v = c.send_as_admin(Method::GET, path, Value::Null).await.json();
        if is_met(&v) { Ok(v) } else { Err(v) }
    })
    .await
}

fn dangling_condition_status(schema: &Value) -> &Value {
    &schema["status"]["conditions"][0]["status"]
}

#[tokio::test]
async fn requests_are_classified_by_new_flow_schemas() {
    let c = start_apiserver().await;
    let schema = json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema", "metadata": {"name": "own"},
        "spec": {"priorityLevelConfiguration": {"name": "own"}, "matchingPrecedence": 1000, "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "noxu"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }]},
    });
    let level = json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration", "metadata": {"name": "own"},
        "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": {"type": "Reject"}}},
    });
    let schemas = format!("{FLOW_CONTROL}/flowschemas");
    let levels = format!("{FLOW_CONTROL}/prioritylevelconfigurations");
    let created = c.send_as_admin(Method::POST, &schemas, schema).await;
    assert!(created.status == 201 && !created.headers.contains_key("warning"));
    let path = format!("{schemas}/own");
    wait_for_object(&c, "the level is missing", &path, |s| {
        dangling_condition_status(s) == "True"
    })
    .await;
    let level = c.send_as_admin(Method::POST, &levels, level).await.json();
    let schema = wait_for_object(&c, "the level exists", &path, |s| {
        dangling_condition_status(s) == "False"
    })
    .await;

    let noxu = identity(&c, "noxu", "");
    let response = c.send(Some(&noxu), Method::GET, "/version", "").await;
    let uid = |v: &Value| v["metadata"]["uid"].as_str().expect("a uid").to_owned();
    assert_eq!(
        response.headers["x-kubernetes-pf-flowschema-uid"],
        uid(&schema)
    );
    assert_eq!(
        response.headers["x-kubernetes-pf-prioritylevel-uid"],
        uid(&level)
    );
    let other = identity(&c, "foo", "");
    let response = c.send(Some(&other), Method::GET, "/version", "").await;
    let other_schema_uid = &response.headers["x-kubernetes-pf-flowschema-uid"];
    assert!(!other_schema_uid.is_empty() && *other_schema_uid != uid(&schema));
    let nominal = "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"own\"} 3\n";
    assert!(
        c.metrics.encode().contains(nominal),
        "{}",
        c.metrics.encode()
    );
    let dump = "/debug/api_priority_and_fairness/dump_priority_levels";
    let dump = c.send_as_admin(Method::GET, dump, Value::Null).await;
    let dump = String::from_utf8_lossy(&dump.body).into_owned();
    assert!(dump.lines().any(|l| l.starts_with("own, ")), "{dump}");
    c.tasks.stop().await;
}

#[tokio::test]
async fn default_levels_are_restored_unless_autoupdate_is_false() {
    let c = start_apiserver().await;
    let path = format!("{FLOW_CONTROL}/prioritylevelconfigurations/workload-low");
    let shares = |v: &Value| v["spec"]["limited"]["nominalConcurrencyShares"].clone();
    let change = json!({"spec": {"limited": {"nominalConcurrencyShares": 7}}});
    c.send_as_admin(Method::PATCH, &path, change.clone()).await;
    wait_for_object(&c, "it is reset", &path, |v| shares(v) == 100).await;
    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    wait_for_object(&c, "it is created again", &path, |v| shares(v) == 100).await;
    let mut without_autoupdate = change;
    without_autoupdate["metadata"] =
        json!({"annotations": {"apf.kubernetes.io/autoupdate-spec": "false"}});
    c.send_as_admin(Method::PATCH, &path, without_autoupdate)
        .await;
    // A new FlowSchema gets its condition after all writes that the earlier change caused, so it
    // serves as a barrier.
    let schema = json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema", "metadata": {"name": "later"},
        "spec": {"priorityLevelConfiguration": {"name": "workload-low"}},
    });
    let schemas = format!("{FLOW_CONTROL}/flowschemas");
    c.send_as_admin(Method::POST, &schemas, schema).await;
    let later = format!("{schemas}/later");
    wait_for_object(&c, "the level exists", &later, |s| {
        dangling_condition_status(s) == "False"
    })
    .await;
    assert_eq!(
        shares(
            &c.send_as_admin(Method::GET, &path, Value::Null)
                .await
                .json()
        ),
        7
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn unfinished_bodies_do_not_keep_others_from_writing() {
    let c = start_apiserver().await;
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "slow"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:aggregate-to-edit"},
        "subjects": [{"kind": "Group", "apiGroup": "rbac.authorization.k8s.io", "name": "writers"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    assert_eq!(
        c.send_as_admin(Method::POST, bindings, binding)
            .await
            .status,
        201
    );
    let slow = identity(&c, "slow", "writers");
    let config = kontiki_pki::tls::client(c.pki.ca().cert_pem(), Some(&slow), &["h2"]);
    let connector = TlsConnector::from(std::sync::Arc::new(config.expect("a configuration")));
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    let tls = connector
        .connect(name, c.connect_tcp().await)
        .await
        .expect("TLS");
    let io = TokioIo::new(tls);
    let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await;
    let (mut sender, connection) = connected.expect("HTTP/2");
    c.tasks
        .spawn_transient("client", async move { drop(connection.await) });
    let mut pending_responses = Vec::new();
    for _ in 0..UNFINISHED_REQUESTS {
        let first =
            futures::stream::once(async { Ok::<_, std::io::Error>(Frame::data(Bytes::from("{"))) });
        let body = StreamBody::new(first.chain(futures::stream::pending()).boxed());
        let request = Request::post(format!("https://localhost{CONFIGMAPS}"));
        let request = request.header("content-length", "100").body(body);
        sender.ready().await.expect("connected");
        // The request is sent at once; dropping its future would cancel it.
        pending_responses.push(sender.send_request(request.expect("a request")));
    }
    let all = format!(
        "apiserver_current_inflight_requests{{request_kind=\"mutating\"}} {UNFINISHED_REQUESTS}\n"
    );
    WAIT.until("all have arrived", async || {
        c.metrics.encode().contains(&all)
    })
    .await;

    let other = identity(&c, "other", "writers");
    let configmap = super::configmap("quick").to_string();
    let written = c.send(Some(&other), Method::POST, CONFIGMAPS, configmap);
    let written = tokio::time::timeout(DEADLINE, written).await;
    assert_eq!(written.expect("it does not wait").status, 201);
    c.tasks.stop().await;
}

#[tokio::test]
async fn idle_connections_of_one_address_do_not_block_other_clients() {
    let c = start_apiserver().await;
    let server = c.server.local_addresses[0];
    let mut idle = Vec::new();
    for _ in 0..300 {
        let socket = TcpSocket::new_v4().expect("a socket");
        let source_address = "127.0.0.2:0".parse().expect("an address");
        socket.bind(source_address).expect("a loopback address");
        idle.push(socket.connect(server).await.expect("connected"));
    }
    WAIT.until("connections are over the limit", async || {
        let metrics = c.metrics.encode();
        let over_limit = metrics
            .lines()
            .find_map(|l| l.strip_prefix("apiserver_connections_over_limit_total "));
        let over_limit: usize = over_limit.expect("a metric").parse().expect("a number");
        // The server allows 256 unauthenticated connections per address.
        over_limit >= 300 - 256
    })
    .await;
    let response = c.send(None, Method::GET, "/livez", "").await;
    assert_eq!(response.status, 200);
    c.tasks.stop().await;
}

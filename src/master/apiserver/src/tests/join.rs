//! Tests the permissions of bootstrap tokens (used by machines that join) and the endpoints under
//! `/kontiki/v1/`, against an API server with an in-memory store. The first argument of `send` and
//! `send_with_token` is the client certificate. In paths, groups and token roles, `server` means a
//! master.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use kontiki_api::ApiError;
use kontiki_customendpoints::{CustomEndpoints, EndpointRequest, EndpointResponse};
use kontiki_json::{Value, json};
use kontiki_pki::CertificateProfile;

use super::{TestApiServer, start_with_endpoints};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const CLUSTER_INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
const JOIN_MASTER_PATH: &str = "/kontiki/v1/servers";
const MASTER_JOIN_GROUP: &str = "system:bootstrappers:kontiki:server";

/// Endpoints that echo the request. The path `stream` returns a stream, and `broken` a stream that
/// fails.
struct Echo;

#[async_trait]
impl CustomEndpoints for Echo {
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let broken = call.path == "broken";
        if broken || call.path == "stream" {
            let mut chunks = vec![Ok("one ".into()), Ok("two".into())];
            if broken {
                chunks.push(Err("the disk is gone".into()));
            }
            let chunks = Box::pin(futures::stream::iter(chunks));
            return Ok(EndpointResponse::stream("application/octet-stream", chunks));
        }
        if call.path == "refused" {
            return Err(ApiError::bad_request("not now"));
        }
        Ok(EndpointResponse::json(&json!({
            "method": call.method.as_str(), "path": call.path, "query": call.query,
            "user": call.user, "groups": call.groups, "body": String::from_utf8_lossy(&call.body),
        })))
    }
}

async fn start_with_echo_endpoints() -> TestApiServer {
    start_with_endpoints(Arc::new(kontiki_raft::memory()), Some(Arc::new(Echo))).await
}

/// Creates the Secret of a bootstrap token `ID.SECRET` with additional data.
async fn create_token_secret(c: &TestApiServer, token: &str, extra_data: &[(&str, &str)]) {
    let (id, secret) = token.split_once('.').expect("a token");
    let mut data = vec![
        ("token-id", id),
        ("token-secret", secret),
        ("usage-bootstrap-authentication", "true"),
    ];
    data.extend(extra_data);
    let data: kontiki_json::Map = data
        .into_iter()
        .map(|(k, v)| (k.to_owned(), STANDARD.encode(v).into()))
        .collect();
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{id}")}, "data": data,
    });
    let a = c.send_as_admin(Method::POST, SECRETS, body).await;
    assert_eq!(a.status, 201, "{:?}", a.body);
}

fn message(a: &super::TestResponse) -> String {
    let v = a.json();
    assert_eq!(v["kind"], "Status", "{v}");
    v["message"].as_str().expect("a message").to_owned()
}

#[tokio::test]
async fn bootstrap_tokens_allow_only_what_joining_needs() {
    let c = start_with_echo_endpoints().await;
    let (worker, server) = ("aaaaaa.0123456789abcdef", "bbbbbb.0123456789abcdef");
    create_token_secret(&c, worker, &[]).await;
    create_token_secret(&c, server, &[("auth-extra-groups", MASTER_JOIN_GROUP)]).await;
    let post = async |t: &str| {
        c.send_with_token(
            None,
            Some(t),
            Method::POST,
            JOIN_MASTER_PATH,
            r#"{"name":"m2"}"#,
        )
        .await
    };
    let accepted = post(server).await;
    assert_eq!(accepted.status, 200, "{:?}", accepted.body);
    let observed = accepted.json();
    assert_eq!(observed["user"], "system:bootstrap:bbbbbb");
    assert_eq!(observed["body"], r#"{"name":"m2"}"#);
    assert!(
        observed["groups"]
            .as_array()
            .is_some_and(|g| g.contains(&MASTER_JOIN_GROUP.into())),
        "{observed}"
    );
    let refused = post(worker).await;
    assert_eq!(refused.status, 403);
    assert!(
        message(&refused).contains("`kontiki token create --role server`"),
        "{}",
        message(&refused)
    );
    // A bootstrap token gives no access to Secrets.
    for path in [
        SECRETS,
        "/api/v1/nodes",
        "/kontiki/v1/members",
        "/kontiki/v1/snapshot",
        "/metrics",
    ] {
        let a = c
            .send_with_token(None, Some(server), Method::GET, path, "")
            .await;
        assert_eq!(a.status, 403, "{path}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn wrong_expired_and_deleted_bootstrap_tokens_are_refused() {
    let c = start_with_echo_endpoints().await;
    let server = ("auth-extra-groups", MASTER_JOIN_GROUP);
    let expired = "aaaaaa.0123456789abcdef";
    create_token_secret(
        &c,
        expired,
        &[server, ("expiration", "2020-01-01T00:00:00Z")],
    )
    .await;
    let deleted = "bbbbbb.0123456789abcdef";
    create_token_secret(&c, deleted, &[server]).await;
    let post = async |t: &str| {
        let a = c
            .send_with_token(None, Some(t), Method::POST, JOIN_MASTER_PATH, "{}")
            .await;
        (a.status, message(&a))
    };
    let (status, why) = post(expired).await;
    assert_eq!(status, 401);
    assert!(why.contains("expired at 2020-01-01T00:00:00Z"), "{why}");
    // The error does not reveal whether the token ID exists.
    let wrong = post("aaaaaa.0123456789abcdee").await;
    assert_eq!(wrong, (401, "Unauthorized".into()));
    let path = format!("{SECRETS}/bootstrap-token-bbbbbb");
    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    assert_eq!(post(deleted).await, (401, "Unauthorized".into()));
    assert_eq!(post("cccccc.0123456789abcdef").await, wrong);
    c.tasks.stop().await;
}

#[tokio::test]
async fn anonymous_access_to_cluster_info_depends_on_its_role() {
    let c = start_with_echo_endpoints().await;
    assert_eq!(
        c.send(None, Method::GET, CLUSTER_INFO, "").await.status,
        403
    );
    // Administrators can delete the binding that allows it.
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-public";
    let version = "rbac.authorization.k8s.io/v1";
    let role = json!({"apiVersion": version, "kind": "Role", "metadata": {"name": "info"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["cluster-info"], "verbs": ["get"]}]});
    let binding = json!({"apiVersion": version, "kind": "RoleBinding", "metadata": {"name": "info"},
        "roleRef": {"kind": "Role", "name": "info"}, "subjects": [{"kind": "User", "name": "system:anonymous"}]});
    for (plural, object) in [("roles", role), ("rolebindings", binding)] {
        let path = format!("{rbac}/{plural}");
        assert_eq!(
            c.send_as_admin(Method::POST, &path, object).await.status,
            201
        );
    }
    let a = c.send(None, Method::GET, CLUSTER_INFO, "").await;
    assert_eq!(a.status, 200, "{:?}", a.body);
    let text = a.json()["data"]["kubeconfig"]
        .as_str()
        .expect("a kubeconfig")
        .to_owned();
    let config: Value = serde_json::from_str(&text).expect("JSON is YAML");
    let cluster = &config["clusters"][0]["cluster"];
    let ca = STANDARD
        .decode(
            cluster["certificate-authority-data"]
                .as_str()
                .expect("a CA"),
        )
        .expect("base64");
    assert_eq!(ca, c.pki.ca().cert_pem().as_bytes());
    assert_eq!(
        cluster["server"],
        format!("https://{}", c.server.local_addresses[0])
    );
    for (method, path) in [
        (Method::GET, "/api/v1/namespaces/kube-public/configmaps"),
        (Method::DELETE, CLUSTER_INFO),
        (
            Method::GET,
            "/api/v1/namespaces/kube-system/configmaps/cluster-info",
        ),
        (Method::GET, "/kontiki/v1/members"),
    ] {
        assert_eq!(c.send(None, method, path, "").await.status, 403, "{path}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn kontikis_endpoints_are_for_administrators() {
    let c = start_with_echo_endpoints().await;
    let a = c
        .send_as_admin(
            Method::DELETE,
            "/kontiki/v1/members/m%201?force=a%26b",
            Value::Null,
        )
        .await;
    let observed = a.json();
    assert_eq!(
        (&observed["method"], &observed["path"], &observed["query"]),
        (
            &json!("DELETE"),
            &json!("members/m 1"),
            &json!([["force", "a&b"]])
        )
    );
    let streamed = c
        .send_as_admin(Method::GET, "/kontiki/v1/stream", Value::Null)
        .await;
    assert_eq!(&streamed.body[..], b"one two");
    assert_eq!(streamed.headers["content-type"], "application/octet-stream");
    let refused = c
        .send_as_admin(Method::GET, "/kontiki/v1/refused", Value::Null)
        .await;
    assert_eq!(
        (refused.status, message(&refused).as_str()),
        (400, "not now")
    );
    let long = c
        .send_as_admin(Method::POST, "/kontiki/v1/long", json!("x".repeat(2 << 20)))
        .await;
    assert_eq!(long.status, 413);
    // Other spellings of the path are refused as well, and so are nodes.
    let node = CertificateProfile::client("system:node:n1", "system:nodes");
    let node = c.pki.ca().issue(&node).expect("a certificate");
    for (method, path, refusal) in [
        (Method::GET, "/kontiki/v1/members", 403),
        (Method::POST, JOIN_MASTER_PATH, 403),
        (Method::GET, "//kontiki/v1/members", 400),
        (Method::GET, "/kontiki/v1", 403),
    ] {
        let status = c.send(Some(&node), method, path, "").await.status;
        assert_eq!(status, refusal, "{path}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn clients_notice_an_incomplete_stream() {
    let c = start_with_echo_endpoints().await;
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let request = http::Request::get("/kontiki/v1/broken")
        .header("host", "localhost")
        .body(http_body_util::Full::default())
        .expect("a request");
    let body = match sender.send_request(request).await {
        Ok(answer) => http_body_util::BodyExt::collect(answer.into_body()).await,
        Err(e) => Err(e),
    };
    assert!(body.is_err(), "{body:?}");
    c.tasks.stop().await;
}

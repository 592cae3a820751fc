//! Tests authentication with the JWTs of an external issuer, configured in a temporary file. The
//! issuer is a second API server, whose service accounts log in to the first one. A first argument
//! `None` of `send` and `send_with_token` means no client certificate.

use super::WAIT;
use super::*;

const REVIEWS: &str = "/apis/authentication.k8s.io/v1";
const EXTERNAL_ISSUER_URL: &str = "https://kubernetes.other.example.com";

/// A configuration that trusts the issuer and gives its users this prefix.
fn configuration(issuer: &TestApiServer, prefix: &str) -> String {
    let address = issuer.server.local_addresses[0];
    let source = json!({
        "url": EXTERNAL_ISSUER_URL, "audiences": ["kontiki"], "certificateAuthority": issuer.pki.ca().cert_pem(),
        "discoveryURL": format!("https://{address}/.well-known/openid-configuration"),
    });
    let mappings = json!({"username": {"claim": "sub", "prefix": prefix}});
    let anonymous = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "jwt": [{"issuer": source, "claimMappings": mappings}], "anonymous": anonymous})
    .to_string()
}

/// Starts the issuer, whose discovery document is public, and returns it with a token of one of its
/// service accounts.
async fn start_issuer() -> (TestApiServer, String) {
    let memory = Arc::new(kontiki_raft::memory());
    let issuer = start_configured(memory, |c| {
        c.service_account_issuer = TokenIssuer::new(EXTERNAL_ISSUER_URL);
    })
    .await;
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:service-account-issuer-discovery"});
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "public"}, "roleRef": role, "subjects": [{"kind": "Group", "name": "system:unauthenticated"}]});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let bound = issuer.send_as_admin(Method::POST, bindings, binding).await;
    assert_eq!(bound.status, 201, "{:?}", bound.body);
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "jane"}});
    issuer.send_as_admin(Method::POST, accounts, account).await;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"audiences": ["kontiki"]}});
    let path = format!("{accounts}/jane/token");
    let issued = issuer
        .send_as_admin(Method::POST, &path, request)
        .await
        .json();
    let token = issued["status"]["token"].as_str().expect("a token");
    let token = token.to_owned();
    (issuer, token)
}

#[tokio::test]
async fn users_log_in_with_tokens_of_another_issuer() {
    let (issuer, token) = start_issuer().await;
    let (memory, text) = (
        Arc::new(kontiki_raft::memory()),
        configuration(&issuer, "other:"),
    );
    let c = start_configured(memory, |c| c.authentication_config = Some(text)).await;

    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let name = async || {
        let path = format!("{REVIEWS}/selfsubjectreviews");
        let body = review.to_string();
        let response = c.send_with_token(None, Some(&token), Method::POST, &path, body);
        let response = response.await.json();
        response["status"]["userInfo"]["username"]
            .as_str()
            .map(str::to_owned)
    };
    let wait_for_name = async |want: &str| {
        WAIT.until(want, async || name().await.as_deref() == Some(want))
            .await;
    };
    wait_for_name("other:system:serviceaccount:default:jane").await;

    // Kubelets and other servers review the same tokens.
    let token_review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let path_of_reviews = format!("{REVIEWS}/tokenreviews");
    let reviewed = c
        .send_as_admin(Method::POST, &path_of_reviews, token_review)
        .await;
    let status = &reviewed.json()["status"];
    assert_eq!(status["authenticated"], true, "{status}");
    let anonymous = async |path| c.send(None, Method::GET, path, "").await.status;
    assert_eq!(
        (anonymous("/livez").await, anonymous("/version").await),
        (200, 401)
    );

    c.tasks.stop().await;
    issuer.tasks.stop().await;
}

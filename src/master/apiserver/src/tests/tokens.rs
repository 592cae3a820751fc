//! Tests legacy service account tokens in Secrets and the rotation of signing keys, against API
//! servers with an in-memory store.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kontiki_storage::service_account_keys::{ServiceAccountKeys, ServiceAccountKeysConfig};

use kontiki_auth::serviceaccount::NEW_KEY_SIGNING_DELAY;
use kontiki_base::FakeClock;
use kontiki_pki::ClusterKeys;

use super::*;

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const RSA_KEY: &str = include_str!("tokens/test_only_rsa.key");
const DISCOVERY: &str = "/.well-known/openid-configuration";

impl TestApiServer {
    /// The status code of a list of pods with this token and no client certificate: 403 for a valid
    /// one, as its user has no rights.
    async fn status_with_token(&self, token: &str) -> u16 {
        let pods = "/api/v1/pods";
        let response = self.send_with_token(None, Some(token), Method::GET, pods, "");
        response.await.status
    }

    /// A token of the account `robot`.
    async fn robot_token(&self) -> String {
        let path = format!("{ACCOUNTS}/robot/token");
        let created = self
            .send_as_admin(Method::POST, &path, json!({}))
            .await
            .json();
        let token = created["status"]["token"].as_str().expect("a token");
        token.to_owned()
    }

    async fn create_service_account(&self, name: &str) -> Value {
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
        self.send_as_admin(Method::POST, ACCOUNTS, account)
            .await
            .json()
    }
}

#[tokio::test]
async fn tokens_in_secrets_are_valid_and_their_use_is_recorded() {
    let c = start_apiserver().await;
    let account = c.create_service_account("robot").await;
    let uid = account["metadata"]["uid"].as_str().expect("a uid");
    let token = c.server.token_for_secret(("default", "s"), "robot", uid);
    let token = token.expect("signed");
    assert_eq!(c.status_with_token(&token).await, 401, "no Secret has it");
    let annotations = json!({"kubernetes.io/service-account.name": "robot"});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": annotations}, "data": {"token": STANDARD.encode(&token)}});
    let created = c.send_as_admin(Method::POST, SECRETS, secret).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    assert_eq!(c.status_with_token(&token).await, 403);
    let path = format!("{SECRETS}/s");
    let labels = c
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    let last_used = &labels["metadata"]["labels"]["kubernetes.io/legacy-token-last-used"];
    assert!(
        last_used.as_str().is_some_and(|d| d.len() == 10),
        "{labels}"
    );
    let tracking = "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking";
    let tracking = c
        .send_as_admin(Method::GET, tracking, Value::Null)
        .await
        .json();
    assert_eq!(tracking["data"]["since"], *last_used);

    let label = |date: Value| json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": date}}});
    c.send_as_admin(Method::PATCH, &path, label("2030-01-01".into()))
        .await;
    assert_eq!(c.status_with_token(&token).await, 401);
    c.send_as_admin(Method::PATCH, &path, label(Value::Null))
        .await;
    assert_eq!(c.status_with_token(&token).await, 403);
    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    assert_eq!(c.status_with_token(&token).await, 401);
    c.tasks.stop().await;
}

/// The masters of one cluster. Their clock lags, so that a new key signs at once.
struct Masters {
    store: Arc<dyn Store>,
    keys: ClusterKeys,
    clock: FakeClock,
}

impl Masters {
    async fn start(&self) -> (TestApiServer, Arc<ServiceAccountKeys>) {
        let config = ServiceAccountKeysConfig {
            peer_ca_keys_pem: self.keys.peer_ca_keys_pem(),
            clock: Arc::new(self.clock.clone()),
        };
        let keys = ServiceAccountKeys::new(self.store.clone(), config).expect("a usable key");
        let cluster = start_configured(self.store.clone(), |config| {
            config.service_account_key_pem = self.keys.service_account_key_pem.clone();
            config.rotated_service_account_keys = Some(keys.clone());
        });
        (cluster.await, keys)
    }
}

#[tokio::test]
async fn a_new_key_signs_at_all_masters_and_earlier_tokens_stay_valid() {
    let masters = Masters {
        store: Arc::new(kontiki_raft::memory()),
        keys: ClusterKeys::create().expect("keys"),
        clock: FakeClock::at(jiff::Timestamp::now() - NEW_KEY_SIGNING_DELAY),
    };
    let ((a, keys), (b, other_keys)) = (masters.start().await, masters.start().await);
    a.create_service_account("robot").await;
    let key_of = |token: &str| token.split('.').next().map(str::to_owned);
    let old = a.robot_token().await;

    keys.rotate(None).await.expect("a generated key");
    let refused = other_keys.rotate(None).await.expect_err("the key is new");
    assert!(refused.to_string().contains("signs from"), "{refused}");

    let new = b.robot_token().await;
    assert_ne!(key_of(&old), key_of(&new));
    let (restarted, _) = masters.start().await;
    for c in [&a, &b, &restarted] {
        assert_eq!(
            (
                c.status_with_token(&old).await,
                c.status_with_token(&new).await
            ),
            (403, 403)
        );
        let published = c
            .send_as_admin(Method::GET, "/openid/v1/jwks", Value::Null)
            .await;
        let published = published.json();
        assert_eq!(published["keys"].as_array().map(Vec::len), Some(2));
    }
    masters.clock.advance(NEW_KEY_SIGNING_DELAY);
    keys.retire_earlier_keys().await.expect("retired");
    assert_eq!(keys.key_statuses().await.expect("listed").len(), 1);
    for c in [&a, &b, &restarted] {
        assert_eq!(
            (
                c.status_with_token(&old).await,
                c.status_with_token(&new).await
            ),
            (401, 403)
        );
    }
    for c in [a, b, restarted] {
        c.tasks.stop().await;
    }
}

/// The header (0) or the claims (1) of a token.
fn decode_jwt_part(token: &str, index: usize) -> Value {
    let encoded = token.split('.').nth(index).expect("a JWT");
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).expect("base64")).expect("JSON")
}

#[tokio::test]
async fn an_imported_rsa_key_signs_with_rs256() {
    let masters = Masters {
        store: Arc::new(kontiki_raft::memory()),
        keys: ClusterKeys::create().expect("keys"),
        clock: FakeClock::at(jiff::Timestamp::now() - NEW_KEY_SIGNING_DELAY),
    };
    let refusal = async |keys: &ServiceAccountKeys, pem: Option<&str>| {
        keys.rotate(pem).await.expect_err("refused").to_string()
    };
    let (a, keys) = masters.start().await;
    a.create_service_account("robot").await;
    let old = a.robot_token().await;
    for (pem, why) in [
        ("text", "no unencrypted private key"),
        (
            masters.keys.service_account_key_pem.as_str(),
            "already has this",
        ),
        (RSA_KEY.replace("MIIE", "MIIF").as_str(), "neither an ECDSA"),
    ] {
        let refusal = refusal(&keys, Some(pem)).await;
        assert!(refusal.contains(why), "{why}: {refusal}");
    }

    let (b, _) = masters.start().await;
    keys.rotate(Some(RSA_KEY)).await.expect("imported");
    let new = b.robot_token().await;
    assert_eq!(decode_jwt_part(&new, 0)["alg"], "RS256");
    assert_eq!(
        (
            a.status_with_token(&old).await,
            a.status_with_token(&new).await
        ),
        (403, 403)
    );
    let (message, _) = new.rsplit_once('.').expect("a JWT");
    let other_token = b.robot_token().await;
    let (_, other_signature) = other_token.rsplit_once('.').expect("a JWT");
    assert_eq!(
        a.status_with_token(&format!("{message}.{other_signature}"))
            .await,
        401
    );
    let discovery = a
        .send_as_admin(Method::GET, DISCOVERY, Value::Null)
        .await
        .json();
    let algorithms = &discovery["id_token_signing_alg_values_supported"];
    assert_eq!(*algorithms, json!(["ES256", "RS256"]));
    let published = a
        .send_as_admin(Method::GET, "/openid/v1/jwks", Value::Null)
        .await;
    let published = &published.json()["keys"][1];
    assert_eq!(published["kid"], decode_jwt_part(&new, 0)["kid"]);
    assert_eq!(published["e"], "AQAB");

    masters.clock.advance(NEW_KEY_SIGNING_DELAY);
    let refusal = refusal(&keys, None).await;
    assert!(refusal.contains("change that to ES256"), "{refusal}");
    for c in [a, b] {
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn tokens_of_an_earlier_issuer_are_valid_while_its_url_is_listed() {
    let store: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let start = async |url: &str, other_urls: &[&str]| {
        let issuer = TokenIssuer {
            url: url.into(),
            other_urls: other_urls.iter().map(ToString::to_string).collect(),
            jwks_uri: Some(format!("{url}/keys")),
        };
        let started = start_configured(store.clone(), |config| {
            config.service_account_key_pem = RSA_KEY.into();
            config.service_account_issuer = issuer;
        });
        started.await
    };
    let before = start("https://old", &[]).await;
    let after = start("https://new", &["https://old"]).await;
    before.create_service_account("robot").await;
    let (old, new) = (before.robot_token().await, after.robot_token().await);
    let claims = decode_jwt_part(&new, 1);
    assert_eq!(claims["iss"], "https://new");
    assert_eq!(claims["aud"], json!(["https://new"]));
    assert_eq!(
        (
            after.status_with_token(&old).await,
            after.status_with_token(&new).await
        ),
        (403, 403)
    );
    assert_eq!(before.status_with_token(&new).await, 401);
    // The token of a pod outlasts a change that is undone, but gets no further audience.
    let spec = json!({"serviceAccountName": "robot", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"metadata": {"name": "p"}, "spec": spec});
    let pods = "/api/v1/namespaces/default/pods";
    assert_eq!(
        after.send_as_admin(Method::POST, pods, pod).await.status,
        201
    );
    for (audiences, status) in [(json!([]), 403), (json!(["vault"]), 401)] {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
        let request = json!({"spec": {"audiences": audiences, "boundObjectRef": pod}});
        let path = format!("{ACCOUNTS}/robot/token");
        let created = after
            .send_as_admin(Method::POST, &path, request)
            .await
            .json();
        let token = created["status"]["token"].as_str().expect("a token");
        assert_eq!(before.status_with_token(token).await, status);
    }
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let review = json!({"spec": {"token": old}});
    let review = after
        .send_as_admin(Method::POST, reviews, review)
        .await
        .json();
    assert_eq!(review["status"]["audiences"], json!(["https://old"]));
    let discovery = after
        .send_as_admin(Method::GET, DISCOVERY, Value::Null)
        .await
        .json();
    assert_eq!(discovery["issuer"], "https://new");
    assert_eq!(discovery["jwks_uri"], "https://new/keys");
    for c in [before, after] {
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn only_the_default_token_of_a_pod_gets_an_extended_lifetime() {
    let c = start_apiserver().await;
    c.create_service_account("robot").await;
    let spec = json!({"serviceAccountName": "robot", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"metadata": {"name": "p"}, "spec": spec});
    let created = c
        .send_as_admin(Method::POST, "/api/v1/namespaces/default/pods", pod)
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    for (spec, lifetime_seconds) in [
        (
            json!({"expirationSeconds": 3607, "boundObjectRef": pod}),
            365 * 24 * 3600,
        ),
        (
            json!({"expirationSeconds": 3607, "boundObjectRef": pod, "audiences": ["vault"]}),
            3607,
        ),
        (
            json!({"expirationSeconds": 3600, "boundObjectRef": pod}),
            3600,
        ),
        (json!({"expirationSeconds": 3607}), 3607),
    ] {
        let path = format!("{ACCOUNTS}/robot/token");
        let issued = c
            .send_as_admin(Method::POST, &path, json!({"spec": spec}))
            .await
            .json();
        let claims = decode_jwt_part(issued["status"]["token"].as_str().expect("a token"), 1);
        let seconds = |key: &str| claims[key].as_i64().expect("a time");
        assert_eq!(seconds("exp") - seconds("iat"), lifetime_seconds, "{spec}");
        let renewal = issued["status"]["expirationTimestamp"]
            .as_str()
            .expect("a time");
        let renewal: jiff::Timestamp = renewal.parse().expect("a time");
        assert_eq!(
            spec["expirationSeconds"],
            renewal.as_second() - seconds("iat")
        );
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn streams_with_a_token_do_not_count_as_unauthenticated_connections() {
    let c = start_apiserver().await;
    c.create_service_account("robot").await;
    let token = c.robot_token().await;
    let mut open = Vec::new();
    // One address may have 256 connections that have not authenticated.
    for _ in 0..260 {
        let log = Request::get("/api/v1/namespaces/default/pods/p/log")
            .header("host", "localhost")
            .header("authorization", format!("Bearer {token}"))
            .body(Full::default());
        // The connection has no client certificate.
        let mut sender = c.connect(None).await;
        let response = sender.send_request(log.expect("a request")).await;
        let body = response.expect("an answer").into_body();
        body.collect().await.expect("a body");
        open.push(sender);
    }
    assert!(open.iter().all(|sender| !sender.is_closed()));
    c.tasks.stop().await;
}

//! Tests of the kubelet server's authentication, authorization and review cache, with a fake API
//! server and a fake clock.

use async_trait::async_trait;
use bytes::Bytes;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use kontiki_base::FakeClock;
use kontiki_json::json;
use kontiki_reconcile::{ListPage, ListParams, Request, WatchParams, WatchStream};
use parking_lot::Mutex;

use super::*;

/// An API server that answers reviews: the token `robot` is valid, and its user may read metrics
/// and pods.
#[derive(Default)]
struct FakeReviews {
    /// The kinds of the reviews so far.
    review_kinds: Mutex<Vec<&'static str>>,
    is_down: Mutex<bool>,
}

fn unavailable() -> CallError {
    CallError::Unavailable {
        reason: "it is down".into(),
        maybe_executed: false,
    }
}

#[async_trait]
impl Api for FakeReviews {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        if *self.is_down.lock() {
            return Err(unavailable());
        }
        self.review_kinds.lock().push(request.resource.kind);
        let mut review: Value = serde_json::from_slice(&request.body).expect("JSON");
        let spec = &review["spec"];
        review["status"] = if request.resource.kind == "TokenReview" {
            let user = json!({"username": "system:serviceaccount:monitoring:robot", "uid": "u1", "groups": ["robots"]});
            match spec["token"].as_str() {
                Some("robot") => json!({"authenticated": true, "user": user}),
                _ => json!({"user": {}, "error": "invalid bearer token"}),
            }
        } else {
            let attributes = &spec["resourceAttributes"];
            assert_eq!(
                (&attributes["resource"], &attributes["name"]),
                (&json!("nodes"), &json!("node1"))
            );
            let is_readable = ["metrics", "pods"]
                .iter()
                .any(|s| attributes["subresource"] == *s);
            json!({"allowed": is_readable && attributes["verb"] == "get" && spec["groups"] == json!(["robots"])})
        };
        Ok(review.to_string().into())
    }

    async fn list(&self, _: &'static Resource, _: ListParams) -> Result<ListPage, CallError> {
        Err(unavailable())
    }

    async fn watch(&self, _: &'static Resource, _: WatchParams) -> Result<WatchStream, CallError> {
        Err(unavailable())
    }
}

struct Fixture {
    api: Arc<FakeReviews>,
    clock: FakeClock,
    access: AccessControl,
}

impl Fixture {
    fn new() -> Fixture {
        let api = Arc::new(FakeReviews::default());
        let clock = FakeClock::at("2030-01-01T00:00:00Z".parse().expect("a time"));
        let shared: Arc<dyn Api> = api.clone();
        let access = AccessControl::new("node1", &shared, Arc::new(clock.clone()));
        Fixture { api, clock, access }
    }

    /// Checks a GET request. Returns the status code of the refusal, or 200.
    async fn status_of_get(&self, peer: &Peer, token: &str, path: &str) -> u16 {
        let mut headers = HeaderMap::new();
        let value =
            HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).expect("a header");
        headers.insert(AUTHORIZATION, value);
        let is_stream = path.starts_with("/exec");
        let checked = self
            .access
            .check(peer, &Method::GET, path, &headers, is_stream);
        checked.await.map_or_else(|e| e.code(), |()| 200)
    }

    /// The number of reviews since the last call.
    fn take_review_count(&self) -> usize {
        std::mem::take(&mut *self.api.review_kinds.lock()).len()
    }
}

#[tokio::test]
async fn tokens_have_the_rights_of_their_user() {
    let fixture = Fixture::new();
    let no_certificate = Peer::default();
    for (token, path, want) in [
        ("robot", "/metrics/resource", 200),
        ("robot", "/metrics", 200),
        ("robot", "/pods", 200),
        ("robot", "/stats/summary", 403),
        ("robot", "/exec/n/p/c", 403),
        ("robot", "/metricsx", 403),
        ("other", "/metrics", 401),
        ("", "/metrics", 401),
        ("", "/healthz", 401),
    ] {
        assert_eq!(
            fixture.status_of_get(&no_certificate, token, path).await,
            want,
            "{token} {path}"
        );
    }
}

#[tokio::test]
async fn certificates_have_the_rights_of_their_user() {
    let fixture = Fixture::new();
    for (user, group, path, want) in [
        ("admin", "system:masters", "/exec/n/p/c", 200),
        ("kube-apiserver-kubelet-client", "", "/exec/n/p/c", 200),
        ("system:node:n2", "system:nodes", "/exec/n/p/c", 403),
    ] {
        let peer = Peer::fake(user, group);
        assert_eq!(
            fixture.status_of_get(&peer, "robot", path).await,
            want,
            "{user} {path}"
        );
    }
    assert_eq!(
        fixture.take_review_count(),
        1,
        "the first two users are privileged and need no review"
    );
}

#[tokio::test]
async fn review_results_are_cached_with_the_upstream_ttls() {
    let fixture = Fixture::new();
    let no_certificate = Peer::default();
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/metrics")
            .await,
        200
    );
    assert_eq!(fixture.take_review_count(), 2);
    *fixture.api.is_down.lock() = true;
    fixture.clock.advance(Duration::from_secs(119));
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/metrics")
            .await,
        200
    );
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/stats")
            .await,
        500,
        "no decision"
    );
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/metrics")
            .await,
        401
    );
    *fixture.api.is_down.lock() = false;
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/metrics")
            .await,
        200
    );
    assert_eq!(
        fixture.take_review_count(),
        1,
        "the permission is still cached"
    );
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/stats")
            .await,
        403
    );
    fixture.clock.advance(Duration::from_secs(29));
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/stats")
            .await,
        403
    );
    assert_eq!(fixture.take_review_count(), 1);
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(
        fixture
            .status_of_get(&no_certificate, "robot", "/stats")
            .await,
        403
    );
    assert_eq!(fixture.take_review_count(), 1);
}

#[tokio::test]
async fn a_certificate_expires_while_its_connection_is_open() {
    use kontiki_pki::rotation::Validity;
    use kontiki_pki::{Ca, CertificateProfile, tls};

    let ca = Ca::create("test").expect("a CA");
    let admin = ca.issue(&CertificateProfile::client("admin", "system:masters"));
    let pem = admin.expect("a certificate").cert_pem;
    let peer = Peer::from_certificates(&tls::certificates(&pem).expect("PEM"));
    let mut fixture = Fixture::new();
    fixture.clock = FakeClock::at(Validity::from_pem(&pem).expect("a validity").not_after);
    fixture.access.clock = Arc::new(fixture.clock.clone());
    assert_eq!(fixture.status_of_get(&peer, "", "/exec/n/p/c").await, 200);
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(fixture.status_of_get(&peer, "", "/exec/n/p/c").await, 401);
}

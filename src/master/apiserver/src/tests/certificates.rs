//! Tests of ClusterTrustBundles and PodCertificateRequests: their operations, and who may use them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::object::{self, time_text};
use kontiki_api::{KubernetesVersion, ServedVersion};
use kontiki_base::{Clock, SystemClock};
use kontiki_pki::pod_certificate::PodKeyType;
use kontiki_pki::sign::{CertificateUsage, SigningPolicy};

use super::*;

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const MINUTE: Duration = Duration::from_secs(60);

impl TestApiServer {
    /// Grants verbs on a resource of `certificates.k8s.io` to everyone.
    async fn grant_to_all(&self, verbs: &[&str], resource: &str, names: &[&str]) {
        let rule = json!({"apiGroups": ["certificates.k8s.io"], "resources": [resource],
            "verbs": verbs, "resourceNames": names});
        let role = json!({"metadata": {"generateName": "test-"}, "rules": [rule]});
        let role = self.create_ok(&format!("{RBAC}/clusterroles"), role).await;
        let binding = json!({"metadata": {"generateName": "test-"},
            "roleRef": {"kind": "ClusterRole", "name": object::name(&role)},
            "subjects": [{"kind": "Group", "name": "system:authenticated"}]});
        self.create_ok(&format!("{RBAC}/clusterrolebindings"), binding)
            .await;
    }

    /// Gets, updates, patches, lists and deletes an object of the signer `a.b/c`.
    async fn assert_operations(&self, collection: &str, name: &str) {
        let path = format!("{collection}/{name}");
        let mut stored = self
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        stored["metadata"]["labels"] = json!({"a": "b"});
        assert_eq!(
            self.send_as_admin(Method::PUT, &path, stored).await.status,
            200
        );
        for (patch, status) in [
            (json!({"metadata": {"labels": {"c": "d"}}}), 200),
            (json!({"spec": {"signerName": "a.b/other"}}), 422),
        ] {
            assert_eq!(
                self.send_as_admin(Method::PATCH, &path, patch).await.status,
                status
            );
        }
        for (signer, count) in [("a.b/c", 1), ("a.b/other", 0)] {
            let list =
                format!("{collection}?labelSelector=a,c&fieldSelector=spec.signerName={signer}");
            let list = self
                .send_as_admin(Method::GET, &list, Value::Null)
                .await
                .json();
            assert_eq!(list["items"].as_array().map(Vec::len), Some(count));
        }
        for (method, status) in [(Method::DELETE, 200), (Method::GET, 404)] {
            assert_eq!(
                self.send_as_admin(method, &path, json!({})).await.status,
                status
            );
        }
    }

    /// The status of a request for which a certificate with this lifetime was issued.
    fn issued_status(
        &self,
        request: &Value,
        not_before: jiff::Timestamp,
        lifetime: Duration,
    ) -> Value {
        let stub = object::text(request, &["spec", "stubPKCS10Request"]);
        let label = kontiki_pki::csr::PEM_LABEL;
        let stub = format!("-----BEGIN {label}-----\n{stub}\n-----END {label}-----\n");
        let policy = SigningPolicy {
            usages: vec![CertificateUsage::ClientAuth],
            not_before,
            not_after: not_before + lifetime,
        };
        let chain = self
            .pki
            .ca()
            .sign(stub.as_bytes(), &policy)
            .expect("signed");
        json!({"conditions": [condition("Issued")], "certificateChain": chain,
            "notBefore": time_text(not_before), "notAfter": time_text(policy.not_after),
            "beginRefreshAt": time_text(not_before + 15 * MINUTE)})
    }
}

fn condition(type_: &str) -> Value {
    json!({"type": type_, "status": "True", "reason": "Test", "message": "",
        "lastTransitionTime": "2030-01-01T00:00:00Z"})
}

fn new_request() -> Value {
    let key = PodKeyType::named("ECDSAP256").expect("a type").generate();
    json!({"metadata": {"name": "r"}, "spec": {
        "signerName": "a.b/c", "podName": "p", "podUID": "1", "serviceAccountName": "sa",
        "serviceAccountUID": "2", "nodeName": "n1", "nodeUID": "3",
        "maxExpirationSeconds": null, "unverifiedUserAnnotations": {},
        "stubPKCS10Request": STANDARD.encode(key.expect("a key").stub_request)}})
}

#[track_caller]
fn assert_refused(response: &TestResponse, status: u16, why: &str) {
    let body = String::from_utf8_lossy(&response.body);
    assert!(
        response.status == status && body.contains(why),
        "{why}: {body}"
    );
}

#[tokio::test]
async fn the_bundle_of_a_signer_has_its_prefix_and_needs_attestation() {
    let c = start_apiserver().await;
    let jane = c.certificate("jane", "people");
    c.grant_to_all(&["create", "patch"], "clustertrustbundles", &[])
        .await;
    let ca = c.pki.ca().cert_pem().to_owned();
    let create = async |name: &str, signer: &str, pem: &str| {
        let spec = json!({"signerName": signer, "trustBundle": pem});
        let bundle = json!({"metadata": {"name": name}, "spec": spec});
        c.send(Some(&jane), Method::POST, BUNDLES, bundle.to_string())
            .await
    };
    assert_eq!(create("plain", "", &ca).await.status, 201);
    assert_refused(
        &create("a.b:c:1", "", &ca).await,
        422,
        "without signer name",
    );
    assert_refused(
        &create("empty", "", "").await,
        422,
        "at least one trust anchor",
    );
    assert_refused(
        &create("a.b:c:1", "a.b/c", &ca).await,
        403,
        "not permitted to attest",
    );
    let bundle = json!({"metadata": {"name": "x.y:z:1"}, "spec": {"signerName": "x.y/z", "trustBundle": ca}});
    c.create_ok(BUNDLES, bundle).await;
    for (metadata, status) in [
        (json!({"labels": {"a": "b"}}), 403),
        (json!({"finalizers": ["a.b/c"]}), 200),
    ] {
        let (path, patch) = (format!("{BUNDLES}/x.y:z:1"), json!({"metadata": metadata}));
        assert_eq!(
            c.send(Some(&jane), Method::PATCH, &path, patch.to_string())
                .await
                .status,
            status
        );
    }
    c.grant_to_all(&["attest"], "signers", &["a.b/*"]).await;
    assert_refused(&create("1", "a.b/c", &ca).await, 422, "with prefix a.b:c:");
    assert_eq!(create("a.b:c:1", "a.b/c", &ca).await.status, 201);
    for (user, group) in [
        ("system:node:n1", "system:nodes"),
        ("pod", "system:serviceaccounts"),
    ] {
        let reader = c.certificate(user, group);
        assert_eq!(
            c.send(Some(&reader), Method::GET, BUNDLES, "").await.status,
            200
        );
    }
    c.assert_operations(BUNDLES, "a.b:c:1").await;
}

#[tokio::test]
async fn only_the_signer_answers_a_request_and_only_once() {
    let c = start_apiserver().await;
    for (key, value) in [
        ("podUID", json!("")),
        ("maxExpirationSeconds", json!(3599)),
        ("stubPKCS10Request", json!("eA==")),
    ] {
        let mut request = new_request();
        request["spec"][key] = value;
        assert_refused(
            &c.send_as_admin(Method::POST, REQUESTS, request).await,
            422,
            key,
        );
    }
    let request = c.create_ok(REQUESTS, new_request()).await;
    assert_eq!(request["spec"]["maxExpirationSeconds"], 86400);
    let jane = c.certificate("jane", "people");
    c.grant_to_all(&["patch"], "podcertificaterequests/status", &[])
        .await;
    let answer = async |status: &Value| {
        let (path, patch) = (format!("{REQUESTS}/r/status"), json!({"status": status}));
        c.send(Some(&jane), Method::PATCH, &path, patch.to_string())
            .await
    };
    let (now, hour) = (SystemClock.now(), 60 * MINUTE);
    let issued = c.issued_status(&request, now, hour);
    assert_refused(&answer(&issued).await, 422, "is not permitted to");
    c.grant_to_all(&["sign"], "signers", &["a.b/c"]).await;
    let with = |key: &str, value: Value| {
        let mut status = issued.clone();
        status[key] = value;
        status
    };
    let time = |after| Value::from(time_text(now + after));
    for (status, why) in [
        (
            c.issued_status(&new_request(), now, hour),
            "requested public key",
        ),
        (
            c.issued_status(&request, now - hour, 2 * hour),
            "within 5 minutes",
        ),
        (c.issued_status(&request, now, hour / 2), "1 hour"),
        (
            c.issued_status(&request, now, 25 * hour),
            "spec.maxExpirationSeconds",
        ),
        (with("notBefore", time(MINUTE)), "the NotBefore time"),
        (with("notAfter", time(MINUTE)), "the NotAfter time"),
        (with("beginRefreshAt", time(MINUTE)), "10 minutes after"),
        (with("beginRefreshAt", time(hour)), "10 minutes before"),
        (with("conditions", json!([])), "unless transitioning"),
        (
            with("conditions", json!([condition("Denied")])),
            "must be empty",
        ),
        (
            with("conditions", json!([condition("Other")])),
            "Unsupported value",
        ),
        (
            with(
                "conditions",
                json!([condition("Issued"), condition("Failed")]),
            ),
            "at most one",
        ),
    ] {
        assert_refused(&answer(&status).await, 422, why);
    }
    assert_eq!(answer(&issued).await.json()["status"], issued);
    assert_refused(
        &answer(&with("notAfter", time(MINUTE))).await,
        422,
        "immutable after",
    );
    c.assert_operations(REQUESTS, "r").await;
}

#[tokio::test]
async fn a_node_requests_only_the_certificates_that_its_pods_mount() {
    let c = start_apiserver().await;
    let named = |name: &str| json!({"metadata": {"name": name}});
    let source =
        json!({"podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "keyPath": "k"}});
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "serviceAccountName": "sa",
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "projected": {"sources": [source]}}]}});
    let mut valid = new_request();
    for (key, path, object) in [
        ("nodeUID", "/api/v1/nodes", named("n1")),
        (
            "serviceAccountUID",
            "/api/v1/namespaces/default/serviceaccounts",
            named("sa"),
        ),
        ("podUID", "/api/v1/namespaces/default/pods", pod),
    ] {
        valid["spec"][key] = object::uid(&c.create_ok(path, object).await).into();
    }
    let other_node = c.create_ok("/api/v1/nodes", named("n2")).await;
    let [n1, n2] = ["n1", "n2"].map(|n| c.certificate(&format!("system:node:{n}"), "system:nodes"));
    let create = async |node, changes: &[(&str, &str)]| {
        let mut request = valid.clone();
        for (key, value) in changes {
            request["spec"][*key] = (*value).into();
        }
        c.send(Some(node), Method::POST, REQUESTS, request.to_string())
            .await
    };
    assert_refused(&create(&n2, &[]).await, 403, "not the requesting node");
    let as_other = [("nodeName", "n2"), ("nodeUID", object::uid(&other_node))];
    assert_refused(&create(&n2, &as_other).await, 403, "is not running on node");
    for (key, value, why) in [
        ("nodeUID", "x", "not found"),
        ("podUID", "x", "not found"),
        ("serviceAccountUID", "x", "not found"),
        ("serviceAccountName", "x", "does not run as"),
        ("signerName", "a.b/d", "no podCertificate volume"),
    ] {
        assert_refused(&create(&n1, &[(key, value)]).await, 403, why);
    }
    assert_eq!(create(&n1, &[]).await.status, 201);
    let verb = "request-serviceaccounts-podcertificate-signer";
    c.grant_to_all(&[verb], "a.b:d", &["sa"]).await;
    assert_refused(
        &create(&n1, &[("signerName", "a.b/d")]).await,
        409,
        "already exists",
    );
    for (node, suffix, status) in [
        (&n1, "/r", 200),
        (&n2, "/r", 403),
        (&n1, "/r/status", 403),
        (&n1, "", 403),
        (&n1, "?fieldSelector=spec.nodeName=n1,metadata.name=r", 200),
        (&n2, "?fieldSelector=spec.nodeName=n1", 403),
    ] {
        let response = c
            .send(Some(node), Method::GET, &format!("{REQUESTS}{suffix}"), "")
            .await;
        assert_eq!(response.status, status, "{suffix}");
    }
}

#[tokio::test]
async fn the_volume_sources_are_dropped_until_their_version_is_served() {
    let version = ServedVersion::new(KubernetesVersion::OLDEST);
    let store = Arc::new(kontiki_raft::memory());
    let c = start_configured(store, |config| config.served_version = version.clone()).await;
    let sources = json!([{"clusterTrustBundle": {"name": "a", "path": "a"}},
        {"podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "keyPath": "k"}}]);
    let stored_sources = async || {
        let spec = json!({"containers": [{"name": "c", "image": "i"}],
            "volumes": [{"name": "v", "projected": {"sources": sources}}]});
        let template = json!({"metadata": {"generateName": "t"}, "template": {"spec": spec}});
        let stored = c
            .create_ok("/api/v1/namespaces/default/podtemplates", template)
            .await;
        stored["template"]["spec"]["volumes"][0]["projected"]["sources"].clone()
    };
    assert_eq!(stored_sources().await, json!([{}, {}]));
    version.set(KubernetesVersion::newest());
    assert_eq!(stored_sources().await, sources);
}

//! Tests admission webhooks, including faulty ones, against an API server with an in-memory store
//! and a local HTTPS webhook server. The `conversion` tests use that webhook server, too.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::{BodyExt, Full};
use kontiki_base::Tasks;
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use kontiki_pki::{Ca, CertificateProfile};
use tokio::net::TcpListener;

use super::WAIT;
use super::custom_resources::{WIDGETS, define_widgets, widget};
use super::{CONFIGMAPS, TestApiServer, configmap, start_apiserver};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";

/// A server with a webhook for each path.
pub(super) struct FakeWebhookServer {
    pub(super) url: String,
    pub(super) ca: Ca,
    connections: AtomicUsize,
    /// The paths and the requests that were sent to them.
    pub(super) requests: Mutex<Vec<(String, Value)>>,
    tasks: Tasks,
}

impl FakeWebhookServer {
    pub(super) async fn start_with_alpn(alpn: &[&str]) -> Arc<FakeWebhookServer> {
        let ca = Ca::create("webhooks").expect("a CA");
        let localhost = Ipv4Addr::LOCALHOST.into();
        let identity = ca.issue(&CertificateProfile::server("webhook", &[], &[localhost]));
        let tls = kontiki_pki::tls::server(&identity.expect("a certificate"), ca.cert_pem(), alpn);
        let server = HttpListener::new(HttpTransport::Tls(Arc::new(tls.expect("a configuration"))));
        let listener = TcpListener::bind((localhost, 0)).await;
        let listener = listener.expect("a free port");
        let webhooks = Arc::new(FakeWebhookServer {
            url: format!("https://{}", listener.local_addr().expect("bound")),
            ca,
            connections: AtomicUsize::new(0),
            requests: Mutex::default(),
            tasks: Tasks::default(),
        });
        let (fake, token) = (webhooks.clone(), webhooks.tasks.token().clone());
        webhooks.tasks.spawn(
            "webhooks",
            server.serve(listener, token, move |peer| {
                peer.set_authenticated();
                fake.connections.fetch_add(1, Ordering::SeqCst);
                let fake = fake.clone();
                move |request: HttpRequest| {
                    let fake = fake.clone();
                    async move { fake.respond(request).await }
                }
            }),
        );
        webhooks
    }

    /// Responds to a review; the URL path selects the behaviour. An error closes the connection.
    async fn respond(&self, request: HttpRequest) -> Result<Response<Full<Bytes>>, std::io::Error> {
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await;
        let body = body.map_err(std::io::Error::other)?.to_bytes();
        let review: Value = serde_json::from_slice(&body).expect("a review");
        let request = review["request"].clone();
        self.requests.lock().push((path.clone(), request.clone()));
        // These faults are the same for both kinds of review.
        let is_common_fault = matches!(&*path, "/redirect" | "/garbage" | "/broken" | "/close");
        if review["kind"] == "ConversionReview" && !is_common_fault {
            let answer = super::conversion::conversion_response(&path, &review).await;
            return Ok(Response::new(Full::new(answer.to_string().into())));
        }
        let mut response = json!({"uid": request["uid"], "allowed": true});
        let patched = |response: &mut Value, patch: Value| {
            response["patchType"] = "JSONPatch".into();
            response["patch"] = format!("{}\n", STANDARD.encode(patch.to_string())).into();
        };
        let plain = |status: u16, body: String| {
            Ok(Response::builder()
                .status(status)
                .header("location", "https://127.0.0.1:1/allow")
                .body(Full::new(body.into()))
                .expect("a response"))
        };
        match path.as_str() {
            "/allow" => {}
            "/warn" => {
                response["warnings"] = json!([null, "", "mind the gap"]);
                response["auditAnnotations"] = json!({"reason": "gap", "not valid": null});
            }
            "/deny" => {
                response["allowed"] = false.into();
                response["status"] = json!({"code": 418, "message": "no tea", "reason": "Coffee"});
            }
            // Appends the name of the path to `data.order`.
            "/a" | "/b" | "/c" => {
                let order = request["object"]["data"]["order"]
                    .as_str()
                    .unwrap_or_default();
                let value = format!("{order}{}", &path[1..]);
                patched(
                    &mut response,
                    json!([{"op": "add", "path": "/data/order", "value": value}]),
                );
            }
            // Changes something the first time only.
            "/once" => patched(
                &mut response,
                json!([{"op": "add", "path": "/data/once", "value": "1"}]),
            ),
            "/container" => {
                let container = json!({"name": "added", "image": "i"});
                patched(
                    &mut response,
                    json!([{"op": "add", "path": "/spec/initContainers", "value": [container]}]),
                );
            }
            "/widget" => patched(
                &mut response,
                json!([
                    {"op": "replace", "path": "/spec/size", "value": "L"},
                    {"op": "add", "path": "/spec/unknown", "value": 1},
                ]),
            ),
            "/annotate" => patched(
                &mut response,
                json!([{"op": "add", "path": "/metadata/annotations", "value": {"zone": "a"}}]),
            ),
            "/prefix" => patched(
                &mut response,
                json!([{"op": "add", "path": "/metadata/generateName", "value": "team-"}]),
            ),
            "/hang" => std::future::pending().await,
            "/redirect" => return plain(307, String::new()),
            "/large" => return plain(200, " ".repeat(9 << 20)),
            "/garbage" => return plain(200, "<html>".into()),
            "/broken" => return plain(500, "out of order".into()),
            "/close" => return Err(std::io::Error::other("closed")),
            "/uid" => response["uid"] = "other".into(),
            "/undecodable" => patched(&mut response, json!("no patch")),
            "/impossible" => patched(
                &mut response,
                json!([{"op": "remove", "path": "/data/none"}]),
            ),
            "/type" => patched(
                &mut response,
                json!([{"op": "replace", "path": "/data", "value": 1}]),
            ),
            other => panic!("there is no webhook {other}"),
        }
        let answer = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
        plain(200, answer.to_string())
    }

    /// An entry for a webhook configuration that calls `path` on this server for `resource`.
    /// `fields` override the defaults.
    pub(super) fn webhook_entry(&self, path: &str, resource: &str, fields: Value) -> Value {
        let mut webhook = json!({
            "name": format!("{path}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 5,
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": [resource]}],
            "clientConfig": {"url": format!("{}/{path}", self.url), "caBundle": STANDARD.encode(self.ca.cert_pem())},
        });
        let Value::Object(fields) = fields else {
            panic!("no object");
        };
        webhook.as_object_mut().expect("an object").extend(fields);
        webhook
    }

    /// How often a path was called.
    pub(super) fn call_count(&self, path: &str) -> usize {
        self.requests
            .lock()
            .iter()
            .filter(|(p, _)| p == path)
            .count()
    }
}

impl TestApiServer {
    async fn configure(&self, kind: &str, name: &str, webhooks: Vec<Value>) {
        let path = format!("{REGISTRATION}/{}s", kind.to_lowercase());
        let configuration = json!({"kind": kind, "apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": name}, "webhooks": webhooks});
        let created = self.send_as_admin(Method::POST, &path, configuration).await;
        assert_eq!(created.status, 201, "{:?}", created.body);
        assert!(created.headers.get("warning").is_none());
    }

    pub(super) async fn configure_mutating(&self, name: &str, webhooks: Vec<Value>) {
        let kind = "MutatingWebhookConfiguration";
        self.configure(kind, name, webhooks).await;
    }

    pub(super) async fn configure_validating_webhooks(&self, name: &str, webhooks: Vec<Value>) {
        let kind = "ValidatingWebhookConfiguration";
        self.configure(kind, name, webhooks).await;
    }
}

#[tokio::test]
async fn mutating_webhooks_change_objects_in_order() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let hook = |path, fields| hooks.webhook_entry(path, "configmaps", fields);
    let reinvoked = json!({"reinvocationPolicy": "IfNeeded"});
    // Webhooks are called in the order of their configurations' names, then in their order within a
    // configuration.
    c.configure_mutating("z", vec![hook("once", json!({}))])
        .await;
    c.configure_mutating("y", vec![hook("b", reinvoked), hook("a", json!({}))])
        .await;
    let created = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("x"))
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    assert_eq!(
        created.json()["data"],
        json!({"x": "1", "order": "bab", "once": "1"})
    );
    assert_eq!(
        (
            hooks.call_count("/a"),
            hooks.call_count("/b"),
            hooks.call_count("/once")
        ),
        (1, 2, 1)
    );

    let pods = hooks.webhook_entry("container", "pods", json!({}));
    c.configure_mutating("pods", vec![pods]).await;
    let account = json!({"metadata": {"name": "default"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    c.send_as_admin(Method::POST, accounts, account).await;
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = c
        .send_as_admin(Method::POST, "/api/v1/namespaces/default/pods", pod)
        .await;
    assert_eq!(pod.status, 201, "{:?}", pod.body);
    let added = &pod.json()["spec"]["initContainers"][0];
    assert_eq!(added["terminationMessagePolicy"], "File", "it has defaults");
    assert!(added["volumeMounts"].is_array(), "other plugins run again");

    let binding = hooks.webhook_entry("annotate", "pods/binding", json!({}));
    c.configure_mutating("bindings", vec![binding]).await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    let pod = "/api/v1/namespaces/default/pods/p";
    let bound = c
        .send_as_admin(Method::POST, &format!("{pod}/binding"), binding)
        .await;
    assert_eq!(bound.status, 201, "{:?}", bound.body);
    let pod = c.send_as_admin(Method::GET, pod, Value::Null).await.json();
    assert_eq!(pod["metadata"]["annotations"]["zone"], "a");
    c.tasks.stop().await;
}

#[tokio::test]
async fn custom_resources_are_patched_in_the_version_of_the_rule() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    define_widgets(&c).await;
    let rules = json!([{"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["widgets"]}]);
    let hook = hooks.webhook_entry("widget", "", json!({"rules": rules}));
    c.configure_mutating("widgets", vec![hook]).await;
    let created = c.send_as_admin(Method::POST, WIDGETS, widget("w", json!({"size": "S"})));
    let created = created.await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let created = created.json();
    assert_eq!(
        (&created["apiVersion"], &created["spec"]["size"]),
        (&json!("example.com/v1"), &json!("L"))
    );
    assert_eq!(created["spec"]["unknown"], Value::Null, "it is pruned");
    let sent = hooks.requests.lock()[0].1.clone();
    assert_eq!(sent["object"]["apiVersion"], "example.com/v2");
    assert_eq!(
        (
            &sent["resource"]["version"],
            &sent["requestResource"]["version"]
        ),
        (&json!("v2"), &json!("v1"))
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn validating_webhooks_refuse_requests() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["h2"]).await;
    let rules = |operation: &str, resources: &str| json!({"rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": [operation], "resources": [resources]}]});
    let deny = hooks.webhook_entry("deny", "", rules("DELETE", "configmaps"));
    let mut attach = hooks.webhook_entry("deny", "", rules("CONNECT", "pods/attach"));
    attach["name"] = "attach.example.com".into();
    let warn = hooks.webhook_entry("warn", "configmaps", json!({}));
    c.configure_validating_webhooks("v", vec![deny, warn, attach])
        .await;

    let created = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("x"))
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let warning = created.headers.get("warning").expect("a warning");
    assert_eq!(warning, "299 - \"mind the gap\"");

    let path = format!("{CONFIGMAPS}/x?gracePeriodSeconds=3&dryRun=All");
    let refused = c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    let status = refused.json();
    let message = "admission webhook \"deny.example.com\" denied the request: no tea";
    assert_eq!((refused.status, &status["reason"]), (418, &json!("Coffee")));
    assert_eq!(status["message"], message);
    let review = hooks
        .requests
        .lock()
        .iter()
        .find(|(p, _)| p == "/deny")
        .expect("a call")
        .1
        .clone();
    assert_eq!(review["object"], Value::Null);
    assert_eq!(review["oldObject"]["metadata"]["name"], "x");
    assert_eq!(
        review["options"],
        json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"], "gracePeriodSeconds": 3})
    );

    let attach = "/api/v1/namespaces/default/pods/p/attach?stdin=1";
    let refused = c.send_as_admin(Method::POST, attach, Value::Null).await;
    assert_eq!(refused.status, 418, "{:?}", refused.body);

    // All calls went over a few connections.
    for _ in 0..10 {
        c.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
        c.send_as_admin(
            Method::PATCH,
            &format!("{CONFIGMAPS}/x"),
            json!({"data": {"y": "2"}}),
        )
        .await;
    }
    assert!(hooks.call_count("/warn") > 10);
    assert!(hooks.connections.load(Ordering::SeqCst) <= 4);
    c.tasks.stop().await;
}

#[tokio::test]
async fn faulty_webhooks_fail_requests_according_to_their_failure_policy() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let server = &hooks.url;
    let post = |path: &str, why: &str| {
        format!("failed to call webhook: Post \"{server}/{path}?timeout=5s\": {why}")
    };
    let invalid = "received invalid webhook response: ";
    let undecodable = "received undecodable patch in webhook response: ";
    for (path, expected) in [
        ("redirect", "failed to call webhook: the server answered with a redirect (307), which is not followed".to_owned()),
        ("large", post("large", "the response is longer than 8388608 bytes")),
        ("garbage", "failed to call webhook: couldn't get version/kind; json parse error: ".to_owned()),
        ("broken", "failed to call webhook: an error on the server (\"out of order\") has prevented the request from succeeding".to_owned()),
        ("close", post("close", "EOF")),
        ("uid", format!("{invalid}expected response.uid=")),
        ("undecodable", undecodable.to_owned()),
    ] {
        let fail = hooks.webhook_entry(path, "configmaps", json!({}));
        c.configure_mutating(path, vec![fail]).await;
        let refused = c.send_as_admin(Method::POST, CONFIGMAPS, configmap(path)).await;
        let status = refused.json();
        let message = status["message"].as_str().expect("a message");
        let start = format!("Internal error occurred: failed calling webhook \"{path}.example.com\": {expected}");
        assert!(message.starts_with(&start), "{message}\nis not\n{start}");
        assert_eq!((refused.status, &status["reason"]), (500, &json!("InternalError")));
        assert_eq!(hooks.call_count(&format!("/{path}")), 1, "{path}");

        let configuration = format!("{REGISTRATION}/mutatingwebhookconfigurations/{path}");
        let ignore = hooks.webhook_entry(path, "configmaps", json!({"failurePolicy": "Ignore"}));
        let changed = c.send_as_admin(Method::PATCH, &configuration, json!({"webhooks": [ignore]})).await;
        assert_eq!(changed.status, 200, "{:?}", changed.body);
        let created = c.send_as_admin(Method::POST, CONFIGMAPS, configmap(path)).await;
        assert_eq!(created.status, 201, "{path}: {:?}", created.body);
        let deleted = c.send_as_admin(Method::DELETE, &configuration, Value::Null).await;
        assert_eq!(deleted.status, 200, "a faulty webhook does not block the deletion of its configuration");
    }
    // A patch that cannot be applied is an error, whatever the `failurePolicy` is.
    for path in ["impossible", "type"] {
        let ignore = hooks.webhook_entry(path, "configmaps", json!({"failurePolicy": "Ignore"}));
        c.configure_mutating(path, vec![ignore]).await;
        let refused = c
            .send_as_admin(Method::POST, CONFIGMAPS, configmap(path))
            .await;
        assert_eq!(refused.status, 500, "{path}: {:?}", refused.body);
        let configuration = format!("{REGISTRATION}/mutatingwebhookconfigurations/{path}");
        c.send_as_admin(Method::DELETE, &configuration, Value::Null)
            .await;
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_slow_webhook_does_not_shorten_the_grace_period() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let account = json!({"metadata": {"name": "default"}});
    c.send_as_admin(
        Method::POST,
        "/api/v1/namespaces/default/serviceaccounts",
        account,
    )
    .await;
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"nodeName": "a", "containers": [{"name": "a", "image": "a"}]});
    c.send_as_admin(
        Method::POST,
        pods,
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await;
    let slow = json!({"timeoutSeconds": 2, "failurePolicy": "Ignore"});
    c.configure_validating_webhooks("slow", vec![hooks.webhook_entry("hang", "pods", slow)])
        .await;
    let sent_at = jiff::Timestamp::now().as_second();
    let path = format!("{pods}/a");
    let deleted = c
        .send_as_admin(Method::DELETE, &path, json!({"gracePeriodSeconds": 30}))
        .await
        .json();
    let end = deleted["metadata"]["deletionTimestamp"]
        .as_str()
        .expect("a time");
    let end: jiff::Timestamp = end.parse().expect("a time");
    assert!(end.as_second() >= sent_at + 2 + 30, "{end}");
    c.tasks.stop().await;
    hooks.tasks.stop().await;
}

#[tokio::test]
async fn a_webhook_that_hangs_delays_no_other_request() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    // Writes that are charged to a quota, and writes of Services, are serialized; webhooks must be
    // called before the lock is taken.
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"secrets": "9"}}});
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    c.send_as_admin(Method::POST, quotas, quota).await;
    let status = json!({"status": {"hard": {"secrets": "9"}, "used": {"secrets": "0"}}});
    c.send_as_admin(Method::PATCH, &format!("{quotas}/q/status"), status)
        .await;
    let slow = json!({"objectSelector": {"matchLabels": {"slow": "yes"}}, "timeoutSeconds": 2});
    let services = "/api/v1/namespaces/default/services";
    let both = ["secrets", "services"].map(|resource| {
        let mut webhook = hooks.webhook_entry("hang", resource, slow.clone());
        webhook["name"] = format!("{resource}.example.com").into();
        webhook
    });
    c.configure_validating_webhooks("slow", both.into()).await;

    let object = |path: &str, name: &str, slow: &str| {
        let spec = if path == services {
            json!({"ports": [{"port": 80}]})
        } else {
            Value::Null
        };
        json!({"metadata": {"name": name, "labels": {"slow": slow}}, "spec": spec})
    };
    let started = Instant::now();
    let slow = async |path| {
        let refused = c
            .send_as_admin(Method::POST, path, object(path, "slow", "yes"))
            .await;
        (refused.status, refused.json()["message"].to_string())
    };
    let fast = async |path| {
        WAIT.try_until("two calls", async || hooks.requests.lock().len() >= 2)
            .await
            .expect("both webhooks are called");
        let created = c
            .send_as_admin(Method::POST, path, object(path, "fast", "no"))
            .await;
        assert_eq!(created.status, 201, "{:?}", created.body);
        started.elapsed()
    };
    let (a, b, secret_time, service_time) =
        tokio::join!(slow(SECRETS), slow(services), fast(SECRETS), fast(services));
    for (status, message) in [a, b] {
        assert_eq!(status, 500);
        assert!(
            message.contains("/hang?timeout=2s") && message.contains("context deadline exceeded"),
            "{message}"
        );
    }
    let limit = Duration::from_secs(2);
    assert!(
        secret_time < limit && service_time < limit,
        "{secret_time:?} {service_time:?}"
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_timeout_of_a_client_ends_its_write_even_if_the_webhook_fails_open() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["h2"]).await;
    let options = json!({"failurePolicy": "Ignore", "timeoutSeconds": 30});
    c.configure_validating_webhooks("v", vec![hooks.webhook_entry("hang", "secrets", options)])
        .await;
    let (path, secret) = (
        format!("{SECRETS}?timeout=300ms"),
        json!({"metadata": {"name": "a"}}),
    );
    assert_eq!(
        c.send_as_admin(Method::POST, &path, secret).await.status,
        504
    );
    let path = format!("{SECRETS}/a");
    assert_eq!(
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status,
        404
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_webhook_that_forbids_deletions_does_not_stop_evictions() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["h2"]).await;
    // The node `n1` and the pod `web`. The kubelet port is 0, as no kubelet is called.
    c.create_node_and_pod(0).await;
    c.configure_validating_webhooks("v", vec![hooks.webhook_entry("deny", "pods", json!({}))])
        .await;
    let pod = "/api/v1/namespaces/default/pods/web";
    assert_eq!(
        c.send_as_admin(Method::DELETE, pod, Value::Null)
            .await
            .status,
        418
    );
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "web"}});
    let evicted = c
        .send_as_admin(Method::POST, &format!("{pod}/eviction"), eviction)
        .await;
    assert_eq!(evicted.status, 201, "{:?}", evicted.body);
    c.tasks.stop().await;
}

#[tokio::test]
async fn names_are_generated_between_mutating_and_validating_webhooks() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["h2"]).await;
    let labelled = json!({"namespaceSelector": {"matchLabels": {"a": "b"}}});
    let mutating = vec![
        hooks.webhook_entry("prefix", "configmaps", json!({})),
        hooks.webhook_entry("deny", "namespaces", labelled),
    ];
    c.configure_mutating("m", mutating).await;
    c.configure_validating_webhooks(
        "v",
        vec![hooks.webhook_entry("allow", "configmaps", json!({}))],
    )
    .await;
    let unnamed = json!({"metadata": {"generateName": "x-"}});
    let created = c
        .send_as_admin(Method::POST, CONFIGMAPS, unnamed.clone())
        .await
        .json();
    let name = created["metadata"]["name"].as_str().expect("a name");
    assert!(name.starts_with("team-"), "{name}");
    let names: Vec<Value> = hooks
        .requests
        .lock()
        .iter()
        .map(|(_, r)| r["name"].clone())
        .collect();
    assert_eq!(names, [Value::Null, name.into()]);
    let namespace = c
        .send_as_admin(Method::POST, "/api/v1/namespaces", unnamed)
        .await;
    assert_eq!(namespace.status, 201, "the selector does not match it");
    c.tasks.stop().await;
}

#[tokio::test]
async fn before_their_exclusion_reviews_are_sent_to_webhooks_but_not_to_policies() {
    let (c, _) = super::served_versions::start_oldest().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["h2"]).await;
    let rule = json!({"apiGroups": ["authorization.k8s.io"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}],
    }});
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    for (plural, object) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("{REGISTRATION}/validatingadmission{plural}");
        let created = c.send_as_admin(Method::POST, &path, object).await;
        assert_eq!(created.status, 201, "{:?}", created.body);
    }
    let validating = vec![
        hooks.webhook_entry("deny", "tokenreviews", json!({})),
        hooks.webhook_entry("allow", "localsubjectaccessreviews", json!({})),
    ];
    c.configure_validating_webhooks("v", validating).await;
    let annotate = hooks.webhook_entry("annotate", "selfsubjectrulesreviews", json!({}));
    c.configure_mutating("m", vec![annotate]).await;

    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let refused = c
        .send_as_admin(
            Method::POST,
            path,
            json!({"metadata": {"name": "a"}, "spec": {"token": "t"}}),
        )
        .await;
    assert_eq!(hooks.requests.lock()[0].1["name"], "a");
    assert_eq!(refused.status, 418, "{:?}", refused.body);

    let path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let reviewed = c
        .send_as_admin(
            Method::POST,
            path,
            json!({"spec": {"namespace": "default"}}),
        )
        .await;
    assert_eq!(reviewed.status, 201, "{:?}", reviewed.body);
    assert_eq!(hooks.call_count("/annotate"), 1);

    // The namespace of an access review need not exist.
    let path = "/apis/authorization.k8s.io/v1/namespaces/missing/localsubjectaccessreviews";
    let attributes = json!({"namespace": "missing", "verb": "get", "resource": "pods"});
    let review = json!({"spec": {"user": "u", "resourceAttributes": attributes}});
    let reviewed = c.send_as_admin(Method::POST, path, review).await;
    assert_eq!(reviewed.status, 201, "{:?}", reviewed.body);
    assert_eq!(hooks.call_count("/allow"), 1);
    c.tasks.stop().await;
}

//! Tests the audit log (in a temporary file) and the request metrics of an API server with an
//! in-memory store.

use std::path::PathBuf;
use std::time::Duration;

use crate::{AuditConfig, AuditLogConfig, AuditPolicy};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::ListParams;

use super::WAIT;
use super::webhooks::FakeWebhookServer;
use super::{CONFIGMAPS, TestApiServer, configmap, start_apiserver, start_configured};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

struct AuditedCluster {
    cluster: TestApiServer,
    path: PathBuf,
    _dir: tempfile::TempDir,
}

impl AuditedCluster {
    async fn start(policy: &str) -> AuditedCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("audit.log");
        let audit = AuditConfig {
            policy: AuditPolicy::parse(policy).expect("a valid policy"),
            log: AuditLogConfig {
                path: path.clone(),
                size_bytes_max: 1 << 30,
                // Zero means no limit, for both the age and the number of rotated files.
                age_max: Duration::ZERO,
                backups_max: 0,
            },
        };
        let store = std::sync::Arc::new(kontiki_raft::memory());
        AuditedCluster {
            cluster: start_configured(store, |config| config.audit = Some(audit)).await,
            path,
            _dir: dir,
        }
    }

    fn events(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.path).expect("a log");
        let complete = text.rfind('\n').map_or("", |end| &text[..end]);
        let events = complete.lines().map(serde_json::from_str);
        events.collect::<Result<_, _>>().expect("lines of JSON")
    }

    /// Waits for an event.
    async fn wait_for_event(&self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        WAIT.until(what, async || {
            let events = self.events();
            events
                .iter()
                .find(|e| predicate(e))
                .cloned()
                .ok_or_else(|| format!("{events:#?}"))
        })
        .await
    }

    /// The last event of a request.
    async fn wait_for_completion_event(&self, verb: &str, uri: &str) -> Value {
        let is_end = |e: &Value| {
            (&e["verb"], &e["requestURI"], &e["stage"])
                == (&json!(verb), &json!(uri), &json!("ResponseComplete"))
        };
        self.wait_for_event(uri, is_end).await
    }
}

#[tokio::test]
async fn requests_are_logged_at_the_level_of_the_policy() {
    let log = AuditedCluster::start(
        r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- {level: None, nonResourceURLs: ["/livez*"]}
- {level: Metadata, resources: [{resources: [secrets]}]}
- {level: RequestResponse, resources: [{resources: [configmaps]}]}
- {level: Metadata}
"#,
    )
    .await;
    let c = &log.cluster;
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"password": "hidden"}});
    assert_eq!(
        c.send_as_admin(Method::POST, SECRETS, secret).await.status,
        201
    );
    let event = log.wait_for_completion_event("create", SECRETS).await;
    assert_eq!(event["level"], "Metadata");
    assert_eq!(event["user"]["username"], "kubernetes-admin");
    assert_eq!(event["sourceIPs"], json!(["127.0.0.1"]));
    assert_eq!(event["userAgent"], "test/1");
    let object =
        json!({"resource": "secrets", "namespace": "default", "name": "s", "apiVersion": "v1"});
    assert_eq!(event["objectRef"], object);
    assert_eq!(
        event["responseStatus"],
        json!({"metadata": {}, "code": 201})
    );
    let allowed =
        json!({"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": ""});
    assert_eq!(event["annotations"], allowed);
    assert!(!event.to_string().contains("hidden"), "{event}");

    let pretty = format!("{:#}", configmap("a"));
    let admin = c.admin_identity();
    c.send(Some(&admin), Method::POST, CONFIGMAPS, pretty).await;
    let event = log.wait_for_completion_event("create", CONFIGMAPS).await;
    assert_eq!(event["requestObject"], configmap("a"));
    let stored = &event["responseObject"]["metadata"];
    assert!(stored["uid"].is_string() && stored["managedFields"].is_null());
    c.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
    let event = log.wait_for_completion_event("list", CONFIGMAPS).await;
    assert_eq!(event["responseObject"]["items"][0]["metadata"], *stored);

    c.send(None, Method::GET, "/livez", "").await;
    let refused = c.send_with_token(None, Some("made-up"), Method::GET, "/version", "");
    assert_eq!(refused.await.status, 401);
    let event = log.wait_for_completion_event("get", "/version").await;
    assert_eq!(event["user"], json!({}));
    assert_eq!(event["responseStatus"]["reason"], "Unauthorized");
    assert!(log.events().iter().all(|e| e["requestURI"] != "/livez"));

    // In-process components are audited like other clients.
    let api = &c.server.in_process;
    let listed = api.list(known::nodes(), ListParams::default()).await;
    listed.expect("a list");
    let event = log
        .wait_for_completion_event("list", "/api/v1/nodes?limit=0")
        .await;
    assert_eq!(event["user"]["username"], "system:apiserver");
    c.tasks.stop().await;
}

#[tokio::test]
async fn events_have_the_audit_id_header_and_the_impersonated_user() {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";
    let log = AuditedCluster::start(policy).await;
    let c = &log.cluster;
    let watch = format!("{CONFIGMAPS}?watch=1&timeoutSeconds=1");
    let send = async |uri: &str, id: &'static str, user: &'static str| {
        let request = Request::get(uri)
            .header("host", "localhost")
            .header("audit-id", id)
            .header("x-forwarded-for", "192.0.2.1, unknown");
        let request = match user {
            "" => request,
            user => request.header("impersonate-user", user),
        };
        let request = request.body(Full::default()).expect("a request");
        let mut sender = c.connect(Some(&c.admin_identity())).await;
        let response = sender.send_request(request).await.expect("an answer");
        assert_eq!(response.headers()["audit-id"], id);
        let status = response.status().as_u16();
        response.into_body().collect().await.expect("a body");
        status
    };
    assert_eq!(send(SECRETS, "one", "jane").await, 403);
    let is_event = |id, stage| move |e: &Value| e["auditID"] == id && e["stage"] == stage;
    log.wait_for_event("first event", is_event("one", "RequestReceived"))
        .await;
    let event = log
        .wait_for_event("last event", is_event("one", "ResponseComplete"))
        .await;
    assert_eq!(event["user"]["username"], "kubernetes-admin");
    assert_eq!(event["impersonatedUser"]["username"], "jane");
    assert_eq!(event["sourceIPs"], json!(["192.0.2.1", "127.0.0.1"]));
    assert_eq!(event["responseStatus"]["reason"], "Forbidden");
    let annotations = &event["annotations"];
    assert_eq!(annotations["authorization.k8s.io/decision"], "forbid");

    assert_eq!(send(&watch, "two", "").await, 200);
    let started = log
        .wait_for_event("start", is_event("two", "ResponseStarted"))
        .await;
    let ended = log
        .wait_for_event("end", is_event("two", "ResponseComplete"))
        .await;
    let time = |e: &Value| -> jiff::Timestamp {
        let text = e["stageTimestamp"].as_str().expect("a time");
        text.parse().expect("a time")
    };
    let took = time(&ended).duration_since(time(&started));
    assert!(took > jiff::SignedDuration::from_millis(900), "{took:?}");
    c.tasks.stop().await;
}

#[tokio::test]
async fn events_have_the_annotations_of_webhooks() {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy,
        rules: [{level: Request, namespaces: [kube-public]}, {level: Metadata}]}";
    let (log, hooks) = (
        AuditedCluster::start(policy).await,
        FakeWebhookServer::start_with_alpn(&["http/1.1"]).await,
    );
    let c = &log.cluster;
    // The path selects the response: `once` patches the object, `garbage` is not JSON, and `warn`
    // has the audit annotation `reason: gap`.
    let hook = |path, fields| hooks.webhook_entry(path, "configmaps", fields);
    c.configure_mutating("m", vec![hook("once", json!({}))])
        .await;
    let ignored = hook("garbage", json!({"failurePolicy": "Ignore"}));
    c.configure_validating_webhooks("v", vec![hook("warn", json!({})), ignored])
        .await;
    let created = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let event = log.wait_for_completion_event("create", CONFIGMAPS).await;
    let annotations = event["annotations"].as_object().expect("annotations");
    let annotations = annotations.iter().map(|(k, v)| (k.as_str(), v.as_str()));
    let annotations: Vec<_> = annotations
        .filter(|(k, _)| !k.starts_with("authorization.k8s.io/"))
        .collect();
    let mutation = r#"{"configuration":"m","mutated":true,"webhook":"once.example.com"}"#;
    assert_eq!(
        annotations,
        [
            (
                "failed-open.validating.webhook.admission.k8s.io/round_0_index_1",
                Some("garbage.example.com")
            ),
            (
                "mutation.webhook.admission.k8s.io/round_0_index_0",
                Some(mutation)
            ),
            ("warn.example.com/reason", Some("gap")),
        ]
    );
    let skipped = r#"webhook_fail_open_count{name="garbage.example.com",type="validating"} 1"#;
    assert!(c.metrics.encode().contains(skipped));

    let public = "/api/v1/namespaces/kube-public/configmaps";
    c.send_as_admin(Method::POST, public, configmap("a")).await;
    let event = log.wait_for_completion_event("create", public).await;
    assert_eq!(
        event["annotations"]["patch.webhook.admission.k8s.io/round_0_index_0"],
        r#"{"configuration":"m","patch":[{"op":"add","path":"/data/once","value":"1"}],"patchType":"JSONPatch","webhook":"once.example.com"}"#
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn requests_are_counted_under_upstreams_names() {
    let c = start_apiserver().await;
    c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    c.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
    c.send_as_admin(Method::GET, "/apis/made.up/v1/things", Value::Null)
        .await;
    let response = c.send_as_admin(Method::GET, "/metrics", Value::Null).await;
    let text = String::from_utf8(response.body.to_vec()).expect("text");
    let resource = r#"group="",version="v1",resource="configmaps",subresource="""#;
    for line in [
        format!(
            r#"apiserver_request_total{{verb="LIST",{resource},scope="namespace",component="apiserver",dry_run="",code="200"}} 1"#
        ),
        format!(
            r#"apiserver_request_sli_duration_seconds_bucket{{le="1",verb="POST",{resource},scope="resource",component="apiserver"}} 1"#
        ),
        format!(
            r#"apiserver_response_sizes_count{{verb="LIST",{resource},scope="namespace",component="apiserver"}} 1"#
        ),
        r#"apiserver_storage_objects{resource="configmaps"} "#.to_owned(),
        r#"apiserver_admission_controller_admission_duration_seconds_count{name="NamespaceLifecycle",type="admit",operation="CREATE",rejected="false"}"#.to_owned(),
        r#"etcd_request_duration_seconds_count{operation="create",group="",resource="configmaps"}"#.to_owned(),
        r#"authentication_attempts{result="success"} 4"#.to_owned(),
        r#"kubernetes_build_info{major="1",minor="37""#.to_owned(),
    ] {
        assert!(text.lines().any(|l| l.starts_with(&line)), "{line}: {text}");
    }
    assert!(!text.contains("made.up"));
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_list_that_is_larger_than_the_queue_is_logged_without_its_objects() {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, verbs: [list]}]}";
    let log = AuditedCluster::start(policy).await;
    let c = &log.cluster;
    for i in 0..35 {
        let mut large = configmap(&format!("c{i}"));
        large["data"]["x"] = "x".repeat(1_000_000).into();
        assert_eq!(
            c.send_as_admin(Method::POST, CONFIGMAPS, large)
                .await
                .status,
            201
        );
    }
    c.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
    let event = log.wait_for_completion_event("list", CONFIGMAPS).await;
    assert_eq!(event["annotations"]["audit.k8s.io/truncated"], "true");
    c.tasks.stop().await;
}

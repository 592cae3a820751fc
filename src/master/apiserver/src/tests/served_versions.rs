//! Tests of a server whose version of Kubernetes changes, as when an upgrade is finalized.

use kontiki_api::catalogue::known;
use kontiki_api::{KubernetesVersion, ServedVersion};
use kontiki_reconcile::{ListParams, Request as ApiRequest, Verb};

use super::*;

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const MIGRATION_SERVICE: &str =
    "/apis/apiregistration.k8s.io/v1/apiservices/v1.storagemigration.k8s.io";

pub(super) async fn start_oldest() -> (TestApiServer, ServedVersion) {
    let version = ServedVersion::new(KubernetesVersion::OLDEST);
    let store = Arc::new(kontiki_raft::memory());
    let server = start_configured(store, |config| config.served_version = version.clone()).await;
    (server, version)
}

impl TestApiServer {
    async fn mentions(&self, path: &str, text: &str) -> bool {
        let response = self.send_as_admin(Method::GET, path, Value::Null).await;
        response.status == 200 && String::from_utf8_lossy(&response.body).contains(text)
    }
}

#[tokio::test]
async fn everything_that_describes_the_api_follows_the_version() {
    let (c, version) = start_oldest().await;
    let described = async || {
        let mut found = Vec::new();
        for (path, text) in [
            ("/version", KubernetesVersion::newest().as_str()),
            ("/apis", "storagemigration.k8s.io"),
            ("/apis/certificates.k8s.io/v1", "clustertrustbundles"),
            ("/openapi/v2", "runningInUserNamespace"),
            ("/openapi/v2", "v1.DeviceTaintRule"),
            ("/openapi/v3", "storagemigration.k8s.io"),
            ("/openapi/v3/api/v1", "runningInUserNamespace"),
            (BUNDLES, "ClusterTrustBundleList"),
        ] {
            found.push(c.mentions(path, text).await);
        }
        found
    };
    assert_eq!(described().await, [false; 8]);
    assert!(!c.mentions(MIGRATION_SERVICE, "spec").await);
    version.set(KubernetesVersion::newest());
    assert_eq!(described().await, [true; 8]);
    let registered = async {
        while !c.mentions(MIGRATION_SERVICE, "spec").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let registered = tokio::time::timeout(DEADLINE, registered).await;
    registered.expect("the new group gets its APIService");
}

#[tokio::test]
async fn a_field_of_a_later_version_is_unknown_until_that_is_served() {
    let (c, version) = start_oldest().await;
    let node = |name: &str| {
        let status = json!({"nodeInfo": {"runningInUserNamespace": true}});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status})
    };
    let stored =
        |r: &TestResponse| r.json()["status"]["nodeInfo"]["runningInUserNamespace"].clone();
    let created = c
        .send_as_admin(Method::POST, "/api/v1/nodes", node("a"))
        .await;
    assert_eq!((created.status, stored(&created)), (201, Value::Null));
    assert!(created.headers.contains_key("warning"));
    let patch = async || {
        c.send_as_admin(Method::PATCH, "/api/v1/nodes/a/status", node("a"))
            .await
    };
    assert_eq!(stored(&patch().await), Value::Null);
    version.set(KubernetesVersion::newest());
    assert_eq!(stored(&patch().await), json!(true));
}

#[tokio::test]
async fn a_field_whose_gate_is_off_is_dropped_from_templates_too() {
    let c = start_apiserver().await;
    let spec = json!({
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "emptyDir": {"mode": 448}}],
    });
    let template = json!({"metadata": {"name": "t"}, "template": {"spec": spec}});
    let path = "/api/v1/namespaces/default/podtemplates";
    let created = c.send_as_admin(Method::POST, path, template.clone()).await;
    let patched = c
        .send_as_admin(Method::PATCH, &format!("{path}/t"), template)
        .await;
    for stored in [created.json(), patched.json()] {
        assert_eq!(
            stored["template"]["spec"]["volumes"][0]["emptyDir"],
            json!({})
        );
    }
}

#[tokio::test]
async fn a_field_that_waits_for_the_finalization_is_dropped_with_a_warning() {
    let (c, _) = start_oldest().await;
    let sources = json!([{"clusterTrustBundle": {"name": "a", "path": "a"}}]);
    let spec = json!({
        "containers": [{"name": "c", "image": "i", "lifecycle": {"stopSignal": "SIGINT"}}],
        "volumes": [{"name": "v", "projected": {"sources": sources}}],
    });
    let template = json!({"metadata": {"name": "t"}, "template": {"spec": spec}});
    let path = "/api/v1/namespaces/default/podtemplates";
    let created = c.send_as_admin(Method::POST, path, template).await;
    let warnings = created.headers.get_all("warning").iter();
    let warnings = String::from_iter(warnings.filter_map(|warning| warning.to_str().ok()));
    assert!(
        warnings.contains("clusterTrustBundle is dropped"),
        "{warnings}"
    );
    assert!(!warnings.contains("stopSignal"), "{warnings}");
}

#[tokio::test]
async fn a_conversion_brings_in_no_field_of_a_later_version() {
    let (c, _) = start_oldest().await;
    let path = |version| {
        format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
    };
    let conditions = r#"[{"type": "A", "status": "True", "observedGeneration": 3}]"#;
    let annotations = json!({"autoscaling.alpha.kubernetes.io/conditions": conditions});
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let metadata = json!({"name": "a", "annotations": annotations});
    let object =
        json!({"metadata": metadata, "spec": {"scaleTargetRef": target, "maxReplicas": 1}});
    c.send_as_admin(Method::POST, &path("v1"), object.clone())
        .await;
    c.send_as_admin(Method::PUT, &(path("v1") + "/a/status"), object)
        .await;
    assert!(c.mentions(&path("v2"), r#""type":"A""#).await);
    assert!(!c.mentions(&path("v2"), r#""observedGeneration":3"#).await);
}

#[tokio::test]
async fn a_pod_with_certificates_cannot_name_a_node_with_an_older_kubelet() {
    let c = start_apiserver().await;
    let account = json!({"metadata": {"name": "default"}});
    c.send_as_admin(
        Method::POST,
        "/api/v1/namespaces/default/serviceaccounts",
        account,
    )
    .await;
    for (name, kubelet, status) in [("old", "v1.36.2", 422), ("new", "v1.37.4", 201)] {
        let info = json!({"nodeInfo": {"kubeletVersion": kubelet}});
        let node = json!({"metadata": {"name": name}, "status": info});
        c.send_as_admin(Method::POST, "/api/v1/nodes", node).await;
        let sources = json!([{"clusterTrustBundle": {"name": "a", "path": "a"}}]);
        let spec = json!({
            "nodeName": name, "containers": [{"name": "c", "image": "i"}],
            "volumes": [{"name": "v", "projected": {"sources": sources}}],
        });
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        let created = c
            .send_as_admin(Method::POST, "/api/v1/namespaces/default/pods", pod)
            .await;
        assert_eq!(created.status, status, "{}", created.json());
    }
}

#[tokio::test]
async fn controllers_read_the_kinds_of_a_later_version_and_cannot_write_them() {
    let (c, _) = start_oldest().await;
    let (api, rules) = (&c.server.in_process, known::devicetaintrules());
    assert_eq!(api.kubernetes_version(), KubernetesVersion::OLDEST);
    api.list(rules, ListParams::default())
        .await
        .expect("an empty list");
    let rule =
        json!({"metadata": {"name": "a"}, "spec": {"taint": {"key": "k", "effect": "None"}}});
    let request = ApiRequest {
        verb: Verb::Create,
        resource: rules,
        namespace: String::new(),
        name: String::new(),
        subresource: "",
        query: Vec::new(),
        body: rule.to_string().into(),
    };
    let refused = api.call(request).await;
    assert!(refused.expect_err("it is not served").is_not_found());
}

#[tokio::test]
async fn a_new_default_is_no_change_of_an_older_object() {
    let (c, version) = start_oldest().await;
    let labels = json!({"a": "b"});
    let pod = json!({"containers": [{"name": "c", "image": "i"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let set = json!({"selector": {"matchLabels": labels}, "template": template});
    let cases = [
        (
            "/apis/apps/v1/namespaces/default/statefulsets",
            set,
            "/spec/updateStrategy/rollingUpdate/maxUnavailable",
        ),
        (
            "/apis/storage.k8s.io/v1/csidrivers",
            json!({}),
            "/spec/preventPodSchedulingIfMissing",
        ),
    ];
    let create = async |path, name: &str, spec: &Value| {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        c.send_as_admin(Method::POST, path, object).await.json()
    };
    let mut stored = Vec::new();
    for (path, spec, field) in &cases {
        let old = create(path, "old", spec).await;
        assert!(
            old["spec"].is_object() && old.pointer(field).is_none(),
            "{old}"
        );
        stored.push(old);
    }
    version.set(KubernetesVersion::newest());
    for ((path, spec, field), old) in cases.iter().zip(stored) {
        assert!(create(path, "new", spec).await.pointer(field).is_some());
        let (path, metadata) = (format!("{path}/old"), json!({ "labels": labels }));
        for patch in [json!({ "metadata": metadata }), json!({ "spec": spec })] {
            let new = c.send_as_admin(Method::PATCH, &path, patch).await.json();
            assert_eq!(new["metadata"]["labels"], labels);
            assert_eq!(new["metadata"]["generation"], old["metadata"]["generation"]);
        }
    }
}

#[tokio::test]
async fn an_autoscaler_has_a_generation_and_scales_to_zero_only_with_the_gates() {
    const PATH: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let (c, version) = start_oldest().await;
    let external = json!({"metric": {"name": "m"}, "target": {"type": "Value", "value": "1"}});
    let spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        "maxReplicas": 3, "metrics": [{"type": "External", "external": external}],
    });
    let generation = |r: TestResponse| (r.status, r.json()["metadata"]["generation"].as_i64());
    let create = async |name: &str| {
        let hpa = json!({"metadata": {"name": name}, "spec": spec});
        generation(c.send_as_admin(Method::POST, PATH, hpa).await)
    };
    let set_min = async |min: i64| {
        let patch = json!({"spec": {"minReplicas": min}});
        generation(
            c.send_as_admin(Method::PATCH, &format!("{PATH}/old"), patch)
                .await,
        )
    };
    assert_eq!(create("old").await, (201, None));
    assert_eq!(
        [set_min(0).await, set_min(2).await],
        [(422, None), (200, None)]
    );
    version.set(KubernetesVersion::newest());
    assert_eq!(create("new").await, (201, Some(1)));
    assert_eq!(
        [set_min(2).await, set_min(0).await],
        [(200, None), (200, Some(1))]
    );
}

#[tokio::test]
async fn what_pods_may_set_follows_the_version() {
    let (c, version) = start_oldest().await;
    let labels = json!({"pod-security.kubernetes.io/warn": "baseline"});
    let namespace = json!({"metadata": {"name": "n", "labels": labels}});
    c.send_as_admin(Method::POST, "/api/v1/namespaces", namespace)
        .await;
    let create = async |context: Value| {
        let spec = json!({"containers": [{"name": "c", "image": "i"}], "securityContext": context});
        let object = json!({"metadata": {"generateName": "t"}, "template": {"spec": spec}});
        let response = c
            .send_as_admin(Method::POST, "/api/v1/namespaces/n/podtemplates", object)
            .await;
        (response.status, response.headers.contains_key("warning"))
    };
    let mount = json!({"seLinuxChangePolicy": "MountOption"});
    let sysctl = json!({"sysctls": [{"name": "net.ipv4.tcp_notsent_lowat", "value": "1"}]});
    assert_eq!(create(mount.clone()).await, (422, false));
    assert_eq!(create(sysctl.clone()).await, (201, true));
    version.set(KubernetesVersion::newest());
    assert_eq!(create(mount).await, (201, true));
    assert_eq!(create(sysctl).await, (201, false));
}

#[tokio::test]
async fn webhooks_miss_reviews_and_unsafe_deletions_are_refused_only_with_the_gates() {
    let (c, version) = start_oldest().await;
    let rule = json!({
        "operations": ["*"], "apiGroups": ["authentication.k8s.io"], "apiVersions": ["*"],
        "resources": ["*"],
    });
    let webhook = json!({
        "name": "a.example.com", "clientConfig": {"url": "https://127.0.0.1:1"}, "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let configuration = json!({"metadata": {"name": "a"}, "webhooks": [webhook]});
    c.send_as_admin(Method::POST, path, configuration).await;
    let statuses = async || {
        let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let review = c.send_as_admin(Method::POST, reviews, json!({})).await;
        let options = json!({"ignoreStoreReadErrorWithClusterBreakingPotential": true});
        let deletion = c
            .send_as_admin(Method::DELETE, "/api/v1/nodes/a", options)
            .await;
        (review.status, deletion.status)
    };
    assert_eq!(statuses().await, (500, 404));
    version.set(KubernetesVersion::newest());
    assert_eq!(statuses().await, (201, 422));
}

/// The requests of upstream's conformance test of StorageVersionMigrations.
#[tokio::test]
async fn a_migration_is_created_changed_listed_and_deleted() {
    use super::requests::{APPLY, JSON, MERGE, send};
    const PATH: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
    let c = start_apiserver().await;
    let request = async |method: &str, suffix: &str, kind: &str, body: &Value| {
        let response = send(&c, &format!("{method} {PATH}{suffix}"), kind, body).await;
        assert!(
            response.status < 300,
            "{method} {suffix}: {:?}",
            response.body
        );
        response.json()
    };
    let object = |value: &str| {
        let condition = json!({
            "type": "Test", "status": "True", "reason": value, "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        json!({
            "apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration",
            "metadata": {"name": "m", "labels": {"a": value}},
            "spec": {"resource": {"group": "", "resource": "foo"}},
            "status": {"conditions": [condition]},
        })
    };
    let mut stored = request("POST", "", JSON, &object("A")).await;
    assert_eq!(stored["status"], json!({}));
    let strategic = "application/strategic-merge-patch+json";
    for (method, kind, query, value) in [
        ("PUT", JSON, "", "B"),
        ("PATCH", MERGE, "", "C"),
        ("PATCH", strategic, "", "D"),
        ("PATCH", APPLY, "?fieldManager=t&force=true", "E"),
    ] {
        let mut sent = object(value);
        for part in ["/status", ""] {
            sent["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"].clone();
            stored = request(method, &format!("/m{part}{query}"), kind, &sent).await;
            assert_eq!(stored["status"], sent["status"]);
            assert_eq!(stored["metadata"]["labels"]["a"] == value, part.is_empty());
        }
    }
    let count = async || {
        request("GET", "", JSON, &json!({})).await["items"]
            .as_array()
            .map(Vec::len)
    };
    assert_eq!(count().await, Some(1));
    request("DELETE", "?labelSelector=a%3DE", JSON, &json!({})).await;
    assert_eq!(count().await, Some(0));
}

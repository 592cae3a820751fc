//! Tests of a server whose version of Kubernetes changes, as when an upgrade is finalized.

use kontiki_api::catalogue::known;
use kontiki_api::{KubernetesVersion, ServedVersion};
use kontiki_reconcile::{ListParams, Request as ApiRequest, Verb};

use super::*;

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const MIGRATION_SERVICE: &str =
    "/apis/apiregistration.k8s.io/v1/apiservices/v1.storagemigration.k8s.io";

async fn start_oldest() -> (TestApiServer, ServedVersion) {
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

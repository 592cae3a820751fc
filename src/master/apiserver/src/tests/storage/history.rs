//! Tests of what the history records, and of the permissions to read it.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use kontiki_api::catalogue::known;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateProfile, Identity};
use kontiki_raft::{Range, Store};
use kontiki_reconcile::history::HistoryPage;
use kontiki_reconcile::{Client, DeleteOptions};
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};

use crate::tests::{CONFIGMAPS, TestApiServer, WAIT, configmap, start_configured};

const NAMESPACES: &str = "/api/v1/namespaces";

async fn start_on(store: Arc<dyn Store>) -> TestApiServer {
    let retention = tokio::sync::watch::channel(Duration::from_hours(1)).1;
    start_configured(store, |config| config.history_retention = retention).await
}

async fn start() -> TestApiServer {
    start_on(Arc::new(kontiki_raft::memory())).await
}

impl TestApiServer {
    async fn write(&self, method: Method, path: &str, body: Value) -> Value {
        let response = self.send_as_admin(method, path, body).await;
        assert!(response.status < 300, "{path}: {:?}", response.body);
        response.json()
    }

    async fn history_of(&self, user: &Identity, query: &str) -> Result<HistoryPage, u16> {
        let path = format!("/kontiki/v1/history?{query}");
        let response = self.send(Some(user), Method::GET, &path, "").await;
        serde_json::from_slice(&response.body).map_err(|_| response.status)
    }

    async fn history(&self, query: &str) -> HistoryPage {
        let page = self.history_of(&self.admin_identity(), query).await;
        page.expect("an administrator reads all")
    }
}

/// The changes as `Verb Kind name`, the oldest first.
fn lines(page: &HistoryPage) -> Vec<String> {
    let changes = page.changes.iter().rev();
    Vec::from_iter(changes.map(|c| format!("{:?} {} {}", c.verb, c.kind, c.name)))
}

#[tokio::test]
async fn a_change_has_its_author_its_fields_and_the_revision_of_its_write() {
    let store: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let c = start_on(store.clone()).await;
    let path = format!("{CONFIGMAPS}/a");
    c.write(Method::POST, CONFIGMAPS, configmap("a")).await;
    let patch = json!({"data": {"x": "2"}});
    let written = c.write(Method::PATCH, &path, patch.clone()).await;
    // Neither of these changes anything.
    c.write(Method::PATCH, &path, patch).await;
    c.write(Method::DELETE, &format!("{path}?dryRun=All"), Value::Null)
        .await;
    c.write(Method::DELETE, &path, Value::Null).await;
    c.tasks.stop().await;

    let c = start_on(store).await;
    let page = c.history("kind=cm&name=a&objects=true").await;
    let wanted = [
        "Create ConfigMap a",
        "Update ConfigMap a",
        "Delete ConfigMap a",
    ];
    assert_eq!(lines(&page), wanted);
    let [deletion, update, _] = &page.changes[..] else {
        unreachable!()
    };
    assert_eq!(
        (&*update.user, &*update.client),
        ("kubernetes-admin", "test")
    );
    assert_eq!(
        written["metadata"]["resourceVersion"],
        update.revision.to_string()
    );
    let field = json!([{"path": "data.x", "before": "1", "after": "2"}]);
    assert_eq!(json!(update.fields), field);
    assert_eq!(deletion.before, update.after);

    let first = c.history("limit=2").await;
    let rest = c
        .history(&format!("before={}", first.next.expect("more")))
        .await;
    assert_eq!(
        ([lines(&rest), lines(&first)].concat(), rest.next),
        (lines(&page), None)
    );
    assert!(c.history("user=other").await.changes.is_empty());
    let admin = c.admin_identity();
    for query in ["kind=nonsense", "name=a", "since=yesterday"] {
        assert_eq!(
            c.history_of(&admin, query).await.err(),
            Some(400),
            "{query}"
        );
    }
}

#[tokio::test]
async fn of_the_writes_of_controllers_only_caused_deletions_are_kept() {
    let c = start().await;
    let cluster = Client::new(c.server.in_process.clone(), "controller");
    let owner = c.write(Method::POST, CONFIGMAPS, configmap("owner")).await;
    let uid = &owner["metadata"]["uid"];
    let mut owned = configmap("owned");
    owned["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid}]);
    for object in [&owned, &configmap("alone")] {
        let created = cluster.create(known::configmaps(), "default", object).await;
        created.expect("created");
    }
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    c.write(Method::POST, leases, json!({"metadata": {"name": "l"}}))
        .await;
    let status = json!({"status": {"conditions": [{"type": "A", "status": "True"}]}});
    c.write(
        Method::PATCH,
        &format!("{NAMESPACES}/default/status"),
        status,
    )
    .await;
    c.write(Method::DELETE, &format!("{CONFIGMAPS}/owner"), Value::Null)
        .await;
    for name in ["owned", "alone"] {
        let options = DeleteOptions::default();
        let deleted = cluster.delete(known::configmaps(), "default", name, &options);
        deleted.await.expect("deleted");
    }
    let page = c.history("").await;
    let wanted = [
        "Create ConfigMap owner",
        "Delete ConfigMap owner",
        "Delete ConfigMap owned",
    ];
    assert_eq!(lines(&page), wanted);
    assert_eq!(page.changes[0].user, "kubernetes-admin");
    assert_eq!(page.changes[0].cause, Some(page.changes[1].revision));
}

#[tokio::test]
async fn a_user_sees_what_they_may_read_in_the_present_namespace() {
    let c = start().await;
    let tenant = c.pki.ca().issue(&CertificateProfile::client("tenant", ""));
    let tenant = tenant.expect("a certificate");
    let shop = format!("{NAMESPACES}/shop");
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
    let namespace = json!({"metadata": {"name": "shop"}});
    c.write(Method::POST, NAMESPACES, namespace.clone()).await;
    c.write(
        Method::POST,
        &format!("{shop}/configmaps"),
        configmap("earlier"),
    )
    .await;
    let mut ending = c.write(Method::DELETE, &shop, Value::Null).await;
    ending["spec"]["finalizers"] = json!([]);
    c.write(Method::PUT, &format!("{shop}/finalize"), ending)
        .await;
    c.write(Method::POST, NAMESPACES, namespace).await;
    let rule = |resource, verbs: &[&str], names: &[&str]| json!({"apiGroups": [""], "resources": [resource], "verbs": verbs, "resourceNames": names});
    let rules = [
        rule("configmaps", &["get", "list"], &[]),
        rule("secrets", &["get"], &["own"]),
    ];
    let role = json!({"metadata": {"name": "r"}, "rules": rules});
    c.write(Method::POST, &format!("{rbac}/roles"), role).await;
    let binding = json!({
        "metadata": {"name": "b"}, "roleRef": {"kind": "Role", "name": "r"},
        "subjects": [{"kind": "User", "name": "tenant"}],
    });
    c.write(Method::POST, &format!("{rbac}/rolebindings"), binding)
        .await;
    c.write(
        Method::POST,
        &format!("{shop}/configmaps"),
        configmap("present"),
    )
    .await;
    c.write(Method::POST, CONFIGMAPS, configmap("elsewhere"))
        .await;
    for name in ["own", "other"] {
        let secret = json!({"metadata": {"name": name}});
        c.write(Method::POST, &format!("{shop}/secrets"), secret)
            .await;
    }

    let seen = async |query| {
        c.history_of(&tenant, query)
            .await
            .map(|page| lines(&page).join(", "))
    };
    for query in ["", "namespace=shop", "kind=configmaps"] {
        assert_eq!(seen(query).await.as_deref(), Ok("Create ConfigMap present"));
    }
    assert_eq!(
        seen("namespace=shop&kind=cm&name=earlier").await.as_deref(),
        Ok("")
    );
    assert_eq!(
        seen("namespace=shop&kind=secret&name=own").await.as_deref(),
        Ok("Create Secret own")
    );
    for query in [
        "namespace=shop&kind=secret&name=other",
        "namespace=default&kind=cm",
    ] {
        assert_eq!(seen(query).await, Err(403), "{query}");
    }
    assert_eq!(c.history("namespace=shop&kind=cm").await.changes.len(), 2);
    let path = "/kontiki/v1/history?namespace=shop&kind=cm&name=present";
    assert_eq!(
        c.send(Some(&tenant), Method::DELETE, path, "").await.status,
        403
    );
    assert_eq!(c.send(None, Method::GET, path, "").await.status, 403);
}

#[tokio::test]
async fn secrets_stay_encrypted_through_a_rotation_are_hidden_and_can_be_erased() {
    let (dir, tasks) = (tempfile::tempdir().expect("a directory"), Tasks::default());
    let ca = kontiki_pki::Ca::create("peers").expect("a CA");
    let raw: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let config = EncryptionConfig {
        peer_ca_keys_pem: vec![ca.key_pem().to_owned()],
        first_recovery_key: [1; 32].into(),
        recovery_file: dir.path().join("recovery.key"),
        member_id: 1,
    };
    let store = EncryptedStore::open(raw.clone(), config, &tasks).expect("it opens");
    let c = start_on(store.clone()).await;
    let (secrets, leaked) = ("/api/v1/namespaces/default/secrets", "bGVha2Vk");
    let secret = json!({"metadata": {"name": "s"}, "data": {"x": leaked}});
    c.write(Method::POST, secrets, secret).await;
    let patch = json!({"data": {"x": "bmV3"}});
    c.write(Method::PATCH, &format!("{secrets}/s"), patch).await;

    let stored = || {
        raw.range(Range::prefix("/history/"), None, 0)
            .expect("readable")
            .kvs
    };
    let before = stored();
    assert!(
        before
            .iter()
            .all(|kv| !kv.value.escape_ascii().to_string().contains(leaked))
    );
    WAIT.until("the key is rotated", async || store.rotate_key().await)
        .await;
    let is_rewritten = async || {
        stored()
            .iter()
            .zip(&before)
            .all(|(a, b)| a.value != b.value)
    };
    WAIT.until("the history has the new key", is_rewritten)
        .await;

    let query = "namespace=default&kind=secret&name=s&objects=true";
    let has_value = async |query: &str| json!(c.history(query).await).to_string().contains(leaked);
    let asked = format!("{query}&secrets=true");
    assert!(!has_value(query).await && has_value(&asked).await);
    let path = format!("/kontiki/v1/history?{query}");
    assert_eq!(
        c.write(Method::DELETE, &path, Value::Null).await["erased"],
        2
    );
    assert!(!has_value(&asked).await);
    assert_eq!(
        lines(&c.history(query).await),
        ["Create Secret s", "Update Secret s"]
    );
}

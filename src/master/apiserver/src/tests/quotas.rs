//! Tests that concurrent clients of several API servers on one in-memory store never exceed a
//! ResourceQuota, and that small writes do not add up beyond the quota of the store.

use std::sync::Arc;

use futures::future::join_all;
use http::Method;
use kontiki_json::{Value, json};
use kontiki_raft::Store;

use super::custom_resources::{WIDGETS, define_widgets, wait_for_status, widget};
use super::start_on_store;

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_clients_at_several_masters_never_exceed_a_quota() {
    const CLIENTS: usize = 50;
    const ALLOWED: usize = 10;
    let store: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let mut masters = Vec::new();
    for _ in 0..3 {
        masters.push(start_on_store(store.clone()).await);
    }
    define_widgets(&masters[0]).await;
    for master in &masters {
        wait_for_status(master, WIDGETS, 200).await;
    }
    let hard = json!({"count/widgets.example.com": ALLOWED.to_string()});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    let created = masters[0].send_as_admin(Method::POST, QUOTAS, quota).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let status = json!({"status": {"hard": hard, "used": {"count/widgets.example.com": "0"}}});
    let path = format!("{QUOTAS}/q/status");
    masters[0].send_as_admin(Method::PATCH, &path, status).await;

    let creations = (0..CLIENTS).map(|i| {
        let master = &masters[i % masters.len()];
        async move {
            loop {
                let widget = widget(&format!("w{i}"), json!({}));
                let response = master.send_as_admin(Method::POST, WIDGETS, widget).await;
                // A conflict means that too many other clients wrote the quota in between; the
                // request is retried.
                if response.json()["reason"] != "Conflict" {
                    return response.status;
                }
            }
        }
    });
    let statuses = join_all(creations).await;
    let count = |status: u16| statuses.iter().filter(|s| **s == status).count();
    assert_eq!(
        (count(201), count(403)),
        (ALLOWED, CLIENTS - ALLOWED),
        "{statuses:?}"
    );
    let quota = masters[2]
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    let used = &quota["status"]["used"]["count/widgets.example.com"];
    assert_eq!(used, &Value::from(ALLOWED.to_string()));
    let managers = quota["metadata"]["managedFields"].as_array();
    let mut managers = managers.into_iter().flatten();
    let is_charged =
        managers.any(|m| m["manager"] == "kube-apiserver" && m["subresource"] == "status");
    assert!(is_charged, "{quota}");
    for master in masters {
        master.tasks.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_has_a_ceiling_for_small_writes_and_room_for_a_join_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = kontiki_raft::StoreConfig {
        quota_bytes: 2 << 20,
        ..kontiki_raft::StoreConfig::new(dir.path().join("store"), "cluster")
    };
    let store = kontiki_raft::RaftStore::open(config).await.expect("opened");
    let server = start_on_store(Arc::new(store)).await;
    let create = async |path, object| {
        server
            .send_as_admin(Method::POST, path, object)
            .await
            .status
    };
    let binding = json!({
        "metadata": {"name": "tenant"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "tenants"}],
    });
    assert_eq!(
        create(
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            binding
        )
        .await,
        201
    );
    let map = |name, bytes| json!({"metadata": {"name": name}, "data": {"x": "x".repeat(bytes)}});
    for (name, bytes) in [("a", 900_000), ("b", 900_000), ("c", 1_000_000)] {
        assert_eq!(create(super::CONFIGMAPS, map(name, bytes)).await, 201);
    }
    assert_eq!(create(super::CONFIGMAPS, map("d", 1)).await, 507);
    let token = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token"});
    assert_eq!(
        create("/api/v1/namespaces/kube-system/secrets", token).await,
        201
    );

    let profile = kontiki_pki::CertificateProfile::client("tenant", "tenants");
    let tenant = server.pki.ca().issue(&profile).expect("a certificate");
    let (a, b) = (
        format!("{}/a", super::CONFIGMAPS),
        format!("{}/b", super::CONFIGMAPS),
    );
    let grow = async || {
        server
            .send(Some(&tenant), Method::PATCH, &a, r#"{"data":{"y":"y"}}"#)
            .await
            .status
    };
    assert_eq!(grow().await, 507);
    assert_eq!(
        server
            .send(Some(&tenant), Method::DELETE, &b, "")
            .await
            .status,
        200
    );
    assert_eq!(grow().await, 200);
}

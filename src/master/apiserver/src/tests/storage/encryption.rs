//! Tests that clients read encrypted Secrets as plaintext, and get errors for damaged ones, against
//! an API server with an in-memory store.

use std::sync::Arc;

use http::Method;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_raft::{Op, Store, Txn};
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};

use crate::tests::start_on_store;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[tokio::test]
async fn clients_get_secrets_and_errors_for_damaged_ones() {
    let (dir, tasks) = (tempfile::tempdir().expect("a directory"), Tasks::default());
    // The key that encrypts the cluster's encryption keys is derived from the private key of this
    // CA.
    let ca = kontiki_pki::Ca::create("peers").expect("a CA");
    let raw_store: Arc<dyn Store> = Arc::new(kontiki_raft::memory());
    let open = || {
        let config = EncryptionConfig {
            peer_ca_keys_pem: vec![ca.key_pem().to_owned()],
            first_recovery_key: [1; 32].into(),
            recovery_file: dir.path().join("recovery.key"),
            member_id: 1,
        };
        EncryptedStore::open(raw_store.clone(), config, &tasks).expect("it opens")
    };
    let c = start_on_store(open()).await;
    for name in ["a", "b", "c"] {
        let secret = json!({"metadata": {"name": name}, "data": {"x": "MTIzNA=="}});
        let created = c.send_as_admin(Method::POST, SECRETS, secret).await;
        assert_eq!(created.status, 201, "{:?}", created.body);
    }
    let stored = |name: &str| {
        let key = format!("/registry/core/secrets/default/{name}");
        let stored = raw_store.get(key.as_bytes(), None).expect("readable");
        stored.expect("it is stored")
    };
    assert!(!stored("a").value.windows(8).any(|w| w == b"MTIzNA=="));

    // The value of one Secret is copied to another.
    let (key, value, ttl) = (stored("b").key, stored("a").value, None);
    let ops = vec![Op::Put { key, value, ttl }];
    let preconditions = Vec::new();
    let copied = raw_store.txn(Txn { preconditions, ops }).await;
    copied.expect("written");
    c.tasks.stop().await;

    let store = open();
    let c = start_on_store(store.clone()).await;
    let a = c
        .send_as_admin(Method::GET, &format!("{SECRETS}/a"), Value::Null)
        .await;
    assert_eq!(a.json()["data"]["x"], "MTIzNA==");
    for method in [Method::GET, Method::DELETE] {
        let b = c
            .send_as_admin(method, &format!("{SECRETS}/b"), Value::Null)
            .await;
        assert_eq!(b.status, 500, "{:?}", b.body);
        assert_eq!(
            b.json()["message"],
            "Internal error occurred: unable to transform key \"/registry/core/secrets/default/b\": \
             stored object cannot be decrypted"
        );
    }
    let missing = c
        .send_as_admin(Method::GET, &format!("{SECRETS}/d"), Value::Null)
        .await;
    assert_eq!(missing.status, 404);
    // Read from the watch cache, then from the store's history.
    let revision = stored("b").mod_revision;
    let exact = format!("&resourceVersion={revision}&resourceVersionMatch=Exact");
    for query in ["", &exact] {
        let path = format!("{SECRETS}?limit=9{query}");
        let list = c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        let items = list["items"].as_array().expect("a list").iter();
        let names: Vec<&Value> = items.map(|i| &i["metadata"]["name"]).collect();
        assert_eq!(names, ["a", "c"], "{query}");
    }

    // With the leader's re-encryption stopped, a migration's empty patch applies a new key, once.
    tasks.stop().await;
    let is_rewritten = async || {
        let before = stored("a").mod_revision;
        c.send_as_admin(Method::PATCH, &format!("{SECRETS}/a"), json!({}))
            .await;
        stored("a").mod_revision != before
    };
    assert!(!is_rewritten().await);
    store.rotate_key().await.expect("rotated");
    assert_eq!([is_rewritten().await, is_rewritten().await], [true, false]);
    c.tasks.stop().await;
}

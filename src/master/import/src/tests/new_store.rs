//! Imports the fixtures, and opens the result as a master does.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kontiki_base::Tasks;
use kontiki_base::testing::Wait;
use kontiki_json::{Value, json};
use kontiki_membership::{DiskState, OpenMode};
use kontiki_pki::{ClusterKeys, EncryptionKey};
use kontiki_raft::{Bootstrap, RaftStore, Range, Revision, Store, StoreConfig, StoreError};
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};
use kontiki_storage::stored::ServedJson;

use super::fixture::{Fixture, all_objects, by_name, files_below};
use crate::{Destination, Edit, ImportError, OldObject, ResourceName, import};

async fn open(destination: &Destination, tasks: &Tasks) -> Arc<EncryptedStore> {
    let dirs = &destination.dirs;
    let mode = DiskState::read(dirs).and_then(|disk| disk.open_mode(dirs));
    assert_eq!(mode.expect("a whole disk"), OpenMode::Existing);
    let store = RaftStore::open(StoreConfig {
        cluster: None,
        bootstrap: Bootstrap::RefuseEmptyDirectory,
        ..StoreConfig::new(dirs.store(), "")
    });
    let store = Arc::new(store.await.expect("opened"));
    let keys = ClusterKeys::load(&dirs.pki()).expect("read").expect("keys");
    let config = EncryptionConfig {
        peer_ca_keys_pem: keys.peer_ca_keys_pem(),
        first_recovery_key: EncryptionKey::generate().expect("a key"),
        recovery_file: dirs.recovery_file(),
        member_id: store.node_id(),
    };
    EncryptedStore::open(store, config, tasks).expect("the keys are usable")
}

fn stored_objects(store: &dyn Store) -> std::collections::BTreeMap<String, Value> {
    let page = store
        .range(Range::prefix("/registry/"), None, 0)
        .expect("read");
    by_name(page.kvs.iter().map(|kv| {
        let served = ServedJson::new(&kv.value, kv.mod_revision.0).expect("an object");
        serde_json::from_slice(&served.bytes).expect("JSON")
    }))
}

#[tokio::test]
async fn the_new_store_has_the_objects_their_claims_and_no_secret_in_clear() {
    let fixture = Fixture::new();
    let (old, destination) = (fixture.open("etcd-3.4/data"), fixture.destination());
    let imported = import(&old, &destination, |_| Edit::Keep, Vec::new()).expect("imported");
    let secret = BASE64.encode("never-on-the-disk");
    let is_on_disk = |text: &str| {
        let mut files = files_below(&destination.dirs.data).into_values();
        files.any(|(_, content)| content.windows(text.len()).any(|w| w == text.as_bytes()))
    };
    assert!(is_on_disk("shop.example.com") && !is_on_disk(&secret));

    let tasks = Tasks::default();
    let store = open(&destination, &tasks).await;
    let objects = stored_objects(&*store);
    assert_eq!(objects.len() as u64, imported.objects);
    assert!(objects == all_objects(&old));
    for (claim, holder) in [
        ("ip/10.96.0.1", "default/kubernetes"),
        ("ip/10.96.7.7", "shop/web"),
        ("port/TCP/30080", "shop/web"),
        ("port/TCP/30081", "shop/balanced"),
    ] {
        let key = format!("/claims/core/services/{claim}");
        let found = store.get(key.as_bytes(), None).expect("read");
        assert_eq!(found.expect("a claim").value, holder);
    }
    assert_eq!(
        store.count(&Range::prefix("/history"), None).expect("read"),
        0
    );
    let last_old = Revision(old.facts().revision);
    assert!(imported.revision > last_old.0 + 1_000_000_000);
    let watched = store.changes(&Range::all(), last_old.next(), store.applied_revision());
    assert!(matches!(watched, Err(StoreError::Compacted { .. })));
    tasks.stop().await;
    store.shutdown().await;
}

#[tokio::test]
async fn events_expire_with_their_leases() {
    let fixture = Fixture::new();
    for source in ["etcd-3.4/snapshot.db", "etcd-3.7/data", "kine/state.db"] {
        for (name, resource) in &fixture.open(source).resources {
            let ttl = name.is("", "events").then_some(Duration::from_mins(61));
            assert!(
                resource.entries.iter().all(|entry| entry.ttl == ttl),
                "{name}"
            );
        }
    }
    let kine = rusqlite::Connection::open(fixture.path("kine/state.db")).expect("opened");
    kine.execute("UPDATE kine SET lease = 1 WHERE lease > 0", [])
        .expect("updated");
    drop(kine);
    let (old, destination) = (fixture.open("kine/state.db"), fixture.destination());
    assert!(!old.list("", "events").expect("read").is_empty());
    import(&old, &destination, |_| Edit::Keep, Vec::new()).expect("imported");
    let tasks = Tasks::default();
    let store = open(&destination, &tasks).await;
    let events = Range::prefix("/registry/core/events/");
    let have_expired = async || store.count(&events, None).is_ok_and(|count| count == 0);
    let wait = Wait::at_most(Duration::from_secs(30));
    wait.until("the Events expire", have_expired).await;
    tasks.stop().await;
    store.shutdown().await;
}

#[tokio::test]
async fn objects_are_changed_left_out_and_added() {
    let fixture = Fixture::new();
    fixture.put_in_kine("/registry/leasecandidates/shop/a", b"");
    let (old, mut destination) = (fixture.open("kine/state.db"), fixture.destination());
    let refused = import(&old, &destination, |_| Edit::Keep, Vec::new());
    assert!(matches!(refused, Err(ImportError::Blocked(_))));
    destination.leaves_out = vec![ResourceName::new("coordination.k8s.io", "leasecandidates")];

    let edit = |object: &OldObject| match object.name.to_string().as_str() {
        "services shop/balanced" => Edit::LeaveOut,
        "services shop/web" => {
            let mut service = object.value.clone();
            service["spec"]["ports"][0]["nodePort"] = 30090.into();
            Edit::Replace(service)
        }
        _ => Edit::Keep,
    };
    let named = |api_version: &str, kind: &str, name: &str| json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "shop", "name": name}});
    let additions = vec![
        named("v1", "Secret", "password"),
        named("example.com/v1", "Widget", "new"),
    ];
    let imported = import(&old, &destination, edit, additions).expect("imported");
    assert_eq!(imported.left_out_by_edit, 1);

    let tasks = Tasks::default();
    let store = open(&destination, &tasks).await;
    let objects = stored_objects(&*store);
    assert!(!objects.contains_key("Service shop/balanced"));
    let revision = imported.revision.to_string();
    assert_eq!(
        objects["Service shop/web"]["metadata"]["resourceVersion"],
        revision
    );
    let ports = store.range(Range::prefix("/claims/core/services/port/"), None, 0);
    let ports = Vec::from_iter(ports.expect("read").kvs.into_iter().map(|kv| kv.key));
    assert_eq!(ports, ["/claims/core/services/port/TCP/30090"]);
    let secret = &objects["Secret shop/password"];
    assert!(secret["data"].is_null() && secret["metadata"]["uid"].is_string());
    assert_eq!(secret["type"], "Opaque");
    let widget = store.get(b"/registry/example.com/widgets/shop/new", None);
    assert!(widget.expect("read").is_some());
    tasks.stop().await;
    store.shutdown().await;
}

#[tokio::test]
async fn extension_servers_of_k3s_accept_the_new_masters() {
    let fixture = Fixture::new();
    let name = "extension-apiserver-authentication";
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": name},
        "data": {"requestheader-allowed-names": r#"["system:auth-proxy"]"#},
    });
    fixture.put_object_in_kine(
        &format!("/registry/configmaps/kube-system/{name}"),
        &config_map,
    );
    let (old, destination) = (fixture.open("kine/state.db"), fixture.destination());
    import(&old, &destination, |_| Edit::Keep, Vec::new()).expect("imported");
    let tasks = Tasks::default();
    let store = open(&destination, &tasks).await;
    let data = &stored_objects(&*store)[&format!("ConfigMap kube-system/{name}")]["data"];
    let names = json!([
        "system:auth-proxy",
        kontiki_pki::ca::FRONT_PROXY_COMMON_NAME
    ]);
    assert_eq!(data["requestheader-allowed-names"], names.to_string());
    tasks.stop().await;
    store.shutdown().await;
}

#[test]
fn a_failed_or_interrupted_import_leaves_no_store_and_can_be_repeated() {
    let fixture = Fixture::new();
    let (old, destination) = (fixture.open("etcd-3.7/snapshot.db"), fixture.destination());
    let dirs = &destination.dirs;
    let failed = import(&old, &destination, |_| Edit::Replace(json!({})), Vec::new());
    assert!(matches!(failed, Err(ImportError::Blocked(_))));
    assert_eq!(dirs.data.read_dir().expect("listed").count(), 0);

    let interrupt = |object: &OldObject| {
        assert!(!object.name.resource.is("", "services"), "the interruption");
        Edit::Keep
    };
    let interrupted = || import(&old, &destination, interrupt, Vec::new());
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(interrupted)).is_err());
    assert!(
        DiskState::read(dirs)
            .expect("read")
            .open_mode(dirs)
            .is_err()
    );

    import(&old, &destination, |_| Edit::Keep, Vec::new()).expect("imported");
    let before = files_below(&dirs.data);
    let again = import(&old, &destination, |_| Edit::Keep, Vec::new());
    assert!(matches!(again, Err(ImportError::Occupied(_))));
    assert!(files_below(&dirs.data) == before);
}

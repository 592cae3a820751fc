//! Tests of encryption at rest: key rotation and damaged values, with several masters on
//! one store. They write to temporary directories. Test values start with `\x01`, the format byte
//! of an unencrypted object.

use std::path::Path;
use std::time::Duration;

use kontiki_base::testing::Wait;
use kontiki_cost::Mutex;
use kontiki_raft::backup::BackupOptions;
use kontiki_raft::{MemoryStore, RaftStore, StatePart, StoreConfig, memory};

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);
const SECRET: &str = "/registry/core/secrets/ns/a";

/// Masters that share a store and a directory.
struct Cluster {
    store: Arc<MemoryStore>,
    peer_ca_key_pem: String,
    dir: tempfile::TempDir,
    tasks: Tasks,
}

impl Cluster {
    fn new() -> Cluster {
        let ca = kontiki_pki::Ca::create("peers").expect("a CA");
        Cluster {
            store: Arc::new(memory()),
            peer_ca_key_pem: ca.key_pem().to_owned(),
            dir: tempfile::tempdir().expect("a directory"),
            tasks: Tasks::default(),
        }
    }

    fn config(&self, member: u64) -> EncryptionConfig {
        EncryptionConfig {
            peer_ca_keys_pem: vec![self.peer_ca_key_pem.clone()],
            first_recovery_key: [1; 32].into(),
            recovery_file: self.dir.path().join(format!("{member}.key")),
            member_id: member,
        }
    }

    /// Starts the master with this member id.
    fn start_master(&self, member: u64) -> Arc<EncryptedStore> {
        let config = self.config(member);
        EncryptedStore::open(self.store.clone(), config, &self.tasks).expect("the keys are usable")
    }

    fn raw_value(&self, key: &str) -> KeyValue {
        let stored = self.store.get(key.as_bytes(), None).expect("readable");
        stored.expect("it is stored")
    }

    /// Writes a value directly to the underlying store, bypassing encryption.
    async fn put_raw(&self, key: &str, value: Bytes) {
        put(&*self.store, key, value).await;
    }
}

async fn put(store: &dyn Store, key: &str, value: impl Into<Bytes>) {
    let (key, value, ttl) = (Bytes::from(key.to_owned()), value.into(), None);
    let ops = vec![Op::Put { key, value, ttl }];
    let preconditions = Vec::new();
    let outcome = store.txn(Txn { preconditions, ops }).await;
    assert!(matches!(outcome, Ok(TxnOutcome::Committed { .. })));
}

fn read(store: &dyn Store, key: &str) -> Bytes {
    let kv = store.get(key.as_bytes(), None).expect("readable");
    kv.expect("it is stored").value
}

const WAIT: Wait = Wait::at_most(DEADLINE);

async fn is_reencryption_done(master: &EncryptedStore) -> bool {
    let status = master.status().await.expect("a status");
    !status.is_rewriting && !status.keys.is_empty()
}

/// An observer that records the values that it receives.
#[derive(Default)]
struct ValueRecorder(Mutex<Vec<Bytes>>);

impl Observer for ValueRecorder {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, _: Revision) {
        let values = parts.into_iter().flatten().map(|kv| kv.value);
        self.0.lock().extend(values);
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        for change in changes {
            let previous = change.previous.clone().map(|kv| kv.value);
            self.0
                .lock()
                .extend(previous.into_iter().chain(change.value.clone()));
        }
    }
}

#[tokio::test]
async fn secrets_are_encrypted_in_the_store_and_plain_for_its_readers() {
    let cluster = Cluster::new();
    let master = cluster.start_master(1);
    // The first write of a new cluster is encrypted already.
    put(&*master, SECRET, "\x01one").await;
    put(&*master, "/registry/core/configmaps/ns/a", "\x01two").await;
    let stored = cluster.raw_value(SECRET).value;
    assert!(value::is_encrypted(&stored) && !stored.ends_with(b"one"));
    assert_eq!(
        cluster.raw_value("/registry/core/configmaps/ns/a").value,
        "\x01two"
    );

    let observed = Arc::new(ValueRecorder::default());
    let range = Range::prefix(keys::OBJECTS_PREFIX);
    let _observation = master.observe(range.clone(), observed.clone());
    put(&*master, SECRET, "\x01three").await;
    let values = ["\x01two", "\x01one", "\x01one", "\x01three"];
    assert_eq!(*observed.0.lock(), values);
    // Reads the current state, without a limit on the number of keys.
    let page = master.range(range.clone(), None, 0).expect("readable");
    let values: Vec<_> = page.kvs.iter().map(|kv| &kv.value[..]).collect();
    assert_eq!(values, [b"\x01two", &b"\x01three"[..]]);
    let changes = master.changes(&range, Revision(1), page.revision);
    let changes = changes.expect("readable").changes;
    let last = changes.last().expect("changes");
    let previous = last.previous.as_ref().map(|kv| &kv.value[..]);
    assert_eq!(last.value.as_deref(), Some(&b"\x01three"[..]));
    assert_eq!(previous, Some(&b"\x01one"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn keys_are_replaced_while_masters_write() {
    const WRITERS: usize = 4;
    let cluster = Cluster::new();
    let masters = [cluster.start_master(1), cluster.start_master(2)];
    WAIT.until("both masters have the key", async || {
        masters[0]
            .status()
            .await
            .is_ok_and(|s| s.members_with_all_keys.len() == 2)
    })
    .await;
    let stop = kontiki_base::CancellationToken::new();
    let writers: Vec<_> = (0..WRITERS)
        .map(|n| {
            let (master, stop) = (masters[n % 2].clone(), stop.clone());
            tokio::spawn(async move {
                let mut last = String::new();
                for i in 0.. {
                    last = format!("\x01{n}-{i}");
                    put(&*master, &format!("{SECRET}{n}"), last.clone()).await;
                    if stop.is_cancelled() {
                        break;
                    }
                    // The in-memory store never yields, so this loop would starve other tasks.
                    tokio::task::yield_now().await;
                }
                last
            })
        })
        .collect();
    put(&*masters[0], SECRET, "\x01idle").await;
    for n in 0..3 {
        WAIT.until("the objects are rewritten", async || {
            is_reencryption_done(&masters[0]).await
        })
        .await;
        masters[n % 2].rotate_key().await.expect("a new key");
    }
    WAIT.until("the objects are rewritten", async || {
        is_reencryption_done(&masters[0]).await
    })
    .await;
    stop.cancel();
    let mut written = Vec::new();
    for writer in writers {
        written.push(writer.await.expect("it has written"));
    }

    let status = masters[1].status().await.expect("a status");
    let used: Vec<u64> = status.keys.iter().map(|k| k.secrets).collect();
    assert_eq!(used, [WRITERS as u64 + 1, 0, 0, 0]);
    WAIT.until("both masters have all keys", async || {
        masters[0]
            .status()
            .await
            .is_ok_and(|s| s.members_with_all_keys.len() == 2)
    })
    .await;
    // The history still needs the other keys.
    let all = cluster.store.applied_revision();
    cluster.store.compact(all).await.expect("compacted");
    masters[0].keys_changed.notify_one();
    masters[1].keys_changed.notify_one();
    WAIT.until("the other keys are removed", async || {
        masters[1].status().await.is_ok_and(|s| s.keys.len() == 1)
    })
    .await;
    // A master that joins now gets the key from the store.
    let third = cluster.start_master(3);
    assert_eq!(read(&*third, SECRET), "\x01idle");
    for (n, last) in written.iter().enumerate() {
        assert_eq!(read(&*third, &format!("{SECRET}{n}")), last);
    }
    // The recovery file does not depend on these keys.
    for file in ["1.key", "2.key"] {
        let keys = kontiki_pki::encryption::read_file(&cluster.dir.path().join(file));
        assert_eq!(keys.expect("a file"), [[1; 32].into()], "{file}");
    }
}

#[tokio::test]
async fn a_new_recovery_key_reaches_all_masters_and_outlasts_a_rotation() {
    let cluster = Cluster::new();
    let first = cluster.start_master(1);
    first.initialize_keys().await;
    let second = cluster.start_master(2);
    second.initialize_keys().await;
    let old = first.recovery_key();
    first.replace_recovery_key().await.expect("replaced");
    let new = first.recovery_key();
    assert_ne!(new, old);
    let wait = Wait::at_most(Duration::from_secs(30));
    wait.until("a rotation", async || first.rotate_key().await.is_ok())
        .await;
    assert_eq!(
        second.recovery_file().await.expect("a file"),
        kontiki_pki::encryption::file_text(&[new.clone(), old])
    );
    assert_eq!(cluster.start_master(3).recovery_key(), new);
}

#[tokio::test]
async fn an_unencrypted_value_is_read_and_encrypted() {
    let cluster = Cluster::new();
    cluster.put_raw(SECRET, "\x01old".into()).await;
    let master = cluster.start_master(1);
    assert_eq!(read(&*master, SECRET), "\x01old");
    WAIT.until("it is encrypted", async || {
        is_reencryption_done(&master).await
    })
    .await;
    assert!(value::is_encrypted(&cluster.raw_value(SECRET).value));
    assert_eq!(read(&*master, SECRET), "\x01old");
}

#[tokio::test]
async fn a_value_moved_to_another_key_is_unreadable_and_can_be_discarded() {
    let cluster = Cluster::new();
    let master = cluster.start_master(1);
    put(&*master, SECRET, "\x01a").await;
    put(&*master, &format!("{SECRET}2"), "\x01b").await;
    let moved = cluster.raw_value(SECRET).value;
    cluster.put_raw(&format!("{SECRET}2"), moved.clone()).await;
    assert_eq!(read(&*master, &format!("{SECRET}2")), moved);
    // Unreadable values do not block a rotation.
    WAIT.until("the first key is in use", async || {
        is_reencryption_done(&master).await
    })
    .await;
    master.rotate_key().await.expect("a new key");
    WAIT.until("the objects are rewritten", async || {
        is_reencryption_done(&master).await
    })
    .await;
    let status = master.status().await.expect("a status");
    assert_eq!((status.unreadable, status.keys[0].secrets), (1, 1));
    assert_eq!(status.unreadable_names, ["ns/a2"]);

    let e = master.discard_unreadable("ns", "a").await;
    assert!(
        e.expect_err("it is readable")
            .to_string()
            .contains("can be decrypted")
    );
    master
        .discard_unreadable("ns", "a2")
        .await
        .expect("removed");
    assert_eq!(master.status().await.expect("a status").unreadable, 0);
}

/// Whether a file below the directory contains the text.
fn is_in_files(dir: &Path, text: &str) -> bool {
    let entries = std::fs::read_dir(dir).expect("a directory");
    let mut paths = entries.map(|e| e.expect("an entry").path());
    paths.any(|path| {
        if path.is_dir() {
            return is_in_files(&path, text);
        }
        let bytes = std::fs::read(&path).expect("readable");
        contains_text(&bytes, text)
    })
}

fn contains_text(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|w| w == text.as_bytes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_the_disk_nor_a_backup_contains_a_plaintext_secret() {
    let (secret, public) = ("0cf1dd79-c0f5-4d55", "5bb0a3fe-94d4-4f0b");
    let (cluster, dir) = (Cluster::new(), tempfile::tempdir().expect("a directory"));
    let config = StoreConfig::new(dir.path().join("store"), "c");
    let store = RaftStore::open(config).await.expect("it opens");
    let store = Arc::new(store);
    let config = cluster.config(store.node_id());
    let master = EncryptedStore::open(store.clone(), config, &cluster.tasks).expect("it opens");
    put(&*master, SECRET, format!("\x01{secret}")).await;
    put(&*master, "/registry/core/configmaps/ns/a", public).await;
    WAIT.until("the first key is in use", async || {
        is_reencryption_done(&master).await
    })
    .await;
    master.rotate_key().await.expect("a new key");
    WAIT.until("it is rewritten", async || {
        is_reencryption_done(&master).await
    })
    .await;
    let backup = tokio::task::spawn_blocking(move || {
        let mut out = Vec::new();
        let options = BackupOptions {
            program: "test".into(),
            // The backup gets no section with the cluster's private keys.
            section: None,
        };
        let saved = store.back_up(&options, |_| &mut out);
        saved.map(|_| out)
    });
    let backup = backup.await.expect("no panic").expect("a backup");
    assert!(contains_text(&backup, public) && !contains_text(&backup, secret));
    assert!(is_in_files(dir.path(), public));
    assert!(!is_in_files(dir.path(), secret));
    assert_eq!(read(&*master, SECRET), format!("\x01{secret}"));
    cluster.tasks.stop().await;
}

#[tokio::test]
async fn a_master_with_another_peer_ca_cannot_open_the_store() {
    let mut cluster = Cluster::new();
    put(&*cluster.start_master(1), SECRET, "\x01a").await;
    let other = kontiki_pki::Ca::create("others").expect("a CA");
    cluster.peer_ca_key_pem = other.key_pem().to_owned();
    let config = cluster.config(1);
    let opened = EncryptedStore::open(cluster.store.clone(), config, &cluster.tasks);
    let e = kontiki_base::error_chain(&opened.expect_err("another cluster"));
    assert!(e.contains("another peer-ca.key"), "{e}");
}

//! Tests backup, restore and recovery from a lost quorum, with real stores in temporary
//! directories. Crash tests run this binary as a child process that is killed at a fail point.

use super::fail_point;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::backup::{
    BackupOptions, BackupReader, BackupSummary, REVISIONS_SKIPPED_ON_RESTORE, RestoreError,
    StoppedStore, first_revision, restore,
};
use crate::conformance::read_changes;
use crate::recover::Recovery;
use crate::{
    Bootstrap, KeyValue, Member, Op, OpenError, RaftStore, Range, Revision, Store, StoreConfig,
    StoreError, Txn, TxnOutcome, directory_owner,
};
use kontiki_base::testing::Wait;

/// Environment variables of a child process: its task, its directory, and the fail point at which
/// it is killed.
const TASK_ENV: &str = "KONTIKI_BACKUP_TEST_TASK";
const DIRECTORY_ENV: &str = "KONTIKI_BACKUP_TEST_DIRECTORY";
const FAIL_POINT_ENV: &str = "KONTIKI_BACKUP_TEST_POINT";
const CHILD_TEST_NAME: &str = "tests::backup::child_that_is_killed";
/// How long a key may take to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(20);

fn member(name: &str) -> Member {
    Member::new(name.to_owned(), format!("{name}:2380"))
}

async fn open(path: &Path, bootstrap: Bootstrap) -> RaftStore {
    RaftStore::open(StoreConfig {
        cluster: None,
        bootstrap,
        member: member("a"),
        // The empty cluster id is unused: `cluster: None` accepts the directory's id, or generates
        // one.
        ..StoreConfig::new(path, "")
    })
    .await
    .unwrap()
}

fn put(key: &str, value: &str, ttl: Option<Duration>) -> Op {
    Op::Put {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ttl,
    }
}

async fn write(store: &RaftStore, op: Op) -> Revision {
    let txn = Txn {
        preconditions: Vec::new(),
        ops: vec![op],
    };
    match store.txn(txn).await.unwrap() {
        TxnOutcome::Committed { revision } => revision,
        other => panic!("{other:?}"),
    }
}

/// A store with overwritten, deleted and long-lived keys, partly compacted.
async fn store_with_history(path: &Path) -> RaftStore {
    let store = open(path, Bootstrap::NewCluster).await;
    for n in 0..50 {
        write(&store, put(&format!("/a/{n:02}"), "first", None)).await;
    }
    for n in 0..25 {
        write(
            &store,
            put(&format!("/a/{n:02}"), &format!("second {n}"), None),
        )
        .await;
    }
    store.compact(Revision(60)).await.unwrap();
    let delete = Op::Delete {
        key: "/a/49".into(),
    };
    write(&store, delete).await;
    write(
        &store,
        put("/ttl/long", "l", Some(Duration::from_secs(3600))),
    )
    .await;
    store
}

/// Adds the key whose expiry `check_expiry` waits for. The store changes by itself when it expires.
async fn add_short_lived_key(store: &RaftStore) {
    write(store, put("/ttl/short", "s", Some(Duration::from_secs(5)))).await;
}

fn all_kvs(store: &RaftStore) -> Vec<KeyValue> {
    // Reads at the newest revision (`None`), without a limit (0).
    store.range(Range::all(), None, 0).unwrap().kvs
}

/// The keys without a short time to live.
fn long_lived_kvs(store: &RaftStore) -> Vec<KeyValue> {
    let mut kvs = all_kvs(store);
    kvs.retain(|kv| kv.key != "/ttl/short");
    kvs
}

fn options() -> BackupOptions {
    BackupOptions {
        program: "test".to_owned(),
        // Opaque bytes that are stored before the records. Kontiki stores the cluster's private
        // keys there.
        section: Some("the keys".into()),
    }
}

fn back_up(store: &RaftStore) -> (Vec<u8>, BackupSummary) {
    let mut bytes = Vec::new();
    // The closure receives the backup's header, and returns the writer.
    let summary = store.back_up(&options(), |_| &mut bytes).unwrap();
    assert_eq!(
        BackupReader::open(bytes.as_slice())
            .unwrap()
            .verify()
            .unwrap(),
        summary
    );
    (bytes, summary)
}

/// Checks that revisions from before the restore are compacted. A restore or recovery advances the
/// revision by more than `REVISIONS_SKIPPED_ON_RESTORE`.
async fn check_compacted(store: &RaftStore, before: Revision) {
    let begin = Revision(before.0 + REVISIONS_SKIPPED_ON_RESTORE);
    assert!(store.applied_revision() >= begin);
    for old in [1, before.0, before.0 + 1000, begin.0] {
        let error = read_changes(store, &Range::all(), Revision(old)).err();
        assert!(
            matches!(error, Some(StoreError::Compacted { .. })),
            "{old}: {error:?}"
        );
    }
    let error = store.get(b"/a/00", Some(before)).err();
    assert!(
        matches!(error, Some(StoreError::Compacted { .. })),
        "{error:?}"
    );
}

/// Checks that a client that has listed can continue with the next change.
async fn check_next_change(store: &RaftStore) {
    let listed = store.range(Range::all(), None, 0).unwrap().revision;
    let revision = write(store, put("/new", "n", None)).await;
    assert!(revision > listed);
    let changes = read_changes(store, &Range::prefix("/new"), listed.next()).unwrap();
    assert_eq!(
        (changes[0].revision, changes[0].key.as_ref()),
        (revision, &b"/new"[..])
    );
}

async fn check_expiry(store: &RaftStore) {
    let has_expired = async || store.get(b"/ttl/short", None).unwrap().is_none();
    Wait::at_most(EXPIRY_TIMEOUT)
        .until("the key expires", has_expired)
        .await;
    assert!(store.get(b"/ttl/long", None).unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_store_has_all_keys_and_skips_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (directory.path().join("old"), directory.path().join("new"));
    let store = store_with_history(&old).await;
    add_short_lived_key(&store).await;
    let (bytes, summary) = back_up(&store);
    let kvs = long_lived_kvs(&store);
    let cluster = store.cluster_id().to_owned();
    assert_eq!(summary.records, kvs.len() as u64 + 1);
    assert_eq!(summary.header.cluster, cluster);
    assert_eq!(summary.header.revision, store.applied_revision());

    let reader = BackupReader::open(bytes.as_slice()).unwrap();
    assert_eq!(reader.section(), Some(&b"the keys"[..]));
    // The target may be an existing empty directory.
    std::fs::create_dir(&new).unwrap();
    let restored = restore(reader, &new, member("b"), Revision::ZERO).unwrap();
    assert_eq!(restored.summary, summary);
    assert_ne!(restored.cluster, cluster);
    assert_ne!(restored.node_id, store.node_id());
    drop(store);

    let store = open(&new, Bootstrap::RefuseEmptyDirectory).await;
    assert_eq!(store.cluster_id(), restored.cluster);
    assert!(store.applied_revision() >= restored.revision);
    assert_eq!(long_lived_kvs(&store), kvs);
    check_compacted(&store, summary.header.revision).await;
    check_next_change(&store).await;
    check_expiry(&store).await;
    let before = all_kvs(&store);
    store.shutdown().await;
    drop(store);
    // The next start is an ordinary one.
    let store = open(&new, Bootstrap::RefuseEmptyDirectory).await;
    assert_eq!(all_kvs(&store), before);
    assert_eq!(store.members().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_during_writes_are_consistent() {
    let directory = tempfile::tempdir().unwrap();
    let store = std::sync::Arc::new(open(directory.path(), Bootstrap::NewCluster).await);
    // Both keys always change together.
    let pair = |n: u64| Txn {
        preconditions: Vec::new(),
        ops: vec![
            put("/a", &n.to_string(), None),
            put("/z", &n.to_string(), None),
        ],
    };
    store.txn(pair(0)).await.unwrap();
    let writer = tokio::spawn({
        let store = std::sync::Arc::clone(&store);
        async move {
            for n in 1..500 {
                store.txn(pair(n)).await.unwrap();
            }
        }
    });
    while !writer.is_finished() {
        let store = std::sync::Arc::clone(&store);
        tokio::task::spawn_blocking(move || {
            let (bytes, summary) = back_up(&store);
            let copy = tempfile::tempdir().unwrap();
            let reader = BackupReader::open(bytes.as_slice()).unwrap();
            restore(
                reader,
                &copy.path().join("store"),
                member("b"),
                Revision::ZERO,
            )
            .unwrap();
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(async {
                let copy = open(&copy.path().join("store"), Bootstrap::RefuseEmptyDirectory).await;
                let kvs = all_kvs(&copy);
                assert_eq!(kvs[0].value, kvs[1].value);
                assert_eq!(kvs[0].mod_revision, summary.header.revision);
                copy.shutdown().await;
            });
        })
        .await
        .unwrap();
    }
    writer.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_needs_an_empty_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let store = store_with_history(&path).await;
    let (bytes, _) = back_up(&store);
    let reader = || BackupReader::open(bytes.as_slice()).unwrap();
    let error = restore(reader(), &path, member("b"), Revision::ZERO).unwrap_err();
    assert!(
        matches!(error, RestoreError::Directory(OpenError::InUse { .. })),
        "{error}"
    );
    let kvs = all_kvs(&store);
    store.shutdown().await;
    drop(store);
    let error = restore(reader(), &path, member("b"), Revision::ZERO).unwrap_err();
    assert!(matches!(error, RestoreError::Occupied { .. }), "{error}");
    let other = directory.path().join("other");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("something"), "else").unwrap();
    let error = restore(reader(), &other, member("b"), Revision::ZERO).unwrap_err();
    assert!(
        matches!(
            error,
            RestoreError::Directory(OpenError::NotADataDirectory { .. })
        ),
        "{error}"
    );
    // A damaged backup leaves no files.
    let new = directory.path().join("new");
    let truncated = BackupReader::open(&bytes[..bytes.len() - 1]).unwrap();
    let error = restore(truncated, &new, member("b"), Revision::ZERO).unwrap_err();
    assert!(matches!(error, RestoreError::Backup(_)), "{error}");
    assert!(!new.exists() && !directory.path().join("new.restoring").exists());

    let store = open(&path, Bootstrap::RefuseEmptyDirectory).await;
    assert_eq!(all_kvs(&store).len(), kvs.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_store_that_has_lost_synced_writes_gives_no_backup() {
    use crate::datadir::sync_count::SyncCountFile;
    let directory = tempfile::tempdir().unwrap();
    store_with_history(directory.path()).await.shutdown().await;
    let synced = SyncCountFile::read(directory.path()).unwrap().unwrap();
    SyncCountFile::open(directory.path(), synced + 2).unwrap();
    let stopped = StoppedStore::open(directory.path()).unwrap();
    let error = stopped.back_up(&options(), |_| Vec::new()).unwrap_err();
    assert!(error.to_string().contains("lost the last 2"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_stores_can_be_backed_up() {
    let directory = tempfile::tempdir().unwrap();
    let store = store_with_history(directory.path()).await;
    let (online, _) = back_up(&store);
    assert!(matches!(
        StoppedStore::open(directory.path()),
        Err(OpenError::InUse { .. })
    ));
    store.shutdown().await;
    drop(store);
    let stopped = StoppedStore::open(directory.path()).unwrap();
    let mut offline = Vec::new();
    let summary = stopped.back_up(&options(), |_| &mut offline).unwrap();
    assert_eq!(stopped.unapplied_entries().unwrap(), 0);
    let online = BackupReader::open(online.as_slice())
        .unwrap()
        .verify()
        .unwrap();
    assert_eq!(
        (summary.records, summary.header.revision),
        (online.records, online.header.revision)
    );
    let nothing = directory.path().join("nothing");
    assert!(matches!(
        StoppedStore::open(&nothing),
        Err(OpenError::Empty { .. })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_member_is_a_new_cluster_with_all_keys() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let store = store_with_history(&path).await;
    add_short_lived_key(&store).await;
    let (kvs, revision) = (long_lived_kvs(&store), store.applied_revision());
    let (cluster, node_id) = (store.cluster_id().to_owned(), store.node_id());
    assert!(matches!(
        Recovery::open(&path),
        Err(OpenError::InUse { .. })
    ));
    store.shutdown().await;
    drop(store);

    let recovery = Recovery::open(&path).unwrap();
    assert_eq!(
        (recovery.cluster(), recovery.node_id()),
        (cluster.as_str(), node_id)
    );
    assert_eq!(
        (recovery.revision(), recovery.unapplied_entries()),
        (revision, 0)
    );
    assert_eq!(recovery.members().len(), 1);
    let recovered = recovery.run(member("b")).unwrap();
    assert_eq!(recovered.previous_cluster, cluster);
    assert_ne!(recovered.cluster, cluster);
    assert_ne!(recovered.node_id, node_id);

    let store = open(&path, Bootstrap::RefuseEmptyDirectory).await;
    assert_eq!(store.cluster_id(), recovered.cluster);
    assert_eq!(long_lived_kvs(&store), kvs);
    check_compacted(&store, revision).await;
    check_next_change(&store).await;
    check_expiry(&store).await;
    let members = store.members().await.unwrap();
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].id, recovered.node_id);
    drop(store);
    // The data directory from before is kept, and can still be opened.
    assert_eq!(
        directory_owner(&recovered.old_data_dir)
            .unwrap()
            .unwrap()
            .cluster,
        cluster
    );
    let store = open(&recovered.old_data_dir, Bootstrap::RefuseEmptyDirectory).await;
    assert_eq!(
        (store.cluster_id(), store.node_id()),
        (cluster.as_str(), node_id)
    );
    assert!(store.applied_revision() >= revision && store.applied_revision().0 < revision.0 + 5);
}

/// The body of a child process, which other tests start and kill at a fail point.
#[test]
fn child_that_is_killed() {
    let Ok(task) = std::env::var(TASK_ENV) else {
        return;
    };
    let directory = std::path::PathBuf::from(std::env::var(DIRECTORY_ENV).unwrap());
    let point = std::env::var(FAIL_POINT_ENV).unwrap();
    // Kills this process at the first hit of the fail point.
    fail_point::kill_at(&point, 1);
    let store = directory.join("store");
    match task.as_str() {
        "restore" => {
            let file = std::fs::File::open(directory.join("backup")).unwrap();
            restore(
                BackupReader::open(file).unwrap(),
                &store,
                member("b"),
                Revision::ZERO,
            )
            .unwrap();
        }
        "recover" => {
            Recovery::open(&store).unwrap().run(member("b")).unwrap();
        }
        other => panic!("{other:?} is no task"),
    }
}

fn run_until_killed(task: &str, directory: &Path, point: &str) {
    let status = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            CHILD_TEST_NAME,
            "--nocapture",
            "--test-threads=1",
        ])
        .env(TASK_ENV, task)
        .env(DIRECTORY_ENV, directory)
        .env(FAIL_POINT_ENV, point)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .unwrap();
    let signal = std::os::unix::process::ExitStatusExt::signal(&status);
    assert_eq!(
        signal,
        Some(9),
        "{task} was not killed at {point}: {status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_leaves_no_data_directory_or_a_complete_one() {
    let source = tempfile::tempdir().unwrap();
    let store = store_with_history(source.path()).await;
    let (bytes, summary) = back_up(&store);
    let kvs = long_lived_kvs(&store);
    drop(store);
    for (point, done) in [
        ("marker-before-rename", false),
        ("marker-after-rename", false),
        ("restore-before-write", false),
        ("restore-before-sync", false),
        ("restore-before-ready", false),
        ("restore-before-rename", false),
        ("restore-after-rename", true),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        std::fs::write(directory.path().join("backup"), &bytes).unwrap();
        run_until_killed("restore", directory.path(), point);
        assert_eq!(directory_owner(&path).unwrap().is_some(), done, "{point}");
        if !done {
            // The restore can be repeated.
            let reader = BackupReader::open(bytes.as_slice()).unwrap();
            restore(reader, &path, member("b"), Revision::ZERO).unwrap();
        }
        let store = open(&path, Bootstrap::RefuseEmptyDirectory).await;
        let begin = summary.header.revision.0 + REVISIONS_SKIPPED_ON_RESTORE;
        assert!(store.applied_revision().0 >= begin, "{point}");
        assert_eq!(long_lived_kvs(&store), kvs, "{point}");
        assert!(!directory.path().join("store.restoring").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_recovery_leaves_the_old_member_or_the_new_one() {
    for (point, done) in [
        ("marker-before-rename", false),
        ("recover-after-copy", false),
        ("recover-before-write", false),
        ("recover-before-ready", false),
        ("recover-before-exchange", false),
        ("recover-after-exchange", true),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        let store = store_with_history(&path).await;
        let (kvs, revision) = (all_kvs(&store), store.applied_revision());
        let cluster = store.cluster_id().to_owned();
        store.shutdown().await;
        drop(store);
        run_until_killed("recover", directory.path(), point);
        let owner = directory_owner(&path).unwrap().unwrap();
        assert_eq!(owner.cluster != cluster, done, "{point}");
        let store = open(&path, Bootstrap::RefuseEmptyDirectory).await;
        assert_eq!(all_kvs(&store).len(), kvs.len(), "{point}");
        let skipped = store.applied_revision().0 >= revision.0 + REVISIONS_SKIPPED_ON_RESTORE;
        assert_eq!(skipped, done, "{point}");
        store.shutdown().await;
        drop(store);
        // The recovery can be repeated, and never removes a directory that may be the only copy.
        Recovery::open(&path).unwrap().run(member("b")).unwrap();
        let complete = matches!(point, "recover-before-exchange" | "recover-after-exchange");
        let left = std::fs::read_dir(directory.path())
            .unwrap()
            .filter(|entry| {
                let name = entry.as_ref().unwrap().file_name();
                name.to_str().unwrap().starts_with("store.recovering-")
            })
            .count();
        assert_eq!(left, usize::from(complete), "{point}");
        let store = open(&path, Bootstrap::RefuseEmptyDirectory).await;
        assert_eq!(all_kvs(&store).len(), kvs.len(), "{point}");
    }
}

#[test]
fn revisions_never_go_back_whichever_backup_is_restored() {
    let now_ms = 1_800_000_000_000;
    let first = first_revision(Revision(900), now_ms);
    let second = first_revision(Revision(first.0 + 50), now_ms + 1000);
    let third = first_revision(Revision(100), now_ms + 2000);
    assert!(second.0 > first.0 + 100_000 && third.0 > second.0 + 100_000);
    assert!(third.0 < 1 << 53);
    for (known, wrong_ms) in [(third, now_ms), (Revision(100), 5000)] {
        let skipped = first_revision(known, wrong_ms).0 - known.0;
        assert_eq!(skipped, REVISIONS_SKIPPED_ON_RESTORE);
    }
}

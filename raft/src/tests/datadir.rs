//! Tests that foreign, damaged and newer data directories are refused and left unchanged.
//!
//! The *marker* is the file `KONTIKI`, which records the directory's format version, cluster,
//! member and state.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::{Bootstrap, Op, OpenError, RaftStore, Store, StoreConfig, Txn};

/// All files with their contents.
fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            files.insert(path, bytes);
        }
    }
    files
}

/// The default configuration, for the cluster with the id `mine`.
fn config(path: &Path) -> StoreConfig {
    StoreConfig::new(path, "mine")
}

/// Checks that a store does not open, and that its directory is not changed. Returns the error.
async fn assert_open_refused(config: StoreConfig) -> OpenError {
    let path = config.data_dir.clone();
    let before = contents(&path);
    let error = RaftStore::open(config)
        .await
        .err()
        .expect("cannot open the store");
    assert_eq!(contents(&path), before, "after: {error}");
    error
}

async fn create_store(path: &Path) {
    let store = RaftStore::open(config(path)).await.unwrap();
    for n in 0..20 {
        let ops = vec![Op::Put {
            key: format!("k{n}").into(),
            value: vec![n; 1000].into(),
            ttl: None,
        }];
        let txn = Txn {
            preconditions: vec![],
            ops,
        };
        store.txn(txn).await.unwrap();
    }
    store.shutdown().await;
}

#[tokio::test]
async fn files_are_readable_only_by_their_owner() {
    fn check(path: &Path) {
        let mode = fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
        if path.is_dir() {
            fs::read_dir(path)
                .unwrap()
                .for_each(|e| check(&e.unwrap().path()));
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    create_store(&path).await;
    check(&path);
}

#[tokio::test]
async fn directories_with_other_files_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("precious"), "data").unwrap();
    let error = assert_open_refused(config(directory.path())).await;
    assert!(
        matches!(error, OpenError::NotADataDirectory { .. }),
        "{error}"
    );
    assert!(error.to_string().contains("choose another"), "{error}");
}

#[tokio::test]
async fn a_damaged_marker_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    create_store(directory.path()).await;
    let marker = directory.path().join("KONTIKI");
    let good = fs::read_to_string(&marker).unwrap();
    for bad in [
        String::new(),
        "\0\0\0\0".to_owned(),
        good[..good.len() / 2].to_owned(),
        good.replace("cluster: mine", "cluster: mina"),
        good.replace("state: ready", "state: empty"),
        good.replace("kontiki", "kon-tiki"),
    ] {
        fs::write(&marker, &bad).unwrap();
        let error = assert_open_refused(config(directory.path())).await;
        assert!(
            matches!(error, OpenError::CorruptMarkerFile { .. }),
            "{bad:?}: {error}"
        );
        assert!(error.to_string().contains("Restore a snapshot"), "{error}");
    }
    fs::write(&marker, &good).unwrap();
    RaftStore::open(config(directory.path())).await.unwrap();
}

#[tokio::test]
async fn a_newer_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    create_store(directory.path()).await;
    let marker = directory.path().join("KONTIKI");
    let newer = fs::read_to_string(&marker)
        .unwrap()
        .replace("format: 2", "format: 3");
    fs::write(&marker, newer).unwrap();
    let error = assert_open_refused(config(directory.path())).await;
    let OpenError::NewerFormat {
        found, supported, ..
    } = error
    else {
        panic!("{error}");
    };
    assert_eq!((found, supported), (3, 2));
}

#[tokio::test]
async fn another_clusters_directory_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    create_store(directory.path()).await;
    let other = StoreConfig::new(directory.path(), "yours");
    let error = assert_open_refused(other).await;
    assert!(matches!(error, OpenError::OtherCluster { .. }), "{error}");
    let mut any_cluster = config(directory.path());
    any_cluster.cluster = None;
    let store = RaftStore::open(any_cluster).await.unwrap();
    assert!(store.get(b"k0", None).unwrap().is_some());
}

#[tokio::test]
async fn a_joining_directory_cannot_create_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let body = "kontiki data directory\nformat: 2\ncluster: theirs\nnode: 7\nstate: joining\n";
    let crc = crc32fast::hash(body.as_bytes());
    fs::write(
        directory.path().join("KONTIKI"),
        format!("{body}crc32: {crc:08x}\n"),
    )
    .unwrap();
    let mut new_cluster = config(directory.path());
    new_cluster.cluster = None;
    let error = assert_open_refused(new_cluster).await;
    assert!(matches!(error, OpenError::Joining { .. }), "{error}");
    assert!(error.to_string().contains("kontiki join"), "{error}");
}

#[tokio::test]
async fn an_empty_directory_is_refused_if_no_member_may_be_created() {
    let directory = tempfile::tempdir().unwrap();
    let mut no_bootstrap = config(directory.path());
    no_bootstrap.bootstrap = Bootstrap::RefuseEmptyDirectory;
    let error = assert_open_refused(no_bootstrap).await;
    assert!(matches!(error, OpenError::Empty { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let store = RaftStore::open(config(directory.path())).await.unwrap();
    let error = RaftStore::open(config(directory.path()))
        .await
        .err()
        .unwrap();
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    drop(store);
    RaftStore::open(config(directory.path())).await.unwrap();
}

#[tokio::test]
async fn incomplete_and_damaged_databases_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    create_store(directory.path()).await;
    let good = contents(directory.path());
    let database = directory.path().join("db");
    let restore = || {
        fs::remove_dir_all(&database).unwrap();
        fs::create_dir(&database).unwrap();
        for (path, bytes) in &good {
            fs::write(path, bytes).unwrap();
        }
    };
    let mut tried = Vec::new();
    for path in good.keys().filter(|path| path.starts_with(&database)) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if name == "CURRENT" || name.starts_with("MANIFEST") {
            tried.push(name);
            fs::remove_file(path).unwrap();
            let error = assert_open_refused(config(directory.path())).await;
            assert!(
                matches!(error, OpenError::CorruptDatabase { .. }),
                "{name}: {error}"
            );
            restore();
            fs::write(path, vec![b'x'; 64]).unwrap();
            let error = assert_open_refused(config(directory.path())).await;
            assert!(
                matches!(error, OpenError::CorruptDatabase { .. }),
                "{name}: {error}"
            );
            restore();
        } else if name.ends_with(".log") {
            // Damage in the middle of the log is not an incomplete last write.
            let mut bytes = good[path].clone();
            if bytes.len() < 10_000 {
                continue;
            }
            tried.push(name);
            let middle = bytes.len() / 2;
            for byte in &mut bytes[middle..middle + 100] {
                *byte ^= 0x55;
            }
            fs::write(path, bytes).unwrap();
            let error = assert_open_refused(config(directory.path())).await;
            assert!(
                matches!(error, OpenError::CorruptDatabase { .. }),
                "{name}: {error}"
            );
            restore();
        }
    }
    assert!(tried.len() >= 3, "{tried:?}");
    let store = RaftStore::open(config(directory.path())).await.unwrap();
    assert_eq!(store.applied_revision().0, 20);
}

#[tokio::test]
async fn an_interrupted_first_start_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a/b");
    fs::create_dir_all(&path).unwrap();
    fs::write(path.join("KONTIKI.new"), "kontiki dat").unwrap();
    let store = RaftStore::open(config(&path)).await.unwrap();
    store.shutdown().await;
    drop(store);
    assert!(!path.join("KONTIKI.new").exists());
}

#[tokio::test]
async fn invalid_configurations_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    for change in [
        (|config| config.cluster = Some(String::new())) as fn(&mut StoreConfig),
        |config| config.cluster = Some("two\nlines".to_owned()),
        |config| config.compaction_interval = std::time::Duration::ZERO,
        |config| config.history_revisions_max = 1,
    ] {
        let mut config = config(&path);
        change(&mut config);
        let error = RaftStore::open(config)
            .await
            .err()
            .expect("cannot open the store");
        assert!(matches!(error, OpenError::InvalidConfig { .. }), "{error}");
        assert!(!path.exists());
    }
}

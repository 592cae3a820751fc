//! Tests that a store stops when its disk fails, and that its errors say whether a write may have
//! been applied.

use std::sync::Arc;
use std::time::Duration;

use crate::{
    Observer, Op, RaftStore, Range, Revision, StatePart, Store, StoreChange, StoreConfig,
    StoreError, Txn, WriteCertainty,
};
use kontiki_base::testing::Wait;

/// How long the store may take to drop its observers.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

struct NoObserver;

impl Observer for NoObserver {
    fn replace_state(&self, _parts: Vec<StatePart<'_>>, _revision: Revision) {}

    fn apply_changes(&self, _changes: &[Arc<StoreChange>]) {}
}

fn put(key: &str) -> Txn {
    Txn {
        preconditions: vec![],
        ops: vec![Op::Put {
            key: bytes::Bytes::copy_from_slice(key.as_bytes()),
            value: "x".into(),
            ttl: None,
        }],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_log_write_stops_the_store() {
    let directory = tempfile::tempdir().unwrap();
    // "failure" is the id of the cluster.
    let config = StoreConfig::new(directory.path().join("data"), "failure");
    let store = RaftStore::open(config.clone()).await.unwrap();
    store.txn(put("before")).await.unwrap();
    let observer = Arc::new(NoObserver);
    let _registration = store.observe(Range::all(), observer.clone()).unwrap();

    let fail_point = format!("log-write-fails in {}", config.data_dir.display());
    fail::cfg(&fail_point, "return").unwrap();
    let error = store.txn(put("during")).await.unwrap_err();
    assert_eq!(error.write_certainty(), WriteCertainty::Unknown, "{error}");
    assert!(error.to_string().contains("writing the log"), "{error}");
    let is_dropped = async || Arc::strong_count(&observer) == 1;
    Wait::at_most(CLOSE_TIMEOUT)
        .until("the observer is dropped", is_dropped)
        .await;
    let error = store.observe(Range::all(), observer).unwrap_err();
    assert!(matches!(error, StoreError::Closed), "{error}");
    fail::remove(fail_point);

    // The store stays stopped even if the disk works again, because the contents of the disk are
    // unknown.
    let error = store.txn(put("after")).await.unwrap_err();
    assert!(matches!(error, StoreError::Unavailable { .. }), "{error}");
    assert_eq!(error.write_certainty(), WriteCertainty::NotWritten);
    let error = store.read_index().await.unwrap_err();
    assert!(matches!(error, StoreError::Unavailable { .. }), "{error}");
    store.shutdown().await;
    drop(store);

    let store = RaftStore::open(config).await.unwrap();
    assert!(store.get(b"before", None).unwrap().is_some());
    assert!(store.get(b"after", None).unwrap().is_none());
    store.txn(put("again")).await.unwrap();
}

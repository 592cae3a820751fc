//! Runs the conformance checks of the `Store` trait against the in-memory store, and against the
//! Raft store in a temporary directory.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::{RaftStore, StoreConfig, conformance, memory};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_in_memory_conforms() {
    conformance::run_all(|| async { memory() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replicated_store_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let count = AtomicUsize::new(0);
    conformance::run_all(|| async {
        let name = count.fetch_add(1, Ordering::Relaxed).to_string();
        // `test` identifies the cluster.
        let config = StoreConfig::new(directory.path().join(name), "test");
        RaftStore::open(config).await.unwrap()
    })
    .await;
}

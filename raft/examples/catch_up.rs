//! Measures how long a new member takes to receive a big state, and how that affects writers.
//!
//! The values are pseudorandom: `incompressible_bytes(seed, length)`.
//!
//! `cargo run --release --example catch_up -- [MEGABYTES] [WRITERS]`

#[path = "../tests/cluster/support.rs"]
mod support;

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_raft::{Bootstrap, Op, RaftStore, Store, Txn};
use tokio_util::sync::CancellationToken;

use support::{TestCluster, incompressible_bytes};

/// The size of the values that fill the state.
const FILL_VALUE_BYTES: usize = 4096;
/// The number of values in one transaction.
const FILL_OPS: usize = 256;
/// The size of the writers' values.
const VALUE_BYTES: usize = 256;
/// How long the writers are measured before the new member joins.
const BASELINE: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let megabytes: usize = arguments
        .next()
        .map_or(1024, |text| text.parse().expect("a number of megabytes"));
    let writers: usize = arguments
        .next()
        .map_or(64, |text| text.parse().expect("a number of writers"));

    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    cluster.join_new_member().await;
    let store = cluster.store(0);
    let begun = Instant::now();
    fill(&store, megabytes).await;
    print_line(&format!(
        "filled {megabytes} MB in {:.1} s",
        begun.elapsed().as_secs_f64()
    ));

    let written = Arc::new(AtomicU64::new(0));
    let stop = CancellationToken::new();
    let tasks: Vec<_> = (0..writers)
        .map(|writer| {
            let (store, written, stop) = (Arc::clone(&store), Arc::clone(&written), stop.clone());
            tokio::spawn(async move {
                while !stop.is_cancelled() {
                    put(
                        &store,
                        format!("w/{writer}"),
                        incompressible_bytes(1, VALUE_BYTES),
                    )
                    .await;
                    written.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();

    let rate = |from: u64, begun: Instant| {
        (written.load(Ordering::Relaxed) - from) as f64 / begun.elapsed().as_secs_f64()
    };
    let (from, begun) = (written.load(Ordering::Relaxed), Instant::now());
    tokio::time::sleep(BASELINE).await;
    let before = rate(from, begun);
    print_line(&format!("before: {before:.0} writes/s"));

    let (from, begun) = (written.load(Ordering::Relaxed), Instant::now());
    cluster.join_new_member().await;
    let seconds = begun.elapsed().as_secs_f64();
    let during = rate(from, begun);
    print_line(&format!(
        "a new member received {megabytes} MB in {seconds:.1} s; meanwhile {during:.0} writes/s: {:.0} %",
        during / before * 100.0
    ));
    stop.cancel();
    for task in tasks {
        task.await.expect("a writer ends");
    }
    drop(store);
    for at in 0..3 {
        cluster.stop(at).await;
    }
}

fn print_line(line: &str) {
    // Ignores a closed pipe.
    drop(writeln!(std::io::stdout(), "{line}"));
}

async fn fill(store: &RaftStore, megabytes: usize) {
    let txns = (megabytes << 20) / (FILL_VALUE_BYTES * FILL_OPS);
    for txn in 0..txns.max(1) {
        let ops = (0..FILL_OPS)
            .map(|n| Op::Put {
                key: format!("fill/{txn:06}/{n:03}").into(),
                value: incompressible_bytes(txn * FILL_OPS + n, FILL_VALUE_BYTES),
                ttl: None,
            })
            .collect();
        write(store, ops).await;
    }
}

async fn put(store: &RaftStore, key: String, value: Bytes) {
    let op = Op::Put {
        key: key.into(),
        value,
        ttl: None,
    };
    write(store, vec![op]).await;
}

async fn write(store: &RaftStore, ops: Vec<Op>) {
    let txn = Txn {
        preconditions: vec![],
        ops,
    };
    store.txn(txn).await.expect("the write succeeds");
}

//! Tests, over real TCP, that lagging members catch up by snapshot, and that the log and the disk
//! usage stay bounded.

use super::fail_point;
use super::support;

// Members that are killed while they receive or install a snapshot.
mod crash;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::{Bootstrap, Op, RaftStore, Range, Revision, Store, Txn, TxnOutcome};
use bytes::Bytes;

use support::{TestCluster, WAIT, incompressible_bytes};

const VALUE_BYTES: usize = 512 * 1024;
/// The size at which the log of a sole member is purged.
const LOG_BYTES_SINGLE_MEMBER_MAX: u64 = 16 * 1024 * 1024;
/// The size at which the log is purged in a cluster with several members.
const LOG_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Writes a range of numbered values to a few keys.
async fn write(store: &RaftStore, writes: std::ops::Range<usize>) {
    for n in writes {
        let mut value = format!("{n:08}").into_bytes();
        value.resize(VALUE_BYTES, b'.');
        let txn = Txn {
            preconditions: vec![],
            ops: vec![Op::Put {
                key: key(n),
                value: value.into(),
                ttl: None,
            }],
        };
        let outcome = store.txn(txn).await.unwrap();
        assert!(matches!(outcome, TxnOutcome::Committed { .. }));
    }
}

fn key(n: usize) -> Bytes {
    format!("k{:03}", n % 30).into()
}

/// Writes until the log of a sole member has been purged.
async fn write_until_purged(store: &RaftStore) -> usize {
    let writes = 2 * LOG_BYTES_SINGLE_MEMBER_MAX as usize / VALUE_BYTES;
    write(store, 0..writes).await;
    WAIT.until("the log is purged", async || {
        (store.metrics().log_entries < writes as u64).then_some(())
    })
    .await;
    writes
}

/// The entries of a data directory, without the files that every one has.
fn data_dir_entries(data_dir: &Path) -> Vec<String> {
    std::fs::read_dir(data_dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| !["KONTIKI", "RESERVE", "SYNCED", "PEERS"].contains(&name.as_str()))
        .collect()
}

/// Checks that two members have the same state, and the same history from a revision on.
async fn assert_same(one: &RaftStore, other: &RaftStore, from: Revision) {
    one.read_index().await.unwrap();
    let upto = one.applied_revision();
    WAIT.until("the other member has caught up", async || {
        (other.applied_revision() >= upto).then_some(())
    })
    .await;
    // A limit of 0 reads all keys.
    let kvs = |store: &RaftStore| store.range(Range::all(), Some(upto), 0).unwrap().kvs;
    assert!(kvs(one) == kvs(other), "their keys differ");
    let (mut next, mut last) = (from, None);
    while next <= upto {
        let pages = [one, other].map(|store| store.changes(&Range::all(), next, upto).unwrap());
        assert!(pages[0] == pages[1], "their changes from {next} on differ");
        next = pages[0].next;
        last = pages[0].changes.last().map(|change| change.revision);
    }
    assert_eq!(last, Some(upto));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_receives_a_snapshot_if_the_log_is_purged() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let writes = write_until_purged(&cluster.store(0)).await;
    cluster.join_new_member().await;
    let (one, two) = (cluster.store(0), cluster.store(1));
    assert_same(&one, &two, Revision(1)).await;
    // A snapshot is installed as a new database directory, which the file `ACTIVE` names. The first
    // database is `db`, and needs no such file.
    let names = data_dir_entries(&cluster.data_dir(1));
    assert_eq!(names.len(), 2, "{names:?}");
    assert!(names.contains(&"ACTIVE".to_owned()), "{names:?}");
    assert_eq!(data_dir_entries(&cluster.data_dir(0)), ["db"]);

    // From here on the member catches up from the log, also after a restart.
    write(&two, writes..writes + 5).await;
    assert_same(&one, &two, Revision(1)).await;
    drop(two);
    cluster.stop(1).await;
    write(&one, writes + 5..writes + 10).await;
    cluster.restart(1).await;
    assert_same(&one, &cluster.store(1), Revision(1)).await;
    assert_eq!(data_dir_entries(&cluster.data_dir(1)).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_received_during_writes() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let writes = write_until_purged(&cluster.store(0)).await;
    let stop = tokio_util::sync::CancellationToken::new();
    let writer = tokio::spawn({
        let (store, stop) = (cluster.store(0), stop.clone());
        async move {
            let mut n = writes;
            while !stop.is_cancelled() {
                write(&store, n..n + 1).await;
                n += 1;
            }
            n - writes
        }
    });
    cluster.join_new_member().await;
    stop.cancel();
    assert!(writer.await.unwrap() > 0);
    assert_same(&cluster.store(0), &cluster.store(1), Revision(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_catch_up_by_the_log_after_short_outages_and_by_snapshot_after_long_ones() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    let stopped = (leader + 1) % 3;
    let entries_before = data_dir_entries(&cluster.data_dir(stopped));
    let store = cluster.store(leader);

    cluster.stop(stopped).await;
    let few_writes = LOG_BYTES_MAX as usize / VALUE_BYTES / 4;
    write(&store, 0..few_writes).await;
    cluster.restart(stopped).await;
    assert_same(&store, &cluster.store(stopped), Revision(1)).await;
    assert_eq!(
        data_dir_entries(&cluster.data_dir(stopped)),
        entries_before,
        "the member keeps its database"
    );

    cluster.stop(stopped).await;
    let many_writes = 2 * LOG_BYTES_MAX as usize / VALUE_BYTES;
    write(&store, few_writes..few_writes + many_writes).await;
    // A member's log has at most the size limit, plus the entries since its size was last checked.
    let entries_max = (LOG_BYTES_MAX as usize + 16 * 1024 * 1024) / VALUE_BYTES;
    WAIT.until("the logs are purged", async || {
        let entries = cluster
            .running_stores()
            .map(|store| store.metrics().log_entries);
        (entries.max()? < entries_max as u64).then_some(())
    })
    .await;
    cluster.restart(stopped).await;
    assert_same(&store, &cluster.store(stopped), Revision(1)).await;
    assert_ne!(data_dir_entries(&cluster.data_dir(stopped)), entries_before);
    // Each member has everything, and can lead.
    cluster.store(leader).transfer_leadership().await;
    let next = cluster.wait_for_leader().await;
    write(&cluster.store(next), 0..3).await;
    for at in 0..3 {
        assert_same(&cluster.store(next), &cluster.store(at), Revision(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn continuous_writes_need_bounded_memory_and_disk() {
    let mut cluster = TestCluster::new();
    cluster
        .start_member_with(Bootstrap::NewCluster, |config| {
            config.history_revisions_max = 100;
        })
        .await;
    let store: Arc<RaftStore> = cluster.store(0);
    // Most keys are overwritten or expire.
    let writes = 600;
    let mut most_entries = 0;
    for n in 0..writes {
        let ttl = (n % 3 == 0).then_some(Duration::from_millis(300));
        let txn = Txn {
            preconditions: vec![],
            ops: vec![Op::Put {
                key: if ttl.is_some() {
                    format!("lease/{n}").into()
                } else {
                    format!("k{}", n % 10).into()
                },
                value: incompressible_bytes(n, VALUE_BYTES),
                ttl,
            }],
        };
        store.txn(txn).await.unwrap();
        most_entries = most_entries.max(store.metrics().log_entries);
    }
    let bound = 2 * LOG_BYTES_SINGLE_MEMBER_MAX as usize / VALUE_BYTES;
    assert!(
        most_entries < bound as u64,
        "{most_entries} entries in the log"
    );
    WAIT.until("expired keys are deleted", async || {
        let left = store.range(Range::prefix("lease/"), None, 0).unwrap();
        left.kvs.is_empty().then_some(())
    })
    .await;
    // The compaction is a log entry of its own, after the one that deletes expired keys.
    WAIT.until("the history is compacted", async || {
        let compacted = store.compacted_revision();
        (store.applied_revision().0 - compacted.0 <= 101).then_some(())
    })
    .await;
    // 300 MB were written, most of them twice: to the log and as history. The disk may have ten
    // keys and a hundred revisions (55 MB), the log (32 MB), the write-ahead log of RocksDB (32
    // MB), and unmerged files of the three column families with values (120 MB).
    WAIT.until("disk space is reclaimed", async || {
        (disk_bytes(&cluster.data_dir(0)) < 256 * 1024 * 1024).then_some(())
    })
    .await;
}

fn disk_bytes(path: &Path) -> u64 {
    std::fs::read_dir(path)
        .unwrap()
        .map(|entry| {
            let entry = entry.unwrap();
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
                Ok(metadata) => metadata.len(),
                // RocksDB removes files concurrently.
                Err(_) => 0,
            }
        })
        .sum()
}

//! A store that is killed at any time keeps all acknowledged transactions, and no partial ones.
//!
//! A child process writes, and prints the start and the acknowledgement of each transaction. It is
//! killed after a time or at a fail point. Then the directory is opened and compared with the
//! output. A test uses the same directory for all of its crashes.

use super::fail_point;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::conformance::read_changes;
use crate::{Op, Precondition, RaftStore, Range, Revision, Store, StoreConfig, Txn, TxnOutcome};
use bytes::Bytes;

/// The environment variable with the data directory of a child.
const DIRECTORY_ENV: &str = "KONTIKI_CRASH_DIRECTORY";
/// The fail point at which the child is killed, and the number of the hit.
const FAIL_POINT_ENV: &str = "KONTIKI_CRASH_POINT";
const FAIL_POINT_HIT_ENV: &str = "KONTIKI_CRASH_HIT";
/// The size of the values.
const VALUE_BYTES_ENV: &str = "KONTIKI_CRASH_VALUE_BYTES";
/// The test that a child runs.
const CHILD_TEST_NAME: &str = "tests::crash::child_that_writes_until_it_is_killed";
const WRITERS: u64 = 8;
/// How long a child may take to die.
const CHILD_TIMEOUT: Duration = Duration::from_secs(60);

fn config(path: &Path) -> StoreConfig {
    // The second argument identifies the cluster.
    StoreConfig::new(path, "crash")
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

fn put(key: String, value: Bytes) -> Op {
    Op::Put {
        key: key.into(),
        value,
        ttl: None,
    }
}

/// The body of a child process, which other tests start and kill.
#[test]
fn child_that_writes_until_it_is_killed() {
    let Ok(directory) = std::env::var(DIRECTORY_ENV) else {
        return;
    };
    let value_bytes: usize = std::env::var(VALUE_BYTES_ENV).unwrap().parse().unwrap();
    if let Ok(point) = std::env::var(FAIL_POINT_ENV) {
        let hit: u64 = std::env::var(FAIL_POINT_HIT_ENV).unwrap().parse().unwrap();
        fail_point::kill_at(&point, hit);
    }
    runtime().block_on(async {
        let store = Arc::new(
            RaftStore::open(config(Path::new(&directory)))
                .await
                .unwrap(),
        );
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..WRITERS {
            let store = Arc::clone(&store);
            writers.spawn(async move {
                let last = store
                    .get(format!("last/{writer}").as_bytes(), None)
                    .unwrap();
                let mut number = last.map_or(0, |kv| {
                    std::str::from_utf8(&kv.value).unwrap().parse().unwrap()
                });
                loop {
                    number += 1;
                    write(store.as_ref(), writer, number, value_bytes).await;
                }
            });
        }
        writers.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(20)).await;
                let to = store.applied_revision().0.saturating_sub(50);
                store.compact(Revision(to)).await.unwrap();
            }
        });
        writers.join_all().await;
    });
}

/// Writes three keys in a transaction, and prints a line before and after it.
async fn write(store: &RaftStore, writer: u64, number: u64, value_bytes: usize) {
    print_line(&format!("begin {writer} {number}"));
    let digits = Bytes::from(number.to_string());
    let mut value = digits.to_vec();
    value.resize(value_bytes.max(digits.len()), b'.');
    let each = format!("each/{writer}/{number}");
    let txn = Txn {
        preconditions: vec![Precondition::Absent {
            key: each.clone().into(),
        }],
        ops: vec![
            put(each, digits.clone()),
            put(format!("last/{writer}"), digits),
            put(format!("big/{writer}"), value.into()),
        ],
    };
    match store.txn(txn).await {
        Ok(TxnOutcome::Committed { revision }) => {
            print_line(&format!("ack {writer} {number} {revision}"));
        }
        other => panic!("writer {writer} number {number}: {other:?}"),
    }
}

fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    // A single write, so that a kill cannot divide the line.
    out.write_all(format!("\n{line}\n").as_bytes()).unwrap();
    out.flush().unwrap();
}

enum KillTime {
    /// At the nth hit of a fail point.
    AtFailPoint(&'static str, u64),
    /// A time after the first transaction has begun.
    After(Duration),
}

/// The transactions that children have printed.
#[derive(Default)]
struct ChildOutput {
    /// The revision of each acknowledged transaction, by writer and number.
    writes: BTreeMap<(u64, u64), Option<u64>>,
}

impl ChildOutput {
    fn read_line(&mut self, line: &str) {
        let mut words = line.split(' ');
        let kind = words.next();
        let numbers: Option<Vec<u64>> = words.map(|word| word.parse().ok()).collect();
        match (kind, numbers.as_deref()) {
            (Some("begin"), Some([writer, number])) => {
                self.writes.entry((*writer, *number)).or_default();
            }
            (Some("ack"), Some([writer, number, revision])) => {
                self.writes.insert((*writer, *number), Some(*revision));
            }
            // Other lines are from the test harness.
            _ => {}
        }
    }

    /// Runs a child until it is killed.
    fn run_child(&mut self, path: &Path, kill_time: &KillTime, value_bytes: usize) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args([
                "--exact",
                CHILD_TEST_NAME,
                "--nocapture",
                "--test-threads=1",
            ])
            .env(DIRECTORY_ENV, path)
            .env(VALUE_BYTES_ENV, value_bytes.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        if let KillTime::AtFailPoint(point, hit) = kill_time {
            command
                .env(FAIL_POINT_ENV, point)
                .env(FAIL_POINT_HIT_ENV, hit.to_string());
        }
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = std::sync::mpsc::channel();
        let reader = std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                sender.send(line).unwrap();
            }
        });
        let mut deadline = Instant::now() + CHILD_TIMEOUT;
        let mut waiting_for_first = true;
        let mut overdue = false;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match lines.recv_timeout(left) {
                Ok(line) => {
                    self.read_line(&line);
                    if waiting_for_first && line.starts_with("begin") {
                        waiting_for_first = false;
                        if let KillTime::After(time) = kill_time {
                            deadline = Instant::now() + *time;
                        }
                    }
                }
                Err(std::sync::mpsc::RecvTimeoutError::Disconnected) => break,
                Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {
                    overdue = waiting_for_first || matches!(kill_time, KillTime::AtFailPoint(..));
                    child.kill().unwrap();
                    deadline = Instant::now() + CHILD_TIMEOUT;
                }
            }
        }
        reader.join().unwrap();
        let status = child.wait().unwrap();
        let signal = std::os::unix::process::ExitStatusExt::signal(&status);
        assert_eq!(signal, Some(9), "the child ended by itself: {status}");
        if let KillTime::AtFailPoint(point, hit) = kill_time {
            assert!(
                !overdue,
                "{point} was not hit {hit} times in {CHILD_TIMEOUT:?}"
            );
        }
    }

    /// Opens the directory and compares it with the printed transactions.
    fn check(&mut self, path: &Path) {
        runtime().block_on(async {
            let store = RaftStore::open(config(path)).await.unwrap();
            self.check_store(&store).await;
            store.shutdown().await;
        });
    }

    async fn check_store(&mut self, store: &RaftStore) {
        let revision = store.applied_revision();
        let mut by_revision = BTreeMap::new();
        for ((writer, number), acknowledged) in &mut self.writes {
            let each = store
                .get(format!("each/{writer}/{number}").as_bytes(), None)
                .unwrap();
            match (&each, &acknowledged) {
                (Some(kv), Some(revision)) => assert_eq!(kv.mod_revision.0, *revision),
                (None, Some(revision)) => {
                    panic!("lost: {writer}/{number}, acknowledged at revision {revision}")
                }
                _ => {}
            }
            // Transactions without an acknowledgement may exist too. From now on they have to stay.
            *acknowledged = each.as_ref().map(|kv| kv.mod_revision.0);
            if let Some(kv) = each {
                assert_eq!(kv.value, number.to_string());
                let twice = by_revision.insert(kv.mod_revision.0, (*writer, *number));
                assert_eq!(twice, None, "two writes have revision {}", kv.mod_revision);
            }
        }
        self.writes.retain(|_, written| written.is_some());
        for writer in 0..WRITERS {
            let numbers: Vec<u64> = self
                .writes
                .keys()
                .filter(|(by, _)| *by == writer)
                .map(|(_, number)| *number)
                .collect();
            let last = numbers.last().copied().unwrap_or(0);
            assert_eq!(
                numbers,
                (1..=last).collect::<Vec<_>>(),
                "writer {writer} has gaps"
            );
            // The keys of a transaction are written together.
            for name in ["last", "big"] {
                let kv = store
                    .get(format!("{name}/{writer}").as_bytes(), None)
                    .unwrap();
                let text = kv.map_or("0".to_owned(), |kv| {
                    String::from_utf8_lossy(&kv.value)
                        .trim_end_matches('.')
                        .to_owned()
                });
                assert_eq!(text, last.to_string(), "{name}/{writer}");
            }
        }
        // Every transaction has exactly one revision.
        let revisions: Vec<u64> = by_revision.into_keys().collect();
        assert_eq!(revisions, (1..=revision.0).collect::<Vec<_>>());
        let from = store.compacted_revision().next();
        let changes = read_changes(store, &Range::all(), from).unwrap();
        let changed: Vec<u64> = changes.iter().map(|change| change.revision.0).collect();
        let expected: Vec<u64> = (from.0..=revision.0).flat_map(|at| [at; 3]).collect();
        assert_eq!(changed, expected);
        let at = Some(store.compacted_revision());
        store.range(Range::all(), at, 0).unwrap();
    }
}

#[test]
fn killed_at_random_times() {
    let mut seed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_nanos() as u64
        | 1;
    eprintln!("seed {seed}");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let mut output = ChildOutput::default();
    for round in 0..12 {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let time = Duration::from_micros((seed >> 33) % 150_000);
        let value_bytes = if round % 3 == 2 { 50_000 } else { 100 };
        output.run_child(&path, &KillTime::After(time), value_bytes);
        output.check(&path);
    }
    assert!(
        output.writes.len() > 100,
        "only {} writes",
        output.writes.len()
    );
}

#[test]
fn killed_at_every_durable_write() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let mut output = ChildOutput::default();
    // `log`: the Raft log; `state`: the applied state; `collect`: garbage collection of compacted
    // history; `purge`: removal of old log entries.
    for (point, hit, value_bytes) in [
        ("log-before-write", 20, 100),
        ("log-before-sync", 21, 100),
        ("log-after-sync", 22, 100),
        ("state-before-write", 23, 100),
        ("state-after-write", 24, 100),
        ("collect-before-write", 2, 100),
        ("collect-after-write", 2, 100),
        ("purge-before-write", 1, 200_000),
        ("purge-before-write", 3, 200_000),
        ("log-before-sync", 200, 200_000),
    ] {
        output.run_child(&path, &KillTime::AtFailPoint(point, hit), value_bytes);
        output.check(&path);
    }
}

#[test]
fn killed_during_the_first_start() {
    // `marker`: the file that records the member, cluster and format of the data directory.
    for (point, hits) in [
        ("marker-before-rename", 1..=2),
        ("marker-after-rename", 1..=2),
        ("log-before-write", 1..=4),
        ("log-before-sync", 1..=4),
        ("log-after-sync", 1..=4),
        ("state-before-write", 1..=2),
        ("state-after-write", 1..=2),
    ] {
        for hit in hits {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("data");
            let mut output = ChildOutput::default();
            output.run_child(&path, &KillTime::AtFailPoint(point, hit), 100);
            output.check(&path);
        }
    }
}

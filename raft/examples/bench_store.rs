//! Measures the replicated store alone: `cargo run --release -p kontiki-raft --example bench_store
//! -- [DIRECTORY] [--no-fsync]`.
//!
//! Each line of the output is one run with a number of concurrent writers. Each writer updates its
//! own keys sequentially with values of 1 KB. The CPU time covers the whole process, including the
//! writers.

#[path = "../tests/support/histogram.rs"]
mod histogram;

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_raft::{Op, Precondition, RaftStore, Store, StoreConfig, Txn, TxnOutcome};

use histogram::count_and_sum;

const VALUE_BYTES: usize = 1024;
/// How long the writes are measured.
const WRITE_TIME: Duration = Duration::from_secs(3);
const KEYS_PER_WRITER: usize = 100;
/// How long the idle store is measured.
const IDLE_TIME: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let mut fsync = true;
    let mut parent = std::env::temp_dir();
    for argument in std::env::args().skip(1) {
        match argument.as_str() {
            "--no-fsync" => fsync = false,
            path => parent = PathBuf::from(path),
        }
    }
    let directory = tempfile::tempdir_in(parent)?;
    let mut config = StoreConfig::new(directory.path().join("data"), "bench");
    config.fsync = fsync;
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?
        .block_on(run(config))
}

async fn run(config: StoreConfig) -> Result<(), Box<dyn Error>> {
    let mut out = std::io::stdout();
    let started = Instant::now();
    let store = Arc::new(RaftStore::open(config.clone()).await?);
    writeln!(
        out,
        "open on an empty disk: {:.1} ms",
        started.elapsed().as_secs_f64() * 1e3
    )?;
    writeln!(out, "resident when opened: {} MiB", resident_mib()?)?;
    for writers in [1, 16, 64] {
        let metrics = store.metrics();
        let (entries_before, _) = count_and_sum(&metrics.txns_per_entry);
        let (syncs_before, sync_seconds_before) = count_and_sum(&metrics.fsync_seconds);
        let counts = measure_writes(&store, writers).await?;
        let (entries, _) = count_and_sum(&metrics.txns_per_entry);
        let (syncs, sync_seconds) = count_and_sum(&metrics.fsync_seconds);
        let entries = entries - entries_before;
        let syncs = syncs - syncs_before;
        let sync_seconds = sync_seconds - sync_seconds_before;
        writeln!(
            out,
            "{writers:>3} writers: {:>7.0} writes/s, {:>6.1} us CPU per write, {:>5.1} writes per entry, {:>5.2} ms per fsync",
            counts.writes as f64 / counts.elapsed.as_secs_f64(),
            counts.cpu_time.as_secs_f64() * 1e6 / counts.writes as f64,
            counts.writes as f64 / entries.max(1) as f64,
            sync_seconds * 1e3 / syncs.max(1) as f64,
        )?;
    }
    let cpu = cpu_time();
    let reads = 1_000_000u32;
    let begun = Instant::now();
    for _ in 0..reads {
        store.read_index().await?;
    }
    writeln!(
        out,
        "read index: {:.0} ns",
        begun.elapsed().as_secs_f64() * 1e9 / f64::from(reads)
    )?;
    let begun = Instant::now();
    for n in 0..reads {
        store.get(format!("/bench/{}/{}", n % 16, n % 100).as_bytes(), None)?;
    }
    writeln!(
        out,
        "get: {:.2} us",
        begun.elapsed().as_secs_f64() * 1e6 / f64::from(reads)
    )?;
    writeln!(
        out,
        "reads took {:.2} s of CPU",
        (cpu_time() - cpu).as_secs_f64()
    )?;

    let cpu = cpu_time();
    tokio::time::sleep(IDLE_TIME).await;
    let idle = (cpu_time() - cpu).as_secs_f64() / IDLE_TIME.as_secs_f64();
    writeln!(
        out,
        "idle: {:.3} % of a core, {} MiB resident",
        idle * 100.0,
        resident_mib()?
    )?;
    drop(store);
    let started = Instant::now();
    let store = RaftStore::open(config).await?;
    writeln!(
        out,
        "open at revision {}: {:.1} ms",
        store.applied_revision(),
        started.elapsed().as_secs_f64() * 1e3
    )?;
    Ok(())
}

/// The counts of one write measurement.
struct WriteCounts {
    writes: u64,
    elapsed: Duration,
    cpu_time: Duration,
}

/// Writes for [`WRITE_TIME`].
async fn measure_writes(
    store: &Arc<RaftStore>,
    writers: usize,
) -> Result<WriteCounts, Box<dyn Error>> {
    let begun = Instant::now();
    let cpu = cpu_time();
    let mut tasks = tokio::task::JoinSet::new();
    for writer in 0..writers {
        let store = Arc::clone(store);
        tasks.spawn(async move {
            let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
            let mut revisions = vec![None; KEYS_PER_WRITER];
            let mut writes = 0u64;
            while begun.elapsed() < WRITE_TIME {
                let slot = writes as usize % KEYS_PER_WRITER;
                let key = Bytes::from(format!("/bench/{writer}/{slot}"));
                let preconditions = match revisions[slot] {
                    Some(revision) => vec![Precondition::ModRevision {
                        key: key.clone(),
                        revision,
                    }],
                    None => Vec::new(),
                };
                let ops = vec![Op::Put {
                    key,
                    value: value.clone(),
                    ttl: None,
                }];
                match store.txn(Txn { preconditions, ops }).await {
                    Ok(TxnOutcome::Committed { revision }) => revisions[slot] = Some(revision),
                    other => return Err(format!("{other:?}")),
                }
                writes += 1;
            }
            Ok(writes)
        });
    }
    let mut writes = 0;
    for result in tasks.join_all().await {
        writes += result?;
    }
    Ok(WriteCounts {
        writes,
        elapsed: begun.elapsed(),
        cpu_time: cpu_time() - cpu,
    })
}

/// The CPU time of this process.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn resident_mib() -> Result<u64, Box<dyn Error>> {
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = statm
        .split(' ')
        .nth(1)
        .ok_or("statm has a second field")?
        .parse()?;
    Ok(pages * 4096 / (1 << 20))
}

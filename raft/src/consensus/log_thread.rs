//! The thread that writes the Raft log to the database and syncs it.
//!
//! It uses group commit: all queued writes are written as one batch, synced once and completed
//! together. Every log write goes through this thread, so writes stay in order and a crash keeps a
//! prefix of the unsynced writes.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::store_core::StoreCore;
use super::timing::DelaySource;
use crate::codec;
use crate::consensus::type_config::TypeConfig;
use crate::datadir::sync_count::SyncCountFile;
use crate::limits::LOG_QUEUE_MAX;
use crate::platform::{self, BatchHandler, BatchThread};
use crate::storage::{ColumnFamily, WriteBatch, keys};

/// How long the number of synced writes stays unsynced. A power failure that also damages the
/// write-ahead log can lose the writes of this time unnoticed.
const SYNC_COUNT_DELAY: Duration = Duration::from_millis(250);

/// What to notify when a job is done.
pub(super) enum Completion {
    /// Notifies Raft of appended entries, and updates the index of the last durable entry.
    Appended {
        callback: IOFlushed<TypeConfig>,
        last_index: u64,
        durable_index: Arc<AtomicU64>,
    },
    /// Notifies a waiting caller.
    Caller(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Completion::Appended {
                callback,
                last_index: upto,
                durable_index: durable,
            } => {
                if result.is_ok() {
                    durable.fetch_max(upto, Ordering::AcqRel);
                }
                callback.io_completed(result);
            }
            // The caller may have stopped waiting.
            Completion::Caller(caller) => drop(caller.send(result)),
        }
    }
}

/// Adds a write to a batch.
pub(super) type AddWrite = Box<dyn FnOnce(&mut WriteBatch) + Send>;

/// Work that runs between two batches.
pub(super) type ExclusiveWork = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Whether a write completes only after an fsync.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogSync {
    Required,
    /// Losing the write in a crash is harmless, because it is repeated.
    NotRequired,
}

pub(super) enum LogOperation {
    /// A write. Consecutive writes share a batch.
    Write { add: AddWrite, sync: LogSync },
    /// Work that runs after all earlier writes and before all later ones. If it fails, the thread
    /// stops writing, because it is then unknown which database is active.
    Exclusive(ExclusiveWork),
}

/// A job for the thread.
pub(super) struct LogJob {
    pub(super) operation: LogOperation,
    pub(super) completion: Completion,
}

/// The log thread and its queue. Dropping it stops the thread after the queued jobs.
pub(super) struct LogThread {
    thread: BatchThread<LogJob>,
    sync_count: Arc<SyncCount>,
}

/// The number of synced writes, which is in the database and in a file of its own.
struct SyncCount {
    count: AtomicU64,
    file: SyncCountFile,
    file_written: Notify,
}

impl LogThread {
    pub(super) fn start(core: Arc<StoreCore>, fsync: bool) -> io::Result<LogThread> {
        let count = core.state.db.get_meta(keys::META_SYNC_COUNT)?.unwrap_or(0);
        let sync_count = Arc::new(SyncCount {
            count: AtomicU64::new(count),
            file: SyncCountFile::open(&core.data_dir, count)?,
            file_written: Notify::new(),
        });
        let writer = LogWriter {
            core,
            fsync,
            sync_count: Arc::clone(&sync_count),
        };
        let thread = BatchThread::start("raft-log", LOG_QUEUE_MAX, writer)?;
        Ok(LogThread { thread, sync_count })
    }

    /// Syncs the file with the number of synced writes shortly after each change. Never returns.
    pub(super) async fn persist_sync_count(&self) {
        loop {
            self.sync_count.file_written.notified().await;
            tokio::time::sleep(SYNC_COUNT_DELAY).await;
            let sync_count = Arc::clone(&self.sync_count);
            if let Ok(Err(error)) = platform::spawn_blocking(move || sync_count.file.sync()).await {
                tracing::warn!(%error, "cannot sync the number of synced writes");
            }
        }
    }

    /// Queues a job. Blocks while the queue is full.
    pub(super) fn send(&self, job: LogJob) -> io::Result<()> {
        if self.thread.send(job) {
            Ok(())
        } else {
            Err(io::Error::other("the log thread has ended"))
        }
    }
}

struct LogWriter {
    core: Arc<StoreCore>,
    fsync: bool,
    sync_count: Arc<SyncCount>,
}

/// Writes that share a batch.
struct WriteGroup {
    batch: WriteBatch,
    durable: bool,
    completions: Vec<Completion>,
}

enum LogStep {
    Write(WriteGroup),
    Exclusive(ExclusiveWork, Completion),
}

impl BatchHandler<LogJob> for LogWriter {
    async fn handle(&self, mut jobs: VecDeque<LogJob>) -> bool {
        while let Some(step) = self.next_step(&mut jobs) {
            let succeeded = match step {
                LogStep::Exclusive(work, completion) => self.run_exclusive(work, completion),
                LogStep::Write(WriteGroup {
                    batch,
                    durable,
                    completions,
                }) => {
                    let result = if durable {
                        self.write_durably(batch).await
                    } else {
                        self.write(batch)
                    };
                    self.complete(completions, &result)
                }
            };
            // After a failure the contents of the disk are unknown, so nothing more may be written.
            if !succeeded {
                return false;
            }
        }
        true
    }
}

impl LogWriter {
    /// Takes the next step from the queue. Consecutive writes form one step.
    fn next_step(&self, jobs: &mut VecDeque<LogJob>) -> Option<LogStep> {
        let mut group = WriteGroup {
            batch: self.core.state.db.batch(),
            durable: false,
            completions: Vec::new(),
        };
        while let Some(LogJob {
            operation: work,
            completion,
        }) = jobs.pop_front()
        {
            match work {
                LogOperation::Write { add, sync } => {
                    add(&mut group.batch);
                    group.durable |= sync == LogSync::Required;
                    group.completions.push(completion);
                }
                LogOperation::Exclusive(work) if group.completions.is_empty() => {
                    return Some(LogStep::Exclusive(work, completion));
                }
                work @ LogOperation::Exclusive(_) => {
                    jobs.push_front(LogJob {
                        operation: work,
                        completion,
                    });
                    break;
                }
            }
        }
        (!group.completions.is_empty()).then_some(LogStep::Write(group))
    }

    /// Runs the work and completes its job. Returns false if the work failed.
    fn run_exclusive(&self, work: ExclusiveWork, completion: Completion) -> bool {
        let result = work();
        let failure = result.as_ref().err().map(ToString::to_string);
        completion.complete(result);
        if let Some(failure) = &failure {
            let reason = format!("replacing the database: {failure}");
            self.core.health.mark_store_failed(reason);
        }
        failure.is_none()
    }

    /// Reports the result to all completions. Returns false if it is an error.
    fn complete(&self, completions: Vec<Completion>, result: &io::Result<()>) -> bool {
        if let Err(error) = result {
            self.core
                .health
                .mark_store_failed(format!("writing the log: {error}"));
        }
        for completion in completions {
            completion.complete(match result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::other(error.to_string())),
            });
        }
        result.is_ok()
    }

    fn write(&self, batch: WriteBatch) -> io::Result<()> {
        // If the disk is full, this releases the reserve that the write needs.
        self.core.disk.measure();
        let bytes = batch.bytes() as u64;
        let written = &self.core.counters.log_bytes;
        written.fetch_add(bytes, Ordering::Relaxed);
        fail_point!("log-before-write");
        // Fail points are global, and other tests of the process have stores too.
        fail_point!(
            &format!("log-write-fails in {}", self.core.data_dir.display()),
            |_| Err(io::Error::other("a test"))
        );
        self.core.state.db.write(batch).map_err(io::Error::other)
    }

    async fn write_durably(&self, mut batch: WriteBatch) -> io::Result<()> {
        let (started, synced) = (Instant::now(), &self.sync_count);
        let count = synced.count.fetch_add(1, Ordering::Relaxed) + 1;
        batch.put(
            ColumnFamily::Meta,
            keys::META_SYNC_COUNT,
            codec::encode(&count),
        );
        self.write(batch)?;
        self.sync().await?;
        synced.file.write(count)?;
        synced.file_written.notify_one();
        self.core
            .timing
            .record(DelaySource::Disk, started.elapsed());
        Ok(())
    }

    async fn sync(&self) -> io::Result<()> {
        fail_point!("log-before-sync");
        if self.fsync {
            let started = Instant::now();
            self.core.state.db.sync().await.map_err(io::Error::other)?;
            let seconds = started.elapsed().as_secs_f64();
            self.core.counters.fsync_seconds.observe(seconds);
        }
        fail_point!("log-after-sync");
        Ok(())
    }
}

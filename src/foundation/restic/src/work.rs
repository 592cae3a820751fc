//! Runs the parts of a copy on several threads, and counts its progress.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use crate::error::{Error, Result};

/// More threads than cores, as some wait for the backend.
const THREADS: usize = 4;
/// The I/O schedulers that have priorities derive them from the nice value.
const BACKGROUND_NICE: i32 = 19;

/// Whether work yields to other processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// It gets the CPU and the disk that others leave.
    Background,
    /// A pod waits for it.
    Normal,
}

/// How far the present step of a copy is. Another thread may read it, and cancel the copy.
#[derive(Debug, Default)]
pub struct Progress {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// The bytes that are done, and all bytes.
    pub fn bytes(&self) -> (u64, u64) {
        let total = self.total_bytes.load(Relaxed);
        (self.done_bytes.load(Relaxed).min(total), total)
    }

    /// Makes the copy end soon with [`Error::Cancelled`].
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Checks that the copy may go on.
    ///
    /// # Errors
    /// It was cancelled.
    pub fn check(&self) -> Result<()> {
        match self.is_cancelled.load(Relaxed) {
            true => Err(Error::Cancelled),
            false => Ok(()),
        }
    }

    pub(crate) fn begin(&self, total_bytes: u64) {
        self.done_bytes.store(0, Relaxed);
        self.total_bytes.store(total_bytes, Relaxed);
    }

    pub(crate) fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Relaxed);
    }
}

/// The items that threads share. It hands out no more after a failure.
pub(crate) struct Queue<'a, T> {
    items: &'a [T],
    next: AtomicUsize,
    progress: &'a Progress,
}

impl<'a, T> Queue<'a, T> {
    pub(crate) fn next(&self) -> Result<Option<&'a T>> {
        self.progress.check()?;
        Ok(self.items.get(self.next.fetch_add(1, Relaxed)))
    }
}

/// Runs `worker` on new threads, as a thread cannot raise its priority again.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    priority: Priority,
    progress: &Progress,
    worker: impl Fn(&Queue<'_, T>) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let queue = Queue {
        items,
        next: AtomicUsize::new(0),
        progress,
    };
    let run = || {
        if priority == Priority::Background {
            // A failure only leaves the priority as it is.
            let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
        }
        worker(&queue).inspect_err(|_| queue.next.store(items.len(), Relaxed))
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..THREADS.min(items.len())).map(|_| scope.spawn(run)));
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

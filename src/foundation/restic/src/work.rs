//! Runs the parts of a copy on several threads, and counts its progress.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use crate::error::{Error, Result};

/// More threads than cores, as some wait for the backend.
const THREADS: usize = 4;
/// The I/O schedulers that have priorities derive them from the nice value.
const BACKGROUND_NICE: i32 = 19;
const PAUSE_MAX: Duration = Duration::from_secs(2);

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
    is_yielding: AtomicBool,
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

    /// Sets whether work in the background pauses for two thirds of the time.
    pub fn set_yielding(&self, is_yielding: bool) {
        self.is_yielding.store(is_yielding, Relaxed);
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

/// One thread's access to the items that all share. It hands out no more after a failure.
pub(crate) struct Queue<'a, T> {
    items: &'a [T],
    next: &'a AtomicUsize,
    progress: &'a Progress,
    /// When the thread has got its last item; `None` if it never pauses.
    busy_since: Cell<Option<Instant>>,
}

impl<'a, T> Queue<'a, T> {
    pub(crate) fn next(&self) -> Result<Option<&'a T>> {
        let item = self.items.get(self.next.fetch_add(1, Relaxed));
        if let Some(since) = self.busy_since.get() {
            if item.is_some() && self.progress.is_yielding.load(Relaxed) {
                std::thread::park_timeout((since.elapsed() * 2).min(PAUSE_MAX));
            }
            self.busy_since.set(Some(Instant::now()));
        }
        self.progress.check().map(|()| item)
    }
}

/// Runs `worker` on new threads, as a thread cannot raise its priority again.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    priority: Priority,
    progress: &Progress,
    worker: impl Fn(&Queue<'_, T>) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let run = || {
        let is_background = priority == Priority::Background;
        if is_background {
            // A failure only leaves the priority as it is.
            let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
        }
        let queue = Queue {
            items,
            next: &next,
            progress,
            busy_since: Cell::new(is_background.then(Instant::now)),
        };
        worker(&queue).inspect_err(|_| next.store(items.len(), Relaxed))
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..THREADS.min(items.len())).map(|_| scope.spawn(run)));
        let results = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yielding_work_pauses_for_longer_than_it_has_worked() {
        let (progress, work) = (Progress::default(), Duration::from_millis(20));
        progress.set_yielding(true);
        let pauses = in_parallel(&[()], Priority::Background, &progress, |queue| {
            std::thread::park_timeout(work);
            let start = Instant::now();
            queue.next().map(|_| start.elapsed())
        });
        assert!(pauses.expect("it ran")[0] > work);
    }
}

//! Starts the store's threads: one kind runs an async runtime, the other handles batches of jobs.
//! On a simulated machine each thread is a task in simulated time.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

use futures::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{simulated_host, spawn_blocking, spawn_on_host};

/// Sets the scheduling priority of the current thread, if the process may.
fn set_nice(nice: i32) {
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), nice) {
        tracing::debug!(%error, nice, "cannot change the priority of a thread");
    }
}

/// A thread with an asynchronous runtime of its own.
pub(crate) enum RuntimeThread {
    Thread(JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

impl RuntimeThread {
    /// Starts a thread with this `nice` value that runs `work` to completion.
    pub(crate) fn start(
        name: &str,
        nice: i32,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<RuntimeThread> {
        if let Some(host) = simulated_host() {
            return Ok(RuntimeThread::Task(spawn_on_host(&host, work)));
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            // Blocking threads, which read and write snapshots, run at normal priority.
            .on_thread_start(|| set_nice(0))
            .build()?;
        let work = move || {
            set_nice(nice);
            runtime.block_on(work);
        };
        let thread = Builder::new().name(name.to_owned()).spawn(work)?;
        Ok(RuntimeThread::Thread(thread))
    }

    /// Waits until the thread has ended.
    pub(crate) async fn join_async(self) {
        let panicked = match self {
            RuntimeThread::Thread(thread) => spawn_blocking(move || thread.join().is_err())
                .await
                .unwrap_or(true),
            RuntimeThread::Task(task) => task.await.is_err_and(|error| error.is_panic()),
        };
        if panicked {
            tracing::error!("a thread of the store panicked");
        }
    }

    /// Blocks until the thread has ended, unless it is the current one.
    pub(crate) fn join(self) {
        if let RuntimeThread::Thread(thread) = self
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!("a thread of the store panicked");
        }
    }
}

/// Handles the jobs of a [`BatchThread`].
pub(crate) trait BatchHandler<J>: Send + 'static {
    /// Handles the queued jobs. Returning false stops the thread. The future blocks on a real
    /// machine, and may be pending only on a simulated one.
    fn handle(&self, jobs: VecDeque<J>) -> impl Future<Output = bool> + Send;
}

/// A thread that handles queued jobs in batches. Dropping it stops the thread after the queued
/// jobs.
pub(crate) struct BatchThread<J> {
    queue: Option<JobQueue<J>>,
    thread: Option<JoinHandle<()>>,
}

enum JobQueue<J> {
    Thread(SyncSender<J>),
    Task(UnboundedSender<J>),
}

impl<J: Send + 'static> BatchThread<J> {
    /// Starts the thread. When `queue_max` jobs wait, [`BatchThread::send`] blocks.
    pub(crate) fn start(
        name: &str,
        queue_max: usize,
        handler: impl BatchHandler<J>,
    ) -> io::Result<BatchThread<J>> {
        if let Some(host) = simulated_host() {
            let (queue, jobs) = unbounded_channel();
            drop(spawn_on_host(&host, run_task(jobs, queue_max, handler)));
            return Ok(BatchThread {
                queue: Some(JobQueue::Task(queue)),
                thread: None,
            });
        }
        let (queue, jobs) = sync_channel(queue_max);
        let thread = Builder::new()
            .name(name.to_owned())
            .spawn(move || run_thread(&jobs, queue_max, &handler))?;
        Ok(BatchThread {
            queue: Some(JobQueue::Thread(queue)),
            thread: Some(thread),
        })
    }

    /// Queues a job. False if the thread has ended.
    pub(crate) fn send(&self, job: J) -> bool {
        match &self.queue {
            Some(JobQueue::Thread(queue)) => queue.send(job).is_ok(),
            Some(JobQueue::Task(queue)) => queue.send(job).is_ok(),
            None => false,
        }
    }
}

fn run_thread<J>(jobs: &Receiver<J>, batch_max: usize, handler: &impl BatchHandler<J>) {
    while let Ok(first) = jobs.recv() {
        let batch = std::iter::once(first)
            .chain(jobs.try_iter().take(batch_max))
            .collect();
        let handled = handler.handle(batch).now_or_never();
        if !handled.expect("the handler blocks on a real machine") {
            return;
        }
    }
}

async fn run_task<J>(
    mut jobs: UnboundedReceiver<J>,
    batch_max: usize,
    handler: impl BatchHandler<J>,
) {
    while let Some(first) = jobs.recv().await {
        let more = std::iter::from_fn(|| jobs.try_recv().ok());
        let batch = std::iter::once(first).chain(more.take(batch_max)).collect();
        if !handler.handle(batch).await {
            return;
        }
    }
}

impl<J> Drop for BatchThread<J> {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a thread of the store panicked");
        }
    }
}

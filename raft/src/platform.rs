//! The store's access to the wall clock, randomness, tasks and threads.
//!
//! In the simulation a [`SimulatedHost`] provides them deterministically from a seed. So no other
//! module of this crate may get them from the operating system.

#[cfg(simulation)]
// A watch channel that wakes its waiters in FIFO order; tokio's order is random.
mod ordered_watch;
mod runtime;
mod thread;

use std::future::Future;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinError, JoinHandle};

pub(crate) use runtime::Runtime;
pub(crate) use thread::{BatchHandler, BatchThread, RuntimeThread};

/// The space of a file system.
pub(crate) struct FileSystemSpace {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// A simulated machine, as the tasks that run on it see it.
pub(crate) trait SimulatedHost: Send + Sync + 'static {
    /// The machine's wall clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// A random number from the range.
    fn random(&self, range: RangeInclusive<u64>) -> u64;

    /// Registers a task, so that it is aborted when the machine crashes.
    fn register_task(&self, task: AbortHandle);

    /// Scales a byte limit down to the low traffic of a simulation.
    fn byte_limit(&self, limit: u64) -> u64;

    /// The space of the machine's disk.
    fn disk_space(&self) -> FileSystemSpace;
}

tokio::task_local! {
    static HOST: Arc<dyn SimulatedHost>;
}

/// The simulated machine that the current task runs on, if any.
fn simulated_host() -> Option<Arc<dyn SimulatedHost>> {
    // Outside the simulator this is a constant, and the compiler removes the dependent code.
    if cfg!(simulation) {
        HOST.try_with(Arc::clone).ok()
    } else {
        None
    }
}

/// Runs a future with a simulated machine's clock and randomness. A crash of the machine does not
/// abort it.
pub(crate) async fn run_on_host<T>(
    host: Arc<dyn SimulatedHost>,
    future: impl Future<Output = T>,
) -> T {
    HOST.scope(host, future).await
}

/// Starts a task on a simulated machine.
pub(crate) fn spawn_on_host<T: Send + 'static>(
    host: &Arc<dyn SimulatedHost>,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let handle = tokio::spawn(run_on_host(Arc::clone(host), task));
    host.register_task(handle.abort_handle());
    handle
}

/// The wall clock, in milliseconds since 1970. It is read when a write is proposed, never when it
/// is applied: applying uses the time in the entry.
pub(crate) fn now_ms() -> u64 {
    if let Some(host) = simulated_host() {
        return host.now_ms();
    }
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO)
        .as_millis() as u64
}

/// The space of the file system that has this directory, with the blocks that ext4 reserves for
/// root if this process can use them.
pub(crate) fn file_system_space(path: &Path) -> io::Result<FileSystemSpace> {
    if let Some(host) = simulated_host() {
        return Ok(host.disk_space());
    }
    let status = rustix::fs::statvfs(path)?;
    let mut free_blocks = status.f_bavail;
    if rustix::process::geteuid().is_root() {
        // ext4 keeps these for itself.
        let internal = (status.f_blocks / 50).min(4096);
        free_blocks = free_blocks.max(status.f_bfree.saturating_sub(internal));
    }
    Ok(FileSystemSpace {
        free_bytes: free_blocks.saturating_mul(status.f_frsize),
        total_bytes: status.f_blocks.saturating_mul(status.f_frsize),
    })
}

/// Returns a random non-zero id. Collisions are negligible.
pub(crate) fn random_id() -> u64 {
    const IDS: RangeInclusive<u64> = 1..=u64::MAX;
    match simulated_host() {
        Some(host) => host.random(IDS),
        None => rand::random_range(IDS),
    }
}

/// Runs blocking work on a blocking thread.
pub(crate) async fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if simulated_host().is_some() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

/// Starts a task on another runtime of this process.
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    match simulated_host() {
        Some(host) => spawn_on_host(&host, task),
        None => runtime.spawn(task),
    }
}

/// Returns the effective byte limit: scaled down on a simulated machine, otherwise unchanged.
pub(crate) fn byte_limit_scaled_in_simulation(limit: u64) -> u64 {
    match simulated_host() {
        Some(host) => host.byte_limit(limit),
        None => limit,
    }
}

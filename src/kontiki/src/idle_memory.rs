//! Returns memory to the kernel after a burst of work, such as a start, many new pods or the copy
//! of a volume. The allocator does so only on threads that go on allocating.

use std::time::Duration;

use kontiki_base::Tasks;
use kontiki_host::malloc::{anonymous_bytes, release_program_pages};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// After readiness: the time in which the components list their objects and reconcile them once.
const WARM_UP_TIME: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A process that needs more CPU time in an interval would soon take the memory back.
const IDLE_CPU_TIME_MAX: Duration = Duration::from_millis(250);
const GROWTH_BYTES_MIN: u64 = 1 << 20;
/// Each task holds its thread for this long, which leaves the next task to another.
const HOLD_TIME: Duration = Duration::from_millis(2);
/// Of the threads for blocking work. Further ones end by themselves.
const BLOCKING_THREADS_MAX: usize = 32;

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Only the thread that has allocated a page can return it.
fn release_on_this_thread() {
    mimalloc::collect(true);
    std::thread::park_timeout(HOLD_TIME);
}

async fn release(tasks: &Tasks) {
    let workers = Handle::current().metrics().num_workers();
    let threads = std::fs::read_dir("/proc/self/task").map_or(0, Iterator::count);
    let blocking = threads.saturating_sub(workers).min(BLOCKING_THREADS_MAX);
    for task in Vec::from_iter((0..blocking).map(|_| spawn_blocking(release_on_this_thread))) {
        // It fails only at the end of the process.
        let _ = task.await;
    }
    for _ in 0..workers {
        tasks.spawn_transient("idle-memory", async { release_on_this_thread() });
    }
    sleep(CHECK_INTERVAL / 50).await;
    // What the other threads have released is given to the kernel by the next collection.
    mimalloc::collect(true);
    release_program_pages();
}

/// Runs until it is dropped.
pub(crate) async fn release_after_bursts(tasks: &Tasks) {
    sleep(WARM_UP_TIME).await;
    release(tasks).await;
    let mut lowest = anonymous_bytes();
    loop {
        let before = cpu_time();
        sleep(CHECK_INTERVAL).await;
        let is_idle = cpu_time().saturating_sub(before) < IDLE_CPU_TIME_MAX;
        lowest = anonymous_bytes().min(lowest);
        if is_idle && anonymous_bytes() > lowest + GROWTH_BYTES_MIN {
            release(tasks).await;
            lowest = anonymous_bytes();
        }
    }
}

//! Test support: kills the process when it reaches a fail point (a named fault injection site).

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Signal, getpid, kill_process};

/// Kills this process with SIGKILL at a hit of a fail point; the first hit is 1.
pub(crate) fn kill_at(point: &str, hit: u64) {
    let hits = AtomicU64::new(0);
    fail::cfg_callback(point, move || {
        if hits.fetch_add(1, Ordering::SeqCst) + 1 == hit {
            kill_process(getpid(), Signal::KILL).unwrap();
            // The signal ends the whole process.
            loop {
                std::thread::park();
            }
        }
    })
    .unwrap();
}

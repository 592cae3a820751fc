//! Polls a condition until it holds or a deadline passes. Tests use it instead of fixed sleeps.
//! For conditions on API objects there is [`Observer`].

use std::time::{Duration, Instant};

use anyhow::Result;
use kontiki_base::testing::Wait;

use crate::process;

mod observer;
mod query;
mod startup;

pub use observer::Observer;
pub(crate) use startup::StartupProbe;

/// Interval between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(50);
/// After a check that has run programs, a further pause is this many times their CPU time. It is
/// at most [`PAUSE_MAX`], and half of the time so far.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Waits until the condition returns a value. `what` describes it in the error.
///
/// # Errors
/// The deadline passed; the message has the condition's last error.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let cpu_time = || process::children_cpu_time(std::process::id()).unwrap_or_default();
    let start = Instant::now();
    let mut last_cpu_time = cpu_time();
    let check = || {
        let before = std::mem::replace(&mut last_cpu_time, cpu_time());
        let pause = last_cpu_time.saturating_sub(before) * PAUSE_FACTOR;
        std::thread::park_timeout(pause.min(PAUSE_MAX).min(start.elapsed() / 2));
        condition()
    };
    Ok(Wait::at_most(deadline)
        .every(INTERVAL)
        .try_until_blocking(what, check)?)
}

//! Polls a condition until it holds or a deadline passes. Tests use it instead of fixed sleeps.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Interval between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the condition returns a value. `what` describes it in the error.
///
/// # Errors
/// The deadline passed; the message has the condition's last error.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match condition() {
            Ok(v) => return Ok(v),
            Err(e) if start.elapsed() > deadline => bail!("{what}: not within {deadline:?}: {e:#}"),
            Err(_) => std::thread::park_timeout(INTERVAL),
        }
    }
}

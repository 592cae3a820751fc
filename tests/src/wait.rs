//! Polls a condition until it holds or a deadline passes. Tests use it instead of fixed sleeps.
//! For conditions on API objects there is [`Observer`].

use std::time::Duration;

use anyhow::Result;
use kontiki_base::testing::Wait;

mod observer;
mod query;

pub use observer::Observer;

/// Interval between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the condition returns a value. `what` describes it in the error.
///
/// # Errors
/// The deadline passed; the message has the condition's last error.
pub fn until<T>(what: &str, deadline: Duration, condition: impl FnMut() -> Result<T>) -> Result<T> {
    Ok(Wait::at_most(deadline)
        .every(INTERVAL)
        .try_until_blocking(what, condition)?)
}

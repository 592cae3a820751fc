//! [`LifecycleTimer`]: the intervals and delays of a cluster's life cycle, which tests shorten
//! together. Timeouts for slow work, leases and the times of fencing are not among them.

use std::sync::OnceLock;
use std::time::Duration;

/// The environment variable by whose value every [`LifecycleTimer`] is divided. It is for tests.
const DIVISOR_VARIABLE: &str = "KONTIKI_TEST_TIMER_DIVISOR";
/// With more, one slow answer of a node would count as a lasting failure.
const DIVISOR_MAX: u32 = 5;

/// The time after which something is repeated, or counts as lasting.
#[derive(Clone, Copy, Debug)]
pub struct LifecycleTimer(Duration);

impl LifecycleTimer {
    /// A timer of this length, unless a test shortens it.
    pub const fn from_secs(seconds: u64) -> LifecycleTimer {
        LifecycleTimer(Duration::from_secs(seconds))
    }

    /// Its length in this process.
    pub fn get(self) -> Duration {
        static DIVISOR: OnceLock<u32> = OnceLock::new();
        let read = || divisor(&std::env::var(DIVISOR_VARIABLE).unwrap_or_default());
        self.0 / *DIVISOR.get_or_init(read)
    }
}

fn divisor(text: &str) -> u32 {
    text.parse().unwrap_or(1).clamp(1, DIVISOR_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_divisor_is_limited_and_an_invalid_one_changes_nothing() {
        let texts = ["", "fast", "-2", "0", "4", "1000"];
        assert_eq!(texts.map(divisor), [1, 1, 1, 1, 4, DIVISOR_MAX]);
    }
}

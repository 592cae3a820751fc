//! The reasons for which flow control rejects a request, and the adaptive `Retry-After` of the 429
//! response. No I/O.

use std::time::Duration;

/// The maximum `Retry-After` in seconds, as in upstream.
const SECONDS_MAX: u32 = 32;

/// The reason for rejecting a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionReason {
    /// The priority level is at its concurrency limit, and has no queues.
    ConcurrencyLimit,
    /// The request's queue is full.
    QueueFull,
    /// The request has waited too long.
    TimeOut,
}

impl RejectionReason {
    /// All reasons.
    pub const ALL: [RejectionReason; 3] = [
        RejectionReason::ConcurrencyLimit,
        RejectionReason::QueueFull,
        RejectionReason::TimeOut,
    ];

    /// The reason in upstream's metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            RejectionReason::ConcurrencyLimit => "concurrency-limit",
            RejectionReason::QueueFull => "queue-full",
            RejectionReason::TimeOut => "time-out",
        }
    }
}

/// A rejected request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestRejection {
    /// The reason.
    pub reason: RejectionReason,
    /// When the client should try again.
    pub retry_after_seconds: u32,
}

/// The `Retry-After` of a priority level. It doubles while rejections continue, and shrinks by a
/// second for each quiet period.
#[derive(Debug)]
pub(crate) struct RetryAfter {
    seconds: u32,
    /// When the current period began, in seconds. A period lasts for the current `Retry-After`.
    period_start_seconds: u64,
    rejections_in_period: u32,
}

impl Default for RetryAfter {
    fn default() -> RetryAfter {
        RetryAfter {
            seconds: 1,
            period_start_seconds: 0,
            rejections_in_period: 0,
        }
    }
}

impl RetryAfter {
    /// Counts a rejection, and returns the seconds for its `Retry-After`.
    pub(crate) fn record_rejection(&mut self, now: Duration) -> u32 {
        let periods =
            now.as_secs().saturating_sub(self.period_start_seconds) / u64::from(self.seconds);
        if periods > 0 {
            if periods == 1 && self.rejections_in_period >= 3 * self.seconds {
                self.seconds = (self.seconds * 2).min(SECONDS_MAX);
            } else if periods > 1 || self.rejections_in_period < self.seconds {
                let quiet = u32::try_from(periods).unwrap_or(u32::MAX);
                self.seconds = self.seconds.saturating_sub(quiet).max(1);
            }
            (self.period_start_seconds, self.rejections_in_period) = (now.as_secs(), 0);
        }
        self.rejections_in_period = self.rejections_in_period.saturating_add(1);
        self.seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_grows_while_rejections_continue() {
        let mut retry_after = RetryAfter::default();
        let mut reject_at = |second: u64| retry_after.record_rejection(Duration::from_secs(second));
        assert_eq!(reject_at(100), 1);
        for second in 101..300 {
            for _ in 0..10 {
                reject_at(second);
            }
        }
        assert_eq!(reject_at(300), 32);
        assert_eq!(reject_at(10_000), 1);
    }
}

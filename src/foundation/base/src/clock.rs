//! [`Clock`]: the wall clock as a trait, with the system's implementation and a fake for tests.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;

/// The wall clock of a component.
pub trait Clock: Send + Sync + 'static {
    /// The current time.
    fn now(&self) -> Timestamp;
}

/// The machine's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}

/// The time between two results of [`round_up_to_tick`].
pub const TICK: Duration = Duration::from_millis(100);

/// Delays a deadline by less than a [`TICK`], so that timers of this process fire together. Most of
/// the cost of small periodic work is its wake-up, and that of a small write its fsync.
pub fn round_up_to_tick(deadline: Instant) -> Instant {
    static FIRST: OnceLock<Instant> = OnceLock::new();
    let first = *FIRST.get_or_init(Instant::now);
    let nanos = deadline.saturating_duration_since(first).as_nanos();
    let nanos = nanos.next_multiple_of(TICK.as_nanos());
    u64::try_from(nanos).map_or(deadline, |nanos| first + Duration::from_nanos(nanos))
}

/// How often a [`JumpDetector`] reads the clock.
const JUMP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A smaller change between two readings is not a jump.
const JUMP_MIN: Duration = Duration::from_secs(60);

/// Notices when a clock is set, or the machine has been suspended. Timers notice neither.
#[derive(Debug, Default)]
pub struct JumpDetector {
    last_reading: Option<Timestamp>,
}

impl JumpDetector {
    /// Sleeps for a time, or until the clock has jumped since its last reading.
    pub async fn sleep(&mut self, clock: &dyn Clock, time: Duration) {
        let jumped = async {
            loop {
                let now = clock.now();
                let last = self.last_reading.replace(now).unwrap_or(now);
                if now.duration_since(last).unsigned_abs() > JUMP_MIN {
                    return;
                }
                tokio::time::sleep(JUMP_CHECK_INTERVAL).await;
            }
        };
        let _elapsed = tokio::time::timeout(time, jumped).await;
    }
}

/// A clock for tests, which only moves when it is advanced.
#[derive(Clone, Debug)]
pub struct FakeClock(Arc<Mutex<Timestamp>>);

impl FakeClock {
    /// A clock that shows this time.
    pub fn at(t: Timestamp) -> FakeClock {
        FakeClock(Arc::new(Mutex::new(t)))
    }

    /// Moves the clock forward.
    ///
    /// # Panics
    /// If the time leaves the range of a timestamp.
    pub fn advance(&self, by: Duration) {
        let mut now = self.0.lock();
        *now = now.checked_add(by).expect("a test's clock stays in range");
    }
}

impl Clock for FakeClock {
    fn now(&self) -> Timestamp {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sleep_ends_early_only_when_the_clock_jumps() {
        let (clock, hour) = (
            FakeClock::at(Timestamp::UNIX_EPOCH),
            Duration::from_secs(3600),
        );
        let (mut detector, started) = (JumpDetector::default(), Instant::now());
        detector.sleep(&clock, hour).await;
        assert_eq!(started.elapsed(), hour);
        clock.advance(hour);
        detector.sleep(&clock, hour).await;
        assert_eq!(started.elapsed(), hour);
        let jump_during_sleep = async {
            tokio::time::sleep(JUMP_CHECK_INTERVAL / 2).await;
            clock.advance(hour);
        };
        tokio::join!(detector.sleep(&clock, hour), jump_during_sleep);
        assert_eq!(started.elapsed(), hour + JUMP_CHECK_INTERVAL);
    }
}

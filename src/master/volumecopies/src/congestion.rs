//! [`PathDelays`]: lets copies yield to other traffic between the leader and a node.
//!
//! A full link has a queue, which lengthens each round trip. If the queue stays while a copy
//! pauses, others have filled it. This is the signal of LEDBAT (RFC 6817), for each pack.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// A round trip that is this much longer than the shortest has met a queue.
const QUEUE_DELAY: Duration = Duration::from_millis(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A pause is at most so many times as long as its transfer, so a copy always ends.
const PAUSE_FACTOR: u32 = 7;
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// The route may have changed after this time.
const SHORTEST_LIFETIME: Duration = Duration::from_hours(6);

/// The shortest round trip to each node, and when it was measured.
#[derive(Default)]
pub(crate) struct PathDelays(Mutex<HashMap<String, (Duration, Instant)>>);

impl PathDelays {
    /// Returns the shortest round trip, which may be this one.
    pub(crate) fn record(&self, node: &str, round_trip: Duration) -> Duration {
        let mut all = self.0.lock();
        match all.get(node) {
            Some((shortest, time))
                if *shortest < round_trip && time.elapsed() < SHORTEST_LIFETIME =>
            {
                *shortest
            }
            _ => {
                all.insert(node.to_owned(), (round_trip, Instant::now()));
                round_trip
            }
        }
    }

    /// After a transfer that took `busy`, waits while the path has a queue. `probe` makes one
    /// round trip, and returns whether it has succeeded.
    pub(crate) async fn pause<F: Future<Output = bool>>(
        &self,
        node: &str,
        busy: Duration,
        probe: impl Fn() -> F,
    ) {
        let end = Instant::now() + (busy * PAUSE_FACTOR).min(PAUSE_MAX);
        while Instant::now() < end {
            let start = Instant::now();
            if !probe().await {
                return;
            }
            let round_trip = start.elapsed();
            if round_trip <= self.record(node, round_trip) + QUEUE_DELAY {
                return;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The pause after a transfer of a second, on a far path that has a queue for some time.
    async fn pause(delays: &PathDelays, queue_time: Duration) -> u64 {
        let start = Instant::now();
        let probe = || async {
            let millis = if start.elapsed() < queue_time {
                130
            } else {
                100
            };
            sleep(Duration::from_millis(millis)).await;
            true
        };
        delays.pause("far", SECOND, probe).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_waits_for_a_queue_but_not_for_distance_nor_for_ever() {
        let delays = PathDelays::default();
        delays.record("near", Duration::ZERO);
        assert_eq!(pause(&delays, Duration::ZERO).await, 0);
        assert_eq!(pause(&delays, 3 * SECOND).await, 3);
        assert_eq!(pause(&delays, Duration::MAX).await, 7);
        sleep(SHORTEST_LIFETIME).await;
        assert_eq!(pause(&delays, Duration::MAX).await, 0);
    }
}

//! [`PodPacer`]: slows the scheduler and the controllers down while the requests of nodes pile up.
//!
//! Each pod that they start or stop makes its node send several requests, which cost more than
//! their own. Without a limit these would delay Leases and pings until the nodes reconnect.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// Nodes have to wait when their running and queued requests take more seats than this.
const NODE_SEATS_MAX: u32 = 32;
/// The longest time between two writes, so that no node can stop the scheduler.
const INTERVAL_MAX: Duration = Duration::from_millis(40);
/// The shortest one soon after an overload. The requests that a write causes arrive only later.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// Lets writes of pods pass in order. It has the time of the last overload.
#[derive(Default)]
pub(super) struct PodPacer(Mutex<Option<Instant>>);

impl PodPacer {
    /// Returns when the next write may begin; at once unless `node_seats` is or just was high.
    pub(super) async fn wait(&self, node_seats: impl Fn() -> u32) {
        let mut overloaded_at = self.0.lock().await;
        let deadline = Instant::now() + INTERVAL_MAX;
        if overloaded_at.is_some_and(|at| at.elapsed() < RECOVERY_TIME) {
            sleep(INTERVAL_MIN).await;
        }
        while Instant::now() < deadline && node_seats() > NODE_SEATS_MAX {
            *overloaded_at = Some(Instant::now());
            sleep(INTERVAL_MIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_are_slow_during_an_overload_and_speed_up_in_steps() {
        let pacer = PodPacer::default();
        let time_of_ten = async |seats: u32| {
            let start = Instant::now();
            futures::future::join_all((0..10).map(|_| pacer.wait(|| seats))).await;
            start.elapsed()
        };
        assert_eq!(time_of_ten(NODE_SEATS_MAX).await, Duration::ZERO);
        assert_eq!(time_of_ten(NODE_SEATS_MAX + 1).await, INTERVAL_MAX * 10);
        assert_eq!(time_of_ten(0).await, INTERVAL_MIN * 10);
        sleep(RECOVERY_TIME).await;
        assert_eq!(time_of_ten(0).await, Duration::ZERO);
    }
}

//! [`PodPacer`]: slows the scheduler and the controllers down while the requests of nodes pile up.
//!
//! Each pod that they start or stop makes its node send several requests, which cost more than
//! their own. Without a limit these would delay Leases and pings until the nodes reconnect.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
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

/// Lets writes of pods pass one by one. Namespaces take turns, so that a write does not wait for
/// the thousands of another namespace.
#[derive(Default)]
pub(super) struct PodPacer {
    /// The time of the last overload. One write of each namespace queues for this lock.
    overloaded_at: Mutex<Option<Instant>>,
    /// By namespace: the lock that its other writes queue for.
    queues: kontiki_cost::Mutex<HashMap<String, Weak<Mutex<()>>>>,
}

impl PodPacer {
    fn queue(&self, namespace: &str) -> Arc<Mutex<()>> {
        let mut queues = self.queues.lock();
        queues
            .get(namespace)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                queues.retain(|_, queue| queue.strong_count() > 0);
                let queue = Arc::default();
                queues.insert(namespace.to_owned(), Arc::downgrade(&queue));
                queue
            })
    }

    /// Returns when the next write may begin; at once unless `node_seats` is or just was high.
    pub(super) async fn wait(&self, namespace: &str, node_seats: impl Fn() -> u32) {
        let _first_of_namespace = self.queue(namespace).lock_owned().await;
        let mut overloaded_at = self.overloaded_at.lock().await;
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
            futures::future::join_all((0..10).map(|_| pacer.wait("a", || seats))).await;
            start.elapsed()
        };
        assert_eq!(time_of_ten(NODE_SEATS_MAX).await, Duration::ZERO);
        assert_eq!(time_of_ten(NODE_SEATS_MAX + 1).await, INTERVAL_MAX * 10);
        assert_eq!(time_of_ten(0).await, INTERVAL_MIN * 10);
        sleep(RECOVERY_TIME).await;
        assert_eq!(time_of_ten(0).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_does_not_wait_for_the_burst_of_another_namespace() {
        let (pacer, start) = (PodPacer::default(), Instant::now());
        let write = async |namespace| {
            pacer.wait(namespace, || NODE_SEATS_MAX + 1).await;
            start.elapsed()
        };
        let burst = futures::future::join_all((0..500).map(|_| write("tenant")));
        let critical = async {
            sleep(INTERVAL_MAX * 10).await;
            write("kube-system").await
        };
        let (burst, critical) = tokio::join!(burst, critical);
        assert!(critical <= INTERVAL_MAX * 12, "{critical:?}");
        assert_eq!(burst.iter().max(), Some(&(INTERVAL_MAX * 501)));
        write("other").await;
        assert_eq!(pacer.queues.lock().len(), 1);
    }
}

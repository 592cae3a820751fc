//! [`Bandwidth`]: paces the data of all copies for which no pod waits.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The time until which the data so far has used the bandwidth.
#[derive(Debug, Default)]
pub(crate) struct Bandwidth(Mutex<Option<Instant>>);

impl Bandwidth {
    /// Waits until `bytes` have been within the limit. A limit of 0 is none.
    pub(crate) async fn spend(&self, bytes: usize, bytes_per_second: u64) {
        if bytes == 0 || bytes_per_second == 0 {
            return;
        }
        let time = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        let end = {
            let (mut used, now) = (self.0.lock(), Instant::now());
            let start = used.map_or(now, |used| used.max(now));
            *used.insert(start + time)
        };
        sleep_until(end).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_copies_share_the_limit() {
        let (bandwidth, start) = (Bandwidth::default(), Instant::now());
        bandwidth.spend(1 << 30, 0).await;
        tokio::join!(bandwidth.spend(3000, 1000), bandwidth.spend(2000, 1000));
        assert_eq!(start.elapsed().as_secs(), 5);
    }
}

//! [`Bandwidth`]: paces the data of all copies for which no pod waits.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::config::BackupConfig;

/// Copies take turns of at most this time, so a small one does not wait for a large one.
const TURN: Duration = Duration::from_millis(50);

pub(crate) struct Bandwidth {
    config: watch::Receiver<BackupConfig>,
    turn: Mutex<()>,
}

impl Bandwidth {
    pub(crate) fn new(config: watch::Receiver<BackupConfig>) -> Bandwidth {
        let turn = Mutex::default();
        Bandwidth { config, turn }
    }

    /// Waits until `bytes` have been within the limit, which may change meanwhile.
    pub(crate) async fn spend(&self, bytes: usize) {
        let mut left = bytes as f64;
        while left >= 1.0 {
            let per_second = self.config.borrow().bandwidth as f64;
            if per_second == 0.0 {
                return;
            }
            let seconds = TURN.as_secs_f64().min(left / per_second);
            let _turn = self.turn.lock().await;
            sleep(Duration::from_secs_f64(seconds)).await;
            left -= seconds * per_second;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copies_share_the_limit_and_follow_its_changes() {
        let (sender, config) = watch::channel(BackupConfig {
            bandwidth: 1000,
            ..crate::simulation::config()
        });
        let (bandwidth, start) = (Bandwidth::new(config), Instant::now());
        let small = async {
            bandwidth.spend(1000).await;
            sender.send_modify(|config| config.bandwidth = 0);
        };
        tokio::join!(bandwidth.spend(1 << 30), small);
        assert_eq!(start.elapsed().as_secs(), 2);
    }
}

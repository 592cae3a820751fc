//! Feeds the machine's hardware watchdog.

use std::time::Duration;

use kontiki_base::Tasks;
use tokio::io::AsyncWriteExt;

const DEVICE: &str = "/dev/watchdog";
/// Common watchdogs wait at least 30 s before they reset the machine.
const FEED_INTERVAL: Duration = Duration::from_secs(5);

/// Feeds the watchdog, if the machine has one, while `tasks` run. The watchdog resets a machine
/// that hangs.
pub fn feed(tasks: &Tasks) {
    let token = tasks.token().clone();
    tasks.spawn_transient("watchdog", async move {
        let Ok(mut watchdog) = tokio::fs::File::options().write(true).open(DEVICE).await else {
            return;
        };
        tracing::info!("feeding the hardware watchdog");
        while !token.is_cancelled() {
            if let Err(e) = watchdog.write_all(b".").await {
                tracing::warn!(error = %e, "cannot feed the watchdog");
            }
            token
                .run_until_cancelled(tokio::time::sleep(FEED_INTERVAL))
                .await;
        }
        // `V` disarms the watchdog: an orderly shutdown may take longer than its timeout.
        let _result = watchdog.write_all(b"V").await;
    });
}

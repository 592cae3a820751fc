//! Reports the state of this process to systemd, as sd_notify(3) says. Without `NOTIFY_SOCKET`
//! nothing is sent.

use std::time::Duration;

use kontiki_base::Tasks;
use sd_notify::NotifyState;

/// How often the watchdog is fed within its period.
const FEEDS_PER_PERIOD: u32 = 4;
/// The time for all that follows the termination of pods.
const STOP_TIME: Duration = Duration::from_secs(60);

/// Feeds the watchdog from the async runtime, so that systemd restarts a process whose threads are
/// all blocked. A slow disk or a missing quorum is no reason for a restart.
pub fn feed_watchdog(tasks: &Tasks) {
    let Some(period) = sd_notify::watchdog_enabled() else {
        return;
    };
    tasks.spawn_until_cancelled("watchdog", async move {
        loop {
            send(&[NotifyState::Watchdog]);
            tokio::time::sleep(period / FEEDS_PER_PERIOD).await;
        }
    });
}

/// Reports that all components have started.
pub fn ready() {
    send(&[NotifyState::Ready]);
}

/// Reports that the machine shuts down, and that pods may take this long to terminate.
pub fn terminating_pods(grace_period: Duration) {
    let microseconds = (grace_period + STOP_TIME).as_micros();
    let extension = format!("EXTEND_TIMEOUT_USEC={microseconds}");
    send(&[NotifyState::Custom(&extension)]);
}

fn send(states: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

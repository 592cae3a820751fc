//! Prevents members on an overloaded machine from replacing a working leader, by disabling
//! openraft's elections temporarily.
//!
//! A follower starts an election when it has received nothing from its leader for six to eight
//! heartbeat intervals. With overloaded CPUs, heartbeats arrive later than that, and the follower's
//! own timers fire late too. Each election would interrupt writes and restart the controllers, and
//! the next leader would be no better. A member therefore measures its timer delay and
//! waits longer for its leader accordingly. Failover on machines without overload is not slowed.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Raft;

/// How long a measured timer delay stays in effect.
const TIMER_DELAY_WINDOW: Duration = Duration::from_secs(60);
/// The tolerated silence of the leader, as a multiple of the timer delay: it covers the delays on
/// both members, and one lost heartbeat after each.
const SILENCE_PER_TIMER_DELAY: u32 = 4;
/// The maximum delay of an election.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Allows elections, or delays them.
#[derive(Default)]
pub(super) struct ElectionGuard {
    last_append: Mutex<Option<Instant>>,
}

impl ElectionGuard {
    /// Records that the current leader has sent entries or a heartbeat.
    pub(super) fn record_leader_contact(&self) {
        *self.last_append.lock() = Some(Instant::now());
    }

    /// Decides at every heartbeat interval whether this member may start an election. Runs until
    /// dropped.
    pub(super) async fn run(&self, raft: &Raft, heartbeat: Duration) {
        let mut metrics = raft.server_metrics();
        let mut timer_delay = TimerDelay::default();
        loop {
            if !is_non_leader_with_peers(raft) {
                raft.runtime_config().elect(true);
                if metrics.changed().await.is_err() {
                    // Raft has shut down; the caller drops this future.
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let due = Instant::now() + heartbeat;
            tokio::time::sleep_until(due).await;
            let now = Instant::now();
            timer_delay.record(now, now - due);
            let silence = self.last_append.lock().map_or(SILENCE_MAX, |at| now - at);
            raft.runtime_config()
                .elect(silence >= timer_delay.tolerated_silence(now, heartbeat));
        }
    }
}

fn is_non_leader_with_peers(raft: &Raft) -> bool {
    let metrics = raft.server_metrics();
    let state = metrics.borrow_watched().state;
    state != ServerState::Leader && raft.voter_ids().count() > 1
}

/// The largest delay of a timer within the last minute, as `(measured at, delay)`.
#[derive(Default)]
struct TimerDelay(Option<(Instant, Duration)>);

impl TimerDelay {
    fn record(&mut self, now: Instant, late: Duration) {
        if self.current(now) <= late {
            self.0 = Some((now, late));
        }
    }

    fn current(&self, now: Instant) -> Duration {
        match self.0 {
            Some((at, late)) if now - at < TIMER_DELAY_WINDOW => late,
            _ => Duration::ZERO,
        }
    }

    /// How long the leader may be silent before this member starts an election. With zero, only the
    /// election timeout applies.
    fn tolerated_silence(&self, now: Instant, heartbeat: Duration) -> Duration {
        let late = self.current(now);
        if late < heartbeat {
            return Duration::ZERO;
        }
        (late * SILENCE_PER_TIMER_DELAY).min(SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(70);

    #[test]
    fn only_late_timers_delay_elections_and_only_for_a_while() {
        let start = Instant::now();
        let mut timer_delay = TimerDelay::default();
        let tolerated = |timer_delay: &TimerDelay, after: u64| {
            timer_delay.tolerated_silence(start + Duration::from_secs(after), HEARTBEAT)
        };
        timer_delay.record(start, Duration::from_millis(5));
        assert_eq!(tolerated(&timer_delay, 0), Duration::ZERO);

        timer_delay.record(start, Duration::from_millis(250));
        timer_delay.record(start + Duration::from_secs(1), Duration::from_millis(1));
        assert_eq!(tolerated(&timer_delay, 59), Duration::from_secs(1));
        assert_eq!(tolerated(&timer_delay, 60), Duration::ZERO);

        // A machine that was suspended does not wait for hours.
        timer_delay.record(start, Duration::from_secs(7200));
        assert_eq!(tolerated(&timer_delay, 0), SILENCE_MAX);
    }
}

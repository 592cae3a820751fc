//! Periodic work: expiring keys, compacting history, purging the log.
//!
//! Expiry and compaction must happen at the same log position on every member, so the leader
//! proposes them as entries. Removing compacted history from the database and purging the log are
//! local, so each member does them itself.
//!
//! Pure functions decide what is due, and the task sleeps until then: an idle store wakes once per
//! compaction interval.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::leadership::TermClock;
use super::log::{RaftLog, Retention};
use super::state_machine::{has_other_members, log_bytes_max};
use super::store_core::StoreCore;
use super::{Raft, propose};
use crate::command::RaftCommand;
use crate::consensus::type_config::LogId;
use crate::limits::{
    EXPIRE_INTERVAL_MIN, GC_ROWS_MAX, LOG_EXTENT_AGE_MAX, LOG_RETENTION_SILENCE_MAX,
};
use crate::platform::{self, byte_limit_scaled_in_simulation};
use crate::{Revision, StoreError};

/// How long to wait after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for building a snapshot marker (a snapshot without data), which only passes through
/// Raft's queues.
const SNAPSHOT_MARKER_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the periodic work of one member.
pub(crate) struct Maintenance {
    core: Arc<StoreCore>,
    log: RaftLog,
    compaction_interval: Duration,
    term_clock: TermClock,
}

impl Maintenance {
    pub(crate) fn new(
        core: Arc<StoreCore>,
        log: RaftLog,
        compaction_interval: Duration,
    ) -> Maintenance {
        Maintenance {
            core,
            log,
            compaction_interval,
            term_clock: TermClock::default(),
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self, raft: &Raft) {
        let signals = &self.core.maintenance;
        let mut metrics = raft.server_metrics();
        let mut was_leader = false;
        let mut due = DueTimes {
            compact_at: Instant::now() + self.compaction_interval,
            expire_at: Instant::now(),
            purge_at: Instant::now(),
        };
        // The published revision is the newest whose changes all observers have received.
        let mut revision_one_interval_ago = self.core.observers.published_revision();
        loop {
            let is_leader = raft.is_leader();
            let expiry = is_leader
                .then(|| signals.next_expiry_ms.load(Ordering::Acquire))
                .and_then(|deadline_ms| expiry_delay(deadline_ms, self.core.clock.now_ms()));
            tokio::select! {
                () = signals.wake.notified() => {}
                () = tokio::time::sleep_until(due.next(expiry, self.log.next_purge_in())) => {}
                changed = metrics.changed() => if changed.is_err() {
                    // Raft has shut down; the caller drops this future.
                    std::future::pending::<()>().await;
                },
            }
            let is_leader = raft.is_leader();
            let now = Instant::now();
            let compact = now >= due.compact_at || self.core.is_history_over_budget();
            if compact {
                signals.interval_bytes.store(0, Ordering::Relaxed);
                due.compact_at = now + self.compaction_interval;
            }
            let round = MaintenanceRound {
                compact_to: compact.then_some(revision_one_interval_ago),
                became_leader: is_leader && !was_leader,
                is_leader,
                may_expire: now >= due.expire_at,
            };
            was_leader = is_leader;
            if compact {
                revision_one_interval_ago = self.core.observers.published_revision();
            }
            if let Err(error) = self.run_round(raft, &round).await {
                self.core.health.note_read_error(&error);
                if !matches!(error, StoreError::NotLeader { .. }) {
                    tracing::warn!(%error, "the store's maintenance will be tried again");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            // The log is purged in extents: runs of entries that are closed at about this age.
            due.purge_at = now + LOG_EXTENT_AGE_MAX;
            if now >= due.expire_at {
                due.expire_at = now + EXPIRE_INTERVAL_MIN;
            }
        }
    }

    async fn run_round(&self, raft: &Raft, round: &MaintenanceRound) -> Result<(), StoreError> {
        if round.became_leader {
            // The cached time of the next expiry may be outdated: an earlier leader may have
            // expired that key.
            self.reload_next_expiry()?;
        }
        if round.is_leader {
            self.propose(raft, round).await?;
        }
        let state = &self.core.state;
        while state.garbage_collected_revision() < state.compacted_revision() {
            let core = Arc::clone(&self.core);
            platform::spawn_blocking(move || core.state.collect_garbage(GC_ROWS_MAX))
                .await
                .map_err(|error| StoreError::storage("removing history", error))??;
        }
        self.purge_log(raft).await
    }

    /// Proposes expiry and compaction, if they are due.
    async fn propose(&self, raft: &Raft, round: &MaintenanceRound) -> Result<(), StoreError> {
        let signals = &self.core.maintenance;
        let time_ms = self.core.clock.now_ms();
        if round.may_expire && signals.next_expiry_ms.load(Ordering::Acquire) <= time_ms {
            let command = RaftCommand::Expire {
                time_ms,
                keys_max: self.core.state.expiry_batch_len(time_ms)?,
            };
            propose::propose_locally(raft, command).await?;
            self.reload_next_expiry()?;
        }
        let target = compaction_target(
            self.core.observers.published_revision(),
            self.core.state.compacted_revision(),
            round.compact_to,
            signals.history_revisions_max,
        );
        if let Some(to) = target {
            propose::propose_locally(raft, RaftCommand::Compact { to }).await?;
        }
        Ok(())
    }

    /// Purges entries that no member needs, or more of them if the log has become too long.
    async fn purge_log(&self, raft: &Raft) -> Result<(), StoreError> {
        let Some(upto) = self.log.purge_point(self.retention(raft)) else {
            return Ok(());
        };
        let failed = |error: &dyn std::fmt::Display| StoreError::storage("purging the log", error);
        // Raft purges only up to its last snapshot, so a snapshot marker is built first.
        let trigger = raft.trigger();
        trigger.snapshot().await.map_err(|fatal| failed(&fatal))?;
        let mut markers = raft.watch_snapshot_progress();
        tokio::time::timeout(SNAPSHOT_MARKER_TIMEOUT, markers.wait_until_ge(&Some(upto)))
            .await
            .map_err(|elapsed| failed(&elapsed))?
            .map_err(|closed| failed(&closed))?;
        trigger
            .purge_log(upto.index)
            .await
            .map_err(|fatal| failed(&fatal))
    }

    fn retention(&self, raft: &Raft) -> Retention {
        let leading_for = self.term_clock.elapsed(raft);
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let has_other_members = has_other_members(&metrics.membership_config);
        let bytes_max = if self.core.snapshots.is_log_needed_after_sent_snapshot() {
            byte_limit_scaled_in_simulation(self.core.disk.budget().log_bytes_during_snapshot())
        } else {
            log_bytes_max(&self.core, has_other_members)
        };
        let others = metrics.replication.iter().flatten();
        let confirmed = min_replicated_index(others.map(|(id, matched)| {
            let last_response = metrics
                .heartbeat
                .as_ref()
                .and_then(|all| all.get(id)?.as_deref());
            (
                *matched,
                last_response.map_or(leading_for, |at| at.elapsed()),
            )
        }));
        Retention {
            applied_index: metrics.last_applied.map_or(0, |last| last.index),
            replicated_index: confirmed,
            bytes_max,
            bytes_after_purge: if has_other_members {
                bytes_max / 4 * 3
            } else {
                0
            },
        }
    }

    /// Reads the next expiry time from the database. An earlier one that is applied meanwhile takes
    /// precedence.
    fn reload_next_expiry(&self) -> Result<(), StoreError> {
        let deadline_ms = &self.core.maintenance.next_expiry_ms;
        deadline_ms.store(u64::MAX, Ordering::Release);
        if let Some(first) = self.core.state.earliest_expiry_ms()? {
            deadline_ms.fetch_min(first, Ordering::AcqRel);
        }
        Ok(())
    }
}

/// When each kind of work is due.
struct DueTimes {
    compact_at: Instant,
    expire_at: Instant,
    purge_at: Instant,
}

impl DueTimes {
    fn next(&self, expiry: Option<Duration>, purge: Option<Duration>) -> Instant {
        let now = Instant::now();
        let expiry = expiry.map(|delay| (now + delay).max(self.expire_at));
        let purge = purge.map(|delay| (now + delay).max(self.purge_at));
        [expiry, purge]
            .into_iter()
            .flatten()
            .fold(self.compact_at, Instant::min)
    }
}

/// The work of one round.
struct MaintenanceRound {
    /// The revision of one interval ago, when history is due to be compacted by age.
    compact_to: Option<Revision>,
    became_leader: bool,
    is_leader: bool,
    /// Whether expiry may be proposed again.
    may_expire: bool,
}

/// The last entry that all active members (those that have responded recently) have. For each other
/// member, `others` gives its last confirmed entry and the time since its last response. On a
/// follower `others` is empty.
fn min_replicated_index(others: impl Iterator<Item = (Option<LogId>, Duration)>) -> u64 {
    others
        .filter(|(_, silent)| *silent <= LOG_RETENTION_SILENCE_MAX)
        .map(|(matched, _)| matched.map_or(0, |id| id.index))
        .min()
        .unwrap_or(u64::MAX)
}

/// How long until the next time to live ends.
fn expiry_delay(deadline_ms: u64, now_ms: u64) -> Option<Duration> {
    (deadline_ms != u64::MAX).then(|| Duration::from_millis(deadline_ms.saturating_sub(now_ms)))
}

/// The revision to compact to. By age: the revision of one interval ago, so that every change can
/// be read for at least an interval. By size: three quarters of the limit, so that it is not
/// reached again at once.
fn compaction_target(
    current: Revision,
    compacted: Revision,
    by_age: Option<Revision>,
    history_revisions_max: u64,
) -> Option<Revision> {
    let by_size = (current.0 - compacted.0 > history_revisions_max)
        .then(|| Revision(current.0 - history_revisions_max / 4 * 3));
    by_age.max(by_size).filter(|to| *to > compacted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_by_age_targets_the_revision_of_one_interval_ago() {
        let target = |by_age| compaction_target(Revision(50), Revision(10), by_age, 100);
        assert_eq!(target(Some(Revision(30))), Some(Revision(30)));
        assert_eq!(target(Some(Revision(10))), None);
        assert_eq!(target(None), None);
    }

    #[test]
    fn compaction_by_size_shrinks_the_history_below_the_limit() {
        let target = |now, by_age| compaction_target(Revision(now), Revision(10), by_age, 100);
        assert_eq!(target(110, None), None);
        assert_eq!(target(111, None), Some(Revision(36)));
        assert_eq!(target(111, Some(Revision(20))), Some(Revision(36)));
        assert_eq!(target(111, Some(Revision(40))), Some(Revision(40)));
    }

    #[test]
    fn the_log_is_kept_for_the_slowest_active_member() {
        use openraft::impls::leader_id_std::LeaderId;
        use openraft::vote::RaftLeaderId;
        let leader = LeaderId {
            term: 1,
            voted_for: 1u64,
        };
        let at = |index| Some(LogId::new(leader.to_committed(), index));
        let confirmed = |others: &[_]| min_replicated_index(others.iter().copied());
        let now = Duration::ZERO;
        let long_ago = LOG_RETENTION_SILENCE_MAX * 2;
        assert_eq!(confirmed(&[]), u64::MAX);
        assert_eq!(confirmed(&[(at(7), now), (at(5), now)]), 5);
        assert_eq!(confirmed(&[(at(7), now), (at(5), long_ago)]), 7);
        assert_eq!(confirmed(&[(at(7), now), (None, long_ago)]), 7);
        assert_eq!(confirmed(&[(at(7), now), (None, now)]), 0);
    }

    #[test]
    fn without_a_deadline_no_expiry_is_due() {
        assert_eq!(expiry_delay(u64::MAX, 5), None);
        assert_eq!(expiry_delay(5, 8), Some(Duration::ZERO));
        assert_eq!(expiry_delay(8, 5), Some(Duration::from_millis(3)));
    }
}

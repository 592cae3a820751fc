//! Publishes the current Raft leader on a watch channel.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Instant, ReadPolicy, ServerState};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Raft;
use super::store_core::StoreCore;
use super::timing::Timing;
use crate::{Leadership, StoreError};

/// A leader that no quorum has acknowledged for this long is no longer published as leader, because
/// another member may lead.
const QUORUM_SILENCE_MAX: Duration = Duration::from_millis(1500);
/// How often a leader checks whether a quorum still responds.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A leader that no quorum has acknowledged for this long refuses reads at once. The value exceeds
/// the delays on a busy machine.
const QUORUM_ACK_TIMEOUT: Duration = Duration::from_millis(500);

/// Measures how long the current term has lasted. It holds the term and the time at which it was
/// first seen.
#[derive(Default)]
pub(super) struct TermClock(Mutex<Option<(u64, tokio::time::Instant)>>);

impl TermClock {
    /// The age of the current term, measured from the first call in that term. It bounds the
    /// silence of a member that has not yet responded to the new leader.
    pub(super) fn elapsed(&self, raft: &Raft) -> Duration {
        let term = raft.metrics().borrow_watched().current_term;
        let mut first_seen = self.0.lock();
        match *first_seen {
            Some((seen_term, at)) if seen_term == term => at.elapsed(),
            _ => {
                *first_seen = Some((term, tokio::time::Instant::now()));
                Duration::ZERO
            }
        }
    }
}

/// Publishes the current leader. Runs until dropped.
pub(super) async fn publish(raft: &Raft, core: &StoreCore, leadership: &watch::Sender<Leadership>) {
    let (timing, mut counted_term) = (&core.timing, 0);
    let mut metrics = raft.server_metrics();
    loop {
        let mut current = current_leadership(raft, timing);
        if current.is_leader && leadership.borrow().term != current.term {
            // A leader is published only after it has applied the entries that earlier leaders
            // committed.
            let confirmed = confirm_as_leader(raft, timing).await.is_ok();
            current.is_leader = confirmed && current_leadership(raft, timing).term == current.term;
        }
        if current.leader.is_some() && current.term > counted_term {
            counted_term = current.term;
            core.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        leadership.send_if_modified(|published| {
            let differs = *published != current;
            *published = current;
            differs
        });
        let check = async {
            if is_leader_with_peers(raft) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            result = metrics.changed() => if result.is_err() {
                // Raft has shut down; the caller drops this future.
                std::future::pending::<()>().await;
            },
            () = check => {}
        }
    }
}

fn is_leader_with_peers(raft: &Raft) -> bool {
    raft.is_leader() && raft.voter_ids().count() > 1
}

/// Whether this member leads, and a quorum has acknowledged that within the lease.
pub(super) fn has_lease(raft: &Raft, timing: &Timing) -> bool {
    let is_acked = || raft.metrics().borrow_watched().last_quorum_acked.is_some();
    raft.is_leader()
        && (!is_leader_with_peers(raft) || is_acked())
        && time_without_quorum(raft) < timing.lease()
}

/// A read waits for a new round of heartbeats, for one lease at most.
pub(super) fn read_policy(timing: &Timing) -> LinearizerOption {
    LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timing.lease())
}

/// Confirms the leadership of this member.
pub(super) async fn confirm_as_leader(raft: &Raft, timing: &Timing) -> Result<(), StoreError> {
    if time_without_quorum(raft) >= QUORUM_ACK_TIMEOUT + timing.extension() {
        return Err(unavailable("no quorum answers this master".to_owned()));
    }
    match raft.ensure_linearizable(read_policy(timing)).await {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(error)) => Err(unavailable(error.to_string())),
        Err(RaftError::Fatal(Fatal::Stopped)) => Err(StoreError::Closed),
        Err(RaftError::Fatal(fatal)) => Err(unavailable(fatal.to_string())),
    }
}

pub(super) fn unavailable(reason: String) -> StoreError {
    StoreError::Unavailable { reason }
}

/// The time since a quorum last acknowledged this leader. A sole voter is its own quorum.
fn time_without_quorum(raft: &Raft) -> Duration {
    if !is_leader_with_peers(raft) {
        return Duration::ZERO;
    }
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let acked = metrics.last_quorum_acked.as_ref();
    acked.map_or(Duration::ZERO, |acked| acked.elapsed())
}

fn current_leadership(raft: &Raft, timing: &Timing) -> Leadership {
    let isolated = time_without_quorum(raft) > QUORUM_SILENCE_MAX + timing.extension();
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let leads = metrics.state == ServerState::Leader;
    Leadership {
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|_| !(leads && isolated)),
        is_leader: leads && !isolated,
    }
}

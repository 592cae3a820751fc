//! Holds elections back that would do harm.
//!
//! - On slow machines a member waits longer for its leader, as [`Timing`] says. Each election
//!   interrupts writes and restarts the controllers, and the next leader would be no better.
//! - A member that has just started may have an older copy of its disk, and not know it. Its vote
//!   could then elect a leader that lacks committed entries. Until it has caught up with a leader,
//!   it therefore supports no candidate, itself included, whose log is shorter than that of a voter
//!   that it can reach.

use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::leader_client::LeaderClient;
use super::timing::{DelaySource, Timing};
use super::transport::{PeerRequest, PeerResponse};
use crate::consensus::type_config::LogId;
use crate::limits::{CONNECT_TIMEOUT, PEER_RETRY_INTERVAL};

/// How long a member that has started supports only the longest log. The voter with that log may be
/// unable to reach a quorum.
const LONGEST_LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// Allows elections, or delays them.
pub(super) struct ElectionGuard {
    leader_contact: Mutex<Option<Instant>>,
    /// The log that a candidate must have; `None` until the other voters have been asked.
    required_log: Mutex<Option<RequiredLog>>,
}

#[derive(Clone, Copy, Default)]
struct RequiredLog(Option<LogId>);

impl ElectionGuard {
    /// `is_restart` says whether the member has run before.
    pub(super) fn new(is_restart: bool) -> ElectionGuard {
        ElectionGuard {
            leader_contact: Mutex::default(),
            required_log: Mutex::new((!is_restart).then(RequiredLog::default)),
        }
    }

    /// Records that the current leader has sent entries or a heartbeat.
    pub(super) fn record_leader_contact(&self) {
        *self.leader_contact.lock() = Some(Instant::now());
    }

    /// The time since a leader last sent entries or a heartbeat; `None` if none has.
    pub(super) fn leader_silence(&self) -> Option<Duration> {
        self.leader_contact.lock().map(|at| at.elapsed())
    }

    /// Whether this member may vote for a candidate with this last entry.
    pub(super) fn supports(&self, candidate_log: Option<LogId>) -> bool {
        let required = *self.required_log.lock();
        required.is_some_and(|RequiredLog(required)| candidate_log >= required)
    }

    /// Decides at every heartbeat interval whether this member may start an election. Runs until
    /// dropped.
    pub(super) async fn run(&self, member: &LeaderClient) {
        let (raft, timing): (_, &Timing) = (&member.raft, &member.core.timing);
        let mut metrics = raft.server_metrics();
        loop {
            if raft.voter_ids().count() <= 1 {
                raft.runtime_config().elect(true);
                if metrics.changed().await.is_err() {
                    // Raft has shut down; the caller drops this future.
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let has_waited = timing.may_campaign(*self.leader_contact.lock());
            let may_elect = has_waited && self.supports(member.log.end().last);
            raft.runtime_config().elect(may_elect);
            let due = Instant::now() + timing.heartbeat;
            tokio::time::sleep_until(due).await;
            timing.record(DelaySource::Timer, due.elapsed());
        }
    }

    /// After a restart, follows the longest log of the other voters until this member has it. Never
    /// returns.
    pub(super) async fn follow_longest_log(&self, member: &LeaderClient) {
        let (mut longest, mut behind_since) = (None, None);
        let is_restart = self.required_log.lock().is_none();
        while is_restart && !member.raft.is_leader() {
            let previous = std::mem::replace(&mut longest, longest_log_of_others(member).await);
            let own = member.log.end().last;
            let has_leader = self.leader_contact.lock().is_some();
            // The leader's log may grow faster than this member can ask for it.
            let has_caught_up = own >= longest || (previous.is_some() && own >= previous);
            behind_since = (own < longest).then(|| behind_since.unwrap_or_else(Instant::now));
            let has_waited = behind_since.is_some_and(|at| at.elapsed() > LONGEST_LOG_WAIT_MAX);
            if (has_leader && has_caught_up) || has_waited {
                break;
            }
            *self.required_log.lock() = Some(RequiredLog(longest));
            tokio::time::sleep(PEER_RETRY_INTERVAL).await;
        }
        *self.required_log.lock() = Some(RequiredLog::default());
        std::future::pending::<()>().await;
    }
}

async fn longest_log_of_others(member: &LeaderClient) -> Option<LogId> {
    let mut voters = member.other_members();
    voters.retain(|target| member.raft.voter_ids().any(|id| id == target.id));
    let timeout = CONNECT_TIMEOUT + member.core.timing.extension();
    let transport = &member.transport;
    let calls = voters
        .iter()
        .map(|target| transport.call(target, PeerRequest::State, timeout));
    let answers = join_all(calls).await.into_iter();
    let logs = answers.filter_map(|answer| match answer {
        Ok(PeerResponse::State(state)) => state.log.last,
        _ => None,
    });
    logs.max()
}

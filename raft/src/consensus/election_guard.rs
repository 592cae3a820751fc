//! Starts elections, and holds those back that would do harm. openraft's own timer, pre-vote and
//! lease are not used, because their times are fixed.
//!
//! - On slow machines a member waits longer for its leader, as [`Timing`] says. Each election
//!   interrupts writes and restarts the controllers, and the next leader would be no better.
//! - A member that has just started may have an older copy of its disk, and not know it. Its vote
//!   could then elect a leader that lacks committed entries. Until it has caught up with a leader,
//!   it therefore supports no candidate, itself included, whose log is shorter than that of a voter
//!   that it can reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::leader_client::LeaderClient;
use super::leadership::has_lease;
use super::timing::DelaySource;
use super::transport::{PeerRequest, PeerResponse, PeerTarget, RequestVote};
use crate::consensus::type_config::{LogId, TypeConfig, Vote};
use crate::limits::{CONNECT_TIMEOUT, PEER_RETRY_INTERVAL};

/// How long a member that has started supports only the longest log. The voter with that log may be
/// unable to reach a quorum.
const LONGEST_LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// Decides when this member campaigns, and which candidates it supports.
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

    /// Whether this member leads or follows a leader, and the lease has not ended.
    pub(super) fn has_leader(&self, member: &LeaderClient) -> bool {
        let timing = &member.core.timing;
        let is_heard = |silence| silence < timing.lease();
        has_lease(&member.raft, timing) || self.leader_silence().is_some_and(is_heard)
    }

    /// Says whether this member would vote for a candidate, and changes nothing.
    pub(super) fn answer_pre_vote(
        &self,
        member: &LeaderClient,
        request: &RequestVote,
    ) -> VoteResponse<TypeConfig> {
        let own = member.log.end();
        let is_granted = !self.has_leader(member)
            && !member.core.timing.is_saving_vote()
            && request.vote.leader_id.term > own.term
            && request.last_log_id >= own.last;
        let vote = member.raft.server_metrics().borrow_watched().vote;
        VoteResponse::new(vote, own.last, is_granted)
    }

    /// Campaigns whenever the election timeout has passed, and measures how late its timer fires.
    /// Runs until dropped.
    pub(super) async fn run(&self, member: &LeaderClient) {
        let (raft, timing) = (&member.raft, &member.core.timing);
        let mut metrics = raft.server_metrics();
        let mut last_round = PreVoteRound::default();
        let campaign_at = || {
            let may_campaign = is_candidate(member) && self.supports(member.log.end().last);
            let due = timing.campaign_at(*self.leader_contact.lock());
            due.filter(|_| may_campaign)
        };
        loop {
            if raft.is_leader() && raft.voter_ids().count() == 1 {
                if metrics.changed().await.is_err() {
                    // Raft has shut down; the caller drops this future.
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let (now, due) = (Instant::now(), campaign_at());
            if due.is_none_or(|due| due > now) {
                let tick = now + timing.heartbeat;
                let wake = due.map_or(tick, |due| due.min(tick));
                tokio::time::sleep_until(wake).await;
                timing.record(DelaySource::Timer, wake.elapsed());
                continue;
            }
            timing.begin_campaign();
            let seen = || (*self.leader_contact.lock(), member.log.end().term);
            let before = seen();
            last_round = pre_vote(member, &last_round).await;
            if last_round.is_won && seen() == before && !timing.is_saving_vote() {
                // This fails only if Raft has shut down. `false`: no further pre-vote round.
                drop(raft.trigger().elect(false).await);
            }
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

/// Whether this member could be elected. One whose vote is being taken away can, because the others
/// may need its log.
fn is_candidate(member: &LeaderClient) -> bool {
    let metrics = member.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let effective = metrics.membership_config.voter_ids();
    let mut voters = effective.chain(metrics.committed_membership_config.voter_ids());
    !metrics.state.is_leader() && voters.any(|id| id == metrics.id)
}

/// The result of asking the voters whether they would elect this member.
#[derive(Default)]
struct PreVoteRound {
    is_won: bool,
    /// Whether no voter has answered.
    is_unanswered: bool,
    /// The highest term of a voter. The next round asks for a later one; the election then brings
    /// this member to that term.
    term: u64,
}

async fn pre_vote(member: &LeaderClient, last: &PreVoteRound) -> PreVoteRound {
    let (core, own) = (&member.core, member.log.end());
    let (timing, own_id) = (&core.timing, core.identity.node_id);
    let membership = Arc::clone(
        &member
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config,
    );
    let extension = timing.extension_for_round(last.is_unanswered);
    let (started, timeout) = (Instant::now(), timing.base_timeout() / 2 + extension);
    let mut round = PreVoteRound {
        is_won: false,
        is_unanswered: true,
        term: own.term.max(last.term),
    };
    let request = RequestVote {
        vote: Vote::new(round.term + 1, own_id),
        last_log_id: own.last,
        is_transfer: false,
    };
    let mut answers = FuturesUnordered::from_iter(other_voters(member).into_iter().map(|voter| {
        let request = PeerRequest::PreVote(request);
        async move {
            (
                voter.id,
                member.transport.call(&voter, request, timeout).await,
            )
        }
    }));
    let mut supporters = BTreeSet::from([own_id]);
    loop {
        // During a change of the membership, the old and the new voters have to agree.
        let mut voter_sets = membership.membership().get_joint_config().iter();
        round.is_won =
            voter_sets.all(|voters| voters.intersection(&supporters).count() * 2 > voters.len());
        if round.is_won {
            return round;
        }
        match answers.next().await {
            Some((voter, Ok(PeerResponse::Vote(response)))) => {
                timing.record_round_trip(voter, started.elapsed());
                round.is_unanswered = false;
                round.term = round.term.max(response.vote.leader_id.term);
                supporters.extend(response.vote_granted.then_some(voter));
            }
            // A member that was removed while it was down learns of it here.
            Some((_, Ok(PeerResponse::NotMember))) => core.health.not_member.cancel(),
            Some((_, Ok(_))) => round.is_unanswered = false,
            Some((_, Err(_))) => {}
            None => return round,
        }
    }
}

fn other_voters(member: &LeaderClient) -> Vec<PeerTarget> {
    let mut voters = member.other_members();
    voters.retain(|target| member.raft.voter_ids().any(|id| id == target.id));
    voters
}

async fn longest_log_of_others(member: &LeaderClient) -> Option<LogId> {
    let voters = other_voters(member);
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

//! Compares the members with each other, so that no replica differs or falls behind in silence.
//!
//! The leader asks each member for its state twice a second, and sends the [`Findings`] of the
//! previous round along. A member that has lost confirmed entries stops at once. Before its first
//! read in a term, a follower also compares itself with the leader.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::findings::{Check, Findings, LogEnd, MemberState, Observation, conclude};
use super::leader_client::LeaderClient;
use super::log::RaftLog;
use super::state_hashes::StateHash;
use super::store_core::StoreCore;
use super::timing::DelaySource;
use super::transport::{PeerRequest, PeerResponse};
use crate::limits::{LEADER_WAIT_MAX, READ_TIMEOUT};
use crate::{MemberProblem, StoreError, platform};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A member that lags and has applied nothing for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// What this member reports about itself.
pub(super) fn own_state(core: &StoreCore, log: &RaftLog) -> MemberState {
    MemberState {
        applied: core.hashes.newest(),
        log: log.end(),
        damage: core.health.damage().map(str::to_owned),
        is_disk_full: core.disk.measure().is_full,
        delay: core.timing.own_delay(),
        time_ms: platform::now_ms(),
    }
}

/// Takes note of a leader's check.
pub(super) fn receive_check(core: &StoreCore, log: &RaftLog, check: Check) {
    let end = log.end();
    // A later leader may have replaced entries that this one was sent a confirmation for.
    if check.term < end.term {
        return;
    }
    if let Some(acknowledged) = check.acknowledged.filter(|entry| end.lacks(entry)) {
        return core.health.stop_for_repair(format!(
            "its log ends at entry {}, but it has confirmed entry {} to the leader: the disk has \
             lost writes, or is an older copy",
            end.last.map_or(0, |last| last.index),
            acknowledged.index
        ));
    }
    core.timing.record_leader_delay(check.delay);
    adopt_findings(core, check.findings);
}

fn adopt_findings(core: &StoreCore, findings: Findings) {
    let id = core.identity.node_id;
    let problem = findings.problems.get(&id).cloned();
    let is_repair_due = findings.repairs.contains(&id);
    let previous = core.findings.send_replace(findings);
    match problem {
        Some(problem) if is_repair_due => core.health.stop_for_repair(format!("it {problem}")),
        Some(problem) if previous.problems.get(&id) != Some(&problem) => {
            tracing::error!("this master {problem}");
        }
        _ => {}
    }
}

/// Whether another member's state is one that this member has had; `None` if that is not known.
/// `is_impossible` says that it is ahead of the leader's log.
fn compare(core: &StoreCore, other: &StateHash, is_impossible: bool) -> Option<bool> {
    let matches = !is_impossible && core.hashes.matches(other)?;
    core.counters.hash_checks.fetch_add(1, Ordering::Relaxed);
    let mismatches = &core.counters.hash_mismatches;
    mismatches.fetch_add(u64::from(!matches), Ordering::Relaxed);
    Some(matches)
}

/// Compares a follower with its leader, unless they have been equal in this term. A leader that
/// does not answer is compared before the next read.
///
/// # Errors
/// The states differ, or this member does not catch up.
pub(super) async fn compare_with_leader(member: &LeaderClient) -> Result<(), StoreError> {
    let (core, term) = (&member.core, member.log.end().term);
    let is_compared = member.compared_term.load(Ordering::Relaxed) == term;
    let Some(leader) = (!is_compared)
        .then(|| member.leader_of_term(term))
        .flatten()
    else {
        return Ok(());
    };
    let own = core.hashes.newest();
    let timeout = READ_TIMEOUT + core.timing.extension();
    let answer = member.transport.call(&leader, PeerRequest::State, timeout);
    let Ok(PeerResponse::State(state)) = answer.await else {
        return Ok(());
    };
    let (log, Some(applied)) = (state.log, state.applied) else {
        return Ok(());
    };
    member
        .wait_applied(&applied.log_id, LEADER_WAIT_MAX)
        .await?;
    let is_ahead = log.term == term && own.is_some_and(|own| log.lacks(&own.log_id));
    match compare(core, &applied, is_ahead) {
        Some(false) => return Err(StoreCore::state_differs_error()),
        Some(true) => member.compared_term.store(term, Ordering::Relaxed),
        None => {}
    }
    Ok(())
}

/// Checks the members while this one leads. Runs until dropped.
pub(super) async fn run(member: &LeaderClient) {
    let mut metrics = member.raft.server_metrics();
    loop {
        let mut checker = Checker {
            member,
            term: member.log.end().term,
            findings: Findings::default(),
            progress: BTreeMap::new(),
            is_unanswered: false,
        };
        while checker.leads() && !member.other_members().is_empty() {
            checker.check_members().await;
        }
        if member.raft.is_leader() {
            member.core.findings.send_replace(Findings::default());
        }
        let is_same_term = member.log.end().term == checker.term;
        if is_same_term && metrics.changed().await.is_err() {
            // Raft has shut down; the caller drops this future.
            std::future::pending::<()>().await;
        }
    }
}

/// The checks of one term.
struct Checker<'a> {
    member: &'a LeaderClient,
    term: u64,
    findings: Findings,
    progress: BTreeMap<u64, MemberProgress>,
    /// Whether no member has answered the last round.
    is_unanswered: bool,
}

struct MemberProgress {
    matches_leader: Option<bool>,
    applied: Option<StateHash>,
    /// When the member last applied an entry, or had nothing to apply.
    advanced_at: Instant,
}

impl Checker<'_> {
    fn leads(&self) -> bool {
        let member = self.member;
        member.raft.is_leader()
            && member.leader_of_term(self.term).is_some()
            && member.log.end().term == self.term
    }

    /// Runs one round, and waits until the next is due.
    async fn check_members(&mut self) {
        let LeaderClient {
            core, raft, log, ..
        } = self.member;
        let states = self.ask_members().await;
        self.is_unanswered = states.is_empty();
        let own = own_state(core, log);
        if !self.leads() {
            return;
        }
        let observe = |(id, state)| self.observe(id, state, own.log);
        let mut observations: Vec<Observation> = states.into_iter().map(observe).collect();
        observations.push(Observation {
            id: core.identity.node_id,
            is_leader: true,
            damage: own.damage,
            is_disk_full: own.is_disk_full,
            time_ms: own.time_ms,
            ..Observation::default()
        });
        let findings = conclude(&raft.voter_ids().collect(), &observations);
        let previous = std::mem::replace(&mut self.findings, findings.clone());
        adopt_findings(core, findings);
        self.transfer_leadership_if_impaired(&observations).await;
        // New findings are sent at once.
        if previous == self.findings {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The states of the members that answer.
    async fn ask_members(&self) -> Vec<(u64, MemberState)> {
        let member = self.member;
        let timing = &member.core.timing;
        let acknowledged = {
            let metrics = member.raft.metrics();
            let metrics = metrics.borrow_watched();
            let is_current = metrics.current_term == self.term;
            metrics.replication.clone().filter(|_| is_current)
        };
        let acknowledged = acknowledged.unwrap_or_default();
        let timeout = READ_TIMEOUT + timing.extension_for_round(self.is_unanswered);
        let calls = member.other_members().into_iter().map(|target| {
            let check = PeerRequest::Check(Check {
                term: self.term,
                acknowledged: acknowledged.get(&target.id).copied().flatten(),
                findings: self.findings.clone(),
                delay: timing.own_delay(),
            });
            async move {
                let started = Instant::now();
                let answer = member.transport.call(&target, check, timeout).await;
                let Ok(PeerResponse::State(state)) = answer else {
                    return None;
                };
                timing.record_round_trip(target.id, started.elapsed());
                Some((target.id, *state))
            }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn observe(&mut self, id: u64, state: MemberState, own_log: LogEnd) -> Observation {
        let core = &self.member.core;
        core.timing.record(DelaySource::Peer, state.delay);
        let progress = self.progress.entry(id).or_insert_with(|| MemberProgress {
            matches_leader: None,
            applied: None,
            advanced_at: Instant::now(),
        });
        if let Some(applied) = &state.applied {
            let is_ahead = state.log.term == own_log.term && own_log.lacks(&applied.log_id);
            progress.matches_leader = compare(core, applied, is_ahead).or(progress.matches_leader);
        }
        let index = |state: Option<StateHash>| state.map(|state| state.log_id.index);
        let previous = std::mem::replace(&mut progress.applied, state.applied);
        if previous != state.applied || index(state.applied) >= index(core.hashes.newest()) {
            progress.advanced_at = Instant::now();
        }
        Observation {
            id,
            is_leader: false,
            matches_leader: progress.matches_leader,
            damage: state.damage,
            is_disk_full: state.is_disk_full,
            is_stalled: progress.advanced_at.elapsed() > STALLED_AFTER,
            time_ms: state.time_ms,
        }
    }

    /// A leader with a damaged or full disk may be unable to send snapshots, and will fail first.
    /// One with a wrong clock misleads the controllers.
    async fn transfer_leadership_if_impaired(&self, observations: &[Observation]) {
        let (raft, problems) = (&self.member.raft, &self.findings.problems);
        let own_problem = problems.get(&self.member.core.identity.node_id);
        let is_successor = |o: &&Observation| {
            o.matches_leader == Some(true)
                && !problems.contains_key(&o.id)
                && raft.voter_ids().any(|id| id == o.id)
        };
        if let Some(MemberProblem::Damaged(_) | MemberProblem::DiskFull | MemberProblem::ClockSkew) =
            own_problem
            && let Some(successor) = observations.iter().find(is_successor)
        {
            // This fails only if Raft has shut down.
            drop(raft.trigger().transfer_leader(successor.id).await);
        }
    }
}

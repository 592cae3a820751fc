//! The Raft membership: admission, promotion and removal of members.
//!
//! Only the leader changes the membership, one change at a time. Learners become voters once they
//! have caught up. The number of voters stays odd, because an even number tolerates no additional
//! failure. [`plan`](mod@plan) decides the changes from plain data, and
//! [`MembershipController::run`] proposes them.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use tokio::sync::Notify;

use super::Raft;
use super::leadership::{TermClock, has_lease};
use super::store_core::StoreCore;
use super::transport::{MemberReport, PeerResponse};
use crate::Member;
use crate::consensus::type_config::TypeConfig;
use crate::limits::{MEMBER_CHANGE_TIMEOUT, MEMBER_UNHEALTHY_AFTER, MEMBERS_CHECK_INTERVAL};
use plan::{
    JoinDecision, MembershipChange, choose_leader, decide_join, plan, voters_after_removal,
};

/// Changes the membership, on the leader.
pub(crate) struct MembershipController {
    core: Arc<StoreCore>,
    /// Held during a change: concurrent changes could leave a joint configuration behind.
    change_lock: tokio::sync::Mutex<()>,
    wake: Notify,
    /// Measures how long the current Raft term has lasted.
    term_clock: TermClock,
    /// Whether Raft's timer ticks. A sole member needs neither heartbeats nor elections.
    ticks_enabled: AtomicBool,
}

/// Whether the membership, as this member knows it, has a member with this id.
pub(super) fn is_member(raft: &Raft, id: u64) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics
        .membership_config
        .nodes()
        .any(|(node, _)| *node == id)
}

impl MembershipController {
    pub(super) fn new(core: Arc<StoreCore>) -> MembershipController {
        MembershipController {
            core,
            change_lock: tokio::sync::Mutex::new(()),
            wake: Notify::new(),
            term_clock: TermClock::default(),
            ticks_enabled: AtomicBool::new(true),
        }
    }

    /// All members with their health, which only the leader knows.
    pub(super) fn list_members_with_health(&self, raft: &Raft) -> PeerResponse {
        if !raft.is_leader() {
            return PeerResponse::NotLeader(current_leader_id(raft));
        }
        let mut members = member_reports(raft, &self.core);
        // A member is reported as voter only once the change is committed: until then the cluster
        // may depend on the earlier voters.
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.committed_membership_config.membership();
        let voters = committed.get_joint_config().first();
        for member in &mut members {
            member.voter &= voters.is_some_and(|voters| voters.contains(&member.id));
        }
        PeerResponse::Members(members)
    }

    /// The member reports for planning: a member that has not yet responded to this leader counts
    /// as silent since the election.
    fn reports_for_plan(&self, raft: &Raft) -> Vec<MemberReport> {
        let leading_for = self.term_clock.elapsed(raft).as_millis();
        let leading_for_ms = u64::try_from(leading_for).unwrap_or(u64::MAX);
        let mut members = member_reports(raft, &self.core);
        for member in &mut members {
            member.last_contact_ms.get_or_insert(leading_for_ms);
        }
        members
    }

    /// Makes a node a learner. Repeating the request is harmless.
    pub(crate) async fn admit(&self, raft: &Raft, id: u64, member: Member) -> PeerResponse {
        let _changing = self.change_lock.lock().await;
        if !raft.is_leader() {
            return PeerResponse::NotLeader(current_leader_id(raft));
        }
        let members = self.reports_for_plan(raft);
        match decide_join(&members, id, &member) {
            JoinDecision::AlreadyMember => PeerResponse::Done,
            JoinDecision::Refused(reason) => PeerResponse::Refused(reason),
            JoinDecision::RetryLater(reason) => PeerResponse::Unavailable(reason),
            JoinDecision::Admit { replaces } => {
                tracing::info!(
                    member = format!("{id:016x}"),
                    name = member.name,
                    address = member.address,
                    "a master joins"
                );
                // With a second member, Raft needs heartbeats and the election timer.
                self.set_ticks_enabled(raft, true);
                let mut changes = Vec::new();
                if !replaces.is_empty() {
                    changes.push(ChangeMembers::RemoveNodes(replaces));
                }
                changes.push(ChangeMembers::AddNodes(BTreeMap::from([(id, member)])));
                for change in changes {
                    if let Err(response) = self.commit_change(raft, change).await {
                        return response;
                    }
                }
                self.wake.notify_one();
                PeerResponse::Done
            }
        }
    }

    /// Gives a member another name and address. Repeating the request is harmless.
    pub(crate) async fn update_member(&self, raft: &Raft, id: u64, member: Member) -> PeerResponse {
        let _changing = self.change_lock.lock().await;
        if !raft.is_leader() {
            return PeerResponse::NotLeader(current_leader_id(raft));
        }
        if !is_member(raft, id) {
            return PeerResponse::NotMember;
        }
        tracing::info!(
            member = format!("{id:016x}"),
            name = member.name,
            address = member.address,
            "a master changed its name or address"
        );
        // The entry that changes the address must be replicated to the new address.
        self.core.addresses.announce(id, &member.address, true);
        let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        match self.commit_change(raft, moved).await {
            Ok(()) => PeerResponse::Done,
            Err(response) => response,
        }
    }

    /// Removes a member, and keeps the number of voters odd.
    pub(crate) async fn remove(&self, raft: &Raft, id: u64) -> PeerResponse {
        let _changing = self.change_lock.lock().await;
        if !raft.is_leader() {
            return PeerResponse::NotLeader(current_leader_id(raft));
        }
        let members = self.reports_for_plan(raft);
        let voters = match voters_after_removal(&members, id) {
            Ok(voters) => voters,
            Err(reason) => return PeerResponse::Refused(reason),
        };
        if id == self.core.identity.node_id {
            // Transfers the leadership first and lets the next leader do the removal, so that the
            // followers need no election timeout.
            let Some(next) = choose_leader(&members, |member| voters.contains(&member.id)) else {
                // There is no other voter yet. The successor becomes a voter first, and receives
                // the leadership once this member is no longer a voter.
                if let Err(response) = self.set_voters(raft, &members, voters).await {
                    return response;
                }
                self.wake.notify_one();
                return PeerResponse::NotLeader(None);
            };
            if let Err(fatal) = raft.trigger().transfer_leader(next).await {
                return PeerResponse::Unavailable(fatal.to_string());
            }
            return PeerResponse::NotLeader(Some(next));
        }
        tracing::info!(member = format!("{id:016x}"), "removing a master");
        if let Err(response) = self.set_voters(raft, &members, voters).await {
            return response;
        }
        let removed = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        match self.commit_change(raft, removed).await {
            Ok(()) => PeerResponse::Done,
            Err(response) => response,
        }
    }

    /// Reconciles the membership until the future is dropped.
    pub(super) async fn run(&self, raft: &Raft) {
        let node_id = self.core.identity.node_id;
        let mut metrics = raft.server_metrics();
        loop {
            if raft.is_leader() {
                self.reconcile(raft).await;
            }
            let alone = raft.learner_ids().next().is_none() && raft.voter_ids().eq([node_id]);
            self.set_ticks_enabled(raft, !alone);
            self.set_sole_voter(self.is_sole_voter(raft));
            // A sole member has nothing to check periodically.
            let pause = async {
                if alone {
                    std::future::pending::<()>().await;
                }
                tokio::time::sleep(MEMBERS_CHECK_INTERVAL).await;
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                _ = metrics.changed() => {}
                () = pause => {}
            }
        }
    }

    fn set_sole_voter(&self, sole_voter: bool) {
        self.core
            .leads_as_sole_voter
            .store(sole_voter, Ordering::Release);
    }

    /// Whether this member leads as the only voter of a committed membership. Then no other member
    /// can have committed anything.
    fn is_sole_voter(&self, raft: &Raft) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let effective = &metrics.membership_config;
        metrics.state == openraft::ServerState::Leader
            && effective.log_id() == metrics.committed_membership_config.log_id()
            && effective.membership().get_joint_config().len() == 1
            && effective.voter_ids().eq([self.core.identity.node_id])
    }

    async fn reconcile(&self, raft: &Raft) {
        let _changing = self.change_lock.lock().await;
        let joint = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let configs = metrics.membership_config.membership().get_joint_config();
            (configs.len() > 1).then(|| configs.last().cloned().unwrap_or_default())
        };
        if let Some(target) = joint {
            // An earlier leader was lost during a change.
            let finish = ChangeMembers::ReplaceAllVoters(target);
            if let Err(response) = self.commit_change(raft, finish).await {
                tracing::debug!(?response, "finishing a change of the membership");
            }
            return;
        }
        let members = self.reports_for_plan(raft);
        let result = match plan(&members) {
            None => return,
            Some(MembershipChange::SetVoters(voters)) => {
                let names = |ids: &BTreeSet<u64>| -> Vec<String> {
                    ids.iter().map(|id| format!("{id:016x}")).collect()
                };
                tracing::info!(voters = ?names(&voters), "changing the voters");
                self.set_voters(raft, &members, voters).await
            }
            Some(MembershipChange::TransferLeadership(id)) => {
                tracing::info!(
                    member = format!("{id:016x}"),
                    "this master is no longer a voter: transferring the leadership"
                );
                let transfer = raft.trigger().transfer_leader(id).await;
                transfer.map_err(|fatal| PeerResponse::Unavailable(fatal.to_string()))
            }
            Some(MembershipChange::Remove(id)) => {
                tracing::info!(
                    member = format!("{id:016x}"),
                    "a master has been replaced: removing the old one"
                );
                self.commit_change(raft, ChangeMembers::RemoveNodes(BTreeSet::from([id])))
                    .await
            }
        };
        if let Err(response) = result {
            tracing::warn!(
                ?response,
                "the change of the membership will be tried again"
            );
        }
    }

    async fn set_voters(
        &self,
        raft: &Raft,
        members: &[MemberReport],
        voters: BTreeSet<u64>,
    ) -> Result<(), PeerResponse> {
        let current: BTreeSet<u64> = members.iter().filter(|m| m.voter).map(|m| m.id).collect();
        if current == voters {
            return Ok(());
        }
        // With other voters, reads need confirmation by a quorum.
        self.set_sole_voter(false);
        self.commit_change(raft, ChangeMembers::ReplaceAllVoters(voters))
            .await
    }

    /// Proposes a change and waits for its commit. A member that loses its vote stays as a learner.
    async fn commit_change(
        &self,
        raft: &Raft,
        change: ChangeMembers<u64, Member>,
    ) -> Result<(), PeerResponse> {
        // A change takes effect when it is appended, and without a quorum it rests on old reports.
        if !has_lease(raft, &self.core.timing) {
            return Err(PeerResponse::NotLeader(None));
        }
        let retain_as_learner = true;
        let changed = raft.change_membership(change, retain_as_learner);
        match tokio::time::timeout(MEMBER_CHANGE_TIMEOUT, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(change_error(&error)),
            Err(_) => Err(PeerResponse::Unknown(format!(
                "the change of the membership has not been committed within {MEMBER_CHANGE_TIMEOUT:?}: check that a quorum of masters is running"
            ))),
        }
    }

    /// Starts or stops Raft's timer.
    fn set_ticks_enabled(&self, raft: &Raft, ticking: bool) {
        if self.ticks_enabled.swap(ticking, Ordering::AcqRel) != ticking {
            raft.runtime_config().tick(ticking);
        }
    }
}

/// The response for a failed change. After `Unknown` the change may or may not take effect; after
/// `Unavailable` it was not carried out.
fn change_error(error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> PeerResponse {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            PeerResponse::NotLeader(forward.leader_id)
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(refused)) => {
            PeerResponse::Unavailable(refused.to_string())
        }
        RaftError::APIError(other) => PeerResponse::Unknown(other.to_string()),
        RaftError::Fatal(Fatal::Stopped) => {
            PeerResponse::Unavailable("this master stops".to_owned())
        }
        RaftError::Fatal(fatal) => PeerResponse::Unknown(fatal.to_string()),
    }
}

pub(super) fn current_leader_id(raft: &Raft) -> Option<u64> {
    raft.server_metrics().borrow_watched().current_leader
}

/// The members by id, as the leader knows them.
pub(super) fn member_reports(raft: &Raft, core: &StoreCore) -> Vec<MemberReport> {
    let node_id = core.identity.node_id;
    let unhealthy_after = MEMBER_UNHEALTHY_AFTER + core.timing.extension();
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    let membership = &metrics.membership_config;
    // During a change the old voters still decide.
    let voters = membership.membership().get_joint_config().first();
    membership
        .nodes()
        .map(|(id, member)| {
            let is_self = *id == node_id;
            let contact = metrics
                .heartbeat
                .as_ref()
                .and_then(|acked| acked.get(id).copied().flatten())
                .map(|at| at.elapsed());
            let matched = metrics
                .replication
                .as_ref()
                .and_then(|matched| matched.get(id).copied().flatten());
            let last_contact = if is_self {
                Some(Duration::ZERO)
            } else {
                contact
            };
            MemberReport {
                id: *id,
                member: member.clone(),
                voter: voters.is_some_and(|voters| voters.contains(id)),
                leader: is_self,
                lag: if is_self {
                    Some(0)
                } else {
                    matched.map(|matched| last.saturating_sub(matched.index))
                },
                last_contact_ms: last_contact
                    .map(|contact| u64::try_from(contact.as_millis()).unwrap_or(u64::MAX)),
                healthy: last_contact.is_some_and(|contact| contact < unhealthy_after),
            }
        })
        .collect()
}

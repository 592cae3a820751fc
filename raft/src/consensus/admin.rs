//! Administrative operations: list members, remove a member, transfer the leadership. Any member
//! accepts the first two and forwards them to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::leader_client::LeaderReply;
use super::membership::{current_leader_id, member_reports};
use super::node::NodeHandle;
use super::store_core::StoreCore;
use super::transport::{MemberReport, PeerCallError, PeerRequest, PeerResponse, PeerTarget};
use crate::limits::{LEADER_RETRY_INTERVAL, LEADERSHIP_TRANSFER_TIMEOUT, MEMBER_CHANGE_TIMEOUT};
use crate::{ClusterError, MemberProblem, MemberRole, MemberStatus, StoreError};

/// The interval at which a leadership transfer is requested again.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// How long a member may take to respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The names of the members in this member's log.
pub(crate) fn member_names(node: &NodeHandle) -> Vec<String> {
    let reports = member_reports(&node.leader_client.raft, &node.leader_client.core);
    reports.into_iter().map(|r| r.member.name).collect()
}

/// The members in this member's log. Those that respond now are healthy.
pub(crate) async fn probe_members(node: &NodeHandle) -> Vec<MemberStatus> {
    let client = &*node.leader_client;
    let timeout = PROBE_TIMEOUT + client.core.timing.extension();
    let probes = client.other_members().into_iter().map(|target| async move {
        let call = |target| client.transport.call(target, PeerRequest::Leader, timeout);
        let any_id = PeerTarget {
            id: 0,
            address: target.address.clone(),
        };
        match call(&target).await {
            Err(PeerCallError::Rejected(why)) => {
                let problem = match call(&any_id).await {
                    Err(PeerCallError::Rejected(_)) => Some(MemberProblem::Refuses(why)),
                    Err(_) => None,
                    Ok(_) => Some(MemberProblem::Rejoining),
                };
                Some((target.id, problem))
            }
            Err(_) | Ok(PeerResponse::Unavailable(_)) => Some((target.id, None)),
            Ok(_) => None,
        }
    });
    let mut failed = BTreeMap::from_iter(join_all(probes).await.into_iter().flatten());
    let status = |report: MemberReport| {
        let failure = failed.remove(&report.id);
        let healthy = failure.is_none();
        let status = member_status(report, &client.core);
        MemberStatus {
            problem: failure.flatten().or(status.problem),
            leader: false,
            lag: None,
            last_contact: healthy.then_some(Duration::ZERO),
            healthy,
            ..status
        }
    };
    let reports = member_reports(&client.raft, &client.core);
    reports.into_iter().map(status).collect()
}

/// The members, as the leader knows them.
pub(crate) async fn members(node: &NodeHandle) -> Result<Vec<MemberStatus>, ClusterError> {
    match call_leader(node, || PeerRequest::Members).await? {
        PeerResponse::Members(members) => {
            let status = |report| member_status(report, &node.leader_client.core);
            Ok(members.into_iter().map(status).collect())
        }
        other => Err(unexpected_response_error(other)),
    }
}

/// Removes a member.
pub(crate) async fn remove_member(node: &NodeHandle, id: u64) -> Result<(), ClusterError> {
    match call_leader(node, move || PeerRequest::Remove(id)).await? {
        PeerResponse::Done => Ok(()),
        PeerResponse::Refused(reason) => Err(ClusterError::Refused { reason }),
        other => Err(unexpected_response_error(other)),
    }
}

/// Transfers the leadership if this member is the leader and another member is eligible.
pub(crate) async fn transfer_leadership(node: &NodeHandle) {
    let raft = &node.leader_client.raft;
    let own_id = node.leader_client.core.identity.node_id;
    if !raft.is_leader() {
        return;
    }
    let successor = member_reports(raft, &node.leader_client.core)
        .into_iter()
        .filter(|member| member.voter && member.healthy && member.id != own_id)
        .min_by_key(|member| member.lag);
    let Some(successor) = successor else {
        return;
    };
    tracing::info!(to = successor.member.name, "transferring the leadership");
    let deadline = Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT;
    let mut requested_at = Instant::now();
    let mut transferred = raft.trigger().transfer_leader(successor.id).await;
    let mut metrics = raft.server_metrics();
    loop {
        if transferred.is_err() || Instant::now() >= deadline {
            tracing::warn!(
                "the leadership transfer did not complete: the other members will elect a leader"
            );
            return;
        }
        if current_leader_id(raft).is_some_and(|leader| leader != own_id) {
            return;
        }
        // Repeats the request, because the target may have been too busy.
        if requested_at.elapsed() > TRANSFER_RETRY_INTERVAL && raft.is_leader() {
            requested_at = Instant::now();
            transferred = raft.trigger().transfer_leader(successor.id).await;
        }
        // An error of the channel means that Raft has shut down, so this member no longer leads.
        if let Ok(Err(_)) = tokio::time::timeout(LEADER_RETRY_INTERVAL, metrics.changed()).await {
            return;
        }
    }
}

/// Sends a request to the leader, which may be this member.
async fn call_leader(
    node: &NodeHandle,
    request: impl Fn() -> PeerRequest + Send + Sync,
) -> Result<PeerResponse, ClusterError> {
    let deadline = node.leader_client.leader_wait_deadline();
    loop {
        let reply = node
            .leader_client
            .call(&request, MEMBER_CHANGE_TIMEOUT, deadline);
        let response = match reply.await? {
            LeaderReply::Remote(response) => response,
            LeaderReply::Local => {
                let raft = &node.leader_client.raft;
                match request() {
                    PeerRequest::Members => node.membership.list_members_with_health(raft),
                    PeerRequest::Remove(id) => node.membership.remove(raft, id).await,
                    other => {
                        return Err(unexpected_response_error(PeerResponse::Unavailable(
                            format!("{other:?}"),
                        )));
                    }
                }
            }
        };
        match response {
            // The leadership has just changed, perhaps because of this request.
            PeerResponse::NotLeader(_) | PeerResponse::Unavailable(_)
                if Instant::now() < deadline =>
            {
                tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
            }
            other => return Ok(other),
        }
    }
}

fn member_status(report: MemberReport, core: &StoreCore) -> MemberStatus {
    MemberStatus {
        id: report.id,
        member: report.member,
        role: if report.voter {
            MemberRole::Voter
        } else {
            MemberRole::Learner
        },
        leader: report.leader,
        lag: report.lag,
        last_contact: report.last_contact_ms.map(Duration::from_millis),
        healthy: report.healthy,
        problem: core.problem_of(report.id),
    }
}

fn unexpected_response_error(response: PeerResponse) -> ClusterError {
    ClusterError::Store(match response {
        PeerResponse::NotLeader(leader) => StoreError::NotLeader { leader },
        PeerResponse::Unavailable(reason) => StoreError::Unavailable { reason },
        PeerResponse::Unknown(reason) => StoreError::OutcomeUnknown { reason },
        other => StoreError::OutcomeUnknown {
            reason: format!("the leader responded {other:?}"),
        },
    })
}

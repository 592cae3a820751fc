//! The protocol between Raft members: requests, responses, errors, and the adapter for openraft's
//! network traits.
//!
//! A [`PeerTransport`] carries the messages: [`grpc`](super::grpc) in a running cluster, a
//! simulated network in the simulation. The receiver serves them with its
//! [`PeerHandler`](super::peer_handler::PeerHandler). [`StoreCore`] is the state that the threads
//! of this member share.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftNetworkFactory};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::findings::{Check, MemberState};
use super::store_core::StoreCore;
use super::timing::DelaySource;
use crate::Member;
use crate::command::{CommandResult, RaftCommand};
use crate::consensus::type_config::{LogId, TypeConfig, Vote};
use crate::limits::{APPEND_TIMEOUT, PEER_RETRY_INTERVAL};
use crate::snapshot::{SnapshotData, SnapshotTransfers};

/// A request of one member to another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Raft's replication and heartbeat.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's pre-vote: whether a vote would be granted.
    PreVote(RequestVote),
    /// Raft's vote.
    Vote(RequestVote),
    /// Take over the leadership.
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// To the leader: propose a command, and respond when it is applied.
    Propose(Arc<RaftCommand>),
    /// To the leader: the position up to which a new read must have applied the log.
    ReadIndex,
    /// To the leader: list the members with their health.
    Members,
    /// To the leader: make the sender a member.
    Admit(Member),
    /// To the leader: remove a member.
    Remove(u64),
    /// To the leader: the sender's name or address has changed.
    Relocate(Member),
    /// Report the state of the receiver.
    State,
    /// From the leader: take note of this, and report the state.
    Check(Check),
    /// The sender has moved to this address: send the known addresses of all members.
    Locate(String),
    /// Asks for the address of the leader.
    Leader,
}

/// A candidate's request. It is not openraft's type, whose encoding differs between versions.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RequestVote {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// Whether the leader has told the candidate to take over.
    pub(super) is_transfer: bool,
}

impl PeerRequest {
    /// Whether the request may be large, and so uses a different connection than heartbeats.
    pub(crate) fn is_bulk(&self) -> bool {
        match self {
            PeerRequest::Append(append) => !append.entries.is_empty(),
            PeerRequest::Propose(_) => true,
            _ => false,
        }
    }
}

/// A follower's response to entries or a heartbeat. Like [`RequestVote`], it keeps its encoding.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// The follower has all entries of the request.
    Success,
    /// It has the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// It lacks the entry before those of the request.
    Conflict,
    /// It has seen a later term.
    HigherVote(Vote),
}

/// The response of a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    /// The response to an append.
    Append(AppendResponse),
    /// The response to a vote or pre-vote.
    Vote(VoteResponse<TypeConfig>),
    /// The response to a leadership transfer.
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    /// The response to a snapshot.
    Snapshot(SnapshotResponse<TypeConfig>),
    /// The response to a proposed command.
    Proposed {
        /// The command's position in the log.
        log_id: LogId,
        /// The result of applying it.
        result: CommandResult,
    },
    /// The position up to which a read must have applied the log.
    ReadIndex(LogId),
    /// The members, as the leader knows them.
    Members(Vec<MemberReport>),
    /// The request was carried out.
    Done,
    /// The request was not carried out, because this member does not lead. Holds the leader's id,
    /// if it is known.
    NotLeader(Option<u64>),
    /// The request was not carried out, and will not be.
    Refused(String),
    /// It is unknown whether the request was or will be carried out.
    Unknown(String),
    /// The request was not carried out. A later one may be.
    Unavailable(String),
    /// The sender is not, or no longer, a member of this cluster.
    NotMember,
    /// The response to a request for the state, or to a check.
    State(Box<MemberState>),
    /// The addresses of the members by id, beginning with the responder's own.
    Addresses(Vec<(u64, String)>),
    /// The address of the leader, if it is known.
    Leader(Option<String>),
}

/// Sends a request to the member at an address, or to the leader that this member names. A member
/// that has been away may not know the leader at all.
pub(crate) async fn call_leader(
    transport: &dyn PeerTransport,
    address: &str,
    request: PeerRequest,
    timeout: Duration,
) -> Result<PeerResponse, PeerCallError> {
    let call = async |address, request| {
        // The id 0 accepts any member at the address.
        transport
            .call(&PeerTarget { id: 0, address }, request, timeout)
            .await
    };
    let response = call(address.to_owned(), request.clone()).await?;
    if matches!(response, PeerResponse::NotLeader(Some(_)))
        && let Ok(PeerResponse::Leader(Some(leader))) =
            call(address.to_owned(), PeerRequest::Leader).await
    {
        return call(leader, request).await;
    }
    Ok(response)
}

/// The state of a member, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) id: u64,
    pub(crate) member: Member,
    pub(crate) voter: bool,
    pub(crate) leader: bool,
    /// The number of log entries that the member has not confirmed; `None` if it has never
    /// responded to this leader.
    pub(crate) lag: Option<u64>,
    pub(crate) last_contact_ms: Option<u64>,
    pub(crate) healthy: bool,
}

/// The receiver of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerTarget {
    /// The member's id; 0 accepts any member at the address.
    pub(crate) id: u64,
    /// `HOST:PORT`.
    pub(crate) address: String,
}

/// The failure of a request to another member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerCallError {
    /// The request did not arrive.
    #[error("{0}")]
    NotSent(String),
    /// The request may have arrived, and the response was lost.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The other member refused the sender.
    #[error("{0}")]
    Rejected(String),
}

/// Carries requests to members.
#[async_trait]
pub(crate) trait PeerTransport: Send + Sync + 'static {
    /// Sends a request, and waits for the response for at most `timeout`.
    async fn call(
        &self,
        target: &PeerTarget,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerCallError>;

    /// Sends a snapshot of this member's state.
    async fn send_snapshot(
        &self,
        target: &PeerTarget,
        vote: Vote,
        snapshots: &SnapshotTransfers,
    ) -> Result<PeerResponse, PeerCallError>;
}

/// The health failure of a member that was removed from the cluster.
pub(crate) const REMOVED_MEMBER_MESSAGE: &str = "this master was removed from the cluster: use another master. To let it join again, run \
                       `kontiki reset` on it, and then `kontiki join`";

/// openraft's network, over a [`PeerTransport`].
pub(super) struct RaftNetwork {
    pub(super) core: Arc<StoreCore>,
    pub(super) transport: Arc<dyn PeerTransport>,
}

/// openraft's client of one member.
pub(super) struct RaftPeer {
    core: Arc<StoreCore>,
    transport: Arc<dyn PeerTransport>,
    id: u64,
}

impl RaftNetworkFactory<TypeConfig> for RaftNetwork {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &Member) -> RaftPeer {
        self.core.addresses.set(target, &node.address);
        RaftPeer {
            core: Arc::clone(&self.core),
            transport: Arc::clone(&self.transport),
            id: target,
        }
    }
}

impl RaftPeer {
    fn target(&self) -> PeerTarget {
        PeerTarget {
            id: self.id,
            address: self.core.addresses.get(self.id),
        }
    }

    async fn call<T>(
        &self,
        request: PeerRequest,
        timeout: Duration,
        kind: RPCTypes,
        convert: impl FnOnce(PeerResponse) -> Result<T, PeerResponse>,
    ) -> Result<T, RPCError<TypeConfig>> {
        let target = self.target();
        let timeout = timeout + self.core.timing.extension();
        let result = self.transport.call(&target, request, timeout).await;
        match result.map(convert) {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(PeerResponse::NotMember)) => {
                self.core.health.not_member.cancel();
                Err(Unreachable::from_string(REMOVED_MEMBER_MESSAGE).into())
            }
            Ok(Err(other)) => Err(NetworkError::from_string(format!(
                "{} responded {other:?}",
                target.address
            ))
            .into()),
            Err(PeerCallError::NotSent(reason) | PeerCallError::Rejected(reason)) => {
                Err(Unreachable::from_string(reason).into())
            }
            Err(PeerCallError::OutcomeUnknown(reason)) => {
                tracing::debug!(target_id = target.id, reason, "no response");
                Err(Timeout {
                    action: kind,
                    id: self.core.identity.node_id,
                    target: target.id,
                    timeout,
                }
                .into())
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        // Entries get a longer timeout: they wait for the other member's disk, and resending would
        // not speed that up.
        let timeout = if rpc.entries.is_empty() {
            self.core.timing.heartbeat_timeout()
        } else {
            APPEND_TIMEOUT
        };
        let (previous, last) = (rpc.prev_log_id, rpc.last_log_id());
        self.call(
            PeerRequest::Append(rpc),
            timeout,
            RPCTypes::AppendEntries,
            |response| match response {
                PeerResponse::Append(append) => Ok(match append {
                    AppendResponse::Success => Ok(last),
                    AppendResponse::PartialSuccess(matched) => Ok(matched),
                    AppendResponse::Conflict => {
                        Err(StreamAppendError::Conflict(previous.ok_or(response)?).into())
                    }
                    AppendResponse::HigherVote(vote) => {
                        Err(StreamAppendError::HigherVote(vote).into())
                    }
                }),
                other => Err(other),
            },
        )
        .await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A vote waits for the voter's disk, which may be slower than this member knows yet.
        let timeout = option.hard_ttl() + self.core.timing.extension_max;
        let request = PeerRequest::Vote(RequestVote {
            vote: rpc.vote,
            last_log_id: rpc.last_log_id,
            is_transfer: rpc.leadership_transfer_from.is_some(),
        });
        let started = Instant::now();
        let response = self
            .call(request, timeout, RPCTypes::Vote, into_vote_response)
            .await?;
        self.core
            .timing
            .record(DelaySource::Peer, started.elapsed());
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The current state is sent. It is at least as new as the snapshot that Raft refers to,
        // which is only a log position without data.
        let target = self.target();
        let sent = self
            .transport
            .send_snapshot(&target, vote, &self.core.snapshots);
        let result = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            result = sent => result,
        };
        match result {
            Ok(PeerResponse::Snapshot(response)) => Ok(response),
            Ok(other) => Err(NetworkError::from_string(format!(
                "{} responded {other:?} to a snapshot",
                target.address
            ))
            .into()),
            Err(error) => Err(Unreachable::from_string(error).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(
            PeerRequest::TransferLeader(req),
            option.hard_ttl(),
            RPCTypes::TransferLeader,
            |response| match response {
                PeerResponse::TransferLeader(transfer) => Ok(transfer),
                other => Err(other),
            },
        )
        .await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(PEER_RETRY_INTERVAL)))
    }
}

fn into_vote_response(response: PeerResponse) -> Result<VoteResponse<TypeConfig>, PeerResponse> {
    match response {
        PeerResponse::Vote(vote) => Ok(vote),
        other => Err(other),
    }
}

/// The transport of a single-member cluster. Every request fails.
pub(crate) struct NoPeers;

impl NoPeers {
    fn refuse(target: &PeerTarget) -> PeerCallError {
        PeerCallError::NotSent(format!(
            "master {:016x} at {:?} cannot be reached: this master was started without a peer port",
            target.id, target.address
        ))
    }
}

#[async_trait]
impl PeerTransport for NoPeers {
    async fn call(
        &self,
        target: &PeerTarget,
        _request: PeerRequest,
        _timeout: Duration,
    ) -> Result<PeerResponse, PeerCallError> {
        Err(NoPeers::refuse(target))
    }

    async fn send_snapshot(
        &self,
        target: &PeerTarget,
        _vote: Vote,
        _snapshots: &SnapshotTransfers,
    ) -> Result<PeerResponse, PeerCallError> {
        Err(NoPeers::refuse(target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_and_appends_are_encoded_as_earlier_versions_expect() {
        let request = PeerRequest::Vote(RequestVote {
            vote: Vote::new(7, 9),
            last_log_id: None,
            is_transfer: true,
        });
        assert_eq!(crate::codec::encode(&request), [1, 2, 7, 1, 9, 0, 0, 1]);
        let response = PeerResponse::Append(AppendResponse::HigherVote(Vote::new(7, 9)));
        assert_eq!(crate::codec::encode(&response), [1, 0, 3, 7, 1, 9, 0]);
    }

    #[tokio::test]
    async fn an_unreachable_member_grants_no_vote() {
        let (_directory, core) = StoreCore::temporary();
        let mut network = RaftNetwork {
            core,
            transport: Arc::new(NoPeers),
        };
        let mut peer = network.new_client(2, &Member::default()).await;
        let vote = <Vote as openraft::vote::RaftVote>::from_leader_id(
            openraft::impls::leader_id_std::LeaderId {
                term: 1,
                voted_for: 1,
            },
            false,
        );
        let option = || RPCOption::new(Duration::from_secs(1));
        let rpc = VoteRequest::new(vote, None);
        assert!(peer.vote(rpc, option()).await.is_err());
        let transfer = TransferLeaderRequest::new(vote, 2, None);
        assert!(peer.transfer_leader(transfer, option()).await.is_err());
    }
}

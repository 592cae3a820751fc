//! Serves the requests of the other Raft members: replication, votes, snapshots, forwarded writes,
//! read indexes and membership changes.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::raft::{StreamAppendError, VoteRequest};
use openraft::storage::Snapshot;

use super::election_guard::ElectionGuard;
use super::leader_client::LeaderClient;
use super::membership::{self, MembershipController};
use super::store_core::StoreCore;
use super::transport::{AppendResponse, PeerRequest, PeerResponse};
use super::{Raft, address_change, leadership, replica_check};
use crate::command::RaftCommand;
use crate::consensus::type_config::{TypeConfig, Vote};
use crate::snapshot::IncomingSnapshot;

/// Handles peer requests, independent of the transport.
pub(crate) struct PeerHandler {
    pub(super) core: Arc<StoreCore>,
    pub(super) raft: Raft,
    pub(super) leader: Arc<LeaderClient>,
    /// The address at which the others reach this member.
    pub(super) address: String,
    pub(super) membership: Arc<MembershipController>,
    pub(super) election_guard: Arc<ElectionGuard>,
}

impl PeerHandler {
    /// Refuses requests from another cluster or for another member. `to` is 0 if the sender knows
    /// only the address.
    ///
    /// # Errors
    /// Returns the reason, as a message for the sender's operator.
    pub(crate) fn check_recipient(&self, cluster: &str, to: u64) -> Result<(), String> {
        let identity = &self.core.identity;
        if cluster != identity.cluster {
            *self.core.foreign_call.lock() =
                Some((cluster.to_owned(), tokio::time::Instant::now()));
            return Err(format!(
                "this is a master of cluster {}, and the sender of cluster {cluster:?}: a data directory of another cluster \
                 has to be emptied before its master can join this one",
                identity.cluster
            ));
        }
        if to != 0 && to != identity.node_id {
            return Err(format!(
                "the request is for master {to:016x}, and this is {:016x}",
                identity.node_id
            ));
        }
        Ok(())
    }

    /// Answers a request that has been [checked](PeerHandler::check_recipient).
    pub(crate) async fn handle(&self, from: u64, request: PeerRequest) -> PeerResponse {
        if let Some(failure) = self.core.health.failure() {
            return PeerResponse::Unavailable(failure.reason.clone());
        }
        // Appends and checks come from a leader, and a node that wants to join is no member yet. A
        // former member lists the members to find out whether it was replaced.
        use PeerRequest::{Admit, Append, Check, Members};
        let exempt = matches!(request, Admit(_) | Append(_) | Check(_) | Members);
        if !exempt && self.is_removed(from).await {
            return PeerResponse::NotMember;
        }
        match self.route(from, request).await {
            Ok(response) => response,
            Err(Fatal::Stopped) => PeerResponse::Unavailable("this master stops".to_owned()),
            Err(fatal) => {
                let reason = format!("replication has ended: {fatal}");
                self.core.health.mark_store_failed(reason);
                PeerResponse::Unavailable(fatal.to_string())
            }
        }
    }

    /// Receives and installs a snapshot. `vote` is the vote of the sending leader.
    pub(crate) async fn install_snapshot(
        &self,
        vote: Vote,
        parts: impl Stream<Item = io::Result<Bytes>>,
    ) -> io::Result<PeerResponse> {
        let mut parts = std::pin::pin!(parts);
        let mut incoming = IncomingSnapshot::begin(&self.core.snapshots).await?;
        while let Some(part) = parts.next().await {
            incoming = incoming.push(part?).await?;
        }
        let (meta, snapshot) = incoming.finish(&vote).await?;
        tracing::info!(last = ?meta.last_log_id, "received a snapshot of the state");
        let installed = self
            .raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await
            .map_err(io::Error::other)?;
        Ok(PeerResponse::Snapshot(installed))
    }

    /// Whether the sender was removed from the cluster. A removed member no longer receives the
    /// log, so it learns of its removal from this response.
    ///
    /// Only a leader confirmed by a quorum may decide this. A deposed leader may not know members
    /// that joined later, and this response stops a member permanently.
    pub(super) async fn is_removed(&self, from: u64) -> bool {
        let is_unknown = || self.raft.is_leader() && !membership::is_member(&self.raft, from);
        is_unknown()
            && leadership::confirm_as_leader(&self.raft, &self.core.timing)
                .await
                .is_ok()
            && is_unknown()
    }

    async fn route(
        &self,
        from: u64,
        request: PeerRequest,
    ) -> Result<PeerResponse, Fatal<TypeConfig>> {
        Ok(match request {
            PeerRequest::Append(rpc) => {
                // The response waits for the disk, and may take longer than the leader's silence.
                if rpc.vote.leader_id.term >= self.leader.log.end().term {
                    self.election_guard.record_leader_contact();
                }
                let last = rpc.last_log_id();
                let result = only_fatal_error(self.raft.append_entries(rpc).await)?;
                let response = match result.map_err(StreamAppendError::from) {
                    Ok(matched) if matched == last => AppendResponse::Success,
                    Ok(matched) => AppendResponse::PartialSuccess(matched),
                    Err(StreamAppendError::Conflict(_)) => AppendResponse::Conflict,
                    Err(StreamAppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
                };
                if !matches!(response, AppendResponse::HigherVote(_)) {
                    self.election_guard.record_leader_contact();
                }
                PeerResponse::Append(response)
            }
            PeerRequest::PreVote(rpc) | PeerRequest::Vote(rpc)
                if !self.election_guard.supports(rpc.last_log_id) =>
            {
                PeerResponse::Unavailable("another voter may have a longer log".to_owned())
            }
            PeerRequest::PreVote(rpc) => {
                PeerResponse::Vote(self.election_guard.answer_pre_vote(&self.leader, &rpc))
            }
            PeerRequest::Vote(rpc) => {
                let mut request = VoteRequest::new(rpc.vote, rpc.last_log_id);
                // For a transfer, openraft disregards its own lease, which is the longest possible.
                if rpc.is_transfer || !self.election_guard.has_leader(&self.leader) {
                    let followed = self.raft.with_raft_state(|state| *state.vote_ref());
                    request.leadership_transfer_from = Some(followed.await?);
                }
                PeerResponse::Vote(only_fatal_error(self.raft.vote(request).await)?)
            }
            PeerRequest::TransferLeader(rpc) => {
                PeerResponse::TransferLeader(self.raft.handle_transfer_leader(rpc).await?)
            }
            PeerRequest::Propose(command) => self.propose(command).await,
            PeerRequest::ReadIndex => self.read_index().await?,
            PeerRequest::Members => self.membership.list_members_with_health(&self.raft),
            PeerRequest::Admit(member) => self.membership.admit(&self.raft, from, member).await,
            // The sender's name or address has changed.
            PeerRequest::Relocate(member) => {
                self.membership
                    .update_member(&self.raft, from, member)
                    .await
            }
            PeerRequest::Remove(id) => self.membership.remove(&self.raft, id).await,
            PeerRequest::Leader => {
                PeerResponse::Leader(self.leader.current_leader().map(|leader| leader.address))
            }
            PeerRequest::State => self.state(),
            PeerRequest::Check(check) => {
                replica_check::receive_check(&self.core, &self.leader.log, check);
                self.state()
            }
            PeerRequest::Locate(address) => {
                address_change::locate(&self.leader, &self.address, (from, &address))
            }
        })
    }

    fn state(&self) -> PeerResponse {
        PeerResponse::State(replica_check::own_state(&self.core, &self.leader.log).into())
    }

    async fn propose(&self, command: Arc<RaftCommand>) -> PeerResponse {
        // The leader's clock replaces the sender's.
        let command = match Arc::try_unwrap(command).unwrap_or_else(|shared| (*shared).clone()) {
            RaftCommand::Txns { txns, .. } => RaftCommand::Txns {
                time_ms: self.core.clock.now_ms(),
                txns,
            },
            other => other,
        };
        let proposed = self.raft.client_write(Arc::new(command)).await;
        match proposed {
            Ok(response) => PeerResponse::Proposed {
                log_id: response.log_id,
                result: response.data,
            },
            // Raft returns this before it appends anything.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                PeerResponse::NotLeader(forward.leader_id)
            }
            // `Unknown`: the command may or may not be carried out.
            Err(RaftError::APIError(error)) => PeerResponse::Unknown(error.to_string()),
            // The command may be in this master's log, and in those of others that will commit it.
            // If the sender repeated it, its own first attempt could fail the preconditions.
            Err(RaftError::Fatal(fatal)) => {
                let reason = format!("replication has ended: {fatal}");
                self.core.health.mark_store_failed(reason.clone());
                PeerResponse::Unknown(reason)
            }
        }
    }

    async fn read_index(&self) -> Result<PeerResponse, Fatal<TypeConfig>> {
        let policy = leadership::read_policy(&self.core.timing);
        match self.raft.get_read_linearizer(policy).await {
            Ok(linearizer) => Ok(PeerResponse::ReadIndex(*linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Ok(PeerResponse::NotLeader(forward.leader_id))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(error))) => {
                Ok(PeerResponse::Unavailable(error.to_string()))
            }
            Err(RaftError::Fatal(fatal)) => Err(fatal),
        }
    }
}

fn only_fatal_error<T>(result: Result<T, RaftError<TypeConfig>>) -> Result<T, Fatal<TypeConfig>> {
    result.map_err(|error| match error {
        RaftError::Fatal(fatal) => fatal,
        RaftError::APIError(never) => match never {},
    })
}

/// Holds the handler, which is set after the listener has started. Until then, requests are
/// refused.
#[derive(Default)]
pub(crate) struct PeerHandlerOnceLock(OnceLock<Arc<PeerHandler>>);

impl PeerHandlerOnceLock {
    pub(super) fn set(&self, handler: Arc<PeerHandler>) {
        assert!(self.0.set(handler).is_ok(), "a listener has one handler");
    }

    pub(crate) fn get(&self) -> Option<&Arc<PeerHandler>> {
        self.0.get()
    }
}

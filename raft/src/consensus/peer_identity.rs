//! Decides what a peer may request, by the key in its certificate.
//!
//! Every master, also a removed one, can issue certificates of the peer CA. So the CA only says
//! that a peer has been a master. The membership has the key of each member, and a key gets there
//! only by an invitation.

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;

use super::leadership::confirm_as_leader;
use super::peer_handler::PeerHandler;
use super::transport::{PeerRequest, PeerResponse};
use super::type_config::Vote;
use crate::Member;
use crate::limits::MEMBER_UNHEALTHY_AFTER;

const NOT_INVITED_MESSAGE: &str = "this machine is no member, and has no valid invitation: join with the command that `kontiki token create --role server --print-join-command` prints, after `kontiki reset` if it was a master before";

/// The store's key of the invitation for the peer key with this pin.
pub(crate) fn invitation_key(key_pin: &str) -> Bytes {
    format!("/raft/invitations/{key_pin}").into()
}

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sender<'a> {
    /// The id that it states.
    pub(super) id: u64,
    /// The pin of the key that it has used in the handshake.
    pub(super) key_pin: &'a str,
}

/// Why a request is not served.
#[derive(Debug)]
pub(super) enum Denial {
    /// The sender states the id or the key of another.
    Impersonation,
    /// The sender is no member, and gets this response.
    Response(Box<PeerResponse>),
}

impl From<PeerResponse> for Denial {
    fn from(response: PeerResponse) -> Denial {
        Denial::Response(Box::new(response))
    }
}

impl PeerHandler {
    /// The key that the membership has for a member.
    pub(super) fn key_pin_of(&self, id: u64) -> Option<String> {
        self.find_member(|listed, _| listed == id)?.key_pin
    }

    /// Checks that the sender may make this request.
    pub(super) async fn authorize(
        &self,
        sender: Sender<'_>,
        request: &PeerRequest,
    ) -> Result<(), Denial> {
        let vote = match request {
            PeerRequest::Append(rpc) => &rpc.vote,
            PeerRequest::PreVote(rpc) | PeerRequest::Vote(rpc) => &rpc.vote,
            PeerRequest::TransferLeader(rpc) => rpc.from_leader(),
            PeerRequest::Admit(member) | PeerRequest::Relocate(member)
                if member.key_pin.as_deref() != Some(sender.key_pin) =>
            {
                return Err(Denial::Impersonation);
            }
            _ if self.is_member(sender)? => return Ok(()),
            PeerRequest::Admit(member) => return self.check_invitation(sender, member).await,
            // A former member finds out with these that it was removed.
            PeerRequest::ReadIndex
            | PeerRequest::Members
            | PeerRequest::Leader
            | PeerRequest::State
            | PeerRequest::Locate(_) => return Ok(()),
            PeerRequest::Propose(_)
            | PeerRequest::Remove(_)
            | PeerRequest::Relocate(_)
            | PeerRequest::Check(_) => return Err(self.deny_stranger(sender).await),
        };
        self.authorize_vote(sender, vote).await
    }

    /// Checks that the sender may act as a leader or a candidate with this vote.
    pub(super) async fn authorize_vote(
        &self,
        sender: Sender<'_>,
        vote: &Vote,
    ) -> Result<(), Denial> {
        if vote.leader_id.voted_for != sender.id {
            return Err(Denial::Impersonation);
        }
        // A member that has been away may not know the leader, and learns of it only from its log.
        if self.is_member(sender)? || !self.has_other_leader(sender).await {
            return Ok(());
        }
        Err(self.deny_stranger(sender).await)
    }

    fn find_member(&self, matches: impl Fn(u64, &Member) -> bool) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let mut members = metrics.membership_config.nodes();
        members.find_map(|(id, member)| matches(*id, member).then(|| member.clone()))
    }

    /// Whether the sender has the key of a member. A repaired member has it under a new id.
    fn is_member(&self, sender: Sender<'_>) -> Result<bool, Denial> {
        let pin = Some(sender.key_pin);
        match self.find_member(|id, _| id == sender.id) {
            Some(member) if member.accepts_key(pin) => Ok(true),
            Some(_) => Err(Denial::Impersonation),
            None => Ok(self
                .find_member(|_, m| m.key_pin.as_deref() == pin)
                .is_some()),
        }
    }

    async fn has_other_leader(&self, sender: Sender<'_>) -> bool {
        if self.raft.is_leader() {
            return self.is_confirmed_leader().await;
        }
        let silence = self.election_guard.leader_silence();
        let vote = self.raft.server_metrics().borrow_watched().vote;
        vote.leader_id.voted_for != sender.id
            && self
                .find_member(|id, _| id == vote.leader_id.voted_for)
                .is_some()
            && silence.is_some_and(|silence| silence < MEMBER_UNHEALTHY_AFTER)
    }

    async fn is_confirmed_leader(&self) -> bool {
        confirm_as_leader(&self.raft, &self.core.timing)
            .await
            .is_ok()
    }

    async fn deny_stranger(&self, sender: Sender<'_>) -> Denial {
        if self.is_removed(sender.id).await {
            return PeerResponse::NotMember.into();
        }
        self.not_leader()
    }

    fn not_leader(&self) -> Denial {
        PeerResponse::NotLeader(super::membership::current_leader_id(&self.raft)).into()
    }

    async fn check_invitation(&self, sender: Sender<'_>, member: &Member) -> Result<(), Denial> {
        // Only a confirmed leader has applied all invitations.
        if !self.raft.is_leader() || !self.is_confirmed_leader().await {
            return Err(self.not_leader());
        }
        // A member can need a repair before it has recorded its key.
        let unrecorded = Member {
            key_pin: None,
            ..member.clone()
        };
        match self
            .core
            .state
            .current_record(&invitation_key(sender.key_pin))
        {
            Ok(Some(_)) => Ok(()),
            Ok(None)
                if self
                    .find_member(|_, listed| *listed == unrecorded)
                    .is_some() =>
            {
                Ok(())
            }
            Ok(None) => Err(PeerResponse::Refused(NOT_INVITED_MESSAGE.to_owned()).into()),
            Err(error) => Err(PeerResponse::Unavailable(error.to_string()).into()),
        }
    }
}

//! The types with which this store configures openraft.

use std::sync::Arc;

use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{OptionalSend, RaftTypeConfig};

use crate::Member;
use crate::command::{CommandResult, RaftCommand};
use crate::platform::Runtime;

/// openraft's parameters.
///
/// The leader id is the standard one: a term elects at most one leader, so a log id is a term and
/// an index. This is in every stored entry and cannot be changed later.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Arc<RaftCommand>;
    type R = CommandResult;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, Member>;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = openraft::EntryPayload<Self::D, Self::Membership>;
    type Entry =
        openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    // Tokio, which is made deterministic in the simulation.
    type AsyncRuntime = Runtime;
    type Responder<T>
        = CallbackResponder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// Calls a function with an entry's result, so that no task has to wait for it.
pub(crate) struct CallbackResponder<T>(pub(crate) Box<dyn FnOnce(T) + Send>);

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for CallbackResponder<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

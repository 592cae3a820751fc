//! The fence: a key in the store that names the master whose scheduler and controllers may write.
//! Its revision is a fencing token: a precondition of each of their writes, so that a deposed
//! leader cannot write.

use bytes::Bytes;
use kontiki_api::{ApiError, Reason, view};
use kontiki_raft::{Precondition, Revision, TxnOutcome};
use kontiki_storage::{keys, records};
use serde::Serialize;

use super::{Engine, store_api_error};

/// How often the fence is written again after a conflict with another master.
const TRIES_MAX: usize = 8;

/// The value of the fence.
#[view(unchecked, Serialize)]
pub struct Leader {
    /// The id of the store's cluster. A restored snapshot contains the fence of another cluster,
    /// whose terms do not compare.
    pub cluster: String,
    /// The Raft term in which the leader was elected.
    pub term: u64,
    /// The leader's name and member ID.
    pub holder: String,
}

impl Engine {
    /// Writes the fence and returns its revision. From then on the writes of controllers of other
    /// masters are refused.
    ///
    /// # Errors
    /// Another master has written it in a later term, or the store is unavailable.
    pub(crate) async fn acquire_fence(&self, leader: &Leader) -> Result<u64, ApiError> {
        let key = Bytes::from_static(keys::LEADER);
        for _ in 0..TRIES_MAX {
            self.wait_for_read_index().await?;
            let stored = self
                .store
                .get(&key, None)
                .map_err(|e| store_api_error(&e))?;
            let stored_leader = stored
                .as_ref()
                .and_then(|kv| serde_json::from_slice::<Leader>(&kv.value).ok());
            if let Some(current) = stored_leader
                && current.cluster == leader.cluster
                && current.term > leader.term
            {
                let why = format!(
                    "{} runs the controllers since term {}, which is later than term {}",
                    current.holder, current.term, leader.term
                );
                return Err(ApiError::new(Reason::Conflict, why));
            }
            let revision = stored.map_or(Revision::ZERO, |kv| kv.mod_revision);
            let value = serde_json::to_vec(leader).map_err(ApiError::internal)?;
            let txn = records::put_if_unchanged(key.clone(), revision, value.into());
            let outcome = self.store.txn(txn).await;
            match outcome.map_err(|e| store_api_error(&e))? {
                TxnOutcome::Committed { revision } => return Ok(revision.0),
                TxnOutcome::PreconditionFailed { .. } => {}
            }
        }
        Err(fence_conflict())
    }
}

/// The precondition that the fence still has this revision.
pub(super) fn fence_unchanged(fence: u64) -> Precondition {
    Precondition::ModRevision {
        key: Bytes::from_static(keys::LEADER),
        revision: Revision(fence),
    }
}

/// The error for a write with an outdated fence revision.
pub(super) fn fence_conflict() -> ApiError {
    ApiError::new(Reason::Conflict, "another master runs the controllers")
}

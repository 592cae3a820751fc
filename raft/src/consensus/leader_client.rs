//! Finds the Raft leader and sends requests to it.
//!
//! While there is no leader, a request waits for one until a deadline. A request that the leader
//! may have received is not retried here, because only the caller knows whether it is idempotent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::Raft;
use super::log::RaftLog;
use super::store_core::StoreCore;
use super::transport::{
    PeerCallError, PeerRequest, PeerResponse, PeerTarget, PeerTransport, REMOVED_MEMBER_MESSAGE,
};
use crate::consensus::type_config::LogId;
use crate::limits::{LEADER_RETRY_INTERVAL, LEADER_WAIT_DURING_OUTAGE_MAX, LEADER_WAIT_MAX};
use crate::{Member, StoreError};

/// Sends requests to the current leader.
pub(crate) struct LeaderClient {
    pub(super) core: Arc<StoreCore>,
    pub(crate) raft: Raft,
    pub(super) transport: Arc<dyn PeerTransport>,
    pub(super) wait: LeaderWait,
    pub(super) log: RaftLog,
    /// The last term in which this member's state was found equal to the leader's.
    pub(super) compared_term: AtomicU64,
}

/// How long requests wait for a leader.
#[derive(Debug, Default)]
pub(super) struct LeaderWait {
    /// Whether the last request found no leader.
    last_wait_failed: AtomicBool,
}

impl LeaderWait {
    fn timeout(&self) -> Duration {
        if self.last_wait_failed.load(Ordering::Relaxed) {
            LEADER_WAIT_DURING_OUTAGE_MAX
        } else {
            LEADER_WAIT_MAX
        }
    }

    fn record<T>(&self, result: &Result<T, StoreError>) {
        match result {
            Ok(_) => self.last_wait_failed.store(false, Ordering::Relaxed),
            Err(StoreError::Unavailable { .. }) => {
                self.last_wait_failed.store(true, Ordering::Relaxed);
            }
            Err(_) => {}
        }
    }
}

/// The result of sending a request to the leader.
#[derive(Debug)]
pub(super) enum LeaderReply {
    /// This member is the leader, so the caller handles the request itself.
    Local,
    /// The response of another leader.
    Remote(PeerResponse),
}

impl LeaderClient {
    /// The leader, as far as this member knows.
    pub(super) fn current_leader(&self) -> Option<PeerTarget> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&id)?;
        Some(self.target(id, member))
    }

    /// The leader of this term, if it is known. While a new vote is being saved, the log has its
    /// term already, and Raft still reports the former leader.
    pub(super) fn leader_of_term(&self, term: u64) -> Option<PeerTarget> {
        let reported_term = self
            .raft
            .server_metrics()
            .borrow_watched()
            .vote
            .leader_id
            .term;
        self.current_leader().filter(|_| reported_term == term)
    }

    /// All members except this one.
    pub(super) fn other_members(&self) -> Vec<PeerTarget> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes();
        let others = members.filter(|(id, _)| **id != self.core.identity.node_id);
        others
            .map(|(id, member)| self.target(*id, member))
            .collect()
    }

    /// The target for a member of the membership, which may have announced another address.
    fn target(&self, id: u64, member: &Member) -> PeerTarget {
        self.core.addresses.set(id, &member.address);
        let address = self.core.addresses.get(id);
        PeerTarget { id, address }
    }

    /// The deadline until which a new request waits for a leader.
    pub(super) fn leader_wait_deadline(&self) -> Instant {
        Instant::now() + self.wait.timeout()
    }

    /// Records whether a request found a leader, which decides how long the next ones wait.
    pub(super) fn record_whether_leader_was_found<T>(&self, result: &Result<T, StoreError>) {
        self.wait.record(result);
    }

    /// Returns when the leader changes. The current leader may be partitioned and never respond.
    pub(super) async fn leader_changed(&self) {
        let mut metrics = self.raft.server_metrics();
        let old_leader = metrics.borrow_watched().current_leader;
        while metrics.changed().await.is_ok() {
            let leader = metrics.borrow_watched().current_leader;
            if leader.is_some() && leader != old_leader {
                return;
            }
        }
        // Raft has shut down; the caller drops this future.
        std::future::pending::<()>().await;
    }

    /// Sends a request to the leader, and retries until `deadline` as long as no leader has
    /// received it. Each attempt takes at most `timeout`.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] when there is no leader, and nothing was done;
    /// [`StoreError::OutcomeUnknown`] when the response was lost.
    pub(super) async fn call(
        &self,
        request: impl Fn() -> PeerRequest + Send,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<LeaderReply, StoreError> {
        let mut last_failure = "no leader is known".to_owned();
        loop {
            if let Some(target) = self.current_leader() {
                if target.id == self.core.identity.node_id {
                    if self.raft.is_leader() {
                        return Ok(LeaderReply::Local);
                    }
                } else {
                    match self.transport.call(&target, request(), timeout).await {
                        Ok(PeerResponse::NotLeader(_)) => {
                            last_failure = format!("{} is no longer the leader", target.address);
                        }
                        Ok(PeerResponse::Unavailable(reason)) => last_failure = reason,
                        // This member, the sender, is not in the cluster (any more).
                        Ok(PeerResponse::NotMember) => {
                            self.core.health.not_member.cancel();
                            return Err(unavailable(REMOVED_MEMBER_MESSAGE));
                        }
                        // The leader does not know whether the request takes effect, or its
                        // response was lost.
                        Ok(PeerResponse::Unknown(reason))
                        | Err(PeerCallError::OutcomeUnknown(reason)) => {
                            return Err(StoreError::OutcomeUnknown { reason });
                        }
                        Ok(response) => return Ok(LeaderReply::Remote(response)),
                        Err(PeerCallError::NotSent(reason) | PeerCallError::Rejected(reason)) => {
                            last_failure = reason;
                        }
                    }
                }
            }
            if Instant::now() >= deadline {
                return Err(unavailable(&format!("there is no leader: {last_failure}")));
            }
            tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
        }
    }

    /// Returns when this member has applied the log up to an entry.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] when that takes longer than `timeout`.
    pub(super) async fn wait_applied(
        &self,
        log_id: &LogId,
        timeout: Duration,
    ) -> Result<(), StoreError> {
        let mut progress = self.raft.watch_apply_progress();
        match tokio::time::timeout(timeout, progress.wait_until_ge(&Some(*log_id))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(StoreError::Closed),
            Err(_) => Err(unavailable(&format!(
                "this master has not caught up within {timeout:?}"
            ))),
        }
    }
}

fn unavailable(reason: &str) -> StoreError {
    StoreError::Unavailable {
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_request_without_a_leader_waits_for_long() {
        let wait = LeaderWait::default();
        assert_eq!(wait.timeout(), LEADER_WAIT_MAX);
        wait.record::<()>(&Err(unavailable("there is no leader")));
        assert_eq!(wait.timeout(), LEADER_WAIT_DURING_OUTAGE_MAX);
        // This error does not say whether there was a leader.
        wait.record::<()>(&Err(StoreError::Closed));
        assert_eq!(wait.timeout(), LEADER_WAIT_DURING_OUTAGE_MAX);
        wait.record(&Ok(()));
        assert_eq!(wait.timeout(), LEADER_WAIT_MAX);
    }
}

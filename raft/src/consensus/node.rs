//! Starts, runs and stops the Raft thread of this member, including joining a cluster.
//!
//! Consensus, the state machine, proposals, maintenance and the peer connections share one thread
//! with its own runtime: they pass work to each other without waking other threads, and the rest of
//! the process cannot delay them. Only the log is written and synced on another thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Config, ServerState, SnapshotPolicy};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::address_change::announce_address_change;
use super::connector::{PeerConnections, PeerConnector};
use super::election_guard::ElectionGuard;
use super::leader_client::{LeaderClient, LeaderWait};
use super::log::RaftLog;
use super::maintenance::Maintenance;
use super::membership::MembershipController;
use super::peer_handler::{PeerHandler, PeerHandlerOnceLock};
use super::propose::{DRAIN_TIMEOUT, Proposer, QueuedTxns};
use super::read_index::{self, ReadRequests};
use super::state_machine::StateMachine;
use super::store_core::StoreCore;
use super::transport::{
    PeerCallError, PeerRequest, PeerResponse, REMOVED_MEMBER_MESSAGE, RaftNetwork, call_leader,
};
use super::{Raft, leadership, replica_check, upkeep};
use crate::consensus::repair;
use crate::limits::{JOIN_RETRY_INTERVAL, LEADER_WAIT_MAX, MEMBER_CHANGE_TIMEOUT};
use crate::platform::RuntimeThread;
use crate::{Bootstrap, Leadership, Member, OpenError, StoreConfig};

/// How long a sole voter may take to become the leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The nice value of the Raft thread, if the process may set it. A heartbeat that waits behind the
/// API requests of a busy master would cause an election.
const THREAD_NICE: i32 = -10;
/// The maximum number of entries in one append. The log limits their bytes.
const APPEND_ENTRIES_MAX: u64 = 256;

/// A handle of the running member.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    pub(crate) leader_client: Arc<LeaderClient>,
    pub(super) membership: Arc<MembershipController>,
    /// The runtime of the Raft thread.
    pub(crate) runtime: Handle,
}

/// Receives the handle once the member is serving, or the startup error.
pub(crate) type StartResultSender = oneshot::Sender<Result<NodeHandle, OpenError>>;

/// Everything that runs on the Raft thread.
pub(crate) struct RaftNode {
    pub(crate) core: Arc<StoreCore>,
    pub(crate) log: RaftLog,
    pub(crate) config: StoreConfig,
    /// Whether this member replaces one whose data it has set aside.
    pub(crate) is_rejoining: bool,
    pub(crate) write_queue: QueuedTxns,
    pub(crate) read_requests: ReadRequests,
    pub(crate) maintenance: Maintenance,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) stop: CancellationToken,
}

impl RaftNode {
    /// Starts the Raft thread. `started` receives the result.
    pub(crate) fn spawn(
        self,
        connector: Arc<dyn PeerConnector>,
        machine: StateMachine,
        started: StartResultSender,
    ) -> io::Result<RuntimeThread> {
        RuntimeThread::start("raft", THREAD_NICE, self.run(connector, machine, started))
    }

    async fn run(
        mut self,
        connector: Arc<dyn PeerConnector>,
        machine: StateMachine,
        started: StartResultSender,
    ) {
        let startup = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(closed_while_starting()),
            startup = self.start(connector, machine) => startup,
        };
        let (handle, elections, mut peers) = match startup {
            Ok(startup) => startup,
            Err(error) => return drop(started.send(Err(error))),
        };
        let (leader, membership) = (
            Arc::clone(&handle.leader_client),
            Arc::clone(&handle.membership),
        );
        let (raft, core) = (&leader.raft, &self.core);
        // These also run while the member waits for a leader.
        let (config, log) = (&self.config, &self.log);
        let mut always = Box::pin(async {
            let (member, hints) = (&config.member, &config.peer_hints);
            tokio::select! {
                biased;
                () = core.health.failed() => {}
                () = elections.run(&leader) => {}
                () = elections.follow_longest_log(&leader) => {}
                () = announce_address_change(member, hints, &leader, &membership) => {}
                () = stop_when_not_member(&leader, member) => {}
                () = log.persist_sync_count() => {}
                () = upkeep::save_peers(&leader, config.peers_copy.as_deref()) => {}
                // The port also closes when the store stops, perhaps before its last write is
                // answered.
                reason = peers.closed() => if !self.stop.is_cancelled() {
                    core.health.mark_store_failed(reason);
                },
            }
        });
        let serving = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(closed_while_starting()),
            () = &mut always => Err(self.failure_while_starting()),
            serving = self.wait_until_serving(&leader) => serving,
        };
        if let Err(error) = serving {
            let error = core
                .health
                .failure()
                .map_or(error, |_| self.failure_while_starting());
            drop(raft.shutdown().await);
            return drop(started.send(Err(error)));
        }
        // If the receiver has stopped waiting, it has also cancelled `stop`.
        drop(started.send(Ok(handle)));
        let drain_timeout = async {
            self.stop.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let proposer = Proposer {
            leader: &leader,
            stop: &self.stop,
        };
        tokio::select! {
            biased;
            () = proposer.run(&mut self.write_queue) => {}
            () = read_index::serve(&mut self.read_requests, || read_index::confirm_leader(&leader)) => {}
            () = always => {}
            () = self.maintenance.run(raft) => {}
            () = membership.run(raft) => {}
            () = leadership::publish(raft, core, &self.leadership) => {}
            () = replica_check::run(&leader) => {}
            () = upkeep::scrub(core, config.scrub_interval) => {}
            () = upkeep::reclaim_space(&leader) => {}
            () = drain_timeout => tracing::warn!("closing the store before its last writes are answered"),
        }
        if !self.stop.is_cancelled() {
            // Raft knows why it has ended, for example because it could not read the log.
            let state = raft.metrics().borrow_watched().running_state.clone();
            let cause = state.err().map(|fatal| format!(": {fatal}"));
            let reason = format!("replication has ended{}", cause.unwrap_or_default());
            core.health.mark_store_failed(reason);
        }
        self.core
            .leads_as_sole_voter
            .store(false, Ordering::Release);
        self.write_queue.close();
        self.leadership.send_replace(Leadership::default());
        // Observers receive the applied changes; the watch cache is one.
        self.core.observers.close();
        if let Err(error) = raft.shutdown().await {
            tracing::error!(%error, "replication did not end cleanly");
        }
    }

    fn failure_while_starting(&self) -> OpenError {
        let health = &self.core.health;
        let reason = health.failure().map(|failure| failure.reason.clone());
        let reason = reason.unwrap_or_default();
        if reason == REMOVED_MEMBER_MESSAGE {
            OpenError::NotAdmitted { reason }
        } else if health.damage().is_some() {
            let path = self.core.data_dir.clone();
            OpenError::CorruptDatabase { path, reason }
        } else {
            OpenError::Start { reason }
        }
    }

    /// Starts Raft, and serves the other members.
    async fn start(
        &self,
        connector: Arc<dyn PeerConnector>,
        machine: StateMachine,
    ) -> Result<(NodeHandle, Arc<ElectionGuard>, PeerConnections), OpenError> {
        let node_id = self.core.identity.node_id;
        let handler = Arc::new(PeerHandlerOnceLock::default());
        let peers = connector
            .connect(&self.core, Arc::clone(&handler), self.stop.clone())
            .await?;
        let network = RaftNetwork {
            core: Arc::clone(&self.core),
            transport: Arc::clone(&peers.transport),
        };
        let config = self.raft_config().validate().map_err(start_error)?;
        let raft = Raft::new(
            node_id,
            Arc::new(config),
            network,
            self.log.clone(),
            machine,
        )
        .await
        .map_err(start_error)?;
        let leader = Arc::new(LeaderClient {
            core: Arc::clone(&self.core),
            raft: raft.clone(),
            transport: Arc::clone(&peers.transport),
            wait: LeaderWait::default(),
            log: self.log.clone(),
            compared_term: AtomicU64::new(0),
        });
        let membership = Arc::new(MembershipController::new(Arc::clone(&self.core)));
        let is_restart = raft.is_initialized().await.map_err(start_error)?;
        let elections = Arc::new(ElectionGuard::new(is_restart));
        if !is_restart {
            match &self.config.bootstrap {
                Bootstrap::NewCluster => {
                    let members = BTreeMap::from([(node_id, self.config.member.clone())]);
                    raft.initialize(members).await.map_err(start_error)?;
                }
                Bootstrap::Join(_) => {}
                Bootstrap::RefuseEmptyDirectory => {
                    return Err(start_error("the data directory has no member in it"));
                }
            }
        }
        handler.set(Arc::new(PeerHandler {
            core: Arc::clone(&self.core),
            raft,
            membership: Arc::clone(&membership),
            election_guard: Arc::clone(&elections),
            leader: Arc::clone(&leader),
            address: self.config.member.address.clone(),
        }));
        let handle = NodeHandle {
            leader_client: leader,
            membership,
            runtime: Handle::current(),
        };
        Ok((handle, elections, peers))
    }

    /// Returns when this member has a leader and has caught up with it.
    async fn wait_until_serving(&self, leader: &LeaderClient) -> Result<(), OpenError> {
        let raft = &leader.raft;
        if raft.voter_ids().eq([self.core.identity.node_id]) {
            // A sole voter elects itself, without waiting for the election timeout.
            // `false`: no pre-vote round.
            raft.trigger().elect(false).await.map_err(start_error)?;
            raft.wait(Some(START_TIMEOUT))
                .state(ServerState::Leader, "leading as the only voter")
                .await
                .map_err(start_error)?;
            // Everything that was acknowledged before a crash is applied when this returns.
            return tokio::time::timeout(START_TIMEOUT, read_index::confirm_leader(leader))
                .await
                .map_err(start_error)?
                .map_err(start_error);
        }
        if let Bootstrap::Join(seeds) = &self.config.bootstrap
            && !self.is_member(raft)
        {
            self.join(leader, seeds).await?;
            // A joining member has nothing to serve until it has received the state, so there is no
            // timeout.
            while let Err(error) = read_index::confirm_leader(leader).await {
                tracing::info!(%error, "catching up with the cluster");
                tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
            }
            return Ok(());
        }
        let differs = StoreCore::state_differs_error().to_string();
        loop {
            let confirmed =
                tokio::time::timeout(LEADER_WAIT_MAX, read_index::confirm_leader(leader));
            let error = match confirmed.await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no leader has been found yet".to_owned(),
            };
            if error != differs && self.core.check_serving().is_ok() {
                // All masters may have lost power. This member has its state, and serves as soon as
                // a quorum is back.
                tracing::warn!(
                    error,
                    "waiting for the other masters; if they have new addresses, name one with --store-peers"
                );
                return Ok(());
            }
            tracing::error!("{differs}: it serves nothing until a majority shows which is right");
            tokio::time::sleep(LEADER_WAIT_MAX).await;
        }
    }

    /// Whether a committed membership contains this node. An uncommitted admission can still be
    /// lost if the leader crashes.
    fn is_member(&self, raft: &Raft) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut members = metrics.committed_membership_config.nodes();
        members.any(|(id, _)| *id == self.core.identity.node_id)
    }

    /// Sends join requests to `seeds` (the addresses of existing members) until the leader admits
    /// this node.
    async fn join(&self, leader: &LeaderClient, seeds: &[String]) -> Result<(), OpenError> {
        let mut seeds: Vec<String> = seeds.to_vec();
        // A leader may admit this node and fail before it responds. Then the log shows the
        // admission, and this member may even lead already.
        while !self.is_member(&leader.raft) {
            for address in seeds.clone() {
                let request = PeerRequest::Admit(self.config.member.clone());
                let response =
                    call_leader(&*leader.transport, &address, request, MEMBER_CHANGE_TIMEOUT).await;
                match response {
                    Ok(PeerResponse::Done) => return Ok(()),
                    Ok(PeerResponse::Refused(reason)) if !self.is_rejoining => {
                        return Err(OpenError::NotAdmitted { reason });
                    }
                    Ok(PeerResponse::Refused(reason)) => {
                        tracing::info!(
                            reason,
                            "waiting until the leader has noticed the end of the member that this one replaces"
                        );
                    }
                    Ok(PeerResponse::NotLeader(_)) => {}
                    Ok(other) => {
                        tracing::info!(?other, address, "not admitted yet");
                    }
                    Err(PeerCallError::Rejected(reason)) => {
                        return Err(OpenError::NotAdmitted { reason });
                    }
                    Err(error) => {
                        tracing::info!(%error, address, "a master of the cluster cannot be reached");
                    }
                }
            }
            seeds.rotate_left(1);
            tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
        }
        Ok(())
    }

    fn raft_config(&self) -> Config {
        let timing = &self.core.timing;
        let ms = |duration: Duration| duration.as_millis() as u64;
        Config {
            cluster_name: self.core.identity.cluster.clone(),
            heartbeat_interval: ms(timing.heartbeat),
            // `ElectionGuard` starts the elections. The first time remains the time-out of some
            // requests; the second is how long a leader accepts writes without a quorum.
            enable_elect: false,
            election_timeout_min: ms(timing.base_timeout() / 2),
            election_timeout_max: ms(timing.base_timeout() + timing.extension_max),
            max_payload_entries: APPEND_ENTRIES_MAX,
            // The log is purged by size in bytes, not by entry count: see `maintenance`.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: u64::MAX,
            // A restarted leader may have applied less than it had acknowledged, so it has to be
            // elected again.
            enable_leader_restore: Some(false),
            ..Config::default()
        }
    }
}

/// Stops the store once a leader has said that this member is not in its cluster. If another member
/// with the same name and address is, this is an older copy of that one's disk, and is repaired.
async fn stop_when_not_member(leader: &LeaderClient, member: &Member) {
    let health = &leader.core.health;
    health.not_member.cancelled().await;
    let others = Vec::from_iter(
        leader
            .other_members()
            .into_iter()
            .map(|other| other.address),
    );
    if repair::is_replaced(&*leader.transport, &others, member).await {
        let reason = "it is an older copy of this master's disk, from before its last repair";
        health.stop_for_repair(reason.to_owned());
    } else {
        health.mark_store_failed(REMOVED_MEMBER_MESSAGE);
    }
}

fn closed_while_starting() -> OpenError {
    start_error("the store was closed while it started")
}

fn start_error(error: impl std::fmt::Display) -> OpenError {
    OpenError::Start {
        reason: error.to_string(),
    }
}

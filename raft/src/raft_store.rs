//! The replicated store: opens the data directory and the database, starts the Raft thread, and
//! implements [`Store`].

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::command::{CommandResult, RaftCommand};
use crate::consensus::admin;
use crate::consensus::connector::PeerConnector;
use crate::consensus::log::RaftLog;
use crate::consensus::maintenance::Maintenance;
use crate::consensus::node::{NodeHandle, RaftNode};
use crate::consensus::peer_identity::invitation_key;
use crate::consensus::propose::{self, WriteQueue};
use crate::consensus::read_index::ReadIndexer;
use crate::consensus::repair;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::store_core::StoreCore;
use crate::consensus::transport::{NoPeers, REMOVED_MEMBER_MESSAGE};
use crate::datadir::DataDir;
use crate::datadir::peers::Peers;
use crate::datadir::set_aside::recorded_damage;
use crate::datadir::space::DiskSpace;
use crate::error::DatabaseFault;
use crate::error::database_error;
use crate::limits::{HISTORY_PAGE_ROWS_MAX, INVITATION_TTL, LEADER_RETRY_INTERVAL};
use crate::observers::{History, Observer, ObserverRegistration};
use crate::platform::{self, RuntimeThread};
use crate::storage::state::AppliedState;
use crate::storage::torn_log::open_discarding_torn_writes;
use crate::storage::{Db, DbError, OpenMode};
use crate::transaction;
use crate::{
    Bootstrap, ChangePage, ClusterError, KeyValue, Leadership, MemberStatus, Op, OpenError,
    PeerConfig, Range, RangePage, Repair, Revision, Store, StoreConfig, StoreError, StoreFailure,
    StoreMetrics, Txn, TxnOutcome,
};

/// The [`Store`] that is replicated with Raft and persisted in RocksDB.
///
/// Its files are closed when it is dropped.
pub struct RaftStore {
    core: Arc<StoreCore>,
    log: RaftLog,
    node: NodeHandle,
    write_queue: WriteQueue,
    read_indexer: ReadIndexer,
    leadership: watch::Receiver<Leadership>,
    stop: CancellationToken,
    raft_thread: Mutex<Option<RuntimeThread>>,
    repair: Option<Repair>,
    /// Locked until the store is dropped.
    _data_dir: DataDir,
}

impl RaftStore {
    /// Replaces [`StoreConfig::quota_bytes`].
    pub fn set_quota(&self, bytes: u64) {
        self.core.quota_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Opens the store in its data directory, which is created if it does not exist. Returns when
    /// the store is writable and has applied every acknowledged write. Without a quorum it returns
    /// after a few seconds, and serves once the quorum is back.
    ///
    /// A damaged or outdated member waits for a quorum of the others, sets its data aside, and
    /// joins again with a new id.
    ///
    /// # Errors
    /// Fails if the directory cannot be used or repaired, and leaves it unchanged.
    pub async fn open(mut config: StoreConfig) -> Result<RaftStore, OpenError> {
        let connector: Arc<dyn PeerConnector> = match &config.peers {
            Some(peers) => Arc::new(peers.clone()),
            None if matches!(config.bootstrap, Bootstrap::Join(_)) => {
                return Err(OpenError::InvalidConfig {
                    reason: "joining a cluster as a master requires a peer port".to_owned(),
                });
            }
            None => Arc::new(NoPeers),
        };
        let key_pin = config.peers.as_ref().map(PeerConfig::key_pin).transpose()?;
        config.member.key_pin.clone_from(&key_pin);
        let joins = matches!(config.bootstrap, Bootstrap::Join(_));
        let store = RaftStore::open_with(config, Db::open, connector).await?;
        if joins && let Err(error) = store.withdraw_invitation(key_pin).await {
            tracing::warn!(%error, "the invitation of this master stays until it expires");
        }
        Ok(store)
    }

    /// Opens the store with a custom database and transport, such as the simulation's.
    pub(crate) async fn open_with(
        config: StoreConfig,
        open_database: impl Fn(&Path, OpenMode) -> Result<Db, DbError> + Clone + Send + Sync + 'static,
        connector: Arc<dyn PeerConnector>,
    ) -> Result<RaftStore, OpenError> {
        config.validate()?;
        let open = || {
            let (config, open_database) = (config.clone(), open_database.clone());
            let connector = Arc::clone(&connector);
            Box::pin(async move {
                // This does file I/O for many milliseconds, so it runs on a blocking thread.
                let files = spawn_blocking(move || OpenedFiles::open(config, open_database));
                files.await?.start(connector).await
            })
        };
        let error = match open().await {
            Ok(store) => return Ok(store),
            Err(error) => error,
        };
        let repair = repair::set_aside_if_damaged(error, &config, &*connector).await?;
        let mut store = open().await?;
        store.repair = Some(repair);
        Ok(store)
    }

    /// The repair that opening the store has made, if any.
    pub fn repair(&self) -> Option<&Repair> {
        self.repair.as_ref()
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> &str {
        &self.core.identity.cluster
    }

    /// This member's id.
    pub fn node_id(&self) -> u64 {
        self.core.identity.node_id
    }

    /// The members by id, as the leader knows them.
    ///
    /// # Errors
    /// [`ClusterError::Store`] when there is no leader.
    pub async fn members(&self) -> Result<Vec<MemberStatus>, ClusterError> {
        let listed = self.on_raft_thread(|node| async move { admin::members(&node).await });
        // A store that has closed itself, as after its removal, says why.
        let explain = |closed| self.core.check_serving().err().unwrap_or(closed);
        listed.await.map_err(explain)?
    }

    /// The members as this one last knew them, which needs no leader. Those that respond now are
    /// healthy; none leads or has a lag. Empty if the store is closed.
    pub async fn probe_members(&self) -> Vec<MemberStatus> {
        self.on_raft_thread(|node| async move { admin::probe_members(&node).await })
            .await
            .unwrap_or_default()
    }

    /// Lets the machine with this [key](PeerConfig::key_pin) join once, within an hour.
    ///
    /// # Errors
    /// The invitation cannot be written.
    pub async fn invite(&self, key_pin: &str) -> Result<(), StoreError> {
        self.write(Op::Put {
            key: invitation_key(key_pin),
            value: Bytes::new(),
            ttl: Some(INVITATION_TTL),
        })
        .await
    }

    async fn withdraw_invitation(&self, key_pin: Option<String>) -> Result<(), StoreError> {
        match key_pin.as_deref().map(invitation_key) {
            Some(key) if self.get(&key, None)?.is_some() => self.write(Op::Delete { key }).await,
            _ => Ok(()),
        }
    }

    async fn write(&self, op: Op) -> Result<(), StoreError> {
        self.txn(Txn {
            preconditions: Vec::new(),
            ops: vec![op],
        })
        .await
        .map(drop)
    }

    /// Removes a member from the cluster, and keeps the number of voters odd. Its key needs a new
    /// invitation.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] if it is the last member or the others would have no quorum;
    /// [`ClusterError::NotFound`] if it does not exist. Nothing is changed in either case.
    pub async fn remove_member(&self, id: u64) -> Result<(), ClusterError> {
        let members = self.members().await?;
        let Some(removed) = members.into_iter().find(|member| member.id == id) else {
            return Err(ClusterError::NotFound {
                member: format!("{id:016x}"),
            });
        };
        self.withdraw_invitation(removed.member.key_pin).await?;
        self.on_raft_thread(move |node| async move { admin::remove_member(&node, id).await })
            .await?
    }

    /// Transfers the leadership to another voter if this member leads. Call it before a shutdown,
    /// so that the others need no election timeout. Returns when another member leads, or after a
    /// timeout.
    pub async fn transfer_leadership(&self) {
        let transferred = self
            .on_raft_thread(|node| async move { admin::transfer_leadership(&node).await })
            .await;
        if let Err(error) = transferred {
            tracing::debug!(%error, "the leadership is not transferred");
        }
    }

    /// Waits until this member needs a restart, because its disk has failed or its data has to be
    /// repaired. A member that was removed from the cluster keeps running instead, and fails
    /// requests with that reason.
    pub async fn wait_for_failure(&self) -> StoreFailure {
        self.core.health.failed().await;
        match self.failure() {
            Some(failure) if failure.reason != REMOVED_MEMBER_MESSAGE => failure,
            _ => std::future::pending().await,
        }
    }

    /// Why the store has stopped working, if it has.
    pub fn failure(&self) -> Option<StoreFailure> {
        self.core.health.failure().cloned()
    }

    /// Takes note of the damage that a read shows.
    fn checked<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        read.inspect_err(|error| self.core.health.note_read_error(error))
    }

    /// The database, for taking a backup.
    pub(crate) fn database(&self) -> &Db {
        &self.core.state.db
    }

    /// Runs a future on the Raft thread, which has the connections to the other members.
    async fn on_raft_thread<T: Send + 'static, F: Future<Output = T> + Send>(
        &self,
        work: impl FnOnce(NodeHandle) -> F + Send + 'static,
    ) -> Result<T, StoreError> {
        let node = self.node.clone();
        let work = async move { work(node).await };
        let task = platform::spawn_on(&self.node.runtime, work);
        task.await.map_err(|_| StoreError::Closed)
    }
}

/// An opened data directory, before anything runs.
struct OpenedFiles {
    config: StoreConfig,
    data_dir: DataDir,
    core: Arc<StoreCore>,
    log: RaftLog,
    applied: AppliedState,
}

impl OpenedFiles {
    fn open(
        mut config: StoreConfig,
        open_database: impl Fn(&Path, OpenMode) -> Result<Db, DbError>,
    ) -> Result<OpenedFiles, OpenError> {
        let cluster = config.cluster.as_deref();
        let data_dir = DataDir::open(&config.data_dir, cluster, &config.bootstrap)?;
        let path = data_dir.database_path();
        let identity = data_dir.member_identity().clone();
        // On a full disk, the database opens only once the reserve is released.
        let disk = DiskSpace::open(data_dir.path());
        if let Some(reason) = recorded_damage(data_dir.path(), identity.node_id) {
            return Err(OpenError::CorruptDatabase { path, reason });
        }
        if data_dir.is_rejoining() {
            let peers = Peers::read_either(&config, &identity.cluster);
            let seeds = peers.map(|peers| repair::seeds(&peers, &config));
            config.bootstrap = Bootstrap::Join(seeds.unwrap_or_else(|| config.peer_hints.clone()));
        }
        let corrupt = |error: io::Error| database_error(&path, error.to_string());
        let db = open_discarding_torn_writes(&data_dir, open_database)
            .map_err(|error| database_error(&path, error.to_string()))?;
        repair::check_synced_writes(&data_dir, &db)?;
        let (core, applied) = StoreCore::new(identity, db, disk, &config).map_err(corrupt)?;
        let log = RaftLog::open(Arc::clone(&core), config.fsync).map_err(corrupt)?;
        Ok(OpenedFiles {
            config,
            data_dir,
            core,
            log,
            applied,
        })
    }

    async fn start(self, connector: Arc<dyn PeerConnector>) -> Result<RaftStore, OpenError> {
        let OpenedFiles {
            config,
            mut data_dir,
            core,
            log,
            applied,
        } = self;
        let (writes, queued_writes) = WriteQueue::new(Arc::clone(&core));
        let (reads, read_requests) = ReadIndexer::new(Arc::clone(&core));
        let stop = CancellationToken::new();
        let machine = StateMachine::new(Arc::clone(&core), log.clone(), applied);
        let (leadership_sender, mut leadership) = watch::channel(Leadership::default());
        let interval = config.compaction_interval;
        let node = RaftNode {
            core: Arc::clone(&core),
            log: log.clone(),
            config,
            is_rejoining: data_dir.is_rejoining(),
            write_queue: queued_writes,
            read_requests,
            maintenance: Maintenance::new(Arc::clone(&core), log.clone(), interval),
            leadership: leadership_sender,
            stop: stop.clone(),
        };
        let (started, start_result) = oneshot::channel();
        let thread = node
            .spawn(connector, machine, started)
            .map_err(|error| start_error(&error))?;
        // Stops the thread if the caller drops this future.
        let guard = stop.clone().drop_guard();
        let started = start_result.await;
        let started = started.unwrap_or_else(|_| Err(start_error(&"the Raft thread has ended")));
        let node = match started {
            Ok(node) => node,
            Err(error) => {
                // The thread holds the database open until it exits, and the caller may retry
                // immediately.
                thread.join_async().await;
                return Err(match error {
                    OpenError::Start { reason } if DatabaseFault::Corruption.is_in(&reason) => {
                        database_error(&data_dir.database_path(), reason)
                    }
                    other => other,
                });
            }
        };
        // Records that the database is complete. After a crash before this, the next start
        // initializes the member again.
        let ready =
            spawn_blocking(move || data_dir.mark_database_complete().map(|()| data_dir)).await;
        let data_dir = match ready {
            Ok(data_dir) => data_dir,
            Err(error) => {
                stop.cancel();
                drop(node);
                thread.join_async().await;
                return Err(error);
            }
        };
        // A sole voter leads when this returns. With others, the leadership may be lost before it
        // is published.
        while node.leader_client.raft.is_leader() && !leadership.borrow_and_update().is_leader {
            let changed = tokio::time::timeout(LEADER_RETRY_INTERVAL, leadership.changed()).await;
            if let Ok(Err(_)) = changed {
                break;
            }
        }
        guard.disarm();
        Ok(RaftStore {
            core,
            log,
            node,
            write_queue: writes,
            read_indexer: reads,
            leadership,
            stop,
            raft_thread: Mutex::new(Some(thread)),
            repair: None,
            _data_dir: data_dir,
        })
    }
}

async fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OpenError> + Send + 'static,
) -> Result<T, OpenError> {
    platform::spawn_blocking(work)
        .await
        .map_err(|error| start_error(&error))?
}

fn start_error(error: &dyn std::fmt::Display) -> OpenError {
    OpenError::Start {
        reason: error.to_string(),
    }
}

#[async_trait]
impl Store for RaftStore {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        self.write_queue.write(txn).await
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        self.read_indexer.read_index().await
    }

    fn applied_revision(&self) -> Revision {
        self.core.observers.published_revision()
    }

    fn compacted_revision(&self) -> Revision {
        self.core.state.compacted_revision()
    }

    fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        let record = self.checked(match at {
            None => self.core.state.current_record(key),
            Some(at) => self.core.state.get_at(key, at),
        })?;
        Ok(transaction::key_value(key, record))
    }

    fn range(
        &self,
        range: Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        self.checked(self.core.state.range(&range, at, limit))
    }

    fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError> {
        self.checked(self.core.state.count(range, at))
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
    ) -> Result<ChangePage, StoreError> {
        let history = &self.core.state;
        self.checked(History::changes(
            history,
            range,
            from,
            to,
            HISTORY_PAGE_ROWS_MAX,
        ))
    }

    fn observe(
        &self,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError> {
        let history = &self.core.state;
        let registered = self.core.observers.register(history, range, observer);
        // A master cannot serve without its observers, so it does not wait for the leader's
        // verdict.
        registered.inspect_err(|error| {
            if matches!(error, StoreError::Storage { .. }) {
                self.core.health.mark_store_failed(error.to_string());
            }
        })
    }

    async fn compact(&self, to: Revision) -> Result<(), StoreError> {
        if self.stop.is_cancelled() {
            return Err(StoreError::Closed);
        }
        let current = self.applied_revision();
        if to > current {
            return Err(StoreError::FutureRevision {
                requested: to,
                current,
            });
        }
        let result = self
            .on_raft_thread(move |node| async move {
                propose::propose_via_leader(&node.leader_client, RaftCommand::Compact { to }).await
            })
            .await??;
        debug_assert!(matches!(result, CommandResult::Compacted(compacted) if compacted >= to));
        self.core.maintenance.wake.notify_one();
        Ok(())
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    fn growth_refusal(&self) -> Option<String> {
        self.core.growth_refusal()
    }

    async fn member_names(&self) -> Vec<String> {
        let names = self.on_raft_thread(|node| async move { admin::member_names(&node) });
        names.await.unwrap_or_default()
    }

    fn calling_cluster(&self) -> Option<String> {
        const SILENCE_MAX: std::time::Duration = std::time::Duration::from_secs(30);
        let (cluster, called) = self.core.foreign_call.lock().clone()?;
        (called.elapsed() < SILENCE_MAX).then_some(cluster)
    }

    fn metrics(&self) -> StoreMetrics {
        let counters = &self.core.counters;
        StoreMetrics {
            applied_revision: self.applied_revision().0,
            compacted_revision: self.compacted_revision().0,
            log_entries: self.log.len(),
            log_bytes_total: counters.log_bytes.load(Ordering::Relaxed),
            txns_total: counters.txns.load(Ordering::Relaxed),
            overloaded_total: counters.overloaded.load(Ordering::Relaxed),
            expired_total: counters.expired.load(Ordering::Relaxed),
            state_bytes: self.core.hashes.summary().bytes,
            quota_bytes: self.core.effective_quota().0,
            memory_bytes: self.core.memory.state_bytes(),
            memory_quota_bytes: self.core.memory.state_quota_bytes(),
            disk_free_bytes: self.core.disk.measure().free_bytes,
            leader_changes_total: counters.leader_changes.load(Ordering::Relaxed),
            hash_checks_total: counters.hash_checks.load(Ordering::Relaxed),
            hash_mismatches_total: counters.hash_mismatches.load(Ordering::Relaxed),
            scrubs_total: counters.scrubs.load(Ordering::Relaxed),
            timeout_extension: self.core.timing.extension(),
            txns_per_entry: counters.txns_per_entry.clone(),
            fsync_seconds: counters.fsync_seconds.clone(),
        }
    }

    async fn shutdown(&self) {
        self.stop.cancel();
        let thread = self.raft_thread.lock().take();
        if let Some(thread) = thread {
            thread.join_async().await;
        }
    }
}

impl Drop for RaftStore {
    fn drop(&mut self) {
        self.stop.cancel();
        // An observer that owns the store may drop it on the Raft thread itself; `join` then
        // returns at once.
        if let Some(thread) = self.raft_thread.lock().take() {
            thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_file_that_cannot_be_opened_is_not_reported_as_in_use() {
        let classify =
            |reason: &str| database_error(Path::new("/d"), format!("IO error: {reason}"));
        let held = classify("While lock file: /d/LOCK: Resource temporarily unavailable");
        assert!(matches!(held, OpenError::InUse { .. }), "{held}");
        for cause in ["Permission denied", "Read-only file system"] {
            let error = classify(&format!("while open a file for lock: /d/LOCK: {cause}"));
            assert!(matches!(error, OpenError::Io { .. }), "{error}");
        }
    }
}

//! The state that the threads of a replicated store share: database, observers, peer addresses,
//! counters and health.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kontiki_cost::{MemoryShortage, ProcessMemory};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::findings::Findings;
use super::health::StoreHealth;
use super::state_hashes::StateHashes;
use super::timing::Timing;
use crate::datadir::MemberIdentity;
use crate::datadir::space::DiskSpace;
use crate::metrics::Counters;
use crate::observers::Observers;
use crate::snapshot::SnapshotTransfers;
use crate::storage::state::{AppliedState, StoredState};
use crate::storage::summary::StateSummary;
use crate::storage::{Db, keys};
use crate::{MemberProblem, StoreConfig, StoreError, platform};

/// The shared part of a replicated store: its interface, the Raft thread and the log thread use it.
pub(crate) struct StoreCore {
    pub(crate) identity: MemberIdentity,
    pub(crate) state: StoredState,
    /// The receivers of applied changes, such as the watch cache. A registration may outlive the
    /// store: it keeps this alive, but not the store's files.
    pub(crate) observers: Arc<Observers>,
    pub(crate) snapshots: SnapshotTransfers,
    pub(crate) maintenance: MaintenanceSignals,
    pub(crate) counters: Counters,
    pub(crate) health: StoreHealth,
    pub(crate) addresses: PeerAddresses,
    pub(crate) data_dir: PathBuf,
    pub(crate) disk: DiskSpace,
    pub(crate) quota_bytes: AtomicU64,
    pub(crate) memory: Arc<ProcessMemory>,
    pub(crate) hashes: StateHashes,
    /// What the leader has last concluded about the members.
    pub(crate) findings: watch::Sender<Findings>,
    pub(crate) timing: Arc<Timing>,
    pub(crate) clock: StoreClock,
    /// Whether this member leads as the only voter. Then no other member can have committed
    /// anything, a write is answered only when it is applied here, and a read needs no
    /// confirmation.
    pub(crate) leads_as_sole_voter: AtomicBool,
    /// The other cluster whose member has last called this one, and when.
    pub(crate) foreign_call: Mutex<Option<(String, Instant)>>,
}

impl StoreCore {
    /// Reads the applied position from the database and creates the core.
    pub(crate) fn new(
        identity: MemberIdentity,
        db: Db,
        disk: DiskSpace,
        config: &StoreConfig,
    ) -> io::Result<(Arc<StoreCore>, AppliedState)> {
        let db = Arc::new(db);
        let applied: Option<AppliedState> = db.get_meta(keys::META_APPLIED)?;
        let applied = applied.unwrap_or_default();
        let summary =
            StateSummary::load(&db.pin_current_database().view(), applied.progress.revision);
        let hashes = StateHashes::default();
        hashes.record(&applied, summary.map_err(io::Error::other)?);
        let data_dir = config.data_dir.clone();
        let snapshots = SnapshotTransfers::new(Arc::clone(&db), data_dir.clone());
        let state = StoredState::new(db, applied.progress.compacted).map_err(io::Error::other)?;
        let deadline_ms = state.earliest_expiry_ms().map_err(io::Error::other)?;
        let observers = Arc::new(Observers::default());
        // Sets the published revision, without any changes to deliver.
        observers.publish(&[], applied.progress.revision);
        let core = StoreCore {
            health: StoreHealth::new(data_dir.clone(), identity.node_id),
            identity,
            state,
            observers,
            snapshots,
            maintenance: MaintenanceSignals {
                wake: Notify::new(),
                next_expiry_ms: AtomicU64::new(deadline_ms.unwrap_or(u64::MAX)),
                history_revisions_max: config.history_revisions_max,
                interval_bytes: AtomicU64::new(0),
            },
            counters: Counters::default(),
            data_dir,
            disk,
            quota_bytes: config.quota_bytes.into(),
            memory: Arc::clone(&config.memory),
            hashes,
            findings: watch::Sender::default(),
            timing: Arc::new(Timing::new(config)),
            clock: StoreClock(Mutex::new((applied.progress.time_ms, Instant::now()))),
            addresses: PeerAddresses::default(),
            leads_as_sole_voter: AtomicBool::new(false),
            foreign_call: Mutex::default(),
        };
        Ok((Arc::new(core), applied))
    }

    /// Refuses requests while the store has failed, or its state is known to differ.
    pub(crate) fn check_serving(&self) -> Result<(), StoreError> {
        if let Some(failure) = self.health.failure() {
            let reason = failure.reason.clone();
            return Err(StoreError::Unavailable { reason });
        }
        match self.findings.borrow().problems.get(&self.identity.node_id) {
            Some(MemberProblem::StateDiffers) => Err(StoreCore::state_differs_error()),
            _ => Ok(()),
        }
    }

    /// The error of a member whose state differs.
    pub(crate) fn state_differs_error() -> StoreError {
        let reason = format!("this master {}", MemberProblem::StateDiffers);
        StoreError::Unavailable { reason }
    }

    /// The problem of a member: as the leader has reported it, or as this member knows its own.
    pub(crate) fn problem_of(&self, id: u64) -> Option<MemberProblem> {
        let reported = self.findings.borrow().problems.get(&id).cloned();
        if reported.is_some() || id != self.identity.node_id {
            return reported;
        }
        let damage = self.health.damage().map(str::to_owned);
        let is_full = self.disk.measure().is_full;
        damage
            .map(MemberProblem::Damaged)
            .or(is_full.then_some(MemberProblem::DiskFull))
    }

    /// The quota, as far as this member's disk has room for it, and how to raise it.
    pub(crate) fn effective_quota(&self) -> (u64, &'static str) {
        let disk_bytes = self.disk.budget().state_bytes();
        let quota_bytes = self.quota_bytes.load(Ordering::Relaxed);
        if disk_bytes < quota_bytes {
            let remedy = "enlarge the disks of the masters, which limit the quota";
            return (disk_bytes, remedy);
        }
        (quota_bytes, "raise store.quota in the ClusterConfig")
    }

    /// See [`Store::growth_refusal`](crate::Store::growth_refusal).
    pub(crate) fn growth_refusal(&self) -> Option<String> {
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let (bytes, (quota, remedy)) = (self.hashes.summary().bytes, self.effective_quota());
        if bytes >= quota {
            let (bytes, quota) = (mib(bytes), mib(quota));
            return Some(format!(
                "the store has {bytes} MiB, and its quota is {quota} MiB: delete objects, or {remedy}"
            ));
        }
        if self.are_disks_full() {
            let remedy = "the disks of the masters are full: free space on them, or delete objects";
            return Some(remedy.to_owned());
        }
        Some(match self.memory.shortage()? {
            MemoryShortage::State {
                bytes,
                quota_bytes,
                smaller_peer,
            } => format!(
                "objects and connections take {} MiB of a master's memory, and may take {} MiB: delete objects, or add memory to {}",
                mib(bytes),
                mib(quota_bytes),
                smaller_peer.as_deref().unwrap_or("the masters")
            ),
            MemoryShortage::Peer(name) => format!(
                "the objects fill the memory that {name} has for them: delete objects, or add memory to the smallest master"
            ),
            MemoryShortage::Resident { bytes, limit_bytes } => format!(
                "a master uses {} of its {} MiB of memory: add memory, or delete objects and restart it",
                mib(bytes),
                mib(limit_bytes)
            ),
        })
    }

    /// Whether the history has to be compacted before its interval has passed.
    pub(crate) fn is_history_over_budget(&self) -> bool {
        self.maintenance.interval_bytes.load(Ordering::Relaxed)
            > self.disk.budget().compaction_interval_bytes()
    }

    /// Whether a quorum needs a member whose disk is full.
    pub(crate) fn are_disks_full(&self) -> bool {
        if self.leads_as_sole_voter.load(Ordering::Acquire) {
            self.disk.measure().is_full
        } else {
            self.findings.borrow().are_disks_full
        }
    }
}

/// The time that new entries get. The store's time never goes back, so after a clock was in the
/// future it runs on from there. Otherwise no time to live would end until the clock had caught up.
pub(crate) struct StoreClock(Mutex<(u64, Instant)>);

impl StoreClock {
    /// The store's time, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        let (time_ms, at) = *self.0.lock();
        platform::now_ms().max(time_ms.saturating_add(at.elapsed().as_millis() as u64))
    }

    /// Takes note of the time of an applied entry.
    pub(super) fn advance_to(&self, time_ms: u64) {
        let mut newest = self.0.lock();
        if time_ms
            > newest
                .0
                .saturating_add(newest.1.elapsed().as_millis() as u64)
        {
            *newest = (time_ms, Instant::now());
        }
    }
}

/// The addresses of the other members. Existing clients look them up here, so they follow an
/// address change.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses(RwLock<BTreeMap<u64, PeerAddress>>);

#[derive(Debug, Default)]
struct PeerAddress {
    /// The address in the membership.
    listed: String,
    /// The address to which the member has moved from there, before the membership could change.
    announced: Option<String>,
}

impl PeerAddresses {
    /// Sets the address that the membership has for a member.
    pub(crate) fn set(&self, id: u64, listed: &str) {
        let mut addresses = self.0.write();
        let address = addresses.entry(id).or_default();
        if address.listed != listed {
            *address = PeerAddress {
                listed: listed.to_owned(),
                announced: None,
            };
        }
    }

    /// Records that a member has moved away from its listed address. Another member's report of it
    /// may be outdated, and replaces no earlier announcement.
    pub(crate) fn announce(&self, id: u64, moved_to: &str, is_first_hand: bool) {
        if let Some(address) = self.0.write().get_mut(&id)
            && (is_first_hand || (address.announced.is_none() && address.listed != moved_to))
        {
            address.announced = Some(moved_to.to_owned());
        }
    }

    /// The address; empty if none was set.
    pub(crate) fn get(&self, id: u64) -> String {
        let current = |a: &PeerAddress| a.announced.as_ref().unwrap_or(&a.listed).clone();
        self.0.read().get(&id).map_or_default(current)
    }
}

/// Signals from the state machine to the [maintenance](super::maintenance).
pub(crate) struct MaintenanceSignals {
    /// Wakes the maintenance task early.
    pub(crate) wake: Notify,
    /// The earliest end of a time to live; [`u64::MAX`] if there is none.
    pub(crate) next_expiry_ms: AtomicU64,
    /// With more revisions of history the maintenance is woken to compact it.
    pub(crate) history_revisions_max: u64,
    /// The bytes that were applied in the current compaction interval.
    pub(crate) interval_bytes: AtomicU64,
}

#[cfg(test)]
impl StoreCore {
    /// The core of an empty store in a temporary directory, which has to be dropped after it.
    pub(crate) fn temporary() -> (tempfile::TempDir, Arc<StoreCore>) {
        use crate::storage::IfMissing;

        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(&directory.path().join("db"), IfMissing::Create.into()).unwrap();
        let identity = MemberIdentity {
            cluster: "c".to_owned(),
            node_id: 1,
        };
        let path = directory.path();
        let config = StoreConfig::new(path, "c");
        let (core, _) = StoreCore::new(identity, db, DiskSpace::open(path), &config).unwrap();
        (directory, core)
    }
}

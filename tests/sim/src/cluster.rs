//! The cluster of a simulation run: starts, stops, crashes and replaces its masters, each a
//! simulated machine with a Raft store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use simulated_raft::simulation::{Crash, SimulatedMachine, Simulation};
use simulated_raft::{Bootstrap, Member, OpenError, RaftStore, Store, StoreConfig};
use tokio_util::sync::CancellationToken;

use crate::invariants::InvariantChecker;
use crate::scenario::{MASTERS_MAX, Target};
use crate::trace::Trace;

/// The name of the cluster.
const CLUSTER: &str = "simulation";
/// The time between two attempts to start a master.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// The state of a run.
pub(crate) struct SimulatedCluster {
    pub(crate) simulation: Arc<Simulation>,
    pub(crate) event_trace: Arc<Trace>,
    pub(crate) invariants: Arc<InvariantChecker>,
    pub(crate) counts: Counts,
    masters: Mutex<Vec<Arc<SimulatedMaster>>>,
    /// Whether a member is being removed. Only one is removed at a time.
    is_changing_membership: AtomicBool,
}

/// Counts of events, which show whether a run has tested anything.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) crashes: AtomicU64,
    pub(crate) starts: AtomicU64,
    pub(crate) joined: AtomicU64,
    pub(crate) removed: AtomicU64,
    pub(crate) replaced: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) repaired: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) writes_with_unknown_outcome: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) watched_changes: AtomicU64,
    pub(crate) restarted_watches: AtomicU64,
}

pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// What a master does if it starts with an empty disk.
#[derive(Clone, Copy)]
pub(crate) enum FirstStart {
    CreateCluster,
    Join,
}

/// A master.
pub(crate) struct SimulatedMaster {
    pub(crate) machine: Arc<SimulatedMachine>,
    state: Mutex<MasterState>,
}

struct MasterState {
    /// The open store.
    store: Option<Arc<RaftStore>>,
    /// The member id, after the first start.
    id: Option<u64>,
    /// Cancelled when the machine stops.
    stopped: CancellationToken,
    started: bool,
    /// Whether the master was removed from the cluster. It is never started again.
    is_removed: bool,
    /// Whether the disk was damaged. Otherwise a repair is a false alarm.
    is_damaged: bool,
}

/// An open store and its machine.
#[derive(Clone)]
pub(crate) struct RunningMaster {
    pub(crate) machine: Arc<SimulatedMachine>,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) stopped: CancellationToken,
}

impl RunningMaster {
    pub(crate) fn name(&self) -> &str {
        self.machine.name()
    }
}

impl SimulatedMaster {
    pub(crate) fn name(&self) -> &str {
        self.machine.name()
    }

    pub(crate) fn running(&self) -> Option<RunningMaster> {
        let state = self.state.lock();
        Some(RunningMaster {
            machine: Arc::clone(&self.machine),
            store: state.store.clone()?,
            stopped: state.stopped.clone(),
        })
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.state.lock().id
    }

    /// Whether the machine runs. The store may not be open yet.
    pub(crate) fn is_started(&self) -> bool {
        self.state.lock().started
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.state.lock().is_removed
    }

    /// Allows the master to come back as a new member.
    pub(crate) fn expect_repair(&self) {
        self.state.lock().is_damaged = true;
    }

    pub(crate) fn is_leader(&self) -> bool {
        let state = self.state.lock();
        let store = state.store.as_ref();
        store.is_some_and(|store| store.leadership().borrow().is_leader)
    }
}

impl SimulatedCluster {
    pub(crate) fn new(
        simulation: Arc<Simulation>,
        recorder: Arc<Trace>,
        checks: Arc<InvariantChecker>,
    ) -> Arc<SimulatedCluster> {
        Arc::new(SimulatedCluster {
            simulation,
            event_trace: recorder,
            invariants: checks,
            counts: Counts::default(),
            masters: Mutex::default(),
            is_changing_membership: AtomicBool::new(false),
        })
    }

    pub(crate) fn trace(&self, subject: &str, event: &(impl std::hash::Hash + std::fmt::Debug)) {
        self.event_trace
            .record(self.simulation.elapsed(), subject, event);
    }

    /// All masters, including removed ones.
    pub(crate) fn masters(&self) -> Vec<Arc<SimulatedMaster>> {
        self.masters.lock().clone()
    }

    /// All masters that were not removed from the cluster.
    pub(crate) fn unremoved_masters(&self) -> Vec<Arc<SimulatedMaster>> {
        let mut masters = self.masters();
        masters.retain(|master| !master.is_removed());
        masters
    }

    /// Chooses a master with an open store.
    pub(crate) fn choose(&self, target: Target) -> Option<Arc<SimulatedMaster>> {
        let mut running = self.unremoved_masters();
        running.retain(|master| master.running().is_some());
        match target {
            Target::Leader => running.iter().find(|master| master.is_leader()).cloned(),
            Target::Any(number) if !running.is_empty() => {
                Some(Arc::clone(&running[number % running.len()]))
            }
            Target::Any(_) => None,
        }
    }

    pub(crate) fn choose_running(&self, target: Target) -> Option<RunningMaster> {
        self.choose(target)?.running()
    }

    /// Reserves the right to remove a member.
    pub(crate) fn try_begin_membership_change(&self) -> bool {
        !self.is_changing_membership.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn end_membership_change(&self) {
        self.is_changing_membership.store(false, Ordering::Relaxed);
    }

    /// Adds a master with an empty disk, unless there are too many. It is not started.
    pub(crate) fn add_master(&self) -> Option<Arc<SimulatedMaster>> {
        let mut masters = self.masters.lock();
        if masters.len() >= MASTERS_MAX {
            return None;
        }
        let master = Arc::new(SimulatedMaster {
            machine: self.simulation.add_machine(&master_name(masters.len() + 1)),
            state: Mutex::new(MasterState {
                store: None,
                id: None,
                stopped: CancellationToken::new(),
                started: false,
                is_removed: false,
                is_damaged: false,
            }),
        });
        masters.push(Arc::clone(&master));
        Some(master)
    }

    /// Starts a master.
    pub(crate) fn start(self: &Arc<Self>, master: &Arc<SimulatedMaster>, first_start: FirstStart) {
        let stopped = {
            let mut state = master.state.lock();
            if state.started || state.is_removed {
                return;
            }
            state.started = true;
            state.stopped = CancellationToken::new();
            state.stopped.clone()
        };
        self.trace(master.name(), &"starts");
        let (cluster, master) = (Arc::clone(self), Arc::clone(master));
        // The task ends when the machine stops.
        drop(tokio::spawn(async move {
            let opened = stopped
                .run_until_cancelled(cluster.open(&master, first_start))
                .await;
            let Some(store) = opened.flatten() else {
                return;
            };
            increment(&cluster.counts.starts);
            cluster.trace(master.name(), &("runs", store.node_id()));
            cluster.record_start(&master, &store);
            // As the program does, a master restarts to repair its store.
            let failure = stopped.run_until_cancelled(store.wait_for_failure()).await;
            drop(store);
            if failure.is_some_and(|failure| failure.is_repaired_by_restart) {
                cluster.crash(&master, Crash::ProcessKill);
                cluster.start(&master, FirstStart::Join);
            }
        }));
    }

    fn record_start(&self, master: &SimulatedMaster, store: &Arc<RaftStore>) {
        let mut state = master.state.lock();
        if state
            .id
            .replace(store.node_id())
            .is_some_and(|old| old != store.node_id())
        {
            increment(&self.counts.repaired);
            if !std::mem::take(&mut state.is_damaged) {
                let reason = store.repair().map(|repair| &repair.reason);
                self.invariants.fail(format!(
                    "{} repairs a store that is whole: {reason:?}",
                    master.name()
                ));
            }
        }
        state.store = Some(Arc::clone(store));
    }

    async fn open(
        &self,
        master: &SimulatedMaster,
        first_start: FirstStart,
    ) -> Option<Arc<RaftStore>> {
        loop {
            // The seeds are the addresses through which a master joins (not random seeds). Some of
            // them may belong to removed masters, or may not exist.
            let seeds = (1..=MASTERS_MAX)
                .map(master_name)
                .filter(|seed| seed != master.name());
            let config = config(&master.machine, first_start, seeds.collect());
            let opening = master
                .machine
                .spawn(Arc::clone(&master.machine).open_store(config));
            match opening.await {
                Ok(Ok(store)) => return Some(Arc::new(store)),
                Ok(Err(
                    error @ (OpenError::CorruptDatabase { .. }
                    | OpenError::CorruptMarkerFile { .. }
                    | OpenError::InvalidConfig { .. }
                    | OpenError::NotADataDirectory { .. }
                    | OpenError::Io { .. }),
                )) => {
                    self.invariants
                        .fail(format!("{} does not open: {error:?}", master.name()));
                    return None;
                }
                Ok(Err(error)) => {
                    // Only the start of the error is traced: the rest has a temporary path, which
                    // differs between runs.
                    let reason = format!("{error:?}");
                    let reason = reason.split([' ', '(']).next().unwrap_or_default();
                    self.trace(master.name(), &("does not start", reason));
                    tokio::time::sleep(RESTART_PAUSE).await;
                }
                // The machine has crashed, or the store panicked, which is recorded elsewhere.
                Err(_) => return None,
            }
        }
    }

    /// Stops a machine abruptly.
    pub(crate) fn crash(&self, master: &SimulatedMaster, crash: Crash) {
        let (store, stopped) = {
            let mut state = master.state.lock();
            if !state.started {
                return;
            }
            state.started = false;
            (state.store.take(), state.stopped.clone())
        };
        increment(&self.counts.crashes);
        self.trace(master.name(), &("crashes", crash == Crash::PowerLoss));
        stopped.cancel();
        master.machine.crash(crash);
        drop(store);
    }

    /// Shuts a store down gracefully, and stops its machine.
    pub(crate) async fn stop(&self, master: &SimulatedMaster) {
        if let Some(RunningMaster {
            machine,
            store,
            stopped,
        }) = master.running()
        {
            self.trace(master.name(), &"shuts down");
            let ending = machine.run_surviving_crashes(async {
                store.transfer_leadership().await;
                store.shutdown().await;
            });
            let ended =
                tokio::time::timeout(SHUTDOWN_TIMEOUT, stopped.run_until_cancelled(ending)).await;
            if ended.is_err() {
                self.trace(master.name(), &"shutdown timed out");
            }
        }
        self.crash(master, Crash::ProcessKill);
    }

    /// Stops a master that was removed from the cluster.
    pub(crate) fn stop_permanently(&self, master: &SimulatedMaster) {
        self.crash(master, Crash::ProcessKill);
        master.state.lock().is_removed = true;
    }

    /// Replaces the disk of a stopped machine by an empty one. The next start creates a new member.
    pub(crate) fn replace_disk(&self, master: &SimulatedMaster) {
        master.state.lock().id = None;
        if let Err(error) = master.machine.replace_disk() {
            self.invariants
                .fail(format!("cannot remove the files of a machine: {error}"));
        }
    }
}

/// The name and address of a master.
fn master_name(number: usize) -> String {
    format!("m{number}")
}

fn config(machine: &SimulatedMachine, first_start: FirstStart, seeds: Vec<String>) -> StoreConfig {
    StoreConfig {
        bootstrap: match first_start {
            FirstStart::CreateCluster => Bootstrap::NewCluster,
            FirstStart::Join => Bootstrap::Join(seeds),
        },
        member: Member::new(machine.name().to_owned(), machine.name().to_owned()),
        compaction_interval: Duration::from_secs(7),
        history_revisions_max: 400,
        ..StoreConfig::new(machine.directory().join("data"), CLUSTER)
    }
}

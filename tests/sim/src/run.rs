//! One simulation run: forms a cluster, injects faults while clients use it, heals them, and checks
//! that the cluster recovers. Writes only small files in a temporary directory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use simulated_raft::simulation::{Crash, DiskBehavior, NetworkBehavior, Simulation};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::clients::{Client, ClientHistory};
use crate::cluster::{Counts, FirstStart, SimulatedCluster};
use crate::faults::{self, DelayedTasks};
use crate::invariants::{InvariantChecker, Violation, linearizable};
use crate::liveness;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::watchers::Watcher;

#[cfg(test)]
// Tests how long writes fail after a network fault of the leader.
mod failover;
#[cfg(test)]
// Tests when masters repair their stores, with scripted faults.
mod repair;

/// How long forming the cluster may take, without faults.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the consequences of the last faults may take.
const DELAYED_TASKS_TIMEOUT: Duration = Duration::from_secs(300);
/// The tmpfs for the simulated disks' small files, for speed.
const TMPFS: &str = "/dev/shm";

thread_local! {
    static RUNNING: Cell<bool> = const { Cell::new(false) };
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The result of a run.
pub(crate) struct Report {
    pub(crate) verdict: Result<(), Violation>,
    /// A hash of all events and operations.
    pub(crate) history_hash: u64,
    pub(crate) statistics: BTreeMap<&'static str, u64>,
}

/// Records panics during a run as violations. The runtime would otherwise hide them.
pub(crate) fn record_panics_as_violations() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if RUNNING.get() {
            PANIC.with_borrow_mut(|seen| seen.get_or_insert_with(|| panic.to_string()).clone());
        } else {
            default_hook(panic);
        }
    }));
}

/// A directory for the disks, and a runtime with simulated time.
fn new_directory_and_runtime() -> (TempDir, Runtime) {
    let directory = if Path::new(TMPFS).is_dir() {
        tempfile::tempdir_in(TMPFS)
    } else {
        tempfile::tempdir()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    (
        directory.expect("a temporary directory"),
        runtime.expect("a runtime without threads"),
    )
}

/// Runs a seed.
pub(crate) fn run(seed: u64, print: bool) -> Report {
    let (directory, runtime) = new_directory_and_runtime();
    RUNNING.set(true);
    let done = std::panic::catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(simulate(seed, directory.path(), print))
    }));
    // Running tasks are dropped with the runtime.
    drop(runtime);
    RUNNING.set(false);
    let panic = PANIC.take();
    let mut report = done.unwrap_or_else(|_| Report {
        verdict: Ok(()),
        history_hash: 0,
        statistics: BTreeMap::new(),
    });
    if let Some(panic) = panic {
        report.verdict = report.verdict.and(Err(format!("a panic: {panic}")));
    }
    report
}

/// A cluster without masters, whose events are recorded and checked.
fn new_cluster(seed: u64, directory: &Path, print: bool) -> Arc<SimulatedCluster> {
    let trace = Arc::new(Trace::new(print));
    let checks = Arc::new(InvariantChecker::default());
    let simulation = {
        let (trace, checks) = (Arc::clone(&trace), Arc::clone(&checks));
        Simulation::new(seed, directory, move |machine, event| {
            trace.record(machine.simulation().elapsed(), machine.name(), &event);
            checks.observe(machine.name(), &event);
        })
    };
    SimulatedCluster::new(simulation, trace, checks)
}

async fn simulate(seed: u64, directory: &Path, print: bool) -> Report {
    let scenario = Scenario::from_seed(seed);
    let cluster = new_cluster(seed, directory, print);
    let checks = Arc::clone(&cluster.invariants);
    cluster.trace("seed", &seed);
    let history = Arc::new(ClientHistory::default());
    let violated = checks.violated.clone();
    let ran = violated
        .run_until_cancelled(run_phases(seed, &scenario, &cluster, &history))
        .await;
    if let Some(Err(violation)) = ran {
        checks.fail(violation);
    }
    for master in cluster.masters() {
        cluster.crash(&master, Crash::ProcessKill);
    }
    let mut hasher = DefaultHasher::new();
    cluster.event_trace.digest().hash(&mut hasher);
    format!("{:?}", history.operations()).hash(&mut hasher);
    Report {
        verdict: checks.verdict(),
        history_hash: hasher.finish(),
        statistics: counts(&cluster.counts, &checks, cluster.simulation.elapsed()),
    }
}

fn counts(
    counts: &Counts,
    checks: &InvariantChecker,
    age: Duration,
) -> BTreeMap<&'static str, u64> {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    BTreeMap::from([
        ("simulated seconds", age.as_secs()),
        ("leaders", checks.leader_count()),
        ("crashes", read(&counts.crashes)),
        ("starts", read(&counts.starts)),
        ("masters that joined", read(&counts.joined)),
        ("masters removed", read(&counts.removed)),
        ("masters replaced", read(&counts.replaced)),
        ("disks damaged", read(&counts.damaged)),
        ("masters repaired", read(&counts.repaired)),
        ("compactions", read(&counts.compactions)),
        ("databases opened", checks.opened_database_count()),
        ("writes answered", read(&counts.writes)),
        (
            "writes with unknown outcome",
            read(&counts.writes_with_unknown_outcome),
        ),
        ("linearizable reads", read(&counts.reads)),
        ("changes watched", read(&counts.watched_changes)),
        ("watches restarted", read(&counts.restarted_watches)),
    ])
}

/// The phases of a run, in order.
async fn run_phases(
    seed: u64,
    scenario: &Scenario,
    cluster: &Arc<SimulatedCluster>,
    history: &Arc<ClientHistory>,
) -> Result<(), Violation> {
    form_cluster(scenario.masters, cluster).await?;
    let stop_clients = CancellationToken::new();
    let mut clients = JoinSet::new();
    let mut watchers = JoinSet::new();
    for number in 0..scenario.clients {
        let (cluster, history) = (Arc::clone(cluster), Arc::clone(history));
        let client = Client::new(number, seed, scenario, cluster, history);
        clients.spawn(client.run(stop_clients.clone()));
    }
    let stop_watchers = CancellationToken::new();
    let mut positions = Vec::new();
    for number in 0..scenario.watchers {
        let watcher = Watcher::new(number, seed, Arc::clone(cluster));
        positions.push(Arc::clone(&watcher.position));
        watchers.spawn(watcher.run(stop_watchers.clone()));
    }
    let mut pending = DelayedTasks::new();
    for (pause, fault) in &scenario.faults {
        tokio::time::sleep(*pause).await;
        while pending.try_join_next().is_some() {}
        faults::inject(cluster, fault, &mut pending);
    }
    heal(cluster, pending).await?;
    stop_clients.cancel();
    while clients.join_next().await.is_some() {}
    liveness::check(seed, scenario, cluster, history, &positions).await?;
    stop_watchers.cancel();
    cluster
        .invariants
        .with_applied_states(|applied| linearizable::check(&history.operations(), applied))
}

/// Starts the masters. The first one creates the cluster, and the others join it.
async fn form_cluster(masters: usize, cluster: &Arc<SimulatedCluster>) -> Result<(), Violation> {
    let formed = async {
        for number in 0..masters {
            let master = cluster
                .add_master()
                .expect("a scenario has at most MASTERS_MAX masters");
            let first_start = if number == 0 {
                FirstStart::CreateCluster
            } else {
                FirstStart::Join
            };
            cluster.start(&master, first_start);
            while number == 0 && master.running().is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        while cluster
            .masters()
            .iter()
            .any(|master| master.running().is_none())
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let formed = tokio::time::timeout(FORMATION_TIMEOUT, formed).await;
    formed.map_err(|_| format!("no cluster is formed within {FORMATION_TIMEOUT:?}"))
}

/// Ends all faults, and starts all members.
async fn heal(cluster: &Arc<SimulatedCluster>, mut pending: DelayedTasks) -> Result<(), Violation> {
    cluster.trace("fault", &"all faults end");
    let clear_faults = || {
        cluster.simulation.network().heal();
        cluster
            .simulation
            .network()
            .set_behavior(NetworkBehavior::default());
        for master in cluster.masters() {
            master.machine.disk().set_behavior(DiskBehavior::default());
        }
    };
    clear_faults();
    let all_joined = async { while pending.join_next().await.is_some() {} };
    if tokio::time::timeout(DELAYED_TASKS_TIMEOUT, all_joined)
        .await
        .is_err()
    {
        return Err(format!(
            "the consequences of the faults have not ended after {DELAYED_TASKS_TIMEOUT:?}"
        ));
    }
    clear_faults();
    for master in cluster.unremoved_masters() {
        cluster.start(&master, FirstStart::Join);
    }
    Ok(())
}

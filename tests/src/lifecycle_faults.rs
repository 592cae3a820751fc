//! Life cycle runs: rounds of random, overlapping operations on a lab. After each round the cluster
//! has to converge, and to serve a workload.

mod changes;
mod cluster;
mod convergence;
mod deck;
mod invariants;
mod machines;
mod snapshots;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_json::json;
use kontiki_vm::print_line;

use crate::lab::TestLab;
use cluster::{Cluster, Completion, SPARE_WORKER, WORKERS, pause};
pub use deck::Operation;
use deck::{Deck, Draw};

/// The parameters of a life cycle run.
#[derive(Clone, Debug)]
pub struct LifecyclePlan {
    /// The number of masters, at least three.
    pub masters: usize,
    /// How long new rounds begin.
    pub duration: Duration,
    /// The seed of the operations, their delays and their targets.
    pub seed: u64,
    /// The operations to draw from.
    pub operations: Vec<Operation>,
    /// The directory that gets the logs after a failure.
    pub logs_dir: PathBuf,
}

/// Runs rounds in a new lab, and prints a trace and counts.
///
/// # Errors
/// An operation keeps failing, the cluster does not converge, or an invariant is broken.
pub fn run(plan: &LifecyclePlan) -> Result<()> {
    ensure!(plan.masters >= 3, "a life cycle run needs three masters");
    print_line(&format!("seed {}", plan.seed));
    let workers = WORKERS.len().to_string();
    let lab = TestLab::start_with_masters(plan.masters, &["--workers", &workers])?;
    let cluster = Cluster::new(&lab).with_context(|| lab.logs())?;
    let result = run_rounds(&cluster, plan);
    if result.is_err() {
        match keep_evidence(&cluster, &plan.logs_dir) {
            Ok(()) => print_line(&format!("the logs are in {}", plan.logs_dir.display())),
            Err(error) => print_line(&format!("cannot keep the logs: {error:#}\n{}", lab.logs())),
        }
    }
    let mut counts = cluster.counts.lock().clone();
    for operation in &plan.operations {
        counts.entry(format!("{operation:?}: Done")).or_default();
    }
    for (event, count) in counts {
        print_line(&format!("{count:>5}  {event}"));
    }
    result.with_context(|| format!("seed {}", plan.seed))
}

fn run_rounds(cluster: &Cluster<'_>, plan: &LifecyclePlan) -> Result<()> {
    cluster.patch_spec(&json!({"rollout": {"soakSeconds": 2, "trialSeconds": 30}}))?;
    cluster.push_image()?;
    cluster
        .admin
        .apply(include_str!("../manifests/lifecycle.yaml"))?;
    convergence::wait(cluster, &[])?;
    invariants::check(cluster, 0, &[])?;
    snapshots::save(cluster, 0)?;
    let mut deck = Deck::new(&plan.operations, plan.seed);
    let started = Instant::now();
    let mut number = 0;
    while started.elapsed() < plan.duration {
        number += 1;
        run_round(cluster, &mut deck, number).with_context(|| format!("round {number}"))?;
        cluster.record("rounds passed");
    }
    Ok(())
}

fn run_round(cluster: &Cluster<'_>, deck: &mut Deck, number: usize) -> Result<()> {
    let draws = deck.next_round();
    let round = Vec::from_iter(draws.iter().map(|draw| draw.operation));
    cluster.trace(&format!("=== round {number}: {round:?}"));
    let before = cluster.expected.lock().clone();
    for operation in overlap(cluster, &draws, &round)? {
        deck.put_back(operation);
    }
    convergence::wait(cluster, &round)?;
    invariants::check(cluster, number, &round)?;
    snapshots::keep_that_of_upgrade(cluster, &before, &round)
}

/// Runs the operations beside a client that writes. Returns those that were not completed.
fn overlap(cluster: &Cluster<'_>, draws: &[Draw], round: &[Operation]) -> Result<Vec<Operation>> {
    let is_restore = |draw: &&Draw| draw.operation == Operation::Restore;
    let restore = draws.iter().find(is_restore);
    let started = Instant::now();
    let incomplete = std::thread::scope(|scope| -> Result<Vec<Operation>> {
        let others = draws.iter().filter(|draw| !is_restore(draw));
        let threads = Vec::from_iter(others.map(|draw| {
            scope.spawn(move || {
                pause(draw.delay_seconds);
                execute(cluster, draw, round)
                    .map(|end| (end != Completion::Done).then_some(draw.operation))
            })
        }));
        while !threads.iter().all(ScopedJoinHandle::is_finished) {
            // The leader goes on with the changes, so the restore meets them half done.
            if restore.is_some_and(|draw| started.elapsed().as_secs() >= draw.delay_seconds) {
                cluster.interrupt();
            }
            invariants::write(cluster).inspect_err(|_| cluster.interrupt())?;
            cluster.trace_state();
            pause(2);
        }
        let results = threads
            .into_iter()
            .map(|t| t.join().expect("no operation panics"));
        results.filter_map(Result::transpose).collect()
    })?;
    cluster.is_interrupted.store(false, Ordering::Relaxed);
    if let Some(draw) = restore {
        execute(cluster, draw, round)?;
    }
    Ok(incomplete)
}

fn execute(cluster: &Cluster<'_>, draw: &Draw, round: &[Operation]) -> Result<Completion> {
    let Draw {
        operation, choice, ..
    } = *draw;
    let _one_at_a_time = operation.needs_machines().then(|| cluster.machines.lock());
    cluster.trace(&format!("{operation:?} begins"));
    let done = |result: Result<()>| result.map(|()| Completion::Done);
    let master = cluster.master(choice);
    let result = match operation {
        _ if cluster.is_interrupted.load(Ordering::Relaxed) => Ok(Completion::Interrupted),
        Operation::Setting => done(changes::set_max_pods(cluster, choice)),
        Operation::HarmfulSetting => done(changes::set_harmful(cluster, choice)),
        Operation::Upgrade => changes::upgrade(cluster),
        Operation::Rollback => changes::roll_back(cluster),
        Operation::Finalize => changes::finalize(cluster),
        Operation::RotateCa => changes::rotate_ca(cluster),
        Operation::RetireCa => changes::retire_ca(cluster),
        Operation::StolenCa => changes::replace_stolen_ca(cluster),
        Operation::Revoke => done(changes::revoke(cluster)),
        Operation::Snapshot => done(snapshots::save(cluster, choice)),
        Operation::Restore => done(snapshots::restore(cluster, choice, round)),
        Operation::ReplaceMaster => done(machines::join(cluster, master, round)),
        Operation::RemoveMaster => done(machines::remove_and_join(cluster, master, round)),
        Operation::RemoveWorker => done(machines::remove_and_join(cluster, SPARE_WORKER, round)),
        Operation::Absence => done(machines::switch_off(cluster, choice)),
        Operation::Crash => done(machines::crash(cluster, choice)),
        Operation::Lie => match machines::lie(cluster, choice) {
            Err(error)
                if round.contains(&Operation::Absence)
                    && round.iter().any(|o| o.may_retire_ca()) =>
            {
                cluster.trace(&format!("{error:#}"));
                Ok(Completion::Refused("the worker may be locked out"))
            }
            result => done(result),
        },
    };
    match &result {
        Ok(end) => cluster.record(&format!("{operation:?}: {end:?}")),
        Err(error) => {
            cluster.trace(&format!("{operation:?} FAILED: {error:#}"));
            cluster.interrupt();
        }
    }
    result.with_context(|| format!("{operation:?}"))
}

fn keep_evidence(cluster: &Cluster<'_>, dir: &Path) -> Result<()> {
    let text = |result: Result<String>| result.unwrap_or_else(|error| format!("{error:#}"));
    let get = |what: &str| text(cluster.admin.kubectl(&format!("get {what}")));
    print_line(&text(cluster.lab.run_subcommand("status", &[])));
    print_line(&text(cluster.kontiki("status")));
    let kinds = "clusterconfigs,machines.kontiki.dev,revocations,nodes,pods,pvc";
    print_line(&get(&format!("{kinds} -A -o wide")));
    std::fs::create_dir_all(dir)?;
    std::fs::write(
        dir.join("objects.yaml"),
        get(&format!("{kinds} -A -o yaml")),
    )?;
    std::fs::write(dir.join("events.txt"), get("events -A"))?;
    for node in cluster.lab.lab().status()?.nodes {
        std::fs::copy(&node.log, dir.join(format!("{}.log", node.name)))?;
    }
    Ok(())
}

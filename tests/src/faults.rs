//! Fault runs: clients use a lab (a local cluster of `kontiki lab`) while faults are injected on a
//! schedule derived from a seed. The clients' history is checked at the end.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_base::testing::Wait;
use kontiki_client::Kubeconfig;
use kontiki_lab::NodeRole;
use kontiki_lab::{DiskDamage, PowerState, TrafficDirection};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::history::{Call, History, Outcome, Violation};
use crate::lab::{READY_DEADLINE, TestLab};
use crate::lifecycle::{Administrator, LATER_VERSION, Step};
use crate::wait;
use crate::workload::Workload;

/// How long a fault lasts at least.
const FAULT_DURATION_MS_MIN: u64 = 1500;
/// The factor by which a full disk lasts longer than other faults: the store's preallocated files
/// have to be used up first.
const FULL_DISK_DURATION_FACTOR: u32 = 3;
/// The time without faults between two faults, at least.
const PAUSE_MS_MIN: u64 = 500;
/// How soon after the end of a fault a write has to be acknowledged, also on a busy machine.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);
/// The longest further pause in a run with steps, in which the masters go on with a step.
const STEP_PAUSE_MS_MAX: u64 = 8000;
/// The number of workers in such a run.
const WORKERS: usize = 2;
const CLOCK_JUMP_SECONDS: i64 = 400 * 24 * 3600;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A fault of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The leader loses power.
    KillLeader,
    /// Another master loses power.
    KillFollower,
    /// The leader's process is restarted gracefully.
    RestartLeader,
    /// The leader's processes are stopped (SIGSTOP) and continued.
    PauseLeader,
    /// The leader and the other masters cannot reach each other.
    CutLeader,
    /// The leader receives nothing from the other masters.
    CutLeaderInbound,
    /// The other masters receive nothing from the leader.
    CutLeaderOutbound,
    /// The leader and one other master cannot reach each other.
    CutPair,
    /// One follower receives nothing from the other masters.
    CutFollowerInbound,
    /// No master can reach another.
    CutAll,
    /// The leader's disk is slow.
    SlowLeader,
    /// A follower's disk is slow.
    SlowFollower,
    /// The leader's disk is full.
    FillLeader,
    /// A follower's disk is full.
    FillFollower,
    /// All masters lose power at once.
    PowerCut,
    /// The leader loses its disk, and is replaced by a machine with an empty one.
    ReplaceLeader,
    /// A follower loses its disk, and is replaced.
    ReplaceFollower,
    /// The disks of all masters are full.
    FillAll,
    /// The leader loses power, and comes back with a damaged file.
    DamageLeader,
    /// A follower loses power, and comes back with a damaged file.
    DamageFollower,
    /// The leader loses power, and comes back with an older copy of its disk.
    RollBackLeader,
    /// A follower loses power, and comes back with an older copy of its disk.
    RollBackFollower,
    /// The leader's clock is wrong by 400 days.
    ClockOfLeader,
    /// The clocks of all masters are wrong by 400 days.
    ClockOfAll,
    /// A worker loses power. Only a run with [`FaultPlan::steps`] has workers.
    KillWorker,
}

impl Fault {
    /// The faults of a run with [`FaultPlan::steps`].
    pub const KILLS: [Fault; 4] = [
        Fault::KillLeader,
        Fault::KillFollower,
        Fault::KillWorker,
        Fault::PowerCut,
    ];

    /// Every fault of masters.
    pub const ALL: [Fault; 24] = [
        Fault::KillLeader,
        Fault::KillFollower,
        Fault::RestartLeader,
        Fault::PauseLeader,
        Fault::CutLeader,
        Fault::CutLeaderInbound,
        Fault::CutLeaderOutbound,
        Fault::CutPair,
        Fault::CutFollowerInbound,
        Fault::CutAll,
        Fault::SlowLeader,
        Fault::SlowFollower,
        Fault::FillLeader,
        Fault::FillFollower,
        Fault::PowerCut,
        Fault::ReplaceLeader,
        Fault::ReplaceFollower,
        Fault::FillAll,
        Fault::DamageLeader,
        Fault::DamageFollower,
        Fault::RollBackLeader,
        Fault::RollBackFollower,
        Fault::ClockOfLeader,
        Fault::ClockOfAll,
    ];

    /// Finds a fault by its name, for example `KillLeader`.
    ///
    /// # Errors
    /// No fault has this name.
    pub fn from_name(name: &str) -> Result<Fault> {
        let mut all = Fault::ALL.into_iter();
        all.find(|f| format!("{f:?}").eq_ignore_ascii_case(name))
            .with_context(|| format!("there is no fault {name:?}; there are {:?}", Fault::ALL))
    }

    /// Injects the fault, and returns the masters that it affects.
    fn inject(self, lab: &TestLab, random: &mut StdRng) -> Result<String> {
        let leader = lab.leader()?;
        let names: Vec<String> = lab.masters()?.into_iter().map(|m| m.name).collect();
        let others: Vec<&String> = names.iter().filter(|n| **n != leader).collect();
        // A cluster with one master has no follower.
        let other = others.choose(random).map_or(&leader, |n| *n).clone();
        let latency = Duration::from_millis(random.random_range(50..=400));
        let offset = if random.random() {
            CLOCK_JUMP_SECONDS
        } else {
            -CLOCK_JUMP_SECONDS
        };
        let cluster = lab.lab();
        let target = match self {
            Fault::KillFollower
            | Fault::CutFollowerInbound
            | Fault::SlowFollower
            | Fault::FillFollower
            | Fault::DamageFollower
            | Fault::RollBackFollower
            | Fault::ReplaceFollower => other.clone(),
            Fault::CutAll | Fault::PowerCut | Fault::FillAll | Fault::ClockOfAll => {
                names.join(", ")
            }
            Fault::KillWorker => format!("worker-{}", random.random_range(1..=WORKERS)),
            _ => leader.clone(),
        };
        match self {
            Fault::KillLeader | Fault::KillFollower | Fault::KillWorker => {
                cluster.kill(std::slice::from_ref(&target))?;
            }
            Fault::RestartLeader => cluster.restart(&target)?,
            Fault::PauseLeader => cluster.pause(&target)?,
            // An empty list cuts the target from all other nodes.
            Fault::CutLeader => cluster.partition(&target, &[], TrafficDirection::Both)?,
            Fault::CutLeaderInbound | Fault::CutFollowerInbound => {
                cluster.partition(&target, &[], TrafficDirection::In)?;
            }
            Fault::CutLeaderOutbound => cluster.partition(&target, &[], TrafficDirection::Out)?,
            Fault::CutPair => cluster.partition(&target, &[other], TrafficDirection::Both)?,
            Fault::CutAll => {
                for name in &names {
                    cluster.partition(name, &[], TrafficDirection::Both)?;
                }
            }
            Fault::SlowLeader | Fault::SlowFollower => cluster.slow_disk(&target, latency)?,
            Fault::FillLeader | Fault::FillFollower => cluster.fill_disk(&target)?,
            Fault::PowerCut => cluster.kill(&names)?,
            Fault::ReplaceLeader | Fault::ReplaceFollower => cluster.wipe(&target)?,
            Fault::FillAll => names.iter().try_for_each(|name| cluster.fill_disk(name))?,
            Fault::DamageLeader | Fault::DamageFollower => {
                let kinds = [
                    DiskDamage::Wal,
                    DiskDamage::Table,
                    DiskDamage::Manifest,
                    DiskDamage::Keys,
                ];
                let kind = kinds[random.random_range(0..kinds.len())];
                cluster.damage_disk(&target, kind)?;
                return Ok(format!("{target} ({kind:?})"));
            }
            Fault::RollBackLeader | Fault::RollBackFollower => {
                cluster.copy_disk(&target)?;
                std::thread::park_timeout(latency * 5);
                cluster.damage_disk(&target, DiskDamage::Rollback)?;
            }
            Fault::ClockOfLeader => cluster.set_clock(&target, offset)?,
            Fault::ClockOfAll => names
                .iter()
                .try_for_each(|name| cluster.set_clock(name, offset))?,
        }
        Ok(target)
    }
}

/// The order of the faults: repeated rounds of every fault in random order.
#[derive(Debug)]
pub struct Schedule {
    faults: Vec<Fault>,
    remaining_in_round: Vec<Fault>,
    random: StdRng,
}

impl Schedule {
    /// The schedule that follows from a seed.
    pub fn new(faults: &[Fault], seed: u64) -> Schedule {
        Schedule {
            faults: faults.to_vec(),
            remaining_in_round: Vec::new(),
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// The next fault, and how long it lasts.
    fn next_fault(&mut self) -> (Fault, Duration) {
        if self.remaining_in_round.is_empty() {
            self.remaining_in_round.clone_from(&self.faults);
            self.remaining_in_round.shuffle(&mut self.random);
        }
        let fault = self.remaining_in_round.pop().expect("there are faults");
        let duration_ms =
            FAULT_DURATION_MS_MIN + self.random.random_range(0..FAULT_DURATION_MS_MIN);
        (fault, Duration::from_millis(duration_ms))
    }
}

/// The parameters of a fault run.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    /// The number of masters.
    pub masters: usize,
    /// How long new faults are injected.
    pub duration: Duration,
    /// The seed of the faults and clients.
    pub seed: u64,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// Changes of the cluster that are made meanwhile. With any, the run ends after the last.
    pub steps: Vec<Step>,
}

/// The result of a fault run.
#[derive(Debug)]
pub struct FaultReport {
    /// The clients' history.
    pub history: History,
    /// The broken guarantees.
    pub violations: Vec<Violation>,
    /// The longest time without an acknowledged write during each fault.
    pub write_gaps: BTreeMap<Fault, Vec<Duration>>,
    /// Responses other than successes and failed preconditions, with their counts.
    pub unexpected_responses: BTreeMap<String, u64>,
    /// How long checking the history took.
    pub check_duration: Duration,
}

/// Runs clients and faults in a new test lab, and checks the clients' history. `progress` receives
/// progress lines.
///
/// # Errors
/// The lab cannot be used, or the cluster did not come back after a fault.
pub fn run(plan: &FaultPlan, progress: &mut dyn FnMut(&str)) -> Result<FaultReport> {
    let workers = if plan.steps.is_empty() { 0 } else { WORKERS };
    let lab = TestLab::start_with_masters(plan.masters, &["--workers", &workers.to_string()])?;
    progress(&format!(
        "{} masters are ready after {:?}; seed {}",
        plan.masters, lab.ready_after, plan.seed
    ));
    let result = run_with_steps(&lab, plan, progress);
    if result.is_err() {
        progress(&lab.logs());
    }
    result
}

fn run_with_steps(
    lab: &TestLab,
    plan: &FaultPlan,
    progress: &mut dyn FnMut(&str),
) -> Result<FaultReport> {
    wait_healthy(lab)?;
    if plan.steps.is_empty() {
        let access = Kubeconfig::read(&lab.lab().kubeconfig())?;
        return run_in(
            lab,
            plan,
            &access,
            &|elapsed| (elapsed < plan.duration).then(String::new),
            progress,
        );
    }
    let admin = Administrator::new(lab)?;
    admin.push_release(LATER_VERSION)?;
    let (access, current) = (admin.pod_credentials()?, Mutex::new(plan.steps[0]));
    std::thread::scope(|scope| {
        let steps = scope.spawn(|| {
            plan.steps.iter().try_for_each(|step| {
                *current.lock() = *step;
                admin.take(*step).with_context(|| format!("{step:?}"))
            })
        });
        let step = |_| (!steps.is_finished()).then(|| format!("; during {:?}", *current.lock()));
        let mut report = run_in(lab, plan, &access, &step, progress)?;
        if let Err(error) = steps.join().expect("no step panics") {
            progress(&lab.logs());
            report.violations.push(Violation(format!("{error:#}")));
        }
        Ok(report)
    })
}

/// Injects faults as long as `goes_on` returns a remark for the time since the start.
fn run_in(
    lab: &TestLab,
    plan: &FaultPlan,
    access: &Kubeconfig,
    goes_on: &dyn Fn(Duration) -> Option<String>,
    progress: &mut dyn FnMut(&str),
) -> Result<FaultReport> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let workload = runtime.block_on(Workload::start(access, &lab.masters()?, plan.seed))?;
    let mut schedule = Schedule::new(&plan.faults, plan.seed);
    let mut gaps: BTreeMap<Fault, Vec<Duration>> = BTreeMap::new();
    let started = Instant::now();
    let mut failure = None;
    loop {
        if !plan.steps.is_empty() {
            std::thread::park_timeout(Duration::from_millis(
                schedule.random.random_range(0..STEP_PAUSE_MS_MAX),
            ));
        }
        let Some(remark) = goes_on(started.elapsed()) else {
            break;
        };
        let (fault, fault_duration) = schedule.next_fault();
        let from_ns = workload.now_ns();
        let target = fault
            .inject(lab, &mut schedule.random)
            .with_context(|| format!("{fault:?}"))?;
        if matches!(
            fault,
            Fault::FillLeader | Fault::FillFollower | Fault::FillAll
        ) {
            runtime.block_on(
                workload.write_large_objects_for(fault_duration * FULL_DISK_DURATION_FACTOR),
            );
        } else {
            std::thread::park_timeout(fault_duration);
        }
        let heal_started = Instant::now();
        // `heal(None)` ends the faults of all nodes.
        lab.lab()
            .heal(None)
            .with_context(|| format!("heal after {fault:?} of {target}"))?;
        let write_result = wait_for_write(&workload, workload.now_ns());
        if let Err(e) = write_result.and_then(|()| wait_healthy(lab)) {
            // The history recorded so far is still checked.
            let text = format!("after {fault:?} of {target}, with all faults healed: {e:#}");
            progress(&format!("{text}\n{}", lab.logs()));
            failure = Some(Violation(text));
            break;
        }
        std::thread::park_timeout(Duration::from_millis(PAUSE_MS_MIN));
        let gap = workload.longest_gap_since(from_ns);
        gaps.entry(fault).or_default().push(gap);
        progress(&format!(
            "{:>7.1} s  {:<16} {:<32} lasted {:.1} s, healthy {:.1} s later; longest time without a write {:.3} s{remark}",
            started.elapsed().as_secs_f64(),
            format!("{fault:?}"),
            target,
            fault_duration.as_secs_f64(),
            heal_started.elapsed().as_secs_f64(),
            gap.as_secs_f64(),
        ));
    }
    let unexpected_answers = workload.unexpected_responses();
    let history = runtime.block_on(workload.finish())?;
    let checking = Instant::now();
    let mut violations = history.violations();
    violations.extend(failure);
    Ok(FaultReport {
        history,
        violations,
        write_gaps: gaps,
        unexpected_responses: unexpected_answers,
        check_duration: checking.elapsed(),
    })
}

/// Waits until all masters are ready and vote, and one leads.
fn wait_healthy(lab: &TestLab) -> Result<()> {
    wait::until("all masters are healthy", READY_DEADLINE, || {
        let nodes = lab.lab().status()?.nodes;
        // The number of voters is kept odd, so one of an even number of masters stays a learner.
        let odd = nodes.iter().filter(|n| n.role == NodeRole::Master).count() % 2 == 1;
        let are_all_healthy = nodes.iter().all(|n| {
            n.ready
                && n.power == PowerState::On
                && n.faults.is_empty()
                && (n.vote == "voter" || !odd || n.role != NodeRole::Master)
        });
        if are_all_healthy && nodes.iter().any(|n| n.leader) {
            Ok(())
        } else {
            bail!("{nodes:?}")
        }
    })
}

fn wait_for_write(workload: &Workload, from_ns: u64) -> Result<()> {
    let has_written = || !workload.write_times_since(from_ns).is_empty();
    Ok(Wait::at_most(WRITE_DEADLINE)
        .every(POLL_INTERVAL)
        .try_until_blocking("a write is acknowledged", has_written)?)
}

impl FaultReport {
    /// A summary of the run for its operator.
    pub fn summary(&self) -> String {
        let mut text = String::new();
        let mut line = |l: String| {
            let _infallible = writeln!(text, "{l}");
        };
        let count = |f: &dyn Fn(&Call) -> bool| {
            let operations = self.history.operations.iter();
            operations.filter(|o| f(&o.call)).count()
        };
        let writes =
            |c: &Call, o: fn(Outcome) -> bool| !matches!(c, Call::Read(_)) && o(c.outcome());
        line(format!(
            "operations     {}: {} reads; writes: {} done, {} refused, {} of unknown outcome",
            self.history.operations.len(),
            count(&|c| matches!(c, Call::Read(_))),
            count(&|c| writes(c, |o| matches!(o, Outcome::Done(_)))),
            count(&|c| writes(c, |o| o == Outcome::Refused)),
            count(&|c| writes(c, |o| o == Outcome::Unknown)),
        ));
        // The history of each watcher. It has one segment, and another each time that the watcher
        // had to list again.
        let watched = &self.history.watched;
        let events: usize = watched
            .iter()
            .flat_map(|w| &w.segments)
            .map(|s| s.events.len())
            .sum();
        line(format!(
            "watchers       {}: {events} events, continued {} times at another master, {} expired revisions, {} new lists",
            watched.len(),
            watched.iter().map(|w| w.resumed).sum::<u64>(),
            watched.iter().map(|w| w.expired).sum::<u64>(),
            watched.iter().map(|w| w.segments.len() - 1).sum::<usize>(),
        ));
        line(format!(
            "faults         {}",
            self.write_gaps.values().map(Vec::len).sum::<usize>()
        ));
        line(
            "               longest time without a write, in seconds: count, median, worst"
                .to_owned(),
        );
        for (fault, gaps) in &self.write_gaps {
            let mut gaps = gaps.clone();
            gaps.sort();
            line(format!(
                "               {:<16} {:>4}  {:>7.3}  {:>7.3}",
                format!("{fault:?}"),
                gaps.len(),
                gaps[gaps.len() / 2].as_secs_f64(),
                gaps[gaps.len() - 1].as_secs_f64(),
            ));
        }
        for (answer, n) in &self.unexpected_responses {
            line(format!("unexpected     {n} × {answer}"));
        }
        line(format!(
            "checked in     {:.1} s",
            self.check_duration.as_secs_f64()
        ));
        line(format!("violations     {}", self.violations.len()));
        for v in &self.violations {
            line(format!("VIOLATION      {v}"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_order_and_every_fault_is_scheduled() {
        let draw = |seed| {
            let mut s = Schedule::new(&Fault::ALL, seed);
            (0..Fault::ALL.len())
                .map(|_| s.next_fault())
                .collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        let mut seen: Vec<Fault> = draw(7).into_iter().map(|(f, _)| f).collect();
        seen.sort();
        let mut all = Fault::ALL.to_vec();
        all.sort();
        assert_eq!(seen, all);
    }
}

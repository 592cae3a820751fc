//! [`plan`]: decides from the state of the machines which of them changes next, and whether a
//! change is complete or has failed. It keeps no state, so a new leader goes on where the last one
//! stopped.
//!
//! The order is: stage the release on all machines, then the followers, the leader, one worker, and
//! the other workers in waves. An earlier release goes to the workers first, so that no worker is
//! newer than a master.

#[cfg(test)]
mod tests;

use std::time::Duration;

use kontiki_config::Settings;

use crate::is_older;
use crate::machine::{Assignment, Observed, StageRequest};
use crate::reasons::{MachineFailure, RemainingPods, RolloutFailure, StagingMachine, Wait};
use kontiki_config::RolloutSettings;

/// How long a machine has to stay available after it has confirmed a change.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// How much longer than its trial a machine has to report the result. It covers the return to the
/// earlier state.
const REPORT_TIME: Duration = Duration::from_secs(90);
/// The node image has ten minutes for a new release, and then boots the earlier one.
const REBOOT_TIME: Duration = Duration::from_mins(20);
const STAGE_TIME: Duration = Duration::from_mins(30);

/// So many workers that run a change outweigh one that reports its failure. One of them may lie.
const WITNESSES_MIN: usize = 2;

/// What all machines should run.
#[derive(Clone, Debug, Default)]
pub struct Goal {
    /// The release.
    pub version: String,
    /// The ID of the profile of masters.
    pub master_profile: String,
    /// The ID of the profile of workers.
    pub worker_profile: String,
    /// Changes with each rollout, and when one is undone.
    pub attempt: u64,
    /// Whether the goal can still fail. Otherwise it is the state that the cluster has reached.
    pub is_rollout: bool,
    /// Whether the rollout changes the release.
    pub is_upgrade: bool,
    /// Whether it goes on without workers on which it fails, as they may be hostile.
    pub is_urgent: bool,
    /// Whether the rollout changes only the masters.
    pub spares_workers: bool,
    /// The rollout fails unless a changed master receives a request with this user name.
    pub awaited_user: Option<String>,
    /// The limits of time and number.
    pub limits: RolloutSettings,
}

impl Goal {
    /// Whether the failure of this machine can undo the goal.
    fn depends_on(&self, machine: &MachineState) -> bool {
        let is_exempt =
            self.is_urgent || self.spares_workers || machine.standing == Standing::Skipped;
        self.is_rollout && (machine.member.is_some() || !is_exempt)
    }

    /// Whether the others go on without this worker. It changes when they have finished.
    pub fn passes_over(&self, machine: &MachineState) -> bool {
        machine.member.is_none()
            && machine.standing != Standing::Awaited
            && !self.depends_on(machine)
    }

    /// For how long a machine may hold up the others in all. A report can restart every other
    /// timer, but not this one.
    pub fn delay_max(&self, machine: &MachineState) -> Duration {
        let change = self.limits.trial_time() + REPORT_TIME;
        if self.is_urgent {
            return change;
        }
        // The cluster's change, its own options, and the gate.
        let mut limit = (change + self.limits.soak_time()) * 3;
        if self.is_upgrade {
            limit += STAGE_TIME;
        }
        if machine.observed.as_ref().is_some_and(Observed::is_image) {
            limit += REBOOT_TIME + Duration::from_secs(self.limits.drain_timeout_seconds.into());
        }
        limit
    }
}

/// Whether a goal waits for a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It does.
    #[default]
    Awaited,
    /// The machine has used up its [`Goal::delay_max`].
    Overdue,
    /// The worker has [`crate::SKIP_ANNOTATION`], or an architecture for which no release exists.
    Skipped,
}

/// A master in the Raft membership.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftMember {
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether it counts for the quorum.
    pub is_voter: bool,
}

/// How far the pods have left a node for its reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DrainState {
    /// The node was not cordoned for a rollout.
    #[default]
    NotStarted,
    /// These pods are still there.
    Waiting(RemainingPods),
    /// No pod is left.
    Drained,
}

/// What the leader knows of a machine.
#[derive(Clone, Debug, Default)]
pub struct MachineState {
    /// Its name.
    pub name: String,
    /// `None` for a worker.
    pub member: Option<RaftMember>,
    /// Whether it has a Node.
    pub has_node: bool,
    /// Whether it runs: a master follows the log, and a worker renews its Lease.
    pub is_available: bool,
    /// Its report; `None` for a master of a release that makes none.
    pub observed: Option<Observed>,
    /// Its last assignment.
    pub assigned: Option<Assignment>,
    /// The options in its spec.
    pub own_options: Settings,
    /// The value of its [`crate::RETRY_ANNOTATION`].
    pub retry: String,
    /// The progress of its drain.
    pub drain: DrainState,
    /// For how long this leader has seen the same attempt, assignment, confirmation, availability
    /// and cordon.
    pub unchanged_for: Duration,
    /// Whether it is waited for.
    pub standing: Standing,
}

/// Where a machine stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It runs what it should.
    Done,
    /// It downloads the release; with the error of its last try.
    Staging(Option<String>),
    /// It waits for its turn.
    Pending,
    /// Its pods are leaving.
    Draining,
    /// It tries its assignment.
    Changing,
    /// It does not run, and changes when it returns.
    Unreachable,
    /// It cannot change, for this reason.
    Failed(MachineFailure),
}

/// What the leader does with a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachinePlan {
    /// Where it stands.
    pub progress: Progress,
    /// The value for `status.assigned`.
    pub assigned: Option<Assignment>,
    /// The value for `status.stage`.
    pub stage: Option<StageRequest>,
    /// Whether its Node is cordoned and drained.
    pub is_cordoned: bool,
}

/// Where the goal stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Machines are changing, or wait for this.
    Waiting(Wait),
    /// All machines have it that can.
    Reached,
    /// The rollout has to be undone.
    Failed(RolloutFailure),
}

/// The plan for each machine, in their order, and the state of the whole.
pub fn plan(goal: &Goal, machines: &[MachineState]) -> (Vec<MachinePlan>, Outcome) {
    let mut plans: Vec<MachinePlan> = machines.iter().map(|m| assess(goal, m, machines)).collect();
    let with = |plans: &[MachinePlan],
                is_wanted: &dyn Fn(&MachineState, &Progress) -> bool|
     -> Vec<usize> {
        (0..machines.len())
            .filter(|i| !goal.passes_over(&machines[*i]))
            .filter(|i| is_wanted(&machines[*i], &plans[*i].progress))
            .collect()
    };
    if let Some(failure) = failure(goal, machines, &plans) {
        return (plans, Outcome::Failed(failure));
    }
    let staging = with(&plans, &|_, p| matches!(p, Progress::Staging(_)));
    if goal.is_upgrade && !staging.is_empty() {
        let describe = |i: &usize| StagingMachine {
            name: machines[*i].name.clone(),
            error: match &plans[*i].progress {
                Progress::Staging(error) => error.clone(),
                _ => None,
            },
        };
        let step = Wait::Staging {
            version: goal.version.clone(),
            machines: staging.iter().map(describe).collect(),
        };
        return (plans, Outcome::Waiting(step));
    }
    let is_open = |m: &MachineState, p: &Progress| match p {
        Progress::Pending | Progress::Draining | Progress::Changing => true,
        // A rollout is complete only with all masters.
        Progress::Unreachable => m.member.is_some() && goal.is_rollout,
        Progress::Done | Progress::Staging(_) | Progress::Failed(_) => false,
    };
    let masters = with(&plans, &|m, p| m.member.is_some() && is_open(m, p));
    let workers = with(&plans, &|m, p| m.member.is_none() && is_open(m, p));
    let goes_back = |i: &usize| {
        let observed = machines[*i].observed.as_ref();
        observed
            .is_some_and(|o| is_older(&goal.version, &o.version) && o.has_version(&goal.version))
    };
    let outcome = if !masters.is_empty() && !workers.iter().any(goes_back) {
        Outcome::Waiting(start_next_master(goal, machines, &mut plans, &masters))
    } else if let Some(outcome) = await_user(goal, machines).filter(|_| masters.is_empty()) {
        outcome
    } else if workers.is_empty() {
        for (machine, plan) in machines.iter().zip(&mut plans) {
            if !goal.is_rollout && !goal.limits.paused && is_open(machine, &plan.progress) {
                advance(goal, machine, plan);
            }
        }
        Outcome::Reached
    } else {
        let done = with(&plans, &|m, p| {
            m.member.is_none() && *p == Progress::Done && has_attempt(goal, m)
        });
        let all = machines.iter().filter(|m| m.member.is_none()).count();
        // The first worker is the canary.
        let width = if done.is_empty() && goal.is_rollout {
            1
        } else {
            goal.limits.wave_size(all)
        };
        let (pending, mut busy): (Vec<usize>, Vec<usize>) = workers
            .iter()
            .partition(|i| plans[**i].progress == Progress::Pending);
        busy.extend(pending.iter().take(if goal.limits.paused {
            0
        } else {
            width.saturating_sub(busy.len())
        }));
        for i in &busy {
            advance(goal, &machines[*i], &mut plans[*i]);
        }
        Outcome::Waiting(match busy.len() {
            0 => Wait::PausedWorkers {
                count: workers.len(),
            },
            n => Wait::Workers {
                changing: busy.iter().map(|i| machines[*i].name.clone()).collect(),
                pending: workers.len() - n,
            },
        })
    };
    (plans, outcome)
}

/// Why the rollout has to be undone.
fn failure(
    goal: &Goal,
    machines: &[MachineState],
    plans: &[MachinePlan],
) -> Option<RolloutFailure> {
    let counted = machines
        .iter()
        .zip(plans)
        .filter(|(m, _)| goal.depends_on(m));
    let mut failed = counted
        .clone()
        .filter_map(|(m, plan)| match &plan.progress {
            // The failure of a machine's own options is not one of the rollout.
            Progress::Failed(why) if !(has_goal(goal, m) && m.is_available) => {
                Some((m, why.clone()))
            }
            _ => (m.standing == Standing::Overdue).then_some((m, MachineFailure::Overdue)),
        });
    let (machine, why) = failed.next()?;
    let witnesses = counted.filter(|(m, plan)| {
        m.member.is_none() && plan.progress == Progress::Done && has_attempt(goal, m)
    });
    // Such a worker has undone the change by itself, and stays behind.
    let is_outvoted = machine.member.is_none()
        && matches!(why, MachineFailure::Reported { .. })
        && machine.standing == Standing::Awaited
        && failed.next().is_none()
        && witnesses.count() >= WITNESSES_MIN;
    (!is_outvoted).then(|| RolloutFailure::Machine {
        name: machine.name.clone(),
        why,
    })
}

fn profile_of<'a>(goal: &'a Goal, machine: &MachineState) -> &'a str {
    if machine.member.is_some() {
        &goal.master_profile
    } else {
        &goal.worker_profile
    }
}

fn attempt_of(goal: &Goal, machine: &MachineState) -> String {
    format!("{}/{}", goal.attempt, machine.retry)
}

/// Whether the assignment of a machine was made for this attempt.
pub fn has_attempt(goal: &Goal, machine: &MachineState) -> bool {
    machine
        .assigned
        .as_ref()
        .is_some_and(|a| a.attempt == attempt_of(goal, machine))
}

/// Whether a machine runs the part of the goal that is the cluster's.
pub(crate) fn has_goal(goal: &Goal, machine: &MachineState) -> bool {
    machine.observed.as_ref().is_some_and(|o| {
        o.profile == profile_of(goal, machine) && (o.version == goal.version || !goal.is_upgrade)
    })
}

/// What a machine should run next. It gets the cluster's change and then its own options, so that a
/// failure has one cause.
fn wanted(goal: &Goal, machine: &MachineState, observed: &Observed) -> Assignment {
    let version = if observed.has_version(&goal.version) {
        &goal.version
    } else {
        &observed.version
    };
    let mut wanted = Assignment {
        profile: profile_of(goal, machine).to_owned(),
        version: version.clone(),
        options: observed.options.clone(),
        attempt: attempt_of(goal, machine),
        trial_seconds: goal.limits.trial_seconds,
        awaited_user: goal
            .awaited_user
            .clone()
            .filter(|_| machine.member.is_some()),
    };
    let tries_own_options = machine
        .assigned
        .as_ref()
        .is_some_and(|a| a.options == machine.own_options);
    if (&observed.profile, &observed.version) == (&wanted.profile, &wanted.version)
        && (!observed.is_on_trial || tries_own_options)
    {
        wanted.options.clone_from(&machine.own_options);
    }
    wanted
}

/// Where a machine stands, before any gets its turn.
fn assess(goal: &Goal, machine: &MachineState, all: &[MachineState]) -> MachinePlan {
    let mut plan = MachinePlan {
        progress: Progress::Unreachable,
        assigned: machine.assigned.clone(),
        stage: None,
        is_cordoned: false,
    };
    let Some(observed) = &machine.observed else {
        return plan;
    };
    let wanted = wanted(goal, machine, observed);
    let last = machine.assigned.as_ref();
    let is_unfinished = last.is_some_and(|a| !observed.runs(a) && observed.failure_of(a).is_none());
    // A worker that was lost in an earlier trial says nothing about this rollout.
    let may_be_restarting = observed.is_on_trial && (machine.member.is_some() || !goal.is_rollout);
    let was_started = is_unfinished
        && (machine.is_available || may_be_restarting || machine.drain != DrainState::NotStarted)
        && (machine.member.is_none() || keeps_quorum(machine, all));
    plan.progress = match last.filter(|a| a.has_same_effect(&wanted)) {
        Some(last) if observed.runs(last) && !has_attempt(goal, machine) => Progress::Done,
        Some(last) if has_attempt(goal, machine) => follow(goal, machine, observed, last),
        // A machine that is changing, or would not have to, gets its new assignment at once.
        _ if was_started || observed.runs(&wanted) && machine.is_available => {
            plan.assigned = Some(wanted.clone());
            Progress::Changing
        }
        _ if !machine.is_available => Progress::Unreachable,
        _ => match &machine.drain {
            DrainState::Waiting(pods)
                if machine.unchanged_for.as_secs() >= goal.limits.drain_timeout_seconds.into() =>
            {
                Progress::Failed(MachineFailure::NotDrained {
                    pods: pods.clone(),
                    seconds: goal.limits.drain_timeout_seconds,
                })
            }
            DrainState::NotStarted => Progress::Pending,
            _ => Progress::Draining,
        },
    };
    plan.is_cordoned = machine.drain != DrainState::NotStarted
        && matches!(plan.progress, Progress::Draining | Progress::Changing);
    // A machine removes a staged release that is not asked for.
    plan.stage = (observed.version != goal.version).then(|| StageRequest {
        version: goal.version.clone(),
        attempt: wanted.attempt,
    });
    if !observed.has_version(&goal.version) {
        let failure = observed
            .stage_failure
            .as_ref()
            .filter(|f| Some(&f.request) == plan.stage.as_ref());
        // A machine that lacks the release still gets the settings, unless this is the upgrade.
        if machine.is_available && (goal.is_upgrade || plan.progress == Progress::Done) {
            let is_late = machine.unchanged_for >= STAGE_TIME && goal.is_upgrade;
            plan.progress = match failure {
                Some(failure) if is_late || !failure.is_retried => {
                    Progress::Failed(MachineFailure::NotStaged {
                        running: observed.version.clone(),
                        wanted: goal.version.clone(),
                        message: failure.message.clone(),
                    })
                }
                None if is_late => Progress::Failed(MachineFailure::SlowDownload),
                _ => Progress::Staging(failure.map(|f| f.message.clone())),
            };
        } else if plan.progress == Progress::Done {
            plan.progress = Progress::Unreachable;
        }
    }
    plan
}

/// Whether a machine that has its assignment has confirmed it in time.
fn follow(
    goal: &Goal,
    machine: &MachineState,
    observed: &Observed,
    assigned: &Assignment,
) -> Progress {
    let reboots =
        observed.is_image() && (observed.is_on_trial || assigned.version != observed.version);
    let limit = if reboots {
        REBOOT_TIME
    } else {
        goal.limits.trial_time() + REPORT_TIME
    };
    if let Some(why) = observed.failure_of(assigned) {
        return Progress::Failed(MachineFailure::Reported {
            message: why.to_owned(),
        });
    }
    let has_begun = observed.is_on_trial || observed.runs(assigned) || reboots;
    match (observed.runs(assigned), machine.is_available) {
        (true, true) if machine.unchanged_for >= SETTLE_TIME => Progress::Done,
        (true, false) if !goal.is_rollout => Progress::Done,
        (false, false) if !has_begun && machine.member.is_none() => Progress::Unreachable,
        _ if machine.unchanged_for < limit => Progress::Changing,
        (_, true) => Progress::Failed(MachineFailure::Unconfirmed {
            seconds: limit.as_secs(),
        }),
        (_, false) => Progress::Failed(MachineFailure::Silent {
            seconds: limit.as_secs(),
        }),
    }
}

/// Starts or continues the change of a machine whose turn it is.
fn advance(goal: &Goal, machine: &MachineState, plan: &mut MachinePlan) {
    let Some(observed) = machine
        .observed
        .as_ref()
        .filter(|_| plan.progress != Progress::Changing)
    else {
        return;
    };
    let wanted = wanted(goal, machine, observed);
    plan.is_cordoned =
        observed.is_image() && machine.has_node && wanted.version != observed.version;
    if plan.is_cordoned && machine.drain != DrainState::Drained {
        plan.progress = Progress::Draining;
    } else {
        (plan.progress, plan.assigned) = (Progress::Changing, Some(wanted));
    }
}

fn voters(machines: &[MachineState]) -> impl Iterator<Item = &MachineState> {
    machines
        .iter()
        .filter(|m| m.member.is_some_and(|m| m.is_voter))
}

/// Whether a master may restart. With fewer than three voters, every restart interrupts the API.
fn keeps_quorum(master: &MachineState, all: &[MachineState]) -> bool {
    let others = voters(all).filter(|m| m.is_available && m.name != master.name);
    others.count() > voters(all).count() / 2 || voters(all).all(|m| m.is_available)
}

/// Starts one master if none is changing and the others are a quorum. Returns what is waited for.
fn start_next_master(
    goal: &Goal,
    machines: &[MachineState],
    plans: &mut [MachinePlan],
    open: &[usize],
) -> Wait {
    let rank = |i: &&usize| match plans[**i].progress {
        Progress::Changing => 0,
        Progress::Draining => 1,
        Progress::Pending if !machines[**i].member.is_some_and(|m| m.is_leader) => 2,
        Progress::Pending => 3,
        _ => 4,
    };
    let next = *open.iter().min_by_key(rank).expect("a master is open");
    let (machine, plan) = (&machines[next], &mut plans[next]);
    let name = machine.name.clone();
    match plan.progress {
        Progress::Changing => {}
        Progress::Unreachable if machine.is_available => return Wait::SilentMaster { name },
        Progress::Unreachable => return Wait::AbsentMaster { name },
        Progress::Pending if goal.limits.paused => return Wait::PausedMaster { name },
        _ if !keeps_quorum(machine, machines) => {
            let down = voters(machines)
                .filter(|m| !m.is_available)
                .map(|m| m.name.clone())
                .collect();
            return Wait::Quorum { name, down };
        }
        _ => advance(goal, machine, plan),
    }
    match machine.drain.clone() {
        DrainState::Waiting(pods) => Wait::DrainingMaster { name, pods },
        _ => Wait::ChangingMaster { name },
    }
}

/// `None` if the author of the change still has access.
fn await_user(goal: &Goal, machines: &[MachineState]) -> Option<Outcome> {
    let user = goal.awaited_user.clone()?;
    // Masters that needed no restart serve as before.
    let masters = machines
        .iter()
        .filter(|m| m.member.is_some() && has_attempt(goal, m));
    if masters
        .clone()
        .any(|m| m.observed.as_ref().is_some_and(|o| o.has_seen_awaited_user))
    {
        return None;
    }
    Some(
        if masters.map(|m| m.unchanged_for).min()? < goal.limits.trial_time() {
            Outcome::Waiting(Wait::Author { user })
        } else {
            let seconds = goal.limits.trial_seconds;
            Outcome::Failed(RolloutFailure::LockedOut { user, seconds })
        },
    )
}

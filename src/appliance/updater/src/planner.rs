//! The decisions of a machine, from plain data: what a start undoes, whether an assignment is
//! refused, adopted or tried, and when a trial is confirmed. Times are those since its start.

#![allow(missing_docs, reason = "the messages describe the variants")]

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kontiki_cluster::checks::CheckFailure;
use kontiki_cluster::{Assignment, AssignmentFailure, MachineStatus, is_older};
use kontiki_config::HealthCheck;

/// A release that was just confirmed is undone after this many crashes.
const CRASHES_MAX: u32 = 3;
/// How long a node has to stay healthy before it confirms a change.
const HEALTHY_TIME: Duration = Duration::from_secs(1);
/// The same for its own options, after which no soak follows. It fits into the shortest trial.
const OPTIONS_HEALTHY_TIME: Duration = Duration::from_secs(3);
/// For this long, crashes of a confirmed release return the machine to the one before.
const PROBATION_TIME: Duration = Duration::from_mins(10);

/// Why a machine does not try an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    InvalidOptions { error: String },
    SlotNotWritten { error: String },
    NotSaved { error: String },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidOptions { error } => f.write_str(error),
            Self::SlotNotWritten { error } => f.write_str(error),
            Self::NotSaved { error } => write!(f, "the change cannot be saved: {error}"),
        }
    }
}

/// Why a trial is not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialProblem {
    NotConnected,
    CallFailed { error: String },
    Unhealthy { message: String },
    BootNotCommitted,
    Regressed(CheckFailure),
    NotSaved { error: String },
}

impl fmt::Display for TrialProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotConnected => write!(f, "it has not reached the cluster"),
            Self::CallFailed { error } => f.write_str(error),
            Self::Unhealthy { message } => f.write_str(message),
            Self::BootNotCommitted => write!(f, "the boot is not committed"),
            Self::Regressed(failure) => failure.fmt(f),
            Self::NotSaved { error } => write!(f, "the change cannot be saved: {error}"),
        }
    }
}

/// Why a machine undoes an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoReason {
    NotBooted { version: String },
    NotStarted { version: String, error: String },
    Crashed,
    CrashLoop { crashes: u32 },
    Stopped { error: String },
    TimedOut { seconds: u32, problem: TrialProblem },
}

impl fmt::Display for UndoReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotBooted { version } => write!(
                f,
                "{version} did not boot, or its node did not become ready"
            ),
            Self::NotStarted { version, error } => write!(f, "{version} does not start: {error}"),
            Self::Crashed => write!(
                f,
                "Kontiki crashed or hung with the change; its log has the last lines"
            ),
            Self::CrashLoop { crashes } => write!(
                f,
                "the new release crashed {crashes} times; its log has the last lines"
            ),
            Self::Stopped { error } => write!(f, "Kontiki failed with the change: {error}"),
            Self::TimedOut { seconds, problem } => {
                write!(f, "it was not healthy within {seconds} s: {problem}")
            }
        }
    }
}

/// What the launcher finds.
pub struct StartFacts<'a> {
    /// The release of the launcher.
    pub program: &'a str,
    pub boot_id: &'a str,
    /// The release on trial, and the boot that has asked for a reboot into it.
    pub trial: Option<(&'a str, Option<&'a str>)>,
    /// Whether the assignment before a new release is still stored.
    pub has_previous: bool,
    /// The starts since the boot that have not ended in order.
    pub crashes: u32,
}

/// What the launcher does before it chooses the program.
pub enum StartAction {
    /// The reboot has not happened, and is asked for again.
    ForgetTrial,
    UndoTrial(UndoReason),
    ReturnToPrevious(UndoReason),
}

impl StartFacts<'_> {
    pub fn plan(&self) -> Option<StartAction> {
        let crashes = self.crashes;
        match self.trial {
            // The boot loader watches over this trial.
            Some((version, Some(_))) if version == self.program => None,
            Some((_, Some(boot))) if boot == self.boot_id => Some(StartAction::ForgetTrial),
            Some((version, Some(_))) => Some(StartAction::UndoTrial(UndoReason::NotBooted {
                version: version.to_owned(),
            })),
            Some((_, None)) => (crashes > 0).then_some(StartAction::UndoTrial(UndoReason::Crashed)),
            None => (crashes >= CRASHES_MAX && self.has_previous).then_some(
                StartAction::ReturnToPrevious(UndoReason::CrashLoop { crashes }),
            ),
        }
    }
}

/// The staged release that replaces the installed program outside of a trial. If it is missing,
/// the administrator has installed another release by hand.
pub fn staged_release<'a>(
    active: Option<&'a str>,
    restored: Option<&'a str>,
    is_staged: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    active.or(restored).filter(|version| is_staged(version))
}

/// What a node runs.
#[derive(Clone, Copy)]
pub struct Running<'a> {
    /// The release of this process.
    pub program: &'a str,
    pub assignment: &'a Assignment,
    pub is_on_trial: bool,
    pub is_image: bool,
}

/// What a node does with a new assignment.
pub enum Acceptance {
    Refuse(Refusal),
    /// It needs no restart.
    Adopt,
    Try {
        reboots: bool,
        /// No gate of the leader judges a machine's own options.
        compares_checks: bool,
    },
}

/// The node would not start with its settings. The text tells the user why.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOptions(pub String);

impl Running<'_> {
    /// `needs_restart` is an error if this program would not start with it.
    pub fn accept(
        &self,
        assigned: &Assignment,
        needs_restart: Result<bool, InvalidOptions>,
    ) -> Acceptance {
        let is_new_program = assigned.version != self.program;
        match needs_restart {
            Err(InvalidOptions(error)) if !is_new_program => {
                Acceptance::Refuse(Refusal::InvalidOptions { error })
            }
            Ok(false) if !is_new_program => Acceptance::Adopt,
            _ => Acceptance::Try {
                reboots: is_new_program && self.is_image,
                compares_checks: !is_new_program && assigned.profile == self.assignment.profile,
            },
        }
    }

    /// Whether the assignment before a confirmed one stays, as the way back.
    pub fn keeps_previous(&self, earlier: &Assignment) -> bool {
        !self.is_image && earlier.version != self.program
    }

    /// Whether a staged release stays. `stored` are those of the stored assignments. A slot of the
    /// node image needs no copy.
    pub fn keeps_release(&self, version: &str, stored: &[String], status: &MachineStatus) -> bool {
        if version == self.program {
            return !self.is_image;
        }
        stored.iter().any(|v| v == version)
            || status
                .assigned
                .as_ref()
                .is_some_and(|a| a.version == version)
            || status.stage.as_ref().is_some_and(|s| s.version == version)
            || version == status.finalized_version && !self.is_image
    }
}

/// What a running node does before it reports.
pub enum AgentAction<'a> {
    AwaitUser(&'a str),
    RemoveFailure,
    RemovePrevious,
    /// Measure the node for [`AgentPlanner::judge`].
    CheckTrial,
    /// Fetch the profile for [`Running::accept`].
    Consider(&'a Assignment),
}

/// The measurements of a node on trial.
pub struct TrialFacts<'a> {
    pub was_healthy: bool,
    pub health_problem: Option<String>,
    pub is_boot_on_trial: bool,
    /// `None` unless the trial compares checks.
    pub excused_checks: Option<&'a BTreeSet<HealthCheck>>,
    pub failed_checks: Vec<CheckFailure>,
}

/// Where a trial stands.
pub enum TrialVerdict {
    Failing(TrialProblem),
    Settling,
    Confirm,
}

/// What a running node remembers.
#[derive(Default)]
pub struct AgentPlanner {
    /// The assignment that it has refused or undone, and does not try again.
    pub failure: Option<AssignmentFailure>,
    healthy_since: Option<Duration>,
    confirmed_at: Duration,
}

impl AgentPlanner {
    pub fn new(failure: Option<AssignmentFailure>) -> AgentPlanner {
        AgentPlanner {
            failure,
            ..AgentPlanner::default()
        }
    }

    /// `previous` is the stored assignment from before a new release. `other_versions` are the
    /// releases that the machine has beside the running one.
    pub fn plan<'a>(
        &mut self,
        running: Running<'_>,
        previous: Option<&Assignment>,
        other_versions: &[String],
        status: &'a MachineStatus,
        now: Duration,
    ) -> Vec<AgentAction<'a>> {
        let mut actions = Vec::new();
        if previous.is_some_and(|p| {
            now > self.confirmed_at + PROBATION_TIME
                || is_older(&p.version, &status.finalized_version)
        }) {
            actions.push(AgentAction::RemovePrevious);
        }
        if let Some(assigned) = &status.assigned {
            if self
                .failure
                .take_if(|f| f.assignment != *assigned)
                .is_some()
            {
                actions.push(AgentAction::RemoveFailure);
            }
            // A machine that was wiped finds the assignment of its earlier disk. The leader
            // replaces that, and assigns the release again once it is staged.
            let has_release =
                assigned.version == running.program || other_versions.contains(&assigned.version);
            if assigned.has_same_effect(running.assignment) && assigned.version == running.program {
                actions.extend(assigned.awaited_user.as_deref().map(AgentAction::AwaitUser));
            } else if has_release && !running.is_on_trial && self.failure.is_none() {
                actions.push(AgentAction::Consider(assigned));
            }
        }
        actions.extend(running.is_on_trial.then_some(AgentAction::CheckTrial));
        actions
    }

    pub fn judge(&mut self, facts: TrialFacts<'_>, now: Duration) -> TrialVerdict {
        let excused = facts.excused_checks;
        let regression = facts
            .failed_checks
            .into_iter()
            .find(|f| excused.is_some_and(|all| !all.contains(&f.check)));
        let problem = match facts.health_problem {
            Some(message) if facts.was_healthy => Some(TrialProblem::Unhealthy { message }),
            _ if facts.is_boot_on_trial => Some(TrialProblem::BootNotCommitted),
            _ => regression.map(TrialProblem::Regressed),
        };
        if let Some(problem) = problem {
            self.interrupt();
            return TrialVerdict::Failing(problem);
        }
        let needed = excused.map_or(HEALTHY_TIME, |_| OPTIONS_HEALTHY_TIME);
        if now < *self.healthy_since.get_or_insert(now) + needed {
            return TrialVerdict::Settling;
        }
        self.confirmed_at = now;
        TrialVerdict::Confirm
    }

    /// Records that the node was not seen healthy.
    pub fn interrupt(&mut self) {
        self.healthy_since = None;
    }

    pub fn refuse(&mut self, assigned: &Assignment, why: &Refusal) {
        self.failure = Some(AssignmentFailure {
            assignment: assigned.clone(),
            message: why.to_string(),
        });
    }
}

//! The times that the leader measures for each machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_cluster::Assignment;
use kontiki_cluster::gate::{GateInput, Verdict};
use kontiki_cluster::reasons::{Hold, Wait};
use kontiki_cluster::rollout::{DrainState, Goal, MachineState, Outcome, Standing, has_attempt};

/// What has to stay the same for the time of a gate to run.
#[derive(PartialEq)]
struct GateInputs {
    attempt: u64,
    assigned: Option<Assignment>,
    has_confirmed: bool,
    is_available: bool,
    is_cordoned: bool,
}

/// Since when each machine has been in its state.
#[derive(Default)]
pub(super) struct MachineTimers(BTreeMap<String, (GateInputs, Duration)>);

impl MachineTimers {
    /// Sets [`MachineState::unchanged_for`].
    pub(super) fn observe(&mut self, goal: &Goal, machines: &mut [MachineState], now: Duration) {
        let mut before = std::mem::take(&mut self.0);
        for machine in machines {
            let both = machine.observed.as_ref().zip(machine.assigned.as_ref());
            let inputs = GateInputs {
                attempt: goal.attempt,
                assigned: machine.assigned.clone(),
                has_confirmed: both.is_some_and(|(o, a)| o.runs(a)),
                is_available: machine.is_available,
                is_cordoned: machine.drain != DrainState::NotStarted,
            };
            let same = before
                .remove(&machine.name)
                .filter(|(last, _)| *last == inputs);
            let since = same.map_or(now, |(_, since)| since);
            machine.unchanged_for = now.saturating_sub(since);
            self.0.insert(machine.name.clone(), (inputs, since));
        }
    }
}

/// For how long each machine has held up an attempt since it last advanced to a further machine.
#[derive(Default)]
pub(super) struct Delays {
    attempt: u64,
    /// The machines that have got an assignment of the attempt.
    started: usize,
    caused: BTreeMap<String, Duration>,
    overdue: BTreeSet<String>,
    /// Those for which the last pass has waited, and its time.
    awaited: BTreeSet<String>,
    awaited_at: Duration,
}

impl Delays {
    /// Sets [`Standing::Overdue`].
    pub(super) fn observe(&mut self, goal: &Goal, machines: &mut [MachineState], now: Duration) {
        if self.attempt != goal.attempt {
            *self = Delays {
                attempt: goal.attempt,
                ..Delays::default()
            };
        }
        let started = machines.iter().filter(|m| has_attempt(goal, m)).count();
        if started > self.started {
            self.started = started;
            self.caused.clear();
        }
        for name in std::mem::take(&mut self.awaited) {
            *self.caused.entry(name).or_default() += now.saturating_sub(self.awaited_at);
        }
        for machine in machines
            .iter_mut()
            .filter(|m| m.standing == Standing::Awaited)
        {
            if self
                .caused
                .get(&machine.name)
                .is_some_and(|delay| *delay > goal.delay_max(machine))
            {
                self.overdue.insert(machine.name.clone());
            }
            if self.overdue.contains(&machine.name) {
                machine.standing = Standing::Overdue;
            }
        }
    }

    /// Notes for whom this pass waits.
    pub(super) fn record(&mut self, gate: &GateInput<'_>, verdict: &Verdict, outcome: &Outcome) {
        self.awaited_at = gate.now;
        match outcome {
            _ if gate.goal.limits.paused => return,
            Outcome::Reached => self.caused.clear(),
            Outcome::Waiting(Wait::Workers { changing, .. }) => {
                self.awaited.extend(changing.clone());
            }
            Outcome::Waiting(Wait::Staging { machines, .. }) => {
                self.awaited.extend(machines.iter().map(|m| m.name.clone()));
            }
            _ => {}
        }
        let Verdict::Held(hold) = verdict else {
            return;
        };
        // Each change of a worker's report begins the soak and its measurements anew.
        let last = gate.last_changed().filter(|m| {
            m.member.is_none()
                && m.unchanged_for <= gate.goal.limits.soak_time() + gate.goal.limits.trial_time()
        });
        let cause = match (hold, last) {
            (Hold::Regressed(regression), _) => &regression.node,
            (_, Some(worker)) => &worker.name,
            (Hold::Checking(node) | Hold::Probing(node), None) => node,
            (Hold::Soaking, None) => return,
        };
        self.awaited.insert(cause.clone());
    }
}

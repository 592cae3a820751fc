//! [`Planner`]: compares the ClusterConfig with the record, and the record with the machines. It
//! has no I/O, clock or randomness, so the simulation runs it as the controller does.

mod changes;
mod evacuation;
mod machine;
pub(crate) mod plan;
mod summary;
mod timers;
pub(crate) mod upgrade;

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use kontiki_cluster::ClusterConfig;
use kontiki_cluster::gate::{self, GateInput, Verdict};
use kontiki_cluster::reasons::{RolloutFailure, Wait};
use kontiki_cluster::rollout::{Goal, MachineState, Outcome, Progress};

use self::changes::GoalChooser;
use self::plan::{Action, Inventory, Next, Plan, Step, commit};
use self::timers::{Delays, MachineTimers};
use crate::machines::KnownMachine;
use crate::record::Record;
use crate::status;

/// What a leader remembers between passes. A new leader begins without it, which only costs time.
#[derive(Default)]
pub(crate) struct Planner {
    chooser: GoalChooser,
    timers: MachineTimers,
    delays: Delays,
    /// While a rollout has no baseline yet.
    measures_baseline_since: Option<Duration>,
}

impl Planner {
    pub(crate) fn plan<'a>(&mut self, inventory: &Inventory<'a>) -> Plan<'a> {
        let (Break(plan) | Continue(plan)) = self.steps(inventory);
        plan
    }

    fn steps<'a>(&mut self, inventory: &Inventory<'a>) -> Step<'a, Plan<'a>> {
        let Inventory {
            record,
            config,
            machines,
            ..
        } = *inventory;
        let obstacle = self.chooser.choose(inventory)?;
        let mut removals = Vec::new();
        let mut drains = Vec::new();
        for machine in machines {
            removals.push(machine::removal(inventory, machine)?);
            if machine.takes_part() {
                drains.push((machine, machine::drain_for_reboot(inventory, machine)?));
            }
        }
        let mut states = Vec::from_iter(drains.into_iter().map(|(machine, drain)| MachineState {
            drain,
            ..machine.state()
        }));
        let goal = goal(record, config);
        self.timers.observe(&goal, &mut states, inventory.now);
        self.delays.observe(&goal, &mut states, inventory.now);
        let gate = GateInput {
            goal: &goal,
            machines: &states,
            health: inventory.health,
            now: inventory.now,
        };
        let verdict = self.verdict(record, &gate)?;
        let (mut plans, outcome) = gate::plan(&goal, &states, &verdict);
        // Even a machine that is drained or changing waits, or the baseline would excuse the harm.
        if self.measures_baseline_since.is_some() {
            for (plan, state) in plans.iter_mut().zip(&states) {
                plan.assigned.clone_from(&state.assigned);
            }
        }
        let outcome = await_virtual_ip(inventory, &states, outcome);
        self.delays.record(&gate, &verdict, &outcome);
        self.chooser.conclude(inventory, &outcome)?;

        let mut actions = Vec::from_iter(self.chooser.notice.take().map(Action::Notify));
        let mut remaining = plans.iter();
        for (machine, removal) in machines.iter().zip(removals) {
            let plan = machine.takes_part().then(|| remaining.next()).flatten();
            actions.push(Action::Machine(
                machine,
                machine::update(inventory, machine, plan, removal),
            ));
        }
        let behind = states
            .iter()
            .zip(&plans)
            .filter_map(|(s, p)| Some(format!("{}: {}", s.name, status::obstacle(&p.progress)?.1)));
        let state = summary::summarize(
            record,
            config,
            &outcome,
            obstacle.as_ref(),
            behind.collect(),
        );
        actions.push(Action::WriteStatus(summary::cluster_status(
            inventory, state,
        )));
        let is_active = plans
            .iter()
            .any(|p| matches!(p.progress, Progress::Changing | Progress::Draining))
            || verdict != Verdict::Open
            || matches!(obstacle, Some(summary::Obstacle::Unsettled { .. }))
            || record.rotation.is_some() && record.rollout.is_some()
            || machines.iter().any(KnownMachine::is_deleting);
        Continue(Plan {
            actions,
            next: Next::Measure { verdict, is_active },
        })
    }

    /// The state of the health gate. A rollout first gets its baseline.
    fn verdict<'a>(&mut self, record: &Record, input: &GateInput<'_>) -> Step<'a, Verdict> {
        let since = self.measures_baseline_since.take().unwrap_or(input.now);
        if !gate::applies_to(input.goal) {
            return Continue(Verdict::Open);
        }
        if let Some(baseline) = &record.baseline {
            let verdict = input.judge(baseline);
            let is_excused = input
                .machines
                .iter()
                .any(|m| runs_withdrawn_change(record, m));
            return Continue(if is_excused { Verdict::Open } else { verdict });
        }
        match input.baseline(since) {
            Ok(baseline) => {
                let mut record = record.clone();
                record.baseline = Some(baseline);
                commit(record, [])
            }
            Err(hold) => {
                self.measures_baseline_since = Some(since);
                Continue(Verdict::Held(hold))
            }
        }
    }
}

/// Such a master can harm every node, so its correction is judged only when it has arrived there.
fn runs_withdrawn_change(record: &Record, machine: &MachineState) -> bool {
    let report = machine.observed.as_ref();
    machine.member.is_some()
        && machine.is_available
        && report.is_some_and(|o| record.state_of(&o.profile, true).is_none())
}

/// A change of the virtual IP is complete when the leader has the address.
fn await_virtual_ip(
    inventory: &Inventory<'_>,
    machines: &[MachineState],
    outcome: Outcome,
) -> Outcome {
    let is_due = outcome == Outcome::Reached && inventory.record.changes_virtual_ip();
    let Some(missing) = inventory.missing_virtual_ip.filter(|_| is_due) else {
        return outcome;
    };
    let limit = inventory.config.spec.rollout.trial_time();
    if machines
        .iter()
        .any(|s| s.member.is_some_and(|m| m.is_leader) && s.unchanged_for >= limit)
    {
        Outcome::Failed(RolloutFailure::VirtualIp(missing))
    } else {
        Outcome::Waiting(Wait::VirtualIp(missing))
    }
}

fn goal(record: &Record, config: &ClusterConfig) -> Goal {
    let state = record.target();
    Goal {
        version: state.version.clone(),
        master_profile: state.master_profile.clone(),
        worker_profile: state.worker_profile.clone(),
        attempt: record.attempt,
        is_rollout: record.rollout.is_some(),
        is_upgrade: state.version != record.current.version,
        spares_workers: state.version == record.current.version
            && state.worker_profile == record.current.worker_profile,
        // Also between two phases, as the next one waits for the machines.
        is_urgent: (record.is_rotating() || record.rollout.is_none())
            && record.rotation.as_ref().is_some_and(|r| r.is_stolen),
        awaited_user: record.rollout.as_ref().and_then(|r| r.awaited_user.clone()),
        limits: config.spec.rollout.clone(),
    }
}

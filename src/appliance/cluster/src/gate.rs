//! The health gate of a rollout. [`GateInput::baseline`] records what works before it,
//! [`GateInput::judge`] requires that of the changed nodes at each step, and [`plan`] applies the
//! verdict. What has failed before may go on failing, so a repair can always be rolled out.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::health::{ClusterHealth, NodeHealth, ProbeResult};
use crate::machine::Observed;
use crate::reasons::{Hold, Regression, RolloutFailure, Wait};
use crate::rollout::{self, Goal, MachinePlan, MachineState, Outcome, Progress};
use kontiki_config::HealthCheck;

/// How long a baseline waits for a failure to end, such as one from the restart before.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// A worker that has lost its power looks available for up to this long, and fails no rollout.
const NODE_LOSS_TIME: Duration = Duration::from_secs(60);

/// The state before a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Baseline {
    /// The nodes that have reported, each with the checks that failed. No other node is judged.
    pub failed_checks: BTreeMap<String, BTreeSet<HealthCheck>>,
    /// The node on which a probe pod has started.
    pub probe_node: Option<String>,
}

impl Baseline {
    fn has_passed(&self, node: &str, check: HealthCheck) -> bool {
        self.failed_checks
            .get(node)
            .is_some_and(|failed| !failed.contains(&check))
    }
}

/// The state of the gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The rollout goes on.
    Open,
    /// It waits.
    Held(Hold),
    /// It has to be undone.
    Failed(Regression),
}

/// Whether a goal is gated. Nothing may stop the way back, or the replacement of a stolen CA.
pub fn applies_to(goal: &Goal) -> bool {
    goal.is_rollout && !goal.is_urgent
}

/// What the gate decides from.
#[derive(Clone, Copy, Debug)]
pub struct GateInput<'a> {
    /// The rollout.
    pub goal: &'a Goal,
    /// The machines, in the order of the plan.
    pub machines: &'a [MachineState],
    /// The measurements.
    pub health: &'a ClusterHealth,
    /// The time, on the clock of the measurements.
    pub now: Duration,
}

impl GateInput<'_> {
    fn nodes(&self) -> Vec<(&MachineState, &NodeHealth)> {
        let available = self
            .machines
            .iter()
            .filter(|m| m.is_available && !self.goal.passes_over(m));
        Vec::from_iter(available.filter_map(|m| Some((m, self.health.get(&m.name)?))))
    }

    fn uses_probes(&self) -> bool {
        let ignored = &self.goal.limits.ignored_checks;
        !ignored.contains(&HealthCheck::PodStart)
    }

    /// The baseline, from measurements that began `since` the rollout did.
    ///
    /// # Errors
    /// What it still waits for.
    pub fn baseline(&self, since: Duration) -> Result<Baseline, Hold> {
        let mut baseline = Baseline::default();
        let nodes = self.nodes();
        for (machine, health) in &nodes {
            let failed = BTreeSet::from_iter(health.failures().map(|(f, _)| f.check));
            let due = match failed.is_empty() {
                true => since,
                false => since + RECOVERY_TIME,
            };
            if health.checked_at < Some(due) {
                return Err(Hold::Checking(machine.name.clone()));
            }
            if health.has_report() {
                baseline.failed_checks.insert(machine.name.clone(), failed);
            }
        }
        // The first worker is the canary.
        let candidate = nodes
            .iter()
            .filter(|(_, health)| self.uses_probes() && health.probe_image().is_some())
            .min_by_key(|(machine, _)| machine.member.is_some());
        if let Some((machine, health)) = candidate {
            let name = machine.name.clone();
            match health.probe.as_ref().filter(|(at, _)| *at >= since) {
                None => return Err(Hold::Probing(name)),
                Some((_, ProbeResult::Started)) => baseline.probe_node = Some(name),
                Some(_) => {}
            }
        }
        Ok(baseline)
    }

    fn runs_goal(&self, machine: &MachineState) -> bool {
        // The harm of a release that it is about to leave is not that of the goal.
        let version = &self.goal.version;
        let stays = |o: &Observed| o.version == *version || !o.has_version(version);

        machine.is_available
            && rollout::has_goal(self.goal, machine)
            && machine
                .observed
                .as_ref()
                .is_some_and(|o| !o.is_on_trial && stays(o))
    }

    fn is_spared(&self, machine: &MachineState) -> bool {
        self.goal.spares_workers && machine.member.is_none()
    }

    /// The machine with whose change the soak has begun. It may have it from an earlier attempt.
    pub fn last_changed(&self) -> Option<&MachineState> {
        let counted = self
            .machines
            .iter()
            .filter(|m| !self.is_spared(m) && !self.goal.passes_over(m));
        counted
            .filter(|m| self.runs_goal(m))
            .min_by_key(|m| m.unchanged_for)
    }

    /// Whether the masters can be the cause of a failure on a worker that has not changed: another
    /// worker has it too, or none could tell. Pressure on a single node is that node's own.
    fn is_corroborated(&self, name: &str, check: HealthCheck, baseline: &Baseline) -> bool {
        let others = self
            .machines
            .iter()
            .filter(|m| self.is_spared(m) && m.name != name && baseline.has_passed(&m.name, check));
        let mut others = others.filter_map(|m| self.health.get(&m.name)).peekable();
        match others.peek() {
            None => check != HealthCheck::Capacity,
            Some(_) => others.any(|health| health.failures().any(|(f, _)| f.check == check)),
        }
    }

    /// The node of the baseline's probe, or another if that one will not show the change's effect.
    fn probe_node(&self, baseline: &Baseline) -> Option<&str> {
        let first = baseline
            .probe_node
            .as_ref()
            .filter(|_| self.uses_probes())?;
        let is_usable = |(m, health): &(&MachineState, &NodeHealth)| {
            if !self.runs_goal(m) {
                // Once its turn has come, its report cannot postpone the probe.
                return m.name == *first
                    && !self.is_spared(m)
                    && !rollout::has_attempt(self.goal, m);
            }
            health.probe_image().is_some() && baseline.has_passed(&m.name, HealthCheck::PodStart)
        };
        let usable = self.nodes().into_iter().filter(is_usable);
        usable
            .map(|(m, _)| m.name.as_str())
            .min_by_key(|name| name != first)
    }

    /// Compares the nodes that run the goal with the baseline. A change of only the masters leaves
    /// all workers at the goal, so its effect on them counts from the first master on.
    pub fn judge(&self, baseline: &Baseline) -> Verdict {
        let goal = self.goal;
        let quiet_for = self.last_changed().map(|m| m.unchanged_for);
        let Some(quiet_for) = quiet_for.filter(|_| !baseline.failed_checks.is_empty()) else {
            return Verdict::Open;
        };
        let changed_at = self.now.saturating_sub(quiet_for);
        let soaked_at = changed_at + goal.limits.soak_time();
        let probe_node = self.probe_node(baseline);
        let mut regressed = None;
        let mut probing = None;
        let mut checking = None;
        for (machine, health) in self.nodes().into_iter().filter(|(m, _)| self.runs_goal(m)) {
            let name = &machine.name;
            let Some(failed_before) = baseline.failed_checks.get(name) else {
                continue;
            };
            let is_probed = probe_node == Some(name);
            for (failure, time) in health.failures() {
                let check = failure.check;
                let limit = match check {
                    HealthCheck::PodStart if !is_probed => continue,
                    _ if failed_before.contains(&check) => continue,
                    // No baseline has seen it pass, and it cannot be ignored.
                    HealthCheck::Unknown => continue,
                    // Only one node is probed.
                    HealthCheck::PodStart => goal.limits.trial_time(),
                    _ if self.is_spared(machine)
                        && !self.is_corroborated(name, check, baseline) =>
                    {
                        continue;
                    }
                    HealthCheck::Kubelet => goal.limits.trial_time() + NODE_LOSS_TIME,
                    _ => goal.limits.trial_time(),
                };
                let node = name.clone();
                if time.min(quiet_for) >= limit {
                    return Verdict::Failed(Regression { node, failure });
                }
                if check != HealthCheck::PodStart && regressed.is_none() {
                    regressed = Some(Hold::Regressed(Regression { node, failure }));
                }
            }
            let lacks_probe = health.probe.as_ref().is_none_or(|(at, result)| {
                *at < changed_at || matches!(result, ProbeResult::Failed(_))
            });
            if is_probed && lacks_probe {
                probing = Some(Hold::Probing(name.clone()));
            }
            if health.checked_at < Some(soaked_at) && checking.is_none() {
                checking = Some(Hold::Checking(name.clone()));
            }
        }
        let soaking = (self.now < soaked_at).then_some(Hold::Soaking);
        let hold = regressed.or(probing).or(soaking).or(checking);
        hold.map_or(Verdict::Open, Verdict::Held)
    }
}

/// [`rollout::plan`] behind the gate: unless that is open, no machine begins to change, and the
/// goal is not reached.
pub fn plan(
    goal: &Goal,
    machines: &[MachineState],
    verdict: &Verdict,
) -> (Vec<MachinePlan>, Outcome) {
    let mut goal = goal.clone();
    goal.limits.paused |= *verdict != Verdict::Open;
    let (plans, outcome) = rollout::plan(&goal, machines);
    let is_changing = machines.iter().zip(&plans).any(|(m, p)| {
        !goal.passes_over(m) && matches!(p.progress, Progress::Changing | Progress::Draining)
    });
    let outcome = match (verdict, outcome) {
        (Verdict::Open, outcome) | (_, outcome @ Outcome::Failed(_)) => outcome,
        (Verdict::Failed(regression), _) => {
            Outcome::Failed(RolloutFailure::Regressed(regression.clone()))
        }
        (Verdict::Held(_), outcome @ Outcome::Waiting(_)) if is_changing => outcome,
        (Verdict::Held(hold), _) => Outcome::Waiting(Wait::Gate(hold.clone())),
    };
    (plans, outcome)
}

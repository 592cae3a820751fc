//! Rolls a setting out to a master without a node and three workers, one step per second.

use super::*;
use crate::checks::{CheckFailure, HealthReport};
use crate::health::NodeAnswer;
use crate::machine::{Assignment, Observed};
use crate::rollout::RaftMember;

/// The seconds since each changed machine has changed.
type Changed = BTreeMap<String, u64>;

fn goal(worker_profile: &str) -> Goal {
    Goal {
        master_profile: "new".into(),
        worker_profile: worker_profile.into(),
        attempt: 1,
        spares_workers: worker_profile == "old",
        is_rollout: true,
        ..Goal::default()
    }
}

fn machine(name: &str) -> MachineState {
    MachineState {
        name: name.into(),
        member: (name == "m1").then(RaftMember::default),
        is_available: true,
        observed: Some(Observed {
            profile: "old".into(),
            ..Observed::default()
        }),
        assigned: Some(Assignment {
            profile: "old".into(),
            ..Assignment::default()
        }),
        ..MachineState::default()
    }
}

fn answer(failed: Option<HealthCheck>) -> NodeAnswer {
    let mut report = HealthReport::default();
    let message = "it is broken".to_owned();
    match failed {
        Some(HealthCheck::Kubelet) => return NodeAnswer::Silent(message),
        Some(HealthCheck::PodStart) | None => {}
        Some(check) => report.failures.push(CheckFailure { check, message }),
    }
    NodeAnswer::Report(report)
}

/// Returns the check that has ended the rollout, if any, and the machines that have changed.
fn run(
    goal: &Goal,
    fault: impl Fn(&str, &Changed) -> Option<HealthCheck>,
) -> (Option<HealthCheck>, String) {
    let mut machines = ["m1", "w1", "w2", "w3"].map(machine);
    let mut health = ClusterHealth::new();
    let mut changed = Changed::new();
    let mut baseline: Option<Baseline> = None;
    let mut verdict = Verdict::Open;
    for now in (0..3600).map(Duration::from_secs) {
        for name in ["w1", "w2", "w3"] {
            let failed = fault(name, &changed);
            let node = health.entry(name.into()).or_default();
            node.record_answer(now, answer(failed));
            node.ignore(&goal.limits.ignored_checks);
            let is_awaited = verdict == Verdict::Held(Hold::Probing(name.into()));
            if node.is_probe_due(now, is_awaited, None) {
                let result = match failed {
                    Some(HealthCheck::PodStart) => ProbeResult::Failed("it is pending".into()),
                    _ => ProbeResult::Started,
                };
                node.record_probe(now, result);
            }
        }
        let input = GateInput {
            goal,
            machines: &machines,
            health: &health,
            now,
        };
        let found = baseline.map_or_else(|| input.baseline(Duration::ZERO), Ok);
        baseline = found.clone().ok();
        verdict = found.map_or_else(Verdict::Held, |baseline| input.judge(&baseline));
        let (plans, outcome) = plan(goal, &machines, &verdict);
        let names = Vec::from_iter(changed.keys().cloned()).join(" ");
        match (outcome, &verdict) {
            (Outcome::Reached, _) => return (None, names),
            (Outcome::Failed(_), Verdict::Failed(r)) => return (Some(r.failure.check), names),
            _ => {}
        }
        changed.values_mut().for_each(|seconds| *seconds += 1);
        for (machine, plan) in machines.iter_mut().zip(plans) {
            machine.unchanged_for += Duration::from_secs(1);
            if machine.assigned != plan.assigned {
                machine.assigned = plan.assigned;
                machine.observed.as_mut().expect("a report").profile = "new".into();
                machine.unchanged_for = Duration::ZERO;
                changed.insert(machine.name.clone(), 0);
            }
        }
    }
    panic!("the rollout does not end: {verdict:?}");
}

const CHECKS: [HealthCheck; 4] = [
    HealthCheck::Kubelet,
    HealthCheck::Capacity,
    HealthCheck::Services,
    HealthCheck::PodStart,
];

fn complete() -> (Option<HealthCheck>, String) {
    (None, "m1 w1 w2 w3".into())
}

#[test]
fn a_regression_ends_at_the_canary_unless_its_check_is_ignored() {
    for check in CHECKS {
        let fault = |name: &str, changed: &Changed| changed.get(name).map(|_| check);
        let mut goal = goal("new");
        assert_eq!(run(&goal, fault), (Some(check), "m1 w1".into()));
        goal.limits.ignored_checks.insert(check);
        assert_eq!(run(&goal, fault), complete());
    }
}

#[test]
fn the_last_machine_soaks_too() {
    let (failed, _) = run(&goal("new"), |name, changed| {
        (name == "w3" && *changed.get(name)? > 25).then_some(HealthCheck::Dns)
    });
    assert_eq!(failed, Some(HealthCheck::Dns));
}

#[test]
fn a_change_of_the_masters_is_judged_by_the_workers() {
    for check in CHECKS {
        let found = run(&goal("old"), |_, changed| changed.get("m1").map(|_| check));
        assert_eq!(found, (Some(check), "m1".into()));
    }
}

#[test]
fn neither_an_earlier_failure_nor_a_slow_start_stops_a_rollout() {
    for check in CHECKS {
        assert_eq!(run(&goal("new"), |_, _| Some(check)), complete());
        let slow = run(&goal("new"), |name, changed| {
            (*changed.get(name)? < 50).then_some(check)
        });
        assert_eq!(slow, complete());
    }
}

#[test]
fn an_earlier_failure_excuses_no_other_check() {
    let found = run(&goal("new"), |name, changed| match changed.get(name) {
        Some(_) => Some(HealthCheck::Services),
        None => Some(HealthCheck::Gateway),
    });
    assert_eq!(found, (Some(HealthCheck::Services), "m1 w1".into()));
}

#[test]
fn one_unchanged_worker_and_an_invented_check_stop_nothing() {
    let on_w2 = |check| {
        move |name: &str, changed: &Changed| (name == "w2" && !changed.is_empty()).then_some(check)
    };
    assert_eq!(
        run(&goal("old"), on_w2(HealthCheck::Capacity)),
        (None, "m1".into())
    );
    assert_eq!(run(&goal("new"), on_w2(HealthCheck::Unknown)), complete());
}

//! Runs the plan against simulated machines, one step of each per second.

use kontiki_config::{KubeletSettings, WaveSize};

use super::*;
use crate::machine::{AssignmentFailure, StageFailure};

struct Cluster {
    goal: Goal,
    machines: Vec<MachineState>,
    /// The machines that have restarted in each second in which any has.
    restarts: Vec<String>,
    /// The machine that undoes each new release and each own option.
    failing: &'static str,
}

/// `m1` leads. The goal is an upgrade from 1.0.0 to 2.0.0.
fn cluster(masters: usize, workers: usize) -> Cluster {
    let names = (1..=masters)
        .map(|n| format!("m{n}"))
        .chain((1..=workers).map(|n| format!("w{n}")));
    let machine = |name: String| {
        let assigned = Assignment {
            profile: "a".into(),
            version: "1.0.0".into(),
            ..Assignment::default()
        };
        MachineState {
            member: name.starts_with('m').then_some(RaftMember {
                is_leader: name == "m1",
                is_voter: true,
            }),
            has_node: true,
            is_available: true,
            observed: Some(Observed {
                profile: "a".into(),
                version: "1.0.0".into(),
                ..Observed::default()
            }),
            assigned: Some(assigned),
            name,
            ..MachineState::default()
        }
    };
    let goal = Goal {
        version: "2.0.0".into(),
        master_profile: "a".into(),
        worker_profile: "a".into(),
        attempt: 1,
        is_rollout: true,
        is_upgrade: true,
        limits: RolloutSettings {
            max_unavailable: WaveSize::Number(2),
            ..RolloutSettings::default()
        },
        ..Goal::default()
    };
    Cluster {
        goal,
        machines: names.map(machine).collect(),
        restarts: Vec::new(),
        failing: "",
    }
}

impl Cluster {
    fn machine(&mut self, name: &str) -> &mut MachineState {
        self.machines
            .iter_mut()
            .find(|m| m.name == name)
            .expect("a machine")
    }

    fn observed(&mut self, name: &str) -> &mut Observed {
        self.machine(name).observed.as_mut().expect("a report")
    }

    fn step(&mut self) -> Outcome {
        let (plans, outcome) = plan(&self.goal, &self.machines);
        let mut restarted = Vec::new();
        for (machine, plan) in self.machines.iter_mut().zip(plans) {
            let before = (
                machine.assigned.clone(),
                machine.observed.clone(),
                machine.drain.clone(),
            );
            machine.drain = match (plan.is_cordoned, &machine.drain) {
                (false, _) => DrainState::NotStarted,
                (true, DrainState::Waiting(pods)) => DrainState::Waiting(pods.clone()),
                (true, _) => DrainState::Drained,
            };
            machine.assigned = plan.assigned;
            if let (Some(o), Some(a), true) = (
                &mut machine.observed,
                &machine.assigned,
                machine.is_available,
            ) {
                let is_refused = |request: &StageRequest| {
                    o.stage_failure
                        .as_ref()
                        .is_some_and(|f| f.request == *request)
                };
                let staged = plan
                    .stage
                    .filter(|request| !is_refused(request) && !o.has_version(&request.version));
                o.other_versions
                    .extend(staged.map(|request| request.version));
                if o.is_on_trial {
                    o.is_on_trial = false;
                } else if !o.runs(a) && o.failure_of(a).is_none() {
                    assert!(
                        !o.is_image() || a.version == o.version || before.2 == DrainState::Drained,
                        "a reboot without a drain"
                    );
                    restarted.push(machine.name.clone());
                    if machine.name == self.failing {
                        o.failure = Some(AssignmentFailure {
                            assignment: a.clone(),
                            message: "it fails".into(),
                        });
                    } else {
                        o.other_versions.push(o.version.clone());
                        (o.profile, o.version, o.options) =
                            (a.profile.clone(), a.version.clone(), a.options.clone());
                        o.is_on_trial = true;
                    }
                }
            }
            let is_same = before
                == (
                    machine.assigned.clone(),
                    machine.observed.clone(),
                    machine.drain.clone(),
                );
            machine.unchanged_for = if is_same {
                machine.unchanged_for + Duration::from_secs(1)
            } else {
                Duration::ZERO
            };
        }
        self.restarts
            .extend(Some(restarted.join("+")).filter(|names| !names.is_empty()));
        outcome
    }

    /// Runs until the goal is reached or has failed, or for an hour. Returns the order of restarts
    /// too.
    fn run(&mut self) -> (Outcome, String) {
        let mut outcome = self.step();
        for _ in 0..3600 {
            if matches!(outcome, Outcome::Waiting(_)) {
                outcome = self.step();
            }
        }
        (outcome, std::mem::take(&mut self.restarts).join(" "))
    }

    fn end_rollout_at(&mut self, version: &str) {
        self.goal.attempt += u64::from(version != self.goal.version);
        (
            self.goal.version,
            self.goal.is_rollout,
            self.goal.is_upgrade,
        ) = (version.into(), false, false);
    }
}

fn text(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Waiting(why) => why.to_string(),
        Outcome::Failed(why) => why.to_string(),
        Outcome::Reached => String::new(),
    }
}

#[test]
fn followers_come_before_the_leader_and_a_canary_before_the_waves() {
    assert_eq!(
        cluster(3, 5).run(),
        (Outcome::Reached, "m2 m3 m1 w1 w2+w3 w4+w5".into())
    );
    assert_eq!(cluster(1, 0).run(), (Outcome::Reached, "m1".into()));
}

#[test]
fn a_failed_gate_stops_and_the_way_back_begins_with_the_workers() {
    let mut c = cluster(3, 4);
    c.failing = "w3";
    assert_eq!(
        c.run(),
        (
            Outcome::Failed(RolloutFailure::Machine {
                name: "w3".into(),
                why: MachineFailure::Reported {
                    message: "it fails".into()
                }
            }),
            "m2 m3 m1 w1 w2+w3".into()
        )
    );
    c.end_rollout_at("1.0.0");
    let (outcome, order) = c.run();
    assert_eq!(outcome, Outcome::Reached);
    assert!(
        order.ends_with("m2 m3 m1")
            && order.contains("w1")
            && order.contains("w2")
            && !order.contains("w4"),
        "{order}"
    );
    assert!(
        c.machines
            .iter()
            .flat_map(|m| &m.observed)
            .all(|o| o.version == "1.0.0")
    );
}

#[test]
fn no_machine_changes_before_all_have_the_release() {
    let mut c = cluster(3, 1);
    let request = StageRequest {
        version: "2.0.0".into(),
        attempt: "1/".into(),
    };
    let mut failure = StageFailure {
        request,
        message: "no room".into(),
        is_retried: true,
    };
    c.observed("w1").stage_failure = Some(failure.clone());
    c.step();
    assert_eq!(text(&c.step()), "staging 2.0.0 on w1 (no room)");
    failure.is_retried = false;
    c.observed("w1").stage_failure = Some(failure);
    let (outcome, order) = c.run();
    assert!(
        text(&outcome).contains("w1: it runs 1.0.0, and cannot stage 2.0.0: no room")
            && order.is_empty(),
        "{outcome:?}"
    );
}

#[test]
fn a_restart_never_costs_the_quorum() {
    let mut c = cluster(3, 1);
    c.machine("m3").is_available = false;
    let (outcome, order) = c.run();
    assert!(
        text(&outcome).contains("would cost the quorum while m3 is down") && order.is_empty(),
        "{outcome:?}"
    );
    let mut c = cluster(5, 1);
    c.machine("m3").is_available = false;
    let (outcome, order) = c.run();
    assert!(
        text(&outcome).contains("waiting for the master m3"),
        "{outcome:?}"
    );
    assert_eq!(order, "m2 m4 m5 m1");
}

#[test]
fn a_worker_that_is_off_changes_when_it_returns() {
    let mut c = cluster(1, 2);
    c.machine("w1").is_available = false;
    assert_eq!(c.run(), (Outcome::Reached, "m1 w2".into()));
    c.end_rollout_at("2.0.0");
    assert_eq!(
        plan(&c.goal, &c.machines).0[1].progress,
        Progress::Unreachable
    );
    c.machine("w1").is_available = true;
    c.step();
    assert_eq!(c.run(), (Outcome::Reached, "w1".into()));
}

#[test]
fn a_machine_that_vanishes_with_the_change_fails_the_rollout() {
    let mut c = cluster(1, 2);
    while !c.observed("w1").is_on_trial {
        c.step();
    }
    c.machine("w1").is_available = false;
    let (outcome, order) = c.run();
    assert!(
        text(&outcome).contains("w1: it has not answered") && !order.contains("w2"),
        "{outcome:?}"
    );
}

#[test]
fn a_reboot_waits_for_the_drain_and_ends_it() {
    let mut c = cluster(1, 2);
    for name in ["m1", "w1", "w2"] {
        c.observed(name).system = "image".into();
    }
    while c.machine("w2").drain == DrainState::NotStarted {
        c.step();
    }
    c.machine("w2").drain = DrainState::Waiting(RemainingPods::Listed {
        names: "shop/db".into(),
    });
    let (outcome, order) = c.run();
    assert!(
        text(&outcome).contains("w2: shop/db did not leave within 600 s") && !order.contains("w2"),
        "{outcome:?}"
    );
    c.end_rollout_at("1.0.0");
    assert_eq!(c.run().0, Outcome::Reached);
    assert!(c.machines.iter().all(|m| m.drain == DrainState::NotStarted));
}

#[test]
fn a_pause_starts_no_machine() {
    let mut c = cluster(3, 1);
    c.goal.limits.paused = true;
    assert_eq!(c.run().1, "");
}

#[test]
fn options_that_fail_on_one_machine_do_not_undo_the_rollout() {
    let mut c = cluster(1, 2);
    c.machine("w1")
        .own_options
        .set(KubeletSettings::max_pods, &5);
    while !c.observed("w1").is_on_trial {
        c.step();
    }
    c.failing = "w1";
    let (outcome, order) = c.run();
    assert_eq!((outcome, &*order), (Outcome::Reached, "m1 w1 w1 w2"));
    assert_eq!(c.observed("w1").version, "2.0.0");
}

#[test]
fn a_change_is_undone_if_its_author_does_not_come_back() {
    for comes_back in [false, true] {
        let mut c = cluster(3, 1);
        c.goal.awaited_user = Some("admin".into());
        c.observed("m2").has_seen_awaited_user = comes_back;
        let (outcome, order) = c.run();
        assert_eq!(outcome == Outcome::Reached, comes_back, "{outcome:?}");
        assert_eq!(order.contains("w1"), comes_back);
    }
}

#[test]
fn no_worker_can_stop_an_urgent_rollout() {
    let mut c = cluster(1, 2);
    (c.goal.is_urgent, c.failing) = (true, "w1");
    assert_eq!(c.run().0, Outcome::Reached);
    assert_eq!(c.observed("w2").version, "2.0.0");
}

#[test]
fn a_worker_stops_a_rollout_unless_it_is_outvoted_or_skipped() {
    for (failing, standing, is_reached) in [
        ("w1", Standing::Awaited, false),
        ("w1", Standing::Skipped, true),
        ("w4", Standing::Awaited, true),
    ] {
        let mut c = cluster(1, 5);
        c.failing = failing;
        c.machine(failing).standing = standing;
        assert_eq!(c.run().0 == Outcome::Reached, is_reached, "{failing}");
    }
}

#[test]
fn a_skipped_worker_changes_after_the_rollout() {
    let mut c = cluster(1, 2);
    c.machine("w1").standing = Standing::Skipped;
    assert_eq!(c.run(), (Outcome::Reached, "m1 w2".into()));
    c.end_rollout_at("2.0.0");
    assert_eq!(c.run(), (Outcome::Reached, "w1".into()));
}

#[test]
fn a_master_on_trial_is_not_sent_back_at_the_cost_of_the_quorum() {
    let mut c = cluster(3, 0);
    while !c.observed("m2").is_on_trial {
        c.step();
    }
    c.machine("m3").is_available = false;
    c.end_rollout_at("1.0.0");
    assert_eq!(c.run().1, "m2");
}

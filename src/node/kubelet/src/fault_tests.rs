//! Tests a whole kubelet under random faults, chosen from a seed: its container runtime, CSI driver
//! and API fail, hang and lose responses, while pods come and go, containers and sandboxes crash,
//! the kubelet is killed and the power is cut. When the faults end, the node has to converge
//! without a restart.
//!
//! `KONTIKI_SEED` runs one seed. A seed fixes the steps and the sequence of faults, but not the
//! order of concurrent calls.

use std::time::{Duration, Instant};

use kontiki_api::catalogue::known;
use kontiki_api::object::name;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

mod interrupted_starts;
mod invariants;
mod node;
mod pods;

use node::FaultyNode;

const STEPS: usize = 120;
/// The pause after a step is at most this many checks of the invariants.
const CHECKS_PER_STEP_MAX: u32 = 12;
/// The checks of the invariants while the last pods end under faults.
const CHECKS_PER_TEARDOWN: u32 = 150;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const PODS_MAX: usize = 6;
const FAULT_RATE: f64 = 0.12;
/// Retries and crashed containers back off, so this is many times the usual duration.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// One run with one seed.
struct Scenario {
    seed: u64,
    random: StdRng,
    node: FaultyNode,
    /// The steps so far, for the report of a failure.
    history: Vec<String>,
}

impl Scenario {
    fn run(seed: u64) {
        let mut scenario = Scenario {
            seed,
            random: StdRng::seed_from_u64(seed),
            node: FaultyNode::new(seed),
            history: Vec::new(),
        };
        scenario.node.faults.set_rate(FAULT_RATE);
        for number in 0..STEPS {
            let step = scenario.step(number);
            scenario.history.extend(step);
            for _ in 0..scenario.random.random_range(0..CHECKS_PER_STEP_MAX) {
                scenario.check_and_pause();
            }
        }
        scenario.node.faults.set_rate(0.0);
        scenario.converge(invariants::pods_match_their_specs);
        // Later pods and power cuts can hide a leak, so the last pods also end under faults.
        scenario.node.faults.set_rate(FAULT_RATE);
        for pod in scenario.node.api.objects(known::pods()) {
            scenario.node.delete_pod(name(&pod));
        }
        (0..CHECKS_PER_TEARDOWN).for_each(|_| scenario.check_and_pause());
        scenario.node.faults.set_rate(0.0);
        scenario.converge(invariants::nothing_is_left);
    }

    /// Performs one random action on the node and describes it; `None` if the action has no target.
    fn step(&mut self, number: usize) -> Option<String> {
        let (node, random) = (&mut self.node, &mut self.random);
        let all = node.api.objects(known::pods());
        let pod = all.choose(random).map(name);
        let choice = random.random_range(0..100);
        let description = match choice {
            0..35 if all.len() < PODS_MAX => {
                let pod = node.api.put(
                    known::pods(),
                    pods::random_pod(&format!("p{number}"), random),
                );
                format!("create {}", name(&pod))
            }
            35..50 => {
                node.delete_pod(pod?);
                format!("delete {}", pod?)
            }
            50..55 => {
                node.api.remove(known::pods(), pods::NAMESPACE, pod?);
                format!("force the deletion of {}", pod?)
            }
            55..59 => {
                let c = node.runtime.live_containers().choose(random)?.clone();
                node.runtime.crash_container(&c.id);
                format!("crash {}/{}", c.pod, c.name)
            }
            59..63 => {
                let id = node.runtime.sandboxes().choose(random)?.id.clone();
                node.runtime.crash_sandbox(&id);
                format!("crash {id}")
            }
            63..68 => {
                node.kill_kubelet();
                "kill the kubelet".into()
            }
            68..70 => {
                node.cut_power();
                "cut the power".into()
            }
            _ => node.start_kubelet().then_some("start the kubelet")?.into(),
        };
        Some(description)
    }

    fn check_and_pause(&self) {
        if let Err(violation) = invariants::check_safety_invariants(&self.node) {
            self.fail(&violation);
        }
        self.node.pause(CHECK_INTERVAL);
    }

    fn converge(&mut self, goal: fn(&FaultyNode) -> Result<(), String>) {
        self.node.start_kubelet();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            match goal(&self.node) {
                Ok(()) if !self.node.faults.has_delayed_calls() => return,
                Err(difference) if Instant::now() > deadline => self.fail(&difference),
                _ => (0..5).for_each(|_| self.check_and_pause()),
            }
        }
    }

    fn fail(&self, message: &str) -> ! {
        let history = self.history.join(", ");
        panic!("KONTIKI_SEED={}: {message}\nafter: {history}", self.seed)
    }
}

/// Runs seeds at the same time, as they mostly wait.
fn run_seeds(seeds: std::ops::Range<u64>) {
    if let Ok(seed) = std::env::var("KONTIKI_SEED") {
        return Scenario::run(seed.parse().expect("a number"));
    }
    std::thread::scope(|scope| {
        for seed in seeds {
            scope.spawn(move || Scenario::run(seed));
        }
    });
}

#[test]
fn the_node_converges_after_faults_and_leaks_nothing() {
    run_seeds(0..3);
}

#[test]
fn the_node_converges_with_many_seeds() {
    for first in [100, 116, 132] {
        run_seeds(first..first + 16);
    }
}

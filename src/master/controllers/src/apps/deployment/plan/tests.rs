//! Unit and property tests of the Deployment plan: rollouts run in rounds against an in-memory
//! model of the ReplicaSets. In each round, one plan is executed and the ReplicaSets create and
//! delete their pods.

use kontiki_json::{Value, json};
use proptest::prelude::*;

use super::*;
use crate::apps::deployment::revision::POD_TEMPLATE_HASH;

/// A Deployment and its ReplicaSets. The pods of a ReplicaSet are represented by their ages in
/// rounds.
struct DeploymentModel {
    deployment_json: Value,
    sets: BTreeMap<String, (Value, Vec<u32>)>,
    created_set_count: u32,
    now_seconds: i64,
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

impl DeploymentModel {
    fn new(replicas: i32, strategy: &Value) -> DeploymentModel {
        let spec = json!({"replicas": replicas, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 2,
            "selector": {"matchLabels": {"app": "x"}}, "strategy": strategy, "template": template("one")});
        let d = json!({"metadata": {"namespace": "ns", "name": "d", "uid": "d", "generation": 1, "annotations": {}}, "spec": spec});
        DeploymentModel {
            deployment_json: d,
            sets: BTreeMap::new(),
            created_set_count: 0,
            now_seconds: 1000,
        }
    }

    fn rolling(replicas: i32, surge: &Value, unavailable: &Value) -> DeploymentModel {
        let rolling = json!({"maxSurge": surge, "maxUnavailable": unavailable});
        DeploymentModel::new(
            replicas,
            &json!({"type": "RollingUpdate", "rollingUpdate": rolling}),
        )
    }

    fn deployment(&self) -> Deployment {
        kontiki_json::from_value(self.deployment_json.clone()).expect("a deployment")
    }

    fn replica_sets(&self) -> Vec<Arc<ReplicaSet>> {
        self.sets
            .values()
            .map(|(v, _)| Arc::new(kontiki_json::from_value(v.clone()).expect("a set")))
            .collect()
    }

    fn plan(&self) -> DeploymentPlan {
        let sets = self.replica_sets();
        let has_old_pods = |new: Option<&ReplicaSet>| {
            self.sets
                .iter()
                .any(|(n, (_, pods))| new.is_none_or(|s| s.metadata.name != *n) && !pods.is_empty())
        };
        plan(
            &self.deployment(),
            &sets,
            has_old_pods,
            Timestamp::from_second(self.now_seconds).expect("in range"),
        )
    }

    fn execute(&mut self, commands: Vec<DeploymentCommand>) {
        let merge = |to: &mut Value, from: &BTreeMap<String, String>| {
            for (k, v) in from {
                to["metadata"]["annotations"][k] = v.as_str().into();
            }
        };
        for c in commands {
            match c {
                DeploymentCommand::CreateReplicaSet {
                    hash,
                    replicas,
                    annotations,
                } => {
                    let (name, mut template) = (
                        format!("d-{hash}"),
                        self.deployment_json["spec"]["template"].clone(),
                    );
                    template["metadata"]["labels"][POD_TEMPLATE_HASH] = hash.into();
                    self.created_set_count += 1;
                    let metadata = json!({"namespace": "ns", "name": name, "uid": name, "generation": 1,
                        "creationTimestamp": format!("{:04}", self.created_set_count), "annotations": annotations});
                    let spec = json!({"replicas": replicas, "template": template});
                    assert!(
                        self.sets
                            .insert(name, (json!({"metadata": metadata, "spec": spec}), vec![]))
                            .is_none()
                    );
                }
                DeploymentCommand::Scale {
                    set,
                    replicas,
                    annotations,
                } => {
                    let (v, _) = self.sets.get_mut(&set.metadata.name).expect("it exists");
                    v["spec"]["replicas"] = replicas.into();
                    merge(v, &annotations);
                }
                DeploymentCommand::SetAnnotationsAndMinReadySeconds { set, annotations } => {
                    let min_ready = self.deployment_json["spec"]["minReadySeconds"]
                        .as_i64()
                        .unwrap_or(0);
                    let (v, _) = self.sets.get_mut(&set.metadata.name).expect("it exists");
                    v["spec"]["minReadySeconds"] = min_ready.into();
                    merge(v, &annotations);
                }
                DeploymentCommand::DeleteReplicaSet(set) => {
                    drop(self.sets.remove(&set.metadata.name));
                }
                DeploymentCommand::SetRevision(r) => {
                    self.deployment_json["metadata"]["annotations"][REVISION] = r.into();
                }
                DeploymentCommand::SetStatus(s) => self.deployment_json["status"] = json!(s),
            }
        }
    }

    /// Simulates one round in which the ReplicaSets create and delete pods. A pod is available
    /// after `startup_rounds`; unavailable pods are deleted first.
    fn advance_pods(&mut self, startup_rounds: u32) {
        self.now_seconds += 1;
        for (v, pods) in self.sets.values_mut() {
            let want = usize::try_from(v["spec"]["replicas"].as_i64().expect("a number"))
                .expect("not negative");
            pods.iter_mut().for_each(|p| *p += 1);
            pods.sort_unstable_by(|a, b| b.cmp(a));
            pods.resize(want, 0);
            let available = pods.iter().filter(|p| **p >= startup_rounds).count();
            v["status"] = json!({"replicas": want, "readyReplicas": available, "availableReplicas": available, "observedGeneration": 1});
        }
    }

    fn total_replicas(&self) -> i32 {
        self.replica_sets().iter().map(|s| s.replicas()).sum()
    }

    fn available_replicas(&self) -> i32 {
        self.replica_sets()
            .iter()
            .map(|s| s.status.available_replicas)
            .sum()
    }

    fn active_set_count(&self) -> usize {
        self.replica_sets()
            .iter()
            .filter(|s| s.replicas() > 0)
            .count()
    }

    /// Runs until the plan is empty, with a check after each round. Returns the number of rounds.
    fn run_until_idle(
        &mut self,
        startup_rounds: u32,
        check: impl Fn(&DeploymentModel) -> Result<(), TestCaseError>,
    ) -> Result<u32, TestCaseError> {
        let mut idle_rounds = 0;
        for round in 0..2000 {
            let commands = self.plan().commands;
            idle_rounds = if commands.is_empty() {
                idle_rounds + 1
            } else {
                0
            };
            self.execute(commands);
            check(self)?;
            self.advance_pods(startup_rounds);
            // Pods that become available later can make the plan non-empty again.
            if idle_rounds > startup_rounds + 1 {
                return Ok(round);
            }
        }
        Err(TestCaseError::fail("the rollout does not end"))
    }

    fn finish_rollout(&mut self) {
        self.run_until_idle(1, |_| Ok(()))
            .expect("the rollout ends");
    }

    fn set_image(&mut self, image: &str) {
        self.deployment_json["spec"]["template"] = template(image);
    }

    fn revision(&self) -> &str {
        self.deployment_json["metadata"]["annotations"][REVISION]
            .as_str()
            .expect("a revision")
    }

    fn progress_reason(&self) -> String {
        let d = self.deployment();
        conditions::find(&d.status.conditions, PROGRESSING).map_or_default(|c| c.reason.clone())
    }
}

#[test]
fn the_first_rollout_creates_one_replica_set_of_full_size() {
    let mut model = DeploymentModel::rolling(3, &json!("25%"), &json!("25%"));
    let first = model.plan().commands;
    assert!(
        matches!(
            &first[0],
            DeploymentCommand::CreateReplicaSet { replicas: 3, .. }
        ),
        "{first:?}"
    );
    model.finish_rollout();
    assert_eq!(
        (model.sets.len(), model.total_replicas(), model.revision()),
        (1, 3, "1")
    );
    assert_eq!(model.progress_reason(), "NewReplicaSetAvailable");
    let d = model.deployment();
    assert_eq!(
        (
            d.status.updated_replicas,
            d.status.available_replicas,
            d.status.unavailable_replicas
        ),
        (3, 3, 0)
    );
}

#[test]
fn a_rollback_reuses_the_old_replica_set_with_a_new_revision() {
    let mut model = DeploymentModel::rolling(2, &json!(1), &json!(0));
    model.finish_rollout();
    model.set_image("two");
    model.finish_rollout();
    assert_eq!(
        (model.sets.len(), model.active_set_count(), model.revision()),
        (2, 1, "2")
    );
    model.set_image("one");
    model.finish_rollout();
    assert_eq!(
        (model.sets.len(), model.active_set_count(), model.revision()),
        (2, 1, "3")
    );
    let history: Vec<_> = model
        .replica_sets()
        .iter()
        .filter_map(|s| {
            s.metadata
                .annotations
                .get("deployment.kubernetes.io/revision-history")
                .cloned()
        })
        .collect();
    assert_eq!(history, ["1"]);
}

#[test]
fn old_revisions_beyond_the_limit_are_deleted() {
    let mut model = DeploymentModel::rolling(1, &json!(1), &json!(0));
    for image in ["one", "two", "three", "four", "five"] {
        model.set_image(image);
        model.finish_rollout();
    }
    let revisions: Vec<i64> = model.replica_sets().iter().map(|s| revision(s)).collect();
    assert_eq!(model.sets.len(), 3, "two old ones and the new one");
    assert!(revisions.iter().all(|r| *r >= 3), "{revisions:?}");
}

#[test]
fn a_paused_deployment_scales_and_does_not_roll_out() {
    let mut model = DeploymentModel::rolling(2, &json!(1), &json!(0));
    model.finish_rollout();
    model.deployment_json["spec"]["paused"] = true.into();
    model.set_image("two");
    model.deployment_json["spec"]["replicas"] = 5.into();
    model.finish_rollout();
    assert_eq!(
        (
            model.sets.len(),
            model.total_replicas(),
            model.progress_reason().as_str()
        ),
        (1, 5, "DeploymentPaused")
    );
    model.deployment_json["spec"]["paused"] = false.into();
    model.finish_rollout();
    assert_eq!(
        (
            model.active_set_count(),
            model.total_replicas(),
            model.progress_reason().as_str()
        ),
        (1, 5, "NewReplicaSetAvailable")
    );
    assert_eq!(model.deployment().status.updated_replicas, 5);
}

#[test]
fn recreate_never_runs_two_templates_at_once() {
    let mut model = DeploymentModel::new(3, &json!({"type": "Recreate"}));
    model.finish_rollout();
    model.set_image("two");
    model
        .run_until_idle(3, |model| {
            let running = model
                .sets
                .values()
                .filter(|(v, pods)| !pods.is_empty() || v["spec"]["replicas"] != 0)
                .count();
            prop_assert!(running <= 1, "{running} sets have pods");
            Ok(())
        })
        .expect("the rollout ends");
    assert_eq!(
        (
            model.total_replicas(),
            model.deployment().status.updated_replicas
        ),
        (3, 3)
    );
}

#[test]
fn scaling_during_a_rollout_is_proportional() {
    let mut model = DeploymentModel::rolling(10, &json!(3), &json!(2));
    model.finish_rollout();
    model.set_image("broken");
    for _ in 0..6 {
        let commands = model.plan().commands;
        model.execute(commands);
        model.advance_pods(100);
        // The old pods stay available.
        for (v, _) in model.sets.values_mut() {
            if v["spec"]["template"]["spec"]["containers"][0]["image"] == "one" {
                v["status"]["availableReplicas"] = v["spec"]["replicas"].clone();
            }
        }
    }
    let sizes = |model: &DeploymentModel| {
        model
            .replica_sets()
            .iter()
            .map(|s| s.replicas())
            .collect::<Vec<_>>()
    };
    let mut before = sizes(&model);
    before.sort_unstable();
    assert_eq!(before, [5, 8]);
    model.deployment_json["spec"]["replicas"] = 15.into();
    let commands = model.plan().commands;
    model.execute(commands);
    let mut after = sizes(&model);
    after.sort_unstable();
    assert_eq!(after, [7, 11], "18 in all, in proportion");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// A rollout never exceeds the surge, never falls below the required availability, and always
    /// ends.
    #[test]
    fn rollouts_keep_their_limits_and_end(
        replicas in 0_i32..12,
        surge in prop_oneof![(0_i32..5).prop_map(|n| json!(n)), (0_i32..=100).prop_map(|n| json!(format!("{n}%")))],
        unavailable in prop_oneof![(0_i32..5).prop_map(|n| json!(n)), (0_i32..=100).prop_map(|n| json!(format!("{n}%")))],
        slow in 1_u32..4,
        interrupted in 0_u32..8,
    ) {
        let mut model = DeploymentModel::rolling(replicas, &surge, &unavailable);
        model.run_until_idle(slow, |_| Ok(()))?;
        let l = rolling_limits(&model.deployment());
        let kept = |model: &DeploymentModel| {
            prop_assert!(model.total_replicas() <= replicas + l.surge, "{} pods", model.total_replicas());
            // Deleted pods count as unavailable at once, although the status of their ReplicaSet
            // still includes them.
            let available: i32 = model.replica_sets().iter().map(|s| s.status.available_replicas.min(s.replicas())).sum();
            prop_assert!(available >= replicas - l.unavailable, "{available} available");
            Ok(())
        };
        model.set_image("two");
        for _ in 0..interrupted {
            let commands = model.plan().commands;
            model.execute(commands);
            kept(&model)?;
            model.advance_pods(slow);
        }
        model.set_image("three");
        model.run_until_idle(slow, kept)?;
        prop_assert_eq!((model.total_replicas(), model.available_replicas()), (replicas, replicas));
        prop_assert!(model.active_set_count() <= 1);
        prop_assert_eq!(model.deployment().status.updated_replicas, replicas);
    }

    /// The Deployment reaches its final size after any sequence of scalings.
    #[test]
    fn every_size_is_reached(sizes in prop::collection::vec((0_i32..15, 0_u32..6), 1..5)) {
        let mut model = DeploymentModel::rolling(3, &json!("25%"), &json!("25%"));
        for (size, rounds) in &sizes {
            model.deployment_json["spec"]["replicas"] = (*size).into();
            for _ in 0..*rounds {
                let commands = model.plan().commands;
                model.execute(commands);
                model.advance_pods(2);
            }
            model.set_image(&format!("{size}"));
        }
        model.run_until_idle(2, |_| Ok(()))?;
        let want = sizes.last().expect("one at least").0;
        prop_assert_eq!((model.total_replicas(), model.available_replicas()), (want, want));
        prop_assert!(model.active_set_count() <= 1);
    }
}

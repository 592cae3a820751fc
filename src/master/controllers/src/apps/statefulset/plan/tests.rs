//! Unit tests of the StatefulSet plan: its commands are applied to pods and claims in memory until
//! the plan is empty. A pod's image is the name of its revision.

use kontiki_json::json;
use proptest::prelude::*;

use super::*;

/// A StatefulSet with its pods and claims.
struct StatefulSetModel {
    set: Value,
    pods: BTreeMap<String, Value>,
    claims: BTreeMap<String, Value>,
    current_revision: String,
    update_revision: String,
    created_pods: u32,
}

fn revision(name: &str) -> ControllerRevision {
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"image": name}});
    let v = json!({"metadata": {"name": name}, "data": {"spec": {"template": template}}, "revision": 1});
    kontiki_json::from_value(v).expect("a revision")
}

impl StatefulSetModel {
    fn new(replicas: i32, spec: &Value) -> StatefulSetModel {
        let mut all = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "x"}}, "podManagementPolicy": "OrderedReady",
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}});
        for (key, value) in spec.as_object().expect("an object") {
            all[key] = value.clone();
        }
        let metadata = json!({"namespace": "ns", "name": "web", "uid": "web", "generation": 1});
        StatefulSetModel {
            set: json!({"metadata": metadata, "spec": all, "status": {}}),
            pods: BTreeMap::new(),
            claims: BTreeMap::new(),
            current_revision: "one".into(),
            update_revision: "one".into(),
            created_pods: 0,
        }
    }

    fn plan(&self) -> StatefulSetPlan {
        let set: StatefulSet = kontiki_json::from_value(self.set.clone()).expect("a set");
        let view = |v: &Value| Arc::new(kontiki_json::from_value(v.clone()).expect("a pod"));
        let pods: Vec<Arc<Pod>> = self.pods.values().map(view).collect();
        let observed = ObservedStatefulSet {
            pods: &pods,
            expected_deletions: &HashSet::new(),
            get_claim: &|name| {
                let claim = self.claims.get(name)?.clone();
                Some(Arc::new(kontiki_json::from_value(claim).expect("a claim")))
            },
            current_revision: &revision(&self.current_revision),
            update_revision: &revision(&self.update_revision),
            collision_count: 0,
        };
        plan(
            &set,
            &observed,
            Timestamp::from_second(1000).expect("in range"),
        )
    }

    /// Executes a plan. New pods are ready at once unless their revision is `broken`. Returns the
    /// number of commands.
    fn reconcile_once(&mut self) -> usize {
        let StatefulSetPlan { commands, status } = self.plan();
        self.current_revision.clone_from(&status.current_revision);
        self.set["status"] = json!(status);
        let count = commands.len();
        for command in commands {
            match command {
                StatefulSetCommand::CreatePod { mut pod, claims } => {
                    self.add_claims(claims);
                    self.created_pods += 1;
                    pod["metadata"]["uid"] = format!("pod-{}", self.created_pods).into();
                    let is_ready = pod["spec"]["image"] != "broken";
                    let ready =
                        json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
                    pod["status"] = json!({"phase": "Running", "conditions": [ready]});
                    self.pods.insert(object::name(&pod).to_owned(), pod.clone());
                }
                StatefulSetCommand::CreateClaims { claims, .. } => self.add_claims(claims),
                StatefulSetCommand::SetClaimOwners(claim, change) => {
                    let claim = self
                        .claims
                        .get_mut(&claim.metadata.name)
                        .expect("it exists");
                    claim["metadata"]["ownerReferences"] = json!(change.owners);
                }
                StatefulSetCommand::SetIdentityLabels(pod, labels) => {
                    let pod = self.pods.get_mut(&pod.metadata.name).expect("it exists");
                    for (key, value) in labels {
                        pod["metadata"]["labels"][key] = value.into();
                    }
                }
                StatefulSetCommand::DeletePod(pod) => drop(self.pods.remove(&pod.metadata.name)),
            }
        }
        count
    }

    fn add_claims(&mut self, claims: Vec<Value>) {
        for claim in claims {
            self.claims.insert(object::name(&claim).to_owned(), claim);
        }
    }

    fn converge(&mut self) {
        for _ in 0..200 {
            if self.reconcile_once() == 0 {
                return;
            }
        }
        panic!("the plan never becomes empty: {:?}", self.plan());
    }

    fn pod_names(&self) -> Vec<&str> {
        self.pods.keys().map(String::as_str).collect()
    }

    fn images(&self) -> Vec<&str> {
        let images = self.pods.values().map(|p| p["spec"]["image"].as_str());
        images.map(Option::unwrap_or_default).collect()
    }
}

#[test]
fn pods_are_created_and_deleted_one_after_the_other() {
    let mut model = StatefulSetModel::new(3, &json!({}));
    assert_eq!(
        (model.reconcile_once(), model.pod_names()),
        (1, vec!["web-0"])
    );
    model.converge();
    assert_eq!(model.pod_names(), ["web-0", "web-1", "web-2"]);
    assert_eq!(model.set["status"]["readyReplicas"], 3);
    model.set["spec"]["replicas"] = 1.into();
    assert_eq!(
        (model.reconcile_once(), model.pod_names()),
        (1, vec!["web-0", "web-1"])
    );
    model.converge();
    assert_eq!(model.pod_names(), ["web-0"]);
}

#[test]
fn parallel_pods_are_created_at_once_and_ordinals_can_start_later() {
    let spec = json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}});
    let mut model = StatefulSetModel::new(3, &spec);
    assert_eq!(model.reconcile_once(), 3);
    assert_eq!(model.pod_names(), ["web-5", "web-6", "web-7"]);
}

#[test]
fn an_update_replaces_pods_from_the_last_and_stops_at_a_broken_one() {
    let mut model = StatefulSetModel::new(3, &json!({}));
    model.converge();
    model.update_revision = "two".into();
    assert_eq!(
        (model.reconcile_once(), model.pod_names()),
        (1, vec!["web-0", "web-1"])
    );
    model.reconcile_once();
    assert_eq!(model.images(), ["one", "one", "two"]);
    model.converge();
    assert_eq!(model.images(), ["two"; 3]);
    assert_eq!(model.current_revision, "two", "the update is complete");
    model.update_revision = "broken".into();
    model.converge();
    assert_eq!(model.images(), ["two", "two", "broken"]);
    assert_eq!(
        (
            model.current_revision.as_str(),
            &model.set["status"]["updatedReplicas"]
        ),
        ("two", &json!(1))
    );
}

#[test]
fn a_partition_limits_the_update_and_new_pods_keep_their_revision() {
    let mut model = StatefulSetModel::new(3, &json!({}));
    model.converge();
    model.update_revision = "two".into();
    model.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 2.into();
    model.converge();
    assert_eq!(model.images(), ["one", "one", "two"]);
    model.pods.remove("web-0");
    model.converge();
    assert_eq!(model.images(), ["one", "one", "two"]);
}

#[test]
fn several_pods_are_updated_at_once_if_they_may_be_unavailable() {
    let mut model = StatefulSetModel::new(5, &json!({"podManagementPolicy": "Parallel"}));
    model.converge();
    model.update_revision = "two".into();
    model.set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = 2.into();
    assert_eq!(
        (model.reconcile_once(), model.pod_names()),
        (2, vec!["web-0", "web-1", "web-2"])
    );
    model.converge();
    assert_eq!(model.images(), ["two"; 5]);
}

#[test]
fn with_on_delete_only_deleted_pods_are_updated() {
    let mut model = StatefulSetModel::new(2, &json!({"updateStrategy": {"type": "OnDelete"}}));
    model.converge();
    model.update_revision = "two".into();
    model.converge();
    assert_eq!(model.images(), ["one", "one"]);
    model.pods.remove("web-1");
    model.converge();
    assert_eq!(model.images(), ["one", "two"]);
    assert_eq!(model.current_revision, "one");
    model.pods.remove("web-0");
    model.converge();
    assert_eq!(model.current_revision, "two");
}

#[test]
fn broken_parallel_pods_do_not_block_the_update_that_repairs_them() {
    let mut model = StatefulSetModel::new(3, &json!({"podManagementPolicy": "Parallel"}));
    model.set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = 1.into();
    model.converge();
    model.update_revision = "broken".into();
    model.converge();
    assert_eq!(model.images(), ["one", "one", "broken"]);
    model.update_revision = "two".into();
    model.converge();
    assert_eq!(model.images(), ["two"; 3]);
}

#[test]
fn claims_outlive_their_pods_and_follow_the_retention_policy() {
    let claim = json!({"metadata": {"name": "data"}, "spec": {}});
    let mut model = StatefulSetModel::new(2, &json!({"volumeClaimTemplates": [claim]}));
    model.converge();
    model.pods.remove("web-1");
    model.converge();
    assert_eq!(
        model.claims.keys().collect::<Vec<_>>(),
        ["data-web-0", "data-web-1"]
    );
    let policy = json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    model.set["spec"]["persistentVolumeClaimRetentionPolicy"] = policy;
    model.set["spec"]["replicas"] = 1.into();
    model.converge();
    let owner = &model.claims["data-web-1"]["metadata"]["ownerReferences"][0];
    assert_eq!(
        (&owner["kind"], &owner["name"]),
        (&json!("Pod"), &json!("web-1"))
    );
    model.set["spec"]["replicas"] = 2.into();
    model.converge();
    assert_eq!(
        model.pod_names(),
        ["web-0"],
        "the old claim has to be deleted first"
    );
    model.claims.remove("data-web-1");
    model.converge();
    assert_eq!(model.pod_names(), ["web-0", "web-1"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// From any initial pods, the set converges to the right ordinals at the right revision.
    #[test]
    fn every_state_converges_to_the_spec(
        existing in prop::collection::btree_map(0_i32..8, prop::bool::ANY, 0..8),
        replicas in 0_i32..6,
        is_parallel in prop::bool::ANY,
    ) {
        let policy = if is_parallel { "Parallel" } else { "OrderedReady" };
        let mut model = StatefulSetModel::new(replicas, &json!({"podManagementPolicy": policy}));
        model.update_revision = "two".into();
        for (ordinal, is_updated) in existing {
            let name = format!("web-{ordinal}");
            let image = if is_updated { "two" } else { "one" };
            let labels = json!({"app": "x", "controller-revision-hash": image});
            let conditions = json!([{"type": "Ready", "status": "True"}]);
            let pod = json!({"metadata": {"name": name, "uid": name, "labels": labels}, "spec": {"image": image},
                "status": {"phase": "Running", "conditions": conditions}});
            model.pods.insert(name, pod);
        }
        model.converge();
        let want: Vec<String> = (0..replicas).map(|n| format!("web-{n}")).collect();
        prop_assert_eq!(model.pod_names(), want);
        prop_assert!(model.images().iter().all(|i| *i == "two"));
    }
}

#[test]
fn the_cost_of_a_parallel_plan_does_not_grow_with_the_replicas() {
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 2}});
    let spec = json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy});
    let mut model = StatefulSetModel::new(i32::MAX, &spec);
    assert_eq!(model.reconcile_once(), BURST_REPLICAS);
    assert_eq!(model.reconcile_once(), BURST_REPLICAS);
    assert_eq!(model.pods.len(), 2 * BURST_REPLICAS);

    // An existing pod with a higher ordinal than the last created pod still gets its command.
    model.pods.retain(|name, _| name == "web-999");
    model.pods.get_mut("web-999").expect("it exists")["status"]["phase"] = "Failed".into();
    assert_eq!(model.reconcile_once(), BURST_REPLICAS + 1);
    assert!(!model.pods.contains_key("web-999"));
}

#[test]
fn ordinals_can_exceed_32_bit_integers() {
    let mut model = StatefulSetModel::new(3, &json!({"ordinals": {"start": i32::MAX}}));
    model.converge();
    assert_eq!(
        model.pod_names(),
        ["web-2147483647", "web-2147483648", "web-2147483649"]
    );
    assert_eq!(model.set["status"]["readyReplicas"], 3);
    model.update_revision = "two".into();
    model.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 2.into();
    model.converge();
    assert_eq!(model.images(), ["one", "one", "two"]);
    model.set["spec"]["replicas"] = 1.into();
    model.converge();
    assert_eq!(model.pod_names(), ["web-2147483647"]);
}

use kontiki_json::{Value, json};

use super::*;

const WAIT_SECONDS: u32 = 300;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn view<V: serde::de::DeserializeOwned>(object: Value) -> V {
    kontiki_json::from_value(object).unwrap()
}

fn pod(name: &str, node: &str, is_ready: bool) -> Value {
    let status = if is_ready { "True" } else { "False" };
    let owner = json!({"kind": "ReplicaSet", "name": "rs", "uid": "rs", "controller": true});
    json!({
        "metadata": {"namespace": "ns", "name": name, "uid": name, "ownerReferences": [owner]},
        "spec": {"nodeName": node},
        "status": {"conditions": [{"type": "Ready", "status": status, "lastTransitionTime": at(0)}]},
    })
}

/// A Deployment whose pods on the nodes `d1` and `d2` are drained since the second 0.
struct Scene {
    deployment: Value,
    sets: Vec<Value>,
    pods: Vec<Value>,
    has_free_node: bool,
    access_mode: &'static str,
    gets_connections: bool,
    drains: BTreeMap<String, NodeDrain>,
    notices: Vec<DrainNotice>,
}

impl Scene {
    fn new(pods: &[(&str, &str)]) -> Scene {
        let request = DrainRequest {
            time: at(0),
            wait_seconds: WAIT_SECONDS,
        };
        let drain = |node: &str| (node.to_owned(), NodeDrain::new(request, None, at(0)));
        let spec = json!({"replicas": pods.len()});
        Scene {
            deployment: json!({"metadata": {}, "spec": spec}),
            sets: vec![json!({"metadata": {"uid": "rs"}, "spec": spec})],
            pods: Vec::from_iter(pods.iter().map(|(name, node)| pod(name, node, true))),
            has_free_node: true,
            access_mode: "ReadWriteOnce",
            gets_connections: false,
            drains: ["d1", "d2"].map(drain).into(),
            notices: Vec::new(),
        }
    }

    /// Plans and stores the next states, and returns them in the order of the pods' names.
    fn step(&mut self, second: i64) -> Vec<PodDrainState> {
        let sets = Vec::from_iter(self.sets.iter().cloned().map(view).map(Arc::new));
        let pods = Vec::from_iter(self.pods.iter().cloned().map(view).map(Arc::new));
        let claim = json!({"metadata": {}, "spec": {"accessModes": [self.access_mode]}});
        let observed = ObservedDeployment {
            deployment: &view(self.deployment.clone()),
            sets: &sets,
            pods: &pods,
            has_free_node: &|_| self.has_free_node,
            claim: &|_| Some(Arc::new(view(claim.clone()))),
            gets_connections: &|_| self.gets_connections,
        };
        let mut states = Vec::new();
        for step in plan(&observed, &self.drains, at(second)) {
            states.push((step.pod.clone(), step.state));
            self.notices.extend(step.notice);
        }
        for (node, drain) in &mut self.drains {
            let own = states.iter().filter(|(pod, _)| pod.node_name == *node);
            drain.status.pods = own.map(|(p, state)| (p.metadata.key(), *state)).collect();
        }
        states.into_iter().map(|(_, state)| state).collect()
    }

    fn warnings(&self) -> Vec<&str> {
        let warnings = self.notices.iter().filter_map(|notice| match notice {
            DrainNotice::Warning(_, text) => text.split_once(": ").map(|(_, why)| why),
            DrainNotice::Normal(..) => None,
        });
        warnings.collect()
    }
}

#[test]
fn the_only_pod_leaves_its_services_and_then_its_node_once_the_replacement_is_available() {
    let mut scene = Scene::new(&[("a", "d1")]);
    scene.deployment["spec"]["minReadySeconds"] = 10.into();
    scene.gets_connections = true;
    assert_eq!(scene.step(0), [Surging]);
    scene.pods.push(pod("b", "free", true));
    assert_eq!(scene.step(9), [Surging]);
    assert_eq!(scene.step(10), [Withdrawing]);
    assert_eq!(scene.step(20), [Withdrawing]);
    scene.gets_connections = false;
    assert_eq!(scene.step(21), [Withdrawn(at(21))]);
    assert_eq!(scene.step(23), [Withdrawn(at(21))]);
    assert_eq!(scene.step(24), [Replaced]);
    assert_eq!(scene.step(25), [Replaced]);
    assert_eq!(scene.notices.len(), 2, "{:?}", scene.notices);

    scene.pods[1] = pod("b", "free", false);
    assert_eq!(scene.step(26), [Surging], "it serves again");
    scene.pods[0]["metadata"]["deletionTimestamp"] = json!(at(27));
    assert_eq!(scene.step(27), []);
}

#[test]
fn pods_that_the_deployment_does_not_depend_on_are_not_held() {
    assert_eq!(Scene::new(&[("a", "d1"), ("b", "free")]).step(0), []);
    let mut scene = Scene::new(&[("a", "d1")]);
    scene.pods[0] = pod("a", "d1", false);
    assert_eq!(scene.step(0), []);
    let mut scene = Scene::new(&[("a", "d1"), ("b", "free")]);
    scene.pods[1] = pod("b", "free", false);
    assert_eq!(scene.step(0), [Surging]);
}

#[test]
fn pods_that_all_leave_are_replaced_one_at_a_time() {
    for second_node in ["d1", "d2"] {
        let mut scene = Scene::new(&[("a", "d1"), ("b", second_node)]);
        assert_eq!(scene.step(0), [Surging, Waiting]);
        scene.step(1);
        scene.step(2);
        assert_eq!(scene.step(5), [Replaced, Waiting]);
        scene.pods[0] = pod("c", "free", false);
        assert_eq!(scene.step(6), [Surging]);
        assert_eq!(scene.step(7), [Surging]);
        scene.pods[0] = pod("c", "free", true);
        assert_eq!(scene.step(8), [Withdrawing]);
    }
}

#[test]
fn a_replacement_on_a_node_that_is_drained_too_is_replaced_in_turn() {
    let mut scene = Scene::new(&[("b", "d1")]);
    scene.step(0);
    scene.pods.push(pod("a", "d2", true));
    assert_eq!(scene.step(1), [Waiting, Surging]);
    assert_eq!(scene.step(2), [Waiting, Withdrawing]);
    scene.pods.remove(0);
    assert_eq!(scene.step(9), [Surging]);
}

#[test]
fn a_rollout_keeps_its_surge() {
    let mut scene = Scene::new(&[("a", "d1")]);
    let new_set = json!({"metadata": {"uid": "new"}, "spec": {"replicas": 1}});
    scene.sets.push(new_set);
    assert_eq!(scene.step(0), [Waiting]);
    scene.pods.push(pod("b", "free", true));
    assert_eq!(scene.step(1), []);
    scene.pods.pop();
    assert_eq!(scene.step(WAIT_SECONDS.into()), [Unreplaceable]);
}

#[test]
fn a_pod_that_cannot_run_twice_is_evicted_at_once_with_one_warning() {
    type Change = fn(&mut Scene);
    fn add_claim(scene: &mut Scene) {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        scene.pods[0]["spec"]["volumes"] = json!([volume]);
    }
    let cases: [(Change, &str); 5] = [
        (
            |s| s.deployment["spec"]["strategy"] = json!({"type": "Recreate"}),
            "the strategy allows no surge",
        ),
        (
            |s| s.deployment["spec"]["strategy"] = json!({"rollingUpdate": {"maxSurge": 0}}),
            "the strategy allows no surge",
        ),
        (|s| s.has_free_node = false, "no other node accepts the pod"),
        (add_claim, "only one node at a time can use the claim data"),
        (
            |s| s.pods[0]["spec"]["volumes"] = json!([{"iscsi": {"iqn": "disk"}}]),
            "only one node at a time can use its disk",
        ),
    ];
    for (change, why) in cases {
        let mut scene = Scene::new(&[("a", "d1")]);
        change(&mut scene);
        assert_eq!(scene.step(0), [Unreplaceable], "{why}");
        assert_eq!(scene.step(1), [Unreplaceable], "{why}");
        assert_eq!(scene.warnings(), [why]);
    }
    let mut scene = Scene::new(&[("a", "d1")]);
    add_claim(&mut scene);
    scene.access_mode = "ReadWriteMany";
    assert_eq!(scene.step(0), [Surging]);
}

#[test]
fn only_another_ready_node_that_the_pod_may_use_is_free() {
    let mut old = pod("a", "d1", true);
    old["spec"]["nodeSelector"] = json!({"disk": "fast"});
    old["spec"]["tolerations"] = json!([{"key": "tolerated", "operator": "Exists"}]);
    let taint = |key: &str, effect: &str| json!({"taints": [{"key": key, "effect": effect}]});
    for (name, disk, ready, spec, expected) in [
        ("n", "fast", "True", taint("tolerated", "NoSchedule"), true),
        ("n", "fast", "True", taint("x", "PreferNoSchedule"), true),
        ("n", "fast", "True", taint("x", "NoSchedule"), false),
        ("n", "fast", "True", json!({"unschedulable": true}), false),
        ("n", "fast", "Unknown", json!({}), false),
        ("n", "slow", "True", json!({}), false),
        ("d1", "fast", "True", json!({}), false),
    ] {
        let node = json!({
            "metadata": {"name": name, "labels": {"disk": disk}}, "spec": spec,
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        let is_free = is_free_for(&view(node.clone()), &view(old.clone()));
        assert_eq!(is_free, expected, "{node}");
    }
}

#[test]
fn a_quota_ends_the_surge_for_good() {
    let mut scene = Scene::new(&[("a", "d1")]);
    scene.step(0);
    let failure = json!({"type": "ReplicaFailure", "status": "True", "message": "exceeded quota"});
    scene.sets[0]["status"] = json!({"conditions": [failure]});
    assert_eq!(scene.step(1), [Unreplaceable]);
    scene.sets[0]["status"] = json!({});
    assert_eq!(scene.step(2), [Unreplaceable]);
    let why = "the replacement cannot be created: exceeded quota";
    assert_eq!(scene.warnings(), [why]);
}

#[test]
fn a_replacement_that_fits_no_node_holds_the_drain_only_while_it_preempts() {
    let mut scene = Scene::new(&[("a", "d1")]);
    scene.step(0);
    let mut pending = pod("b", "", false);
    pending["status"]["conditions"] = json!([{
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
        "message": "no free ports", "lastTransitionTime": at(1),
    }]);
    scene.pods.push(pending);
    assert_eq!(scene.step(15), [Surging]);
    scene.pods[1]["status"]["nominatedNodeName"] = "free".into();
    assert_eq!(scene.step(16), [Surging]);
    scene.pods[1]["status"]["nominatedNodeName"] = "".into();
    assert_eq!(scene.step(17), [Overdue]);
    let why = "the replacement fits no node: no free ports";
    assert_eq!(scene.warnings(), [why]);
}

#[test]
fn a_late_replacement_stays_so_that_a_budget_can_still_be_met() {
    let mut scene = Scene::new(&[("a", "d1")]);
    scene.step(0);
    scene.pods.push(pod("b", "free", false));
    assert_eq!(scene.step(299), [Surging]);
    assert_eq!(scene.step(300), [Overdue]);
    assert_eq!(scene.step(301), [Overdue]);
    let why = "no replacement became available within 300 s";
    assert_eq!(scene.warnings(), [why]);
    scene.pods[1] = pod("b", "free", true);
    scene.gets_connections = true;
    scene.step(400);
    scene.step(401);
    assert_eq!(scene.step(404), [Replaced]);
}

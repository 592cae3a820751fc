//! Unit tests of the DaemonSet plan, on a cluster of three nodes. A pod is named `NODE-HASH`; the current template has the hash `new`. No I/O.

use kontiki_api::ObjectMeta;
use serde_json::{Value, json};

use super::*;

fn node(name: &str, taints: &Value) -> Arc<NodeView> {
    let node = json!({"metadata": {"name": name}, "spec": {"taints": taints}});
    Arc::new(serde_json::from_value(node).expect("a node"))
}

fn pod(node: &str, hash: &str) -> Pod {
    Pod {
        metadata: ObjectMeta {
            name: format!("{node}-{hash}"),
            uid: format!("{node}-{hash}"),
            labels: [(REVISION_HASH.to_owned(), hash.to_owned())].into(),
            ..ObjectMeta::default()
        },
        node_name: node.into(),
        target_node: node.into(),
        phase: "Running".into(),
        ready: true,
        ..Pod::default()
    }
}

fn daemonset(rolling_update: &Value) -> DaemonSet {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling_update});
    let spec = json!({"updateStrategy": strategy, "template": {"spec": {}}});
    serde_json::from_value(json!({"metadata": {"name": "d"}, "spec": spec})).expect("a DaemonSet")
}

/// The plan for nodes `a`, `b` and `c`; the current hash is `new`.
fn plan_for(set: &DaemonSet, pods: Vec<Pod>) -> DaemonSetPlan {
    let nodes = ["a", "b", "c"].map(|n| node(n, &json!([])));
    plan_on(set, &nodes, pods, None)
}

fn plan_on(
    set: &DaemonSet,
    nodes: &[Arc<NodeView>],
    pods: Vec<Pod>,
    backoff: Option<Duration>,
) -> DaemonSetPlan {
    let pods: Vec<_> = pods.into_iter().map(Arc::new).collect();
    let observed = ObservedDaemonSet {
        nodes,
        pods: &pods,
        expected_deletions: &HashSet::new(),
        hash: "new",
        backoff: &|_| backoff,
    };
    plan(set, &observed, Timestamp::UNIX_EPOCH)
}

fn deleted(plan: &DaemonSetPlan) -> Vec<&str> {
    let names = plan.delete.iter().map(|p| p.metadata.name.as_str());
    names.collect()
}

#[test]
fn each_node_gets_one_pod() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let mut excess = pod("a", "new");
    excess.metadata.name = "excess".into();
    excess.metadata.creation_timestamp = Some("2026-01-01T00:00:00Z".into());
    let mut lost = pod("gone", "new");
    lost.node_name = String::new();
    let plan = plan_for(&set, vec![pod("a", "new"), excess, lost, pod("b", "new")]);
    assert_eq!(plan.create, ["c"]);
    assert_eq!(deleted(&plan), ["excess", "gone-new"]);
    let s = &plan.status;
    let counts = [
        s.desired_number_scheduled,
        s.current_number_scheduled,
        s.number_available,
        s.number_unavailable,
    ];
    assert_eq!(counts, [3, 2, 2, 1]);
}

#[test]
fn taints_keep_or_stop_pods() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let taint = |effect: &str| json!([{"key": "k", "effect": effect}]);
    let nodes = [
        node("empty", &taint("NoSchedule")),
        node("kept", &taint("NoSchedule")),
        node("stopped", &taint("NoExecute")),
    ];
    let pods = vec![pod("kept", "new"), pod("stopped", "new")];
    let plan = plan_on(&set, &nodes, pods, None);
    assert!(plan.create.is_empty());
    assert_eq!(deleted(&plan), ["stopped-new"]);
    assert_eq!(plan.status.number_misscheduled, 2);
}

#[test]
fn failed_pods_are_replaced_after_a_backoff() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let nodes = [node("a", &json!([]))];
    let mut failed = pod("a", "new");
    failed.phase = "Failed".into();
    let delay = Duration::from_secs(3);
    let waiting = plan_on(&set, &nodes, vec![failed.clone()], Some(delay));
    assert_eq!(
        (deleted(&waiting).len(), waiting.requeue_after),
        (0, Some(delay))
    );
    assert_eq!(
        deleted(&plan_on(&set, &nodes, vec![failed], None)),
        ["a-new"]
    );
}

#[test]
fn an_update_in_place_respects_max_unavailable() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let old = ["a", "b", "c"].map(|n| pod(n, "old"));
    assert_eq!(deleted(&plan_for(&set, old.to_vec())), ["a-old"]);
    let mut with_new = old.to_vec();
    with_new[0] = pod("a", "new");
    with_new[0].ready = false;
    assert!(deleted(&plan_for(&set, with_new.clone())).is_empty());
    with_new[0].ready = true;
    assert_eq!(deleted(&plan_for(&set, with_new.clone())), ["b-old"]);
    with_new[2].ready = false;
    let plan = plan_for(&set, with_new);
    assert_eq!(
        deleted(&plan),
        ["c-old"],
        "an unavailable pod is deleted first"
    );
}

#[test]
fn an_update_with_surge_replaces_pods_when_the_new_ones_are_available() {
    let set = daemonset(&json!({"maxSurge": 1, "maxUnavailable": 0}));
    let mut pods = ["a", "b", "c"].map(|n| pod(n, "old")).to_vec();
    let plan = plan_for(&set, pods.clone());
    assert_eq!((plan.create, plan.delete.len()), (vec!["a".to_owned()], 0));
    pods.push(pod("a", "new"));
    pods[3].ready = false;
    let plan = plan_for(&set, pods.clone());
    assert_eq!((plan.create.len(), plan.delete.len()), (0, 0));
    pods[3].ready = true;
    assert_eq!(deleted(&plan_for(&set, pods)), ["a-old"]);
}

#[test]
fn with_on_delete_old_pods_stay() {
    let mut set = daemonset(&Value::Null);
    set.spec.update_strategy.kind = "OnDelete".into();
    let old = ["a", "b", "c"].map(|n| pod(n, "old"));
    let plan = plan_for(&set, old.to_vec());
    assert_eq!((plan.create.len(), plan.delete.len()), (0, 0));
    assert_eq!(plan.status.updated_number_scheduled, 0);
}

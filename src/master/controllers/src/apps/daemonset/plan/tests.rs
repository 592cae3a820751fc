//! Unit tests of the DaemonSet plan, on a cluster of three nodes. A pod is named `NODE-HASH`; the
//! current template has the hash `new`. No I/O.

use kontiki_api::ObjectMeta;
use kontiki_json::{Value, json};

use super::*;

fn node(name: &str, taints: &Value) -> Arc<NodeView> {
    let node = json!({"metadata": {"name": name}, "spec": {"taints": taints}});
    Arc::new(kontiki_json::from_value(node).expect("a node"))
}

fn pod(node: &str, hash: &str) -> Pod {
    Pod {
        metadata: ObjectMeta {
            name: format!("{node}-{hash}"),
            uid: format!("{node}-{hash}"),
            labels: [(REVISION_HASH_LABEL.to_owned(), hash.to_owned())].into(),
            ..ObjectMeta::default()
        },
        node_name: node.into(),

        phase: "Running".into(),
        ready: true,
        ..Pod::default()
    }
}

fn daemonset(rolling_update: &Value) -> DaemonSet {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling_update});
    let spec = json!({"updateStrategy": strategy, "template": {"spec": {}}});
    kontiki_json::from_value(json!({"metadata": {"name": "d"}, "spec": spec})).expect("a DaemonSet")
}

/// The plan for nodes `a`, `b` and `c`; the current hash is `new`.
fn plan_on_three_nodes(set: &DaemonSet, pods: Vec<Pod>) -> DaemonSetPlan {
    let nodes = ["a", "b", "c"].map(|n| node(n, &json!([])));
    plan_on_nodes(set, &nodes, pods, None)
}

fn plan_on_nodes(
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
        template_hash: "new",
        remaining_backoff: &|_| backoff,
    };
    plan(set, &observed, Timestamp::UNIX_EPOCH)
}

fn deleted_pod_names(plan: &DaemonSetPlan) -> Vec<&str> {
    let names = plan.delete.iter().map(|p| p.metadata.name.as_str());
    names.collect()
}

#[test]
fn each_node_gets_one_pod() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let mut excess = pod("a", "new");
    excess.metadata.name = "excess".into();
    excess.metadata.creation_timestamp = Some("2026-01-01T00:00:00Z".into());
    let mut pod_for_deleted_node = pod("gone", "new");
    pod_for_deleted_node.node_name = String::new();
    let field = json!({"key": "metadata.name", "operator": "In", "values": ["gone"]});
    let required = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
    let spec = Arc::make_mut(&mut pod_for_deleted_node.spec);
    spec.affinity.node_affinity.required = kontiki_json::from_value(required).expect("a selector");
    let plan = plan_on_three_nodes(
        &set,
        vec![
            pod("a", "new"),
            excess,
            pod_for_deleted_node,
            pod("b", "new"),
        ],
    );
    assert_eq!(plan.create, ["c"]);
    assert_eq!(deleted_pod_names(&plan), ["excess", "gone-new"]);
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
fn no_schedule_taints_keep_pods_and_no_execute_taints_delete_them() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let taint = |effect: &str| json!([{"key": "k", "effect": effect}]);
    let nodes = [
        node("empty", &taint("NoSchedule")),
        node("kept", &taint("NoSchedule")),
        node("stopped", &taint("NoExecute")),
    ];
    let pods = vec![pod("kept", "new"), pod("stopped", "new")];
    let plan = plan_on_nodes(&set, &nodes, pods, None);
    assert!(plan.create.is_empty());
    assert_eq!(deleted_pod_names(&plan), ["stopped-new"]);
    assert_eq!(plan.status.number_misscheduled, 2);
}

#[test]
fn failed_pods_are_replaced_after_a_backoff() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let nodes = [node("a", &json!([]))];
    let mut failed = pod("a", "new");
    failed.phase = "Failed".into();
    let delay = Duration::from_secs(3);
    let waiting = plan_on_nodes(&set, &nodes, vec![failed.clone()], Some(delay));
    assert_eq!(
        (deleted_pod_names(&waiting).len(), waiting.requeue_after),
        (0, Some(delay))
    );
    assert_eq!(
        deleted_pod_names(&plan_on_nodes(&set, &nodes, vec![failed], None)),
        ["a-new"]
    );
}

#[test]
fn an_update_without_surge_respects_max_unavailable() {
    let set = daemonset(&json!({"maxUnavailable": 1}));
    let old = ["a", "b", "c"].map(|n| pod(n, "old"));
    assert_eq!(
        deleted_pod_names(&plan_on_three_nodes(&set, old.to_vec())),
        ["a-old"]
    );
    let mut with_new = old.to_vec();
    with_new[0] = pod("a", "new");
    with_new[0].ready = false;
    assert!(deleted_pod_names(&plan_on_three_nodes(&set, with_new.clone())).is_empty());
    with_new[0].ready = true;
    assert_eq!(
        deleted_pod_names(&plan_on_three_nodes(&set, with_new.clone())),
        ["b-old"]
    );
    with_new[2].ready = false;
    let plan = plan_on_three_nodes(&set, with_new);
    assert_eq!(
        deleted_pod_names(&plan),
        ["c-old"],
        "an unavailable pod is deleted first"
    );
}

#[test]
fn an_update_with_surge_replaces_pods_when_the_new_ones_are_available() {
    let set = daemonset(&json!({"maxSurge": 1, "maxUnavailable": 0}));
    let mut pods = ["a", "b", "c"].map(|n| pod(n, "old")).to_vec();
    let plan = plan_on_three_nodes(&set, pods.clone());
    assert_eq!((plan.create, plan.delete.len()), (vec!["a".to_owned()], 0));
    pods.push(pod("a", "new"));
    pods[3].ready = false;
    let plan = plan_on_three_nodes(&set, pods.clone());
    assert_eq!((plan.create.len(), plan.delete.len()), (0, 0));
    pods[3].ready = true;
    assert_eq!(
        deleted_pod_names(&plan_on_three_nodes(&set, pods)),
        ["a-old"]
    );
}

#[test]
fn with_on_delete_old_pods_stay() {
    let mut set = daemonset(&Value::Null);
    set.spec.update_strategy.kind = "OnDelete".into();
    let old = ["a", "b", "c"].map(|n| pod(n, "old"));
    let plan = plan_on_three_nodes(&set, old.to_vec());
    assert_eq!((plan.create.len(), plan.delete.len()), (0, 0));
    assert_eq!(plan.status.updated_number_scheduled, 0);
}

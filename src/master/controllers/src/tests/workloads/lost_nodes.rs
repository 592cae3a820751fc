//! Tests of the taints of nodes that stop sending heartbeats, of taint evictions, and of the pods
//! of deleted nodes, against the in-memory `FakeApi`.

use std::sync::Arc;
use std::time::Duration;

use crate::ControllersConfig;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_base::{Clock, Tasks};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use tokio::time::{Instant, sleep};

use super::start_controllers;

/// A wall clock that advances with the paused clock of the Tokio runtime.
#[derive(Debug)]
pub(super) struct RuntimeClock(pub(super) Instant);

impl Clock for RuntimeClock {
    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH + self.0.elapsed()
    }
}

/// Starts one controller with a [`RuntimeClock`].
fn start_with_runtime_clock(fake: &FakeApi, controller: &str) -> Tasks {
    let config = ControllersConfig {
        clock: Arc::new(RuntimeClock(Instant::now())),
        ..ControllersConfig::default()
    };
    start_controllers(fake, &[controller], config)
}

/// Renews the Leases of some nodes once a second.
async fn renew_leases_for(fake: &FakeApi, nodes: &[&str], seconds: u64) {
    for _ in 0..seconds {
        for name in nodes {
            let spec = json!({"renewTime": format!("{:?}", Instant::now())});
            let metadata = json!({"namespace": "kube-node-lease", "name": name});
            fake.put(known::leases(), json!({"metadata": metadata, "spec": spec}));
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_without_heartbeats_get_no_execute_one_by_one_unless_all_nodes_are_down() {
    let fake = FakeApi::default();
    for name in ["a", "b", "c", "d"] {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        fake.put(
            known::nodes(),
            json!({"metadata": {"name": name}, "spec": {}, "status": status}),
        );
    }
    let tasks = start_with_runtime_clock(&fake, "node-lifecycle");
    let taint_counts = || {
        let nodes = fake.objects(known::nodes());
        let taints: Vec<&Value> = nodes
            .iter()
            .flat_map(|n| object::list(n, &["spec", "taints"]))
            .collect();
        ["NoSchedule", "NoExecute"]
            .map(|effect| taints.iter().filter(|t| t["effect"] == effect).count())
    };
    renew_leases_for(&fake, &["a", "b"], 48).await;
    assert_eq!(taint_counts(), [0, 0]);
    renew_leases_for(&fake, &["a", "b"], 6).await;
    assert_eq!(taint_counts(), [2, 1]);
    renew_leases_for(&fake, &["a", "b"], 60).await;
    assert_eq!(taint_counts(), [2, 2]);
    renew_leases_for(&fake, &[], 60).await;
    assert_eq!(taint_counts(), [4, 0]);
    tasks.stop().await;
}

/// A Job that replaces only pods that have terminated would otherwise wait for ever.
#[tokio::test(start_paused = true)]
async fn the_pod_of_a_deleted_node_fails_as_disrupted() {
    let fake = FakeApi::default();
    let metadata = json!({"namespace": "ns", "name": "p", "finalizers": ["example.com/count"]});
    let pod =
        json!({"metadata": metadata, "spec": {"nodeName": "gone"}, "status": {"phase": "Running"}});
    fake.put(known::pods(), pod);
    let tasks = start_with_runtime_clock(&fake, "pod-garbage-collector");
    sleep(Duration::from_secs(90)).await;
    let pod = fake
        .object(known::pods(), "ns", "p")
        .expect("the finalizer keeps the pod");
    assert!(pod["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(pod["status"]["phase"], "Failed");
    assert_eq!(pod["status"]["conditions"][0]["reason"], "DeletionByPodGC");
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_cancelled_eviction_is_reported_as_cancelled() {
    let fake = FakeApi::default();
    let put_node = |taints: Value| {
        let node = json!({"metadata": {"name": "n"}, "spec": {"taints": taints}});
        fake.put(known::nodes(), node);
    };
    put_node(json!([{"key": "a", "effect": "NoExecute"}]));
    let limits = [
        ("evicted", Some(5)),
        ("deleted", Some(300)),
        ("spared", Some(300)),
        ("tolerant", None),
    ];
    for (name, seconds) in limits {
        let tolerations = json!([{"operator": "Exists", "tolerationSeconds": seconds}]);
        let pod = json!({"metadata": {"namespace": "ns", "name": name},
            "spec": {"nodeName": "n", "tolerations": tolerations}, "status": {"phase": "Running"}});
        fake.put(known::pods(), pod);
    }
    let messages = || {
        let events = fake.objects(known::events());
        let messages = events
            .iter()
            .map(|e| object::text(e, &["message"]).to_owned());
        let mut messages: Vec<String> = messages.collect();
        messages.sort();
        messages
    };
    let expected = [
        "Cancelling deletion of Pod ns/deleted",
        "Cancelling deletion of Pod ns/spared",
        "Marking for deletion Pod ns/evicted",
    ];
    let tasks = start_with_runtime_clock(&fake, "taint-eviction");
    sleep(Duration::from_secs(10)).await;
    fake.remove(known::pods(), "ns", "deleted");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(messages(), [expected[0], expected[2]]);
    put_node(json!([]));
    sleep(Duration::from_secs(400)).await;
    assert_eq!(messages(), expected);
    let spared = fake
        .object(known::pods(), "ns", "spared")
        .expect("it stays");
    assert!(spared["metadata"]["deletionTimestamp"].is_null());
    tasks.stop().await;
}

/// Starts the node lifecycle controller with ready nodes, and returns their names.
fn start_with_ready_nodes(fake: &FakeApi, count: usize) -> (Vec<String>, Tasks) {
    let names = Vec::from_iter((0..count).map(|n| format!("n{n}")));
    for name in &names {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        fake.put(
            known::nodes(),
            json!({"metadata": {"name": name}, "spec": {}, "status": status}),
        );
    }
    (names, start_with_runtime_clock(fake, "node-lifecycle"))
}

fn count_lost(fake: &FakeApi) -> usize {
    let nodes = fake.objects(known::nodes());
    nodes
        .iter()
        .filter(|n| n["status"]["conditions"][0]["status"] == "Unknown")
        .count()
}

#[tokio::test(start_paused = true)]
async fn silent_nodes_are_not_lost_while_many_others_are_still_coming_back() {
    let fake = FakeApi::default();
    let (names, tasks) = start_with_ready_nodes(&fake, 141);
    let names = Vec::from_iter(names.iter().map(String::as_str));
    // Two nodes come back each second, and the last one never.
    for second in 1..=70 {
        renew_leases_for(&fake, &names[..2 * second], 1).await;
    }
    assert_eq!(count_lost(&fake), 0);
    renew_leases_for(&fake, &names[..140], 10).await;
    assert_eq!(count_lost(&fake), 1);
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_master_does_not_count_as_silence_of_its_nodes() {
    let fake = FakeApi::default();
    let (_, tasks) = start_with_ready_nodes(&fake, 2);
    renew_leases_for(&fake, &["n0", "n1"], 5).await;
    tokio::time::advance(Duration::from_secs(120)).await;
    renew_leases_for(&fake, &[], 10).await;
    assert_eq!(count_lost(&fake), 0);
    renew_leases_for(&fake, &["n0"], 50).await;
    assert_eq!(count_lost(&fake), 1);
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_lost_because_the_informer_of_leases_lags() {
    let fake = FakeApi::default();
    fake.fail_watch_when(|watch| {
        (watch.namespace == "kube-node-lease").then(|| kontiki_reconcile::CallError::Unavailable {
            reason: "busy".into(),
            maybe_executed: false,
        })
    });
    let (_, tasks) = start_with_ready_nodes(&fake, 2);
    renew_leases_for(&fake, &["n0"], 60).await;
    assert_eq!(count_lost(&fake), 1);
    tasks.stop().await;
}

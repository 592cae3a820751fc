//! Tests that workload controllers neither miss nor duplicate pods when the leader (the master that
//! runs the controllers) changes between any two writes, while pods make progress in any order.
//! Runs against the in-memory `FakeApi`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{Resource, object};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Verb};
use proptest::prelude::*;

use super::{deployment, start_workload_controllers};

/// The pods that each workload needs.
const PODS: usize = 4;
const LEADERS_MAX: usize = 300;
/// How long each leader runs: long enough for the controllers to become idle. The runtime's clock
/// is paused.
const LEADER_DURATION: Duration = Duration::from_millis(50);

/// A workload of each kind, and the field of its status that counts the pods that are done.
fn workloads() -> Vec<(&'static Resource, Value, &'static str)> {
    let entry = |(group, plural), fields: Value, done_field| {
        let mut workload = deployment(PODS as i32, "image");
        let fields = fields.as_object().expect("an object").clone();
        object::map_mut(&mut workload, &["spec"]).extend(fields);
        let resource = by_name(group, "v1", plural).expect("the resource is in the catalogue");
        (resource, workload, done_field)
    };
    let claims = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}});
    let stateful = |policy| json!({"podManagementPolicy": policy, "volumeClaimTemplates": claims, "updateStrategy": rolling});
    let job = |mode| json!({"completions": PODS, "parallelism": 3, "completionMode": mode});
    vec![
        entry(("apps", "deployments"), json!({}), "readyReplicas"),
        entry(
            ("", "replicationcontrollers"),
            json!({"selector": {"app": "x"}}),
            "readyReplicas",
        ),
        entry(
            ("apps", "statefulsets"),
            stateful("OrderedReady"),
            "readyReplicas",
        ),
        entry(
            ("apps", "statefulsets"),
            stateful("Parallel"),
            "readyReplicas",
        ),
        entry(
            ("apps", "daemonsets"),
            json!({"updateStrategy": rolling}),
            "numberReady",
        ),
        entry(("batch", "jobs"), job("NonIndexed"), "succeeded"),
        entry(("batch", "jobs"), job("Indexed"), "succeeded"),
    ]
}

/// Runs the controllers until they have made this number of writes. Returns how many pods they have
/// created.
async fn run_leader(fake: &FakeApi, writes_max: usize) -> usize {
    let (writes, created) = (AtomicUsize::new(0), Arc::new(AtomicUsize::new(0)));
    let counted = created.clone();
    fake.fail_when(move |q| {
        if q.verb == Verb::Get || q.resource.plural == "events" {
            return None;
        }
        if writes.fetch_add(1, Ordering::Relaxed) >= writes_max {
            return Some(CallError::Unavailable {
                reason: "the master has stopped".into(),
                maybe_executed: false,
            });
        }
        let creates_pod = q.verb == Verb::Create && q.resource.plural == "pods";
        counted.fetch_add(usize::from(creates_pod), Ordering::Relaxed);
        None
    });
    let tasks = start_workload_controllers(fake);
    tokio::time::sleep(LEADER_DURATION).await;
    tasks.stop().await;
    created.load(Ordering::Relaxed)
}

/// Makes one of the waiting pods ready or, if it belongs to a Job, succeeded.
fn advance_one_pod(fake: &FakeApi, choice: usize) {
    let mut waiting = fake.objects(known::pods());
    waiting.retain(|p| p["status"]["phase"].is_null());
    if waiting.is_empty() {
        return;
    }
    let mut pod = waiting.swap_remove(choice % waiting.len());
    pod["status"] = if pod["metadata"]["ownerReferences"][0]["kind"] == "Job" {
        json!({"phase": "Succeeded"})
    } else {
        json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})
    };
    fake.put(known::pods(), pod);
}

/// Each entry of `terms` is one leader: the number of its writes, and the pod that makes progress
/// afterwards.
async fn assert_no_pod_missing_or_duplicated(terms: &[(usize, usize)]) {
    for (resource, workload, done_field) in workloads() {
        let fake = FakeApi::default();
        for n in 0..PODS {
            fake.put(
                known::nodes(),
                json!({"metadata": {"name": format!("n{n}")}}),
            );
        }
        fake.put(resource, workload);
        let is_done = || fake.objects(resource)[0]["status"][done_field] == PODS;
        let mut created = 0;
        for (writes, choice) in terms.iter().cycle().take(LEADERS_MAX) {
            created += run_leader(&fake, *writes).await;
            advance_one_pod(&fake, *choice);
            if is_done() {
                break;
            }
        }
        created += run_leader(&fake, usize::MAX).await;
        assert!(is_done(), "{:?}", fake.objects(resource));
        let pods = fake.objects(known::pods()).len();
        assert_eq!((created, pods), (PODS, PODS), "{}", resource.plural);
    }
}

#[tokio::test(start_paused = true)]
async fn no_pod_is_missing_or_created_twice_if_the_leader_changes_after_each_write() {
    assert_no_pod_missing_or_duplicated(&[(1, 0)]).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn no_pod_is_missing_or_created_twice_in_any_order(terms in prop::collection::vec((1_usize..5, 0..PODS), 1..12)) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build()?.block_on(assert_no_pod_missing_or_duplicated(&terms));
    }
}

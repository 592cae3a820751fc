//! Tests of the whole scheduler against the in-memory `FakeApi`: binding, preemption and volumes.

use std::time::Duration;

use crate::{Scheduler, SchedulerConfig};
use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, SharedInformerFactory};

mod devices;
mod races;

fn start_scheduler(fake: &FakeApi) -> Tasks {
    start_scheduler_with_metrics(fake, &Metrics::default())
}

fn start_scheduler_with_metrics(fake: &FakeApi, metrics: &Metrics) -> Tasks {
    let tasks = Tasks::default();
    let informers = SharedInformerFactory::new(fake.api(), tasks.clone());
    Scheduler::start(
        SchedulerConfig::default(),
        &informers,
        &fake.api(),
        metrics,
        &tasks,
    );
    tasks
}

/// The sum of the counts that begin with this text.
fn sum_of_counts(metrics: &Metrics, start: &str) -> u64 {
    let text = metrics.encode();
    let series = text.lines().filter(|line| line.starts_with(start));
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

fn node_with_cpu(name: &str, cpu: &str) -> Value {
    json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "110"}}})
}

fn pod_requesting_cpu(name: &str, cpu: &str) -> Value {
    let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
    let spec = json!({"schedulerName": "default-scheduler", "containers": [container]});
    json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec, "status": {"phase": "Pending"}})
}

fn assigned_nodes(pods: &[Value]) -> Vec<&str> {
    pods.iter()
        .filter_map(|p| p["spec"]["nodeName"].as_str())
        .collect()
}

#[tokio::test]
async fn pods_are_bound_without_exceeding_the_resources_of_nodes() {
    let fake = FakeApi::default();
    let metrics = Metrics::default();
    let tasks = start_scheduler_with_metrics(&fake, &metrics);
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    fake.put(known::nodes(), node_with_cpu("b", "2"));
    for i in 0..5 {
        fake.put(known::pods(), pod_requesting_cpu(&format!("p{i}"), "1"));
    }
    let condition = |p: &Value| {
        p["status"]["conditions"]
            .as_array()
            .is_some_and(|c| c.iter().any(|c| c["reason"] == "Unschedulable"))
    };
    fake.wait_for(known::pods(), "bind four and mark one unschedulable", |p| {
        assigned_nodes(p).len() == 4 && p.iter().any(condition)
    })
    .await;
    let pods = fake.objects(known::pods());
    let on_a = assigned_nodes(&pods).iter().filter(|n| **n == "a").count();
    assert_eq!(on_a, 2);
    let want = "0/2 nodes are available: 2 Insufficient cpu. no new claims to deallocate, preemption: 0/2 nodes are available: \
                2 No preemption victims found for incoming pod.";
    fake.wait_for(known::events(), "report the results", |e| {
        e.iter()
            .any(|e| e["reason"] == "FailedScheduling" && e["message"] == want)
            && e.iter().filter(|e| e["reason"] == "Scheduled").count() == 4
    })
    .await;
    let count = |start: &str| sum_of_counts(&metrics, start);
    let attempts = "scheduler_scheduling_attempt_duration_seconds_count";
    assert_eq!(count(&format!("{attempts}{{result=\"scheduled\"")), 4);
    assert_eq!(
        count("scheduler_pod_scheduling_sli_duration_seconds_count"),
        4
    );
    assert!(count("scheduler_scheduling_algorithm_duration_seconds_count") >= 5);
    // A deleted pod frees resources for the unschedulable one.
    let deleted = pods
        .iter()
        .find(|p| p["spec"]["nodeName"] == "a")
        .and_then(|p| p["metadata"]["name"].as_str());
    fake.remove(known::pods(), "ns", deleted.expect("a pod is on node a"));
    fake.wait_for(known::pods(), "bind the last one", |p| {
        assigned_nodes(p).len() == 4 && p.len() == 4
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn gated_pods_and_pods_of_other_schedulers_are_not_bound() {
    let fake = FakeApi::default();
    let tasks = start_scheduler(&fake);
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    let mut gated = pod_requesting_cpu("gated", "1");
    gated["spec"]["schedulingGates"] = json!([{"name": "g"}]);
    fake.put(known::pods(), gated.clone());
    let mut foreign = pod_requesting_cpu("foreign", "1");
    foreign["spec"]["schedulerName"] = "mine".into();
    fake.put(known::pods(), foreign);
    fake.put(known::pods(), pod_requesting_cpu("plain", "1"));
    fake.wait_for(known::pods(), "bind one", |p| !assigned_nodes(p).is_empty())
        .await;
    gated["spec"]["schedulingGates"] = json!([]);
    fake.put(known::pods(), gated);
    fake.wait_for(known::pods(), "bind two", |p| assigned_nodes(p).len() == 2)
        .await;
    let foreign = fake
        .object(known::pods(), "ns", "foreign")
        .expect("it exists");
    assert!(foreign["spec"]["nodeName"].is_null());
    tasks.stop().await;
}

#[tokio::test]
async fn a_failed_binding_releases_the_resources() {
    let fake = FakeApi::default();
    let failures = std::sync::atomic::AtomicU32::new(0);
    fake.fail_when(move |q| {
        let first = q.subresource == "binding"
            && failures.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0;
        first.then(|| CallError::Unavailable {
            reason: "on purpose".into(),
            maybe_executed: false,
        })
    });
    let tasks = start_scheduler(&fake);
    fake.put(known::nodes(), node_with_cpu("a", "1"));
    fake.put(known::pods(), pod_requesting_cpu("p", "1"));
    let started = std::time::Instant::now();
    fake.wait_for(known::pods(), "bound", |p| assigned_nodes(p) == ["a"])
        .await;
    assert!(
        started.elapsed() >= Duration::from_millis(900),
        "the retry waits for the backoff"
    );
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_preempts_pods_of_lower_priority() {
    let fake = FakeApi::default();
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    let with_priority = |name: &str, priority: i32| {
        let mut p = pod_requesting_cpu(name, "1");
        p["spec"]["priority"] = priority.into();
        p
    };
    for (name, priority) in [("low", 1), ("mid", 5)] {
        let mut p = with_priority(name, priority);
        p["spec"]["nodeName"] = "a".into();
        p["metadata"]["finalizers"] = json!(["example.com/f"]);
        fake.put(known::pods(), p);
    }
    let tasks = start_scheduler(&fake);
    fake.put(known::pods(), with_priority("important", 9));
    let find = |pods: &[Value], name: &str| {
        let mut pods = pods.iter();
        pods.find(|p| p["metadata"]["name"] == name).cloned()
    };
    fake.wait_for(known::pods(), "select a victim", |p| {
        let (low, important) = (find(p, "low"), find(p, "important"));
        low.is_some_and(|l| {
            l["metadata"]["deletionTimestamp"].is_string()
                && l["status"]["conditions"][0]["reason"] == "PreemptionByScheduler"
        }) && important.is_some_and(|v| v["status"]["nominatedNodeName"] == "a")
    })
    .await;
    let text = "preemption: found a potential placement for pod on node a, preempting 1 victims";
    let has_text = |e: &Value| e["message"].as_str().is_some_and(|m| m.ends_with(text));
    fake.wait_for(known::events(), text, |e| e.iter().any(has_text))
        .await;
    // Pods of lower priority do not get the resources of the victims.
    fake.put(known::pods(), with_priority("late", 5));
    fake.remove(known::pods(), "ns", "low");
    fake.wait_for(known::pods(), "bind the important one", |p| {
        find(p, "important").is_some_and(|v| v["spec"]["nodeName"] == "a")
    })
    .await;
    let late = fake.object(known::pods(), "ns", "late").expect("it exists");
    assert!(late["spec"]["nodeName"].is_null());
    tasks.stop().await;
}

#[tokio::test]
async fn each_volume_is_reserved_for_one_claim() {
    let fake = FakeApi::default();
    let class = json!({"metadata": {"name": "c"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    // Both pods would prefer the larger node.
    for (name, cpu) in [("a", "64"), ("b", "2")] {
        fake.put(known::nodes(), node_with_cpu(name, cpu));
        let field = json!({"key": "metadata.name", "operator": "In", "values": [name]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
        let volume = json!({"metadata": {"name": name}, "status": {"phase": "Available"},
            "spec": {"storageClassName": "c", "capacity": {"storage": "1Gi"}, "nodeAffinity": affinity}});
        fake.put(known::persistentvolumes(), volume);
    }
    for name in ["p", "q"] {
        let request = json!({"requests": {"storage": "1Gi"}});
        let claim = json!({"metadata": {"namespace": "ns", "name": name}, "status": {"phase": "Pending"},
            "spec": {"storageClassName": "c", "resources": request}});
        fake.put(known::persistentvolumeclaims(), claim);
        let mut pod = pod_requesting_cpu(name, "1");
        pod["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        fake.put(known::pods(), pod);
    }
    let tasks = start_scheduler(&fake);
    let is_reserved = |v: &Value| v["spec"]["claimRef"]["uid"].is_string();
    fake.wait_for(known::persistentvolumes(), "reserve both", |v| {
        v.iter().all(is_reserved)
    })
    .await;
    for volume in fake.objects(known::persistentvolumes()) {
        let name = volume["spec"]["claimRef"]["name"].as_str();
        let claim = fake.object(known::persistentvolumeclaims(), "ns", name.expect("a name"));
        let mut claim = claim.expect("it exists");
        claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
        claim["spec"]["volumeName"] = volume["metadata"]["name"].clone();
        claim["status"]["phase"] = "Bound".into();
        fake.put(known::persistentvolumeclaims(), claim);
    }
    fake.wait_for(known::pods(), "bind both", |p| {
        let mut nodes = assigned_nodes(p);
        nodes.sort_unstable();
        nodes == ["a", "b"]
    })
    .await;
    tasks.stop().await;
}

/// During a change of leader, two schedulers can briefly bind the same pods.
#[tokio::test]
async fn two_schedulers_bind_each_pod_once_and_account_for_its_resources() {
    let fake = FakeApi::default();
    fake.put(known::nodes(), node_with_cpu("a", "4"));
    let tasks = [start_scheduler(&fake), start_scheduler(&fake)];
    for i in 0..4 {
        fake.put(known::pods(), pod_requesting_cpu(&format!("p{i}"), "1"));
    }
    fake.wait_for(known::pods(), "bind all", |p| assigned_nodes(p).len() == 4)
        .await;
    fake.put(known::pods(), pod_requesting_cpu("late", "1"));
    let is_unschedulable = |p: &Value| {
        let conditions = p["status"]["conditions"].as_array();
        conditions.is_some_and(|c| c.iter().any(|c| c["reason"] == "Unschedulable"))
    };
    fake.wait_for(known::pods(), "find the node full", |p| {
        p.iter().any(is_unschedulable)
    })
    .await;
    fake.remove(known::pods(), "ns", "p0");
    fake.wait_for(known::pods(), "bind the waiting pod", |p| {
        assigned_nodes(p).len() == 4
    })
    .await;
    for t in tasks {
        t.stop().await;
    }
}

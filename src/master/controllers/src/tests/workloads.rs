//! Tests of the workload controllers against the in-memory `FakeApi`. The tests mark pods as ready
//! in place of a kubelet.

use super::fixture;
mod drains;
// Workloads that upstream's controllers have made.
mod imported;
// Workloads with many pods.
mod large_sets;
mod leader_changes;
mod lost_nodes;
mod reloads;

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::ControllersConfig;
use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{ApiError, object};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Verb};

use fixture::start_controllers;

fn start_workload_controllers(fake: &FakeApi) -> Tasks {
    let controllers = [
        "deployment",
        "replicaset",
        "replicationcontroller",
        "statefulset",
        "daemonset",
        "job",
    ];
    start_controllers(fake, &controllers, ControllersConfig::default())
}

fn deployment(replicas: i32, image: &str) -> Value {
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": image}]}});
    json!({"metadata": {"namespace": "ns", "name": "web"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "x"}}, "template": template,
                 "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
                 "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10}})
}

/// Makes every pod ready until the deployment is complete.
async fn simulate_kubelet_until_rolled_out(fake: &FakeApi, replicas: i64) {
    for _ in 0..1000 {
        for mut p in fake.objects(known::pods()) {
            if p["status"]["phase"] != "Running" {
                p["spec"]["nodeName"] = "n".into();
                p["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
                fake.put(known::pods(), p);
            } else if !p["metadata"]["deletionTimestamp"].is_null() {
                fake.remove(known::pods(), "ns", object::name(&p));
            }
        }
        let d = fake
            .object(known::deployments(), "ns", "web")
            .expect("it exists");
        let counts_all_replicas =
            |field: &str| object::int(&d, &["status", field]) == Some(replicas);
        let generation = object::int(&d, &["metadata", "generation"]);
        if counts_all_replicas("updatedReplicas")
            && counts_all_replicas("availableReplicas")
            && counts_all_replicas("replicas")
            && object::int(&d, &["status", "observedGeneration"]) == generation
            && fake.objects(known::pods()).len() == usize::try_from(replicas).expect("not negative")
        {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!(
        "the deployment is never complete: {:?}",
        fake.object(known::deployments(), "ns", "web")
    );
}

#[tokio::test]
async fn a_deployment_rolls_out_without_extra_pods() {
    let fake = FakeApi::default();
    let tasks = start_workload_controllers(&fake);
    fake.put(known::deployments(), deployment(3, "one"));
    simulate_kubelet_until_rolled_out(&fake, 3).await;
    let created = |fake: &FakeApi| {
        fake.requests()
            .iter()
            .filter(|q| q.resource.plural == "pods" && q.verb == Verb::Create)
            .count()
    };
    assert_eq!(created(&fake), 3, "no pod is created twice");

    let mut d = fake
        .object(known::deployments(), "ns", "web")
        .expect("it exists");
    d["spec"]["template"]["spec"]["containers"][0]["image"] = "two".into();
    d["metadata"]["generation"] = 2.into();
    fake.put(known::deployments(), d);
    simulate_kubelet_until_rolled_out(&fake, 3).await;
    assert_eq!(created(&fake), 6);
    let pods = fake.objects(known::pods());
    assert!(
        pods.iter()
            .all(|p| p["spec"]["containers"][0]["image"] == "two")
    );
    let owner = &pods[0]["metadata"]["ownerReferences"][0];
    assert_eq!(
        (&owner["kind"], &owner["controller"]),
        (&json!("ReplicaSet"), &json!(true))
    );
    let sets = fake.objects(known::replicasets());
    assert_eq!(sets.len(), 2);
    let d = fake
        .object(known::deployments(), "ns", "web")
        .expect("it exists");
    assert_eq!(
        d["metadata"]["annotations"]["deployment.kubernetes.io/revision"],
        "2"
    );
    fake.wait_for(known::events(), "report the scaling", |e| {
        e.iter().any(|e| {
            e["message"].as_str().is_some_and(|m| {
                m.starts_with("Scaled up replica set web-") && m.ends_with("from 0 to 3")
            })
        })
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_replica_set_replaces_pods_adopts_orphans_and_scales_down() {
    let fake = FakeApi::default();
    let orphan = json!({"metadata": {"namespace": "ns", "name": "orphan", "labels": {"app": "x"}}, "spec": {}, "status": {"phase": "Running"}});
    fake.put(known::pods(), orphan);
    let tasks = start_workload_controllers(&fake);
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": []}});
    let mut set = json!({"metadata": {"namespace": "ns", "name": "rs"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "x"}}, "template": template}});
    fake.put(known::replicasets(), set.clone());
    let owned = |p: &[Value]| {
        p.iter()
            .filter(|p| p["metadata"]["ownerReferences"][0]["name"] == "rs")
            .count()
    };
    fake.wait_for(known::pods(), "three with the orphan", |p| {
        p.len() == 3 && owned(p) == 3
    })
    .await;
    fake.remove(known::pods(), "ns", "orphan");
    fake.wait_for(known::pods(), "three again", |p| {
        p.len() == 3 && owned(p) == 3
    })
    .await;
    set["spec"]["replicas"] = 1.into();
    fake.put(known::replicasets(), set);
    fake.wait_for(known::pods(), "one", |p| p.len() == 1).await;
    fake.wait_for(known::replicasets(), "counted", |s| {
        s[0]["status"]["replicas"] == 1
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_replication_controller_selects_pods_by_plain_labels() {
    let fake = FakeApi::default();
    let tasks = start_workload_controllers(&fake);
    let r = by_name("", "v1", "replicationcontrollers").expect("the resource is in the catalogue");
    let template =
        json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c"}]}});
    let spec = json!({"replicas": 2, "selector": {"app": "x"}, "template": template});
    fake.put(
        r,
        json!({"metadata": {"namespace": "ns", "name": "old"}, "spec": spec}),
    );
    fake.wait_for(known::pods(), "two", |p| {
        let owner = |p: &Value| p["metadata"]["ownerReferences"][0]["kind"].clone();
        p.len() == 2 && p.iter().all(|p| owner(p) == "ReplicationController")
    })
    .await;
    fake.wait_for(r, "report the status", |r| r[0]["status"]["replicas"] == 2)
        .await;
    let released = object::name(&fake.objects(known::pods())[0]).to_owned();
    let mut pod = fake
        .object(known::pods(), "ns", &released)
        .expect("it exists");
    pod["metadata"]["labels"] = json!({"app": "y"});
    fake.put(known::pods(), pod);
    fake.wait_for(known::pods(), "one more, and one released", |p| {
        let owned = |p: &&Value| p["metadata"]["ownerReferences"][0].is_object();
        p.len() == 3 && p.iter().filter(owned).count() == 2
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn pods_created_by_a_partly_failed_batch_are_counted() {
    let fake = FakeApi::default();
    // Pods are created in batches of one and two; the first of the second batch fails.
    let creations = AtomicUsize::new(0);
    fake.fail_when(move |q| {
        let is_pod = q.verb == Verb::Create && q.resource.plural == "pods";
        let fails = is_pod && creations.fetch_add(1, Ordering::SeqCst) == 1;
        fails.then(|| CallError::Refused(ApiError::internal("on purpose")))
    });
    let tasks = start_workload_controllers(&fake);
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": []}});
    let set = json!({"metadata": {"namespace": "ns", "name": "rs"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "x"}}, "template": template}});
    fake.put(known::replicasets(), set);
    fake.wait_for(known::pods(), "three", |p| p.len() == 3)
        .await;
    let pods = fake.objects(known::pods());
    fake.wait_for(known::events(), "an event for each of them", |events| {
        pods.iter().all(|p| {
            let message = format!("Created pod: {}", object::name(p));
            events.iter().any(|e| e["message"] == message)
        })
    })
    .await;
    tasks.stop().await;
}

/// Makes every pod ready, and removes pods that are being deleted.
fn simulate_kubelet(fake: &FakeApi) {
    for mut p in fake.objects(known::pods()) {
        if !p["metadata"]["deletionTimestamp"].is_null() {
            fake.remove(known::pods(), "ns", object::name(&p));
        } else if p["status"]["phase"] != "Running" {
            let ready = json!({"type": "Ready", "status": "True"});
            p["status"] = json!({"phase": "Running", "conditions": [ready]});
            fake.put(known::pods(), p);
        }
    }
}

/// Makes pods ready until `is_done` returns true for the list of pods, sorted by name.
async fn simulate_kubelet_until(fake: &FakeApi, is_done: impl Fn(&[Value]) -> bool) {
    for _ in 0..1000 {
        simulate_kubelet(fake);
        let mut pods = fake.objects(known::pods());
        pods.sort_by_key(|p| object::name(p).to_owned());
        if is_done(&pods) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("the pods stay at {:?}", fake.objects(known::pods()));
}

fn images(pods: &[Value]) -> Vec<&str> {
    let images = pods.iter();
    images
        .map(|p| object::text(&p["spec"]["containers"][0], &["image"]))
        .collect()
}

#[tokio::test]
async fn a_statefulset_keeps_names_and_volumes_over_an_update() {
    let fake = FakeApi::default();
    let tasks = start_workload_controllers(&fake);
    let statefulsets =
        by_name("apps", "v1", "statefulsets").expect("the resource is in the catalogue");
    let claims =
        by_name("", "v1", "persistentvolumeclaims").expect("the resource is in the catalogue");
    let revisions =
        by_name("apps", "v1", "controllerrevisions").expect("the resource is in the catalogue");
    let container = json!({"name": "c", "image": "one"});
    let template =
        json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [container]}});
    let set = json!({
        "metadata": {"namespace": "ns", "name": "db", "generation": 1},
        "spec": {
            "replicas": 2, "serviceName": "db", "selector": {"matchLabels": {"app": "x"}},
            "podManagementPolicy": "OrderedReady", "template": template,
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}],
        },
    });
    fake.put(statefulsets, set);
    let names = |pods: &[Value]| {
        let names = pods.iter().map(|p| object::name(p).to_owned());
        names.collect::<Vec<_>>()
    };
    simulate_kubelet_until(&fake, |p| names(p) == ["db-0", "db-1"]).await;
    assert_eq!(names(&fake.objects(claims)), ["data-db-0", "data-db-1"]);
    fake.wait_for(statefulsets, "two ready pods", |s| {
        s[0]["status"]["readyReplicas"] == 2
    })
    .await;

    let mut set = fake.object(statefulsets, "ns", "db").expect("it exists");
    set["spec"]["template"]["spec"]["containers"][0]["image"] = "two".into();
    set["metadata"]["generation"] = 2.into();
    fake.put(statefulsets, set);
    simulate_kubelet_until(&fake, |p| images(p) == ["two", "two"]).await;
    simulate_kubelet(&fake);
    fake.wait_for(statefulsets, "a complete update", |s| {
        let status = &s[0]["status"];
        status["updatedReplicas"] == 2 && status["currentRevision"] == status["updateRevision"]
    })
    .await;
    assert_eq!(fake.objects(claims).len(), 2);
    assert_eq!(fake.objects(revisions).len(), 2);
    tasks.stop().await;
}

#[tokio::test]
async fn a_daemonset_runs_one_pod_on_each_node() {
    let fake = FakeApi::default();
    let tasks = start_workload_controllers(&fake);
    let daemonsets = by_name("apps", "v1", "daemonsets").expect("the resource is in the catalogue");
    for name in ["n1", "n2"] {
        let labels = json!({"disk": "ssd"});
        fake.put(
            known::nodes(),
            json!({"metadata": {"name": name, "labels": labels}}),
        );
    }
    fake.put(known::nodes(), json!({"metadata": {"name": "other"}}));
    let spec =
        json!({"containers": [{"name": "c", "image": "one"}], "nodeSelector": {"disk": "ssd"}});
    let set = json!({
        "metadata": {"namespace": "ns", "name": "agent", "generation": 1},
        "spec": {
            "selector": {"matchLabels": {"app": "x"}},
            "template": {"metadata": {"labels": {"app": "x"}}, "spec": spec},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
        },
    });
    fake.put(daemonsets, set);
    simulate_kubelet_until(&fake, |p| p.len() == 2).await;
    fake.wait_for(daemonsets, "a pod on both nodes", |s| {
        let status = &s[0]["status"];
        status["numberAvailable"] == 2 && status["desiredNumberScheduled"] == 2
    })
    .await;

    let mut set = fake.object(daemonsets, "ns", "agent").expect("it exists");
    set["spec"]["template"]["spec"]["containers"][0]["image"] = "two".into();
    set["metadata"]["generation"] = 2.into();
    fake.put(daemonsets, set);
    simulate_kubelet_until(&fake, |p| images(p) == ["two", "two"]).await;
    fake.put(
        known::nodes(),
        json!({"metadata": {"name": "n3", "labels": {"disk": "ssd"}}}),
    );
    simulate_kubelet_until(&fake, |p| images(p) == ["two"; 3]).await;
    tasks.stop().await;
}

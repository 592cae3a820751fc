//! Tests of the scheduler against the in-memory `FakeApi`, with objects that change while a pod is
//! being scheduled or is pending.

use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_api::ApiError;

use super::*;

fn is_unschedulable(pod: &Value) -> bool {
    pod["status"]["conditions"][0]["reason"] == "Unschedulable"
}

#[tokio::test]
async fn the_condition_of_an_unschedulable_pod_is_written_after_a_conflict() {
    let fake = FakeApi::default();
    let has_failed = AtomicBool::new(false);
    fake.fail_when(move |q| {
        let is_first = q.subresource == "status" && !has_failed.swap(true, Ordering::SeqCst);
        is_first.then(|| CallError::Refused(ApiError::conflict(q.resource, &q.name, "on purpose")))
    });
    fake.put(known::nodes(), node_with_cpu("a", "1"));
    fake.put(known::pods(), pod_requesting_cpu("large", "2"));
    let tasks = start_scheduler(&fake);
    fake.wait_for(known::pods(), "be unschedulable", |p| {
        is_unschedulable(&p[0])
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn the_deletion_of_a_nominated_pod_frees_its_node() {
    let fake = FakeApi::default();
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    let mut victim = pod_requesting_cpu("victim", "1");
    victim["spec"]["nodeName"] = "a".into();
    fake.put(known::pods(), victim);
    let mut important = pod_requesting_cpu("important", "2");
    important["spec"]["priority"] = 9.into();
    fake.put(known::pods(), important);
    let tasks = start_scheduler(&fake);
    // The pods are listed by name.
    fake.wait_for(known::pods(), "nominate the node", |p| {
        p[0]["status"]["nominatedNodeName"] == "a"
    })
    .await;
    fake.put(known::pods(), pod_requesting_cpu("small", "1"));
    fake.wait_for(known::pods(), "keep the node free", |p| {
        is_unschedulable(&p[1])
    })
    .await;
    fake.remove(known::pods(), "ns", "important");
    fake.wait_for(known::pods(), "bind the small pod", |p| {
        assigned_nodes(p).len() == 2
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_that_is_replaced_under_its_name_frees_its_node() {
    let fake = FakeApi::default();
    fake.put(known::nodes(), node_with_cpu("a", "1"));
    let mut old = pod_requesting_cpu("replaced", "1");
    old["spec"]["nodeName"] = "a".into();
    fake.put(known::pods(), old);
    fake.put(known::pods(), pod_requesting_cpu("waiting", "1"));
    let tasks = start_scheduler(&fake);
    fake.wait_for(known::pods(), "be unschedulable", |p| {
        is_unschedulable(&p[1])
    })
    .await;
    let mut new = pod_requesting_cpu("replaced", "1");
    new["metadata"]["uid"] = "another".into();
    new["spec"]["schedulerName"] = "another".into();
    fake.put(known::pods(), new);
    fake.wait_for(known::pods(), "bind the waiting pod", |p| {
        p[1]["spec"]["nodeName"] == "a"
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_that_replaces_another_under_its_name_satisfies_affinity() {
    let fake = FakeApi::default();
    let mut in_zone = node_with_cpu("a", "2");
    in_zone["metadata"]["labels"] = json!({"zone": "z"});
    fake.put(known::nodes(), in_zone);
    fake.put(known::nodes(), node_with_cpu("b", "2"));
    let database = |uid: &str, node_name: &str| {
        let mut database = pod_requesting_cpu("database", "1");
        database["metadata"]["uid"] = uid.into();
        database["metadata"]["labels"] = json!({"app": "database"});
        database["spec"]["nodeName"] = node_name.into();
        database
    };
    fake.put(known::pods(), database("old", "b"));
    let term =
        json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "database"}}});
    let mut waiting = pod_requesting_cpu("waiting", "1");
    waiting["spec"]["affinity"] =
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    fake.put(known::pods(), waiting);
    let tasks = start_scheduler(&fake);
    fake.wait_for(known::pods(), "be unschedulable", |p| {
        is_unschedulable(&p[1])
    })
    .await;
    fake.put(known::pods(), database("new", "a"));
    fake.wait_for(known::pods(), "bind the waiting pod", |p| {
        p[1]["spec"]["nodeName"] == "a"
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_follows_a_volume_that_was_provisioned_on_another_node() {
    let fake = FakeApi::default();
    let claims = known::persistentvolumeclaims();
    let class = json!({"metadata": {"name": "c"}, "provisioner": "example.com/disk", "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    fake.put(
        claims,
        json!({"metadata": {"namespace": "ns", "name": "data"}, "spec": {"storageClassName": "c"}}),
    );
    let mut user = pod_requesting_cpu("p", "1");
    user["spec"]["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    fake.put(known::pods(), user);
    let tasks = start_scheduler(&fake);
    fake.wait_for(claims, "have a selected node", |c| {
        c[0]["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] == "a"
    })
    .await;

    fake.put(known::nodes(), node_with_cpu("b", "2"));
    let field = json!({"key": "metadata.name", "operator": "In", "values": ["b"]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
    fake.put(
        known::persistentvolumes(),
        json!({"metadata": {"name": "v"}, "spec": {"nodeAffinity": affinity}}),
    );
    let mut claim = fake.objects(claims).remove(0);
    claim["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"] = "yes".into();
    claim["spec"]["volumeName"] = "v".into();
    claim["status"] = json!({"phase": "Bound"});
    fake.put(claims, claim);
    fake.wait_for(known::pods(), "be bound", |p| !assigned_nodes(p).is_empty())
        .await;
    assert_eq!(assigned_nodes(&fake.objects(known::pods())), ["b"]);
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_gets_a_volume_that_changed_while_it_was_reserved() {
    let fake = FakeApi::default();
    let volumes = known::persistentvolumes();
    let class = json!({"metadata": {"name": "c"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    fake.put(known::nodes(), node_with_cpu("a", "2"));
    let names = ["first", "second"];
    for name in names {
        let claim = json!({"metadata": {"namespace": "ns", "name": name}, "spec": {"storageClassName": "c"}});
        fake.put(known::persistentvolumeclaims(), claim);
        let volume = json!({"metadata": {"name": name}, "spec": {"storageClassName": "c"}, "status": {"phase": "Available"}});
        fake.put(volumes, volume);
    }
    let mut user = pod_requesting_cpu("p", "1");
    let mounts =
        names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    user["spec"]["volumes"] = json!(mounts);
    fake.put(known::pods(), user);
    fake.set_latency(Duration::from_millis(200));
    let tasks = start_scheduler(&fake);
    // The clock is paused: the second volume changes while the reservation of the first is being
    // written.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut second = fake.objects(volumes).remove(1);
    second["metadata"]["labels"] = json!({"changed": "yes"});
    fake.put(volumes, second);
    fake.wait_for(volumes, "be reserved", |all| {
        all.iter().all(|v| v["spec"]["claimRef"].is_object())
    })
    .await;
    tasks.stop().await;
}

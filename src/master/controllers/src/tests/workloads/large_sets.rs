//! Tests that the number of reconciliations of a large workload does not grow with the number of
//! pod events. Runs against the in-memory `FakeApi`.

use std::time::Duration;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_large_statefulset_handles_pod_events_in_batches() {
    const REPLICAS: usize = 120;
    let fake = FakeApi::default();
    let sets = by_name("apps", "v1", "statefulsets").expect("the resource is in the catalogue");
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {}});
    let spec = json!({"replicas": REPLICAS, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": "x"}}, "template": template});
    fake.put(
        sets,
        json!({"metadata": {"namespace": "ns", "name": "db"}, "spec": spec}),
    );
    let tasks = start_controllers(&fake, &["statefulset"], ControllersConfig::default());
    fake.wait_for(known::pods(), "exist", |p| p.len() == REPLICAS)
        .await;
    for mut pod in fake.objects(known::pods()) {
        pod["status"] =
            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        fake.put(known::pods(), pod);
        // The clock is paused: it advances when the controller is idle.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    fake.wait_for(sets, "be ready", |s| {
        s[0]["status"]["readyReplicas"] == REPLICAS
    })
    .await;
    let requests = fake.requests();
    let status_writes = requests
        .iter()
        .filter(|q| q.subresource == "status")
        .count();
    assert!(status_writes < REPLICAS / 2, "{status_writes} writes");
    tasks.stop().await;
}

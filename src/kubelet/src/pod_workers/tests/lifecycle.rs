//! Tests of unused volumes, hooks, the last phase and the cgroups of QoS classes.

use super::*;
use crate::testing::plugin::until;

#[tokio::test]
async fn a_volume_is_set_up_only_when_a_container_uses_it() {
    let kubelet = TestKubelet::start();
    let volumes = json!([{"name": "unused", "secret": {"secretName": "missing"}}, {"name": "later", "emptyDir": {}}]);
    kubelet.put_pod("p", json!({"volumes": volumes}), &json!({}));
    kubelet.wait("p", "ran", |s| s["phase"] == "Running").await;
    let debug = json!({"name": "debug", "image": "example/i:1", "volumeMounts": [{"name": "later", "mountPath": "/v"}]});
    kubelet.update_pod("p", |pod| {
        pod["spec"]["ephemeralContainers"] = json!([debug]);
    });
    kubelet
        .wait("p", "ran the ephemeral container", |s| {
            s["ephemeralContainerStatuses"][0]["state"]["running"].is_object()
        })
        .await;
}

#[tokio::test]
async fn a_container_is_not_ready_during_its_post_start_hook() {
    let kubelet = TestKubelet::start();
    let hook = |seconds: u64| json!({"lifecycle": {"postStart": {"sleep": {"seconds": seconds}}}});
    kubelet.put_pod("slow", json!({}), &hook(600));
    kubelet.put_pod("fast", json!({}), &hook(0));
    for (name, is_ready) in [("fast", true), ("slow", false)] {
        kubelet
            .wait(name, "ran", |s| {
                s["phase"] == "Running" && s["containerStatuses"][0]["ready"] == is_ready
            })
            .await;
    }
}

#[tokio::test]
async fn the_burstable_class_has_the_cpu_weight_of_its_pods() {
    let kubelet = TestKubelet::start();
    let has_shares = |shares: u64| {
        let limits = kubelet.cgroups.limits("/kubepods/burstable");
        limits.is_some_and(|l| l.cpu_shares == Some(shares))
    };
    for (name, shares) in [("a", 128), ("b", 256)] {
        kubelet.put_pod(
            name,
            json!({}),
            &json!({"resources": {"requests": {"cpu": "125m"}}}),
        );
        until("the weight has risen", || has_shares(shares)).await;
    }
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let deletion = kubelet
        .workers
        .0
        .client
        .delete(known::pods(), "default", "a", &options);
    deletion.await.expect("deleted");
    until("the weight has fallen", || has_shares(128)).await;
}

#[tokio::test]
async fn an_event_names_a_volume_that_cannot_be_updated() {
    let kubelet = TestKubelet::start();
    let volumes = json!([{"name": "v", "downwardAPI": {}}]);
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let uid = kubelet.put_pod("p", json!({"volumes": volumes}), &mounts);
    kubelet.wait("p", "ran", |s| s["phase"] == "Running").await;
    let inner = &kubelet.workers.0;
    let dir = inner
        .volumes
        .pod_dir(&uid)
        .join("volumes/kubernetes.io~projected/v");
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::write(&dir, []).expect("written");
    let state = inner.states.get(&uid).expect("the pod runs");
    let pod = state.lock().pod.clone();
    Box::pin(
        kubelet
            .workers
            .execute(&state, &pod, Command::RefreshVolumes),
    )
    .await;
    let is_reported = |events: &[Value]| events.iter().any(|e| e["reason"] == "FailedMount");
    kubelet
        .api
        .wait_for(known::events(), "reported", is_reported)
        .await;
}

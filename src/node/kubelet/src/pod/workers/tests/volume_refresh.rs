//! Tests of the events that update a pod's volumes before their periodic update.

use std::path::PathBuf;

use super::*;
use crate::testing::plugin::WAIT;

fn put_settings(kubelet: &TestKubelet, value: &str) {
    let metadata = json!({"name": "settings", "namespace": "default"});
    let settings = json!({"metadata": metadata, "data": {"value": value}});
    kubelet.api.put(known::configmaps(), settings);
}

/// Runs the pod `p` with a ConfigMap, and changes that to `new` once no update of the volumes is
/// pending. Returns the file in the volume.
async fn run_pod_with_old_file(kubelet: &TestKubelet) -> PathBuf {
    put_settings(kubelet, "old");
    let volumes = json!([{"name": "v", "configMap": {"name": "settings"}}]);
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let uid = kubelet.put_pod("p", json!({"volumes": volumes}), &mounts);
    let context = &kubelet.workers.context;
    let is_idle = |state: &PodState| {
        state.pod.status.phase == kontiki_api::core_v1::PodPhase::Running
            && state.changed_at.is_none()
            && state.running_operations.is_empty()
    };
    WAIT.until("the pod runs", async || {
        let state = context.pod_states.get(&uid);
        state.is_some_and(|state| is_idle(&state.lock()))
    })
    .await;
    put_settings(kubelet, "new");
    let pod_dir = context.volumes.pod_dir(&uid);
    pod_dir.join("volumes/kubernetes.io~configmap/v/value")
}

#[tokio::test]
async fn a_changed_pod_gets_the_current_files() {
    let kubelet = TestKubelet::start();
    let file = run_pod_with_old_file(&kubelet).await;
    kubelet.update_pod("p", |pod| {
        pod["metadata"]["annotations"] = json!({"refresh": "now"});
    });
    WAIT.until("the file is current", async || {
        std::fs::read(&file).is_ok_and(|content| content == b"new")
    })
    .await;
}

#[tokio::test]
async fn a_container_restarts_with_the_current_files() {
    let kubelet = TestKubelet::start();
    let file = run_pod_with_old_file(&kubelet).await;
    let id = kubelet.runtime.live_containers()[0].id.clone();
    let stop = kubelet.workers.context.runtime.stop_container(id, 0);
    stop.await.expect("stopped");
    WAIT.until("the next container exists", async || {
        kubelet.runtime.container_configs().len() == 2
    })
    .await;
    assert_eq!(std::fs::read(&file).expect("a file"), b"new");
}

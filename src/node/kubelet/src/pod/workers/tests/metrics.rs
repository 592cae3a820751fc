//! Tests that the metrics in kubernetes-mixin's alerts and dashboards follow what pods do.

use super::*;
use crate::testing::plugin::WAIT;

/// Waits until the metrics have lines that begin with these texts.
async fn wait_for_series(kubelet: &TestKubelet, expected: &[&str]) {
    for start in expected {
        let has_series = async || {
            let text = kubelet.metrics.encode();
            text.lines().any(|l| format!("{l}\n").starts_with(start))
        };
        WAIT.until(start, has_series).await;
    }
}

fn volume_count(plugin: &str, state: &str, count: u32) -> String {
    format!(
        "volume_manager_total_volumes{{plugin_name=\"kubernetes.io/{plugin}\",\
         state=\"{state}_state_of_world\"}} {count}\n"
    )
}

#[tokio::test]
async fn the_start_and_the_end_of_a_pod_are_measured() {
    let kubelet = TestKubelet::start();
    let spec = json!({"volumes": [{"name": "v", "emptyDir": {}}]});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    kubelet.put_pod("p", spec, &mounts);
    let started = [
        "kubelet_pod_start_duration_seconds_count 1\n",
        "kubelet_running_containers{container_state=\"running\"} 1\n",
        "kubelet_pod_worker_duration_seconds_count{operation_type=\"create\"} 3\n",
        "kubelet_runtime_operations_total{operation_type=\"run_podsandbox\"} 1\n",
        "kubelet_runtime_operations_errors_total{operation_type=\"run_podsandbox\"} 0\n",
        "kubelet_cgroup_manager_duration_seconds_count{operation_type=\"create\"} 1\n",
        "kubelet_evictions{eviction_signal=\"memory.available\"} 0\n",
        &volume_count("empty-dir", "actual", 1),
    ];
    wait_for_series(&kubelet, &started).await;
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let client = &kubelet.workers.context.client;
    let deletion = client.delete(known::pods(), "default", "p", &options);
    deletion.await.expect("deleted");
    let ended = [
        &volume_count("empty-dir", "desired", 0),
        &volume_count("empty-dir", "actual", 0),
        "storage_operation_duration_seconds_count{migrated=\"false\",\
         operation_name=\"volume_unmount\",status=\"success\",",
        "kubelet_cgroup_manager_duration_seconds_count{operation_type=\"destroy\"}",
        "kubelet_pod_start_duration_seconds_count 1\n",
    ];
    wait_for_series(&kubelet, &ended).await;
    let intervals = "kubelet_pleg_relist_interval_seconds_count 0\n";
    assert!(!kubelet.metrics.encode().contains(intervals));
}

#[tokio::test]
async fn failures_are_counted() {
    let manifests = tempfile::tempdir().expect("a directory");
    let manifest = manifests.path().join("pod.yaml");
    std::fs::write(&manifest, "kind: Service").expect("written");
    let kubelet =
        TestKubelet::start_with(|c| c.settings.static_pod_path = Some(manifests.path().into()));
    for (name, code) in [("crashes", "139"), ("does-not-start", "x")] {
        let command = json!({"command": ["exit", code]});
        kubelet.put_pod(name, json!({"restartPolicy": "Never"}), &command);
    }
    let spec = json!({"volumes": [{"name": "v", "secret": {"secretName": "missing"}}]});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    kubelet.put_pod("waits", spec, &mounts);
    kubelet
        .wait_for_status("crashes", "failed", |s| s["phase"] == "Failed")
        .await;
    let failed = [
        "kubelet_terminated_containers_total{container_type=\"container\",exit_code=\"139\",\
         reason=\"\"} 1\n",
        "kubelet_runtime_operations_errors_total{operation_type=\"start_container\"} 1\n",
        "storage_operation_duration_seconds_count{migrated=\"false\",\
         operation_name=\"volume_mount\",status=\"fail-unknown\",\
         volume_plugin=\"kubernetes.io/secret\"}",
        &volume_count("secret", "desired", 1),
        &volume_count("secret", "actual", 0),
        "kubelet_node_config_error 1\n",
    ];
    wait_for_series(&kubelet, &failed).await;
    std::fs::remove_file(&manifest).expect("removed");
    wait_for_series(&kubelet, &["kubelet_node_config_error 0\n"]).await;
}

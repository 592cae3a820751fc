//! Tests of the pod workers end to end, with a fake API server and a fake container runtime.

use serde_json::{Value, json};

use super::*;
use crate::testing::kubelet::TestKubelet;

#[tokio::test]
async fn an_exit_is_reported_although_its_event_precedes_the_list() {
    let k = TestKubelet::start();
    let exits = json!({"command": ["exit", "0"]});
    k.put_pod("p", json!({"restartPolicy": "Never"}), &exits);
    k.wait("p", "succeeded", |s| s["phase"] == "Succeeded")
        .await;
}

#[tokio::test]
async fn a_crashing_container_with_a_post_start_hook_backs_off() {
    let k = TestKubelet::start();
    let hook = json!({"postStart": {"exec": {"command": ["greet"]}}});
    let crashes = json!({"command": ["exit", "1"], "lifecycle": hook});
    k.put_pod("p", json!({}), &crashes);
    k.wait("p", "backed off", |s| {
        s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
    })
    .await;
}

#[tokio::test]
async fn a_container_that_cannot_be_started_backs_off() {
    let k = TestKubelet::start();
    k.put_pod("p", json!({}), &json!({"command": ["exit", "never"]}));
    k.wait("p", "backed off", |s| {
        s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
    })
    .await;
}

#[tokio::test]
async fn probes_of_a_pod_in_the_host_network_use_the_nodes_address() {
    let port = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let number = port.local_addr().expect("bound").port();
    let k = TestKubelet::start();
    let probe = json!({"readinessProbe": {"tcpSocket": {"port": number}, "periodSeconds": 1}});
    k.put_pod("p", json!({"hostNetwork": true}), &probe);
    k.wait("p", "became ready", |s| {
        s["containerStatuses"][0]["ready"] == true && s["podIP"] == "127.0.0.1"
    })
    .await;
}

#[tokio::test]
async fn the_state_of_a_deleted_pod_is_removed() {
    let k = TestKubelet::start();
    let uid = k.put_pod("p", json!({"terminationGracePeriodSeconds": 1}), &json!({}));
    k.wait("p", "ran", |s| s["phase"] == "Running").await;
    let i = &k.workers.0;
    let options = kontiki_reconcile::client::DeleteOptions::default();
    i.client
        .delete(known::pods(), "default", "p", &options)
        .await
        .expect("deleted");
    k.api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
    let removed = async {
        while i.states.contains(&uid) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), removed)
        .await
        .expect("the state is removed with the pod");
    // The end of the pod's last operation triggers one more sync.
    k.workers.reconcile(&uid).await.expect("reconciled");
    assert!(!i.states.contains(&uid));
}

/// Changes the memory limit in the spec of a pod.
fn resize(k: &TestKubelet, name: &str, memory: &str) {
    let mut pod = k.api.object(known::pods(), "default", name).expect("there");
    let limits = json!({"limits": {"memory": memory}});
    pod["spec"]["containers"][0]["resources"] = limits;
    k.api.put(known::pods(), pod);
}

fn memory_of(s: &Value) -> &Value {
    &s["containerStatuses"][0]["resources"]["limits"]["memory"]
}

#[tokio::test]
async fn a_running_container_is_resized_unless_it_uses_more() {
    let k = TestKubelet::start();
    let limits = json!({"resources": {"limits": {"memory": "20Mi"}}});
    k.put_pod("p", json!({}), &limits);
    k.wait("p", "ran", |s| memory_of(s) == "20Mi").await;
    resize(&k, "p", "30Mi");
    k.wait("p", "grew", |s| memory_of(s) == "30Mi").await;
    assert_eq!(k.runtime.updates()[0].memory_limit_in_bytes, 30 << 20);
    resize(&k, "p", "5Mi");
    k.wait("p", "was refused", |s| {
        let conditions = s["conditions"].to_string();
        conditions.contains("memory limit (5242880) below current usage") && memory_of(s) == "30Mi"
    })
    .await;
    // The request exceeds the node's capacity.
    resize(&k, "p", "1Pi");
    k.wait("p", "was infeasible", |s| {
        s["conditions"].to_string().contains("Infeasible") && memory_of(s) == "30Mi"
    })
    .await;
}

#[tokio::test]
async fn a_resize_can_restart_the_container() {
    let k = TestKubelet::start();
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let limits = json!({"limits": {"memory": "20Mi"}});
    k.put_pod(
        "p",
        json!({"restartPolicy": "OnFailure"}),
        &json!({"resources": limits, "resizePolicy": policy}),
    );
    k.wait("p", "ran", |s| memory_of(s) == "20Mi").await;
    resize(&k, "p", "30Mi");
    k.wait("p", "was restarted", |s| {
        let c = &s["containerStatuses"][0];
        memory_of(s) == "30Mi" && c["restartCount"] == 1 && c["state"]["running"].is_object()
    })
    .await;
    assert_eq!(k.runtime.updates(), []);
}

#[tokio::test]
async fn the_runtime_class_selects_the_handler_of_the_sandbox() {
    let k = TestKubelet::start();
    k.put_pod("p", json!({"runtimeClassName": "vm"}), &json!({}));
    k.api
        .wait_for(known::events(), "reported", |events| {
            let is_expected = |e: &Value| e["message"].to_string().contains("RuntimeClass");
            events.iter().any(is_expected)
        })
        .await;
    let class = json!({"metadata": {"name": "vm"}, "handler": "kata"});
    k.api.put(runtime_class::resource(), class);
    k.wait("p", "ran", |s| s["phase"] == "Running").await;
    assert_eq!(k.runtime.handlers(), ["kata"]);
}

#[tokio::test]
async fn an_image_volume_is_mounted_until_the_pod_ends() {
    let k = TestKubelet::start();
    let volume = json!({"name": "v", "image": {"reference": "example/data:1"}});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    k.put_pod("p", json!({"volumes": [volume]}), &mounts);
    k.wait("p", "ran", |s| s["phase"] == "Running").await;
    let configs = k.runtime.configs();
    let mount = configs[0]
        .mounts
        .iter()
        .find(|m| m.container_path == "/data");
    assert!(mount.expect("mounted").readonly);
    assert_eq!(k.runtime.views(), 1);
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let client = &k.workers.0.client;
    client
        .delete(known::pods(), "default", "p", &options)
        .await
        .expect("deleted");
    k.api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
    assert_eq!(k.runtime.views(), 0);
}

#[tokio::test]
async fn a_changed_annotation_retries_failed_starts() {
    let k = TestKubelet::start();
    let path = json!({"fieldRef": {"fieldPath": "metadata.annotations['path']"}});
    let container = json!({
        "env": [{"name": "PATH", "valueFrom": path}],
        "volumeMounts": [{"name": "v", "mountPath": "/v", "subPathExpr": "$(PATH)/x"}],
    });
    let volumes = json!([{"name": "v", "emptyDir": {}}]);
    k.put_pod("p", json!({"volumes": volumes}), &container);
    k.wait("p", "was refused", |s| {
        s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CreateContainerConfigError"
    })
    .await;
    let mut pod = k.api.object(known::pods(), "default", "p").expect("there");
    pod["metadata"]["annotations"] = json!({"path": "a"});
    k.api.put(known::pods(), pod);
    k.wait("p", "ran", |s| s["phase"] == "Running").await;
}

#[tokio::test]
async fn the_policy_and_the_rules_of_a_container_override_the_policy_of_its_pod() {
    let k = TestKubelet::start();
    let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]);
    let exits = |code: &str| json!({"command": ["exit", code], "restartPolicy": "Never", "restartPolicyRules": rules});
    k.put_pod("ends", json!({"restartPolicy": "Always"}), &exits("1"));
    k.put_pod("retries", json!({"restartPolicy": "Never"}), &exits("42"));
    k.wait("ends", "failed", |s| s["phase"] == "Failed").await;
    k.wait("retries", "was restarted", |s| {
        s["phase"] == "Running" && s["containerStatuses"][0]["restartCount"].as_u64() > Some(0)
    })
    .await;
}

#[tokio::test]
async fn an_ephemeral_container_shares_the_process_namespace_of_its_target() {
    let k = TestKubelet::start();
    k.put_pod("p", json!({}), &json!({}));
    k.wait("p", "ran", |s| s["phase"] == "Running").await;
    let mut pod = k.api.object(known::pods(), "default", "p").expect("there");
    let debug = json!({"name": "debug", "image": "example/i:1", "targetContainerName": "c"});
    pod["spec"]["ephemeralContainers"] = json!([debug]);
    k.api.put(known::pods(), pod);
    k.wait("p", "ran the ephemeral container", |s| {
        s["ephemeralContainerStatuses"][0]["state"]["running"].is_object()
    })
    .await;
    let pod = k.api.object(known::pods(), "default", "p").expect("there");
    let target = pod["status"]["containerStatuses"][0]["containerID"].clone();
    let configs = k.runtime.configs();
    let linux = configs[1].linux.as_ref().expect("there");
    let security = linux.security_context.as_ref().expect("there");
    let namespaces = security.namespace_options.as_ref().expect("there");
    assert_eq!(namespaces.pid(), crate::cri::v1::NamespaceMode::Target);
    assert_eq!(target, format!("containerd://{}", namespaces.target_id));
}

#[tokio::test]
async fn a_critical_pod_preempts_another_pod() {
    let k = TestKubelet::start_with(|c| c.pods_max = 1);
    k.put_pod("web", json!({}), &json!({}));
    k.wait("web", "ran", |s| s["phase"] == "Running").await;
    k.put_pod("second", json!({}), &json!({}));
    k.wait("second", "was rejected", |s| s["reason"] == "OutOfpods")
        .await;
    k.put_pod("critical", json!({"priority": 2_000_000_000}), &json!({}));
    k.wait("critical", "ran", |s| s["phase"] == "Running").await;
    k.wait("web", "was preempted", |s| {
        let conditions = s["conditions"].to_string();
        s["phase"] == "Failed"
            && s["reason"] == "Preempting"
            && conditions.contains("to accommodate a critical pod.")
    })
    .await;
}

#[tokio::test]
async fn a_rule_restarts_all_containers_and_its_container_backs_off() {
    let k = TestKubelet::start();
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let init = json!([
        {"name": "init", "image": "example/i:1", "command": ["exit", "0"]},
        {"name": "sidecar", "image": "example/i:1", "restartPolicy": "Always"},
    ]);
    let source =
        json!({"command": ["exit", "42"], "restartPolicy": "Never", "restartPolicyRules": rules});
    k.put_pod(
        "p",
        json!({"restartPolicy": "Never", "initContainers": init}),
        &source,
    );
    k.wait("p", "began its third round", |s| {
        let (init, source) = (&s["initContainerStatuses"], &s["containerStatuses"][0]);
        s["phase"] == "Running"
            && [&init[0], &init[1]]
                .iter()
                .all(|c| c["restartCount"].as_u64() >= Some(2))
            && source["state"]["waiting"]["reason"] == "CrashLoopBackOff"
            && source["lastState"]["terminated"]["exitCode"] == 42
            && s["conditions"]
                .to_string()
                .contains("AllContainersRestarting")
    })
    .await;
}

//! Tests of the pod workers end to end, with a fake API server and a fake container runtime.
//!
//! `put_pod` takes the pod's name, fields of its spec, and fields of its only container `c`. In the
//! fake runtime a container with the command `exit CODE` exits at once, or fails to start if the
//! code is not a number; other containers run until they are stopped.

use kontiki_base::testing::Wait;
use kontiki_json::{Value, json};

use super::*;
use crate::runtime::runtime_class;
use crate::testing::kubelet::TestKubelet;

mod lifecycle;
mod metrics;
mod volume_refresh;

#[tokio::test]
async fn an_exit_is_reported_although_the_runtime_lists_it_only_after_its_event() {
    let kubelet = TestKubelet::start();
    let exits = json!({"command": ["exit", "0"]});
    kubelet.put_pod("p", json!({"restartPolicy": "Never"}), &exits);
    kubelet
        .wait_for_status("p", "succeeded", |s| s["phase"] == "Succeeded")
        .await;
}

#[tokio::test]
async fn a_crashing_container_with_a_post_start_hook_backs_off() {
    let kubelet = TestKubelet::start();
    let hook = json!({"postStart": {"exec": {"command": ["greet"]}}});
    let crashes = json!({"command": ["exit", "1"], "lifecycle": hook});
    kubelet.put_pod("p", json!({}), &crashes);
    kubelet
        .wait_for_status("p", "backed off", |s| {
            s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
        })
        .await;
}

#[tokio::test]
async fn a_container_that_cannot_be_started_backs_off() {
    let kubelet = TestKubelet::start();
    kubelet.put_pod("p", json!({}), &json!({"command": ["exit", "never"]}));
    kubelet
        .wait_for_status("p", "backed off", |s| {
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
    let kubelet = TestKubelet::start();
    let probe = json!({"readinessProbe": {"tcpSocket": {"port": number}, "periodSeconds": 1}});
    kubelet.put_pod("p", json!({"hostNetwork": true}), &probe);
    kubelet
        .wait_for_status("p", "became ready", |s| {
            s["containerStatuses"][0]["ready"] == true && s["podIP"] == "127.0.0.1"
        })
        .await;
}

#[tokio::test]
async fn the_state_of_a_deleted_pod_is_removed() {
    let kubelet = TestKubelet::start();
    let uid = kubelet.put_pod("p", json!({"terminationGracePeriodSeconds": 1}), &json!({}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let context = &kubelet.workers.context;
    let options = kontiki_reconcile::client::DeleteOptions::default();
    context
        .client
        .delete(known::pods(), "default", "p", &options)
        .await
        .expect("deleted");
    kubelet
        .api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
    Wait::at_most(Duration::from_secs(10))
        .try_until("the pod is forgotten", async || {
            !context.pod_states.contains(&uid)
        })
        .await
        .expect("the state is removed with the pod");
    // The end of the pod's last operation triggers one more sync.
    kubelet.workers.reconcile(&uid).await.expect("reconciled");
    assert!(!context.pod_states.contains(&uid));
}

/// Changes the memory limit in the spec of a pod.
fn resize(kubelet: &TestKubelet, name: &str, memory: &str) {
    let mut pod = kubelet
        .api
        .object(known::pods(), "default", name)
        .expect("there");
    let limits = json!({"limits": {"memory": memory}});
    pod["spec"]["containers"][0]["resources"] = limits;
    kubelet.api.put(known::pods(), pod);
}

fn memory_limit_in_status(s: &Value) -> &Value {
    &s["containerStatuses"][0]["resources"]["limits"]["memory"]
}

#[tokio::test]
async fn a_running_container_is_resized_unless_its_usage_exceeds_the_new_limit() {
    let kubelet = TestKubelet::start();
    let limits = json!({"resources": {"limits": {"memory": "20Mi"}}});
    kubelet.put_pod("p", json!({}), &limits);
    kubelet
        .wait_for_status("p", "ran", |s| memory_limit_in_status(s) == "20Mi")
        .await;
    resize(&kubelet, "p", "30Mi");
    kubelet
        .wait_for_status("p", "grew", |s| memory_limit_in_status(s) == "30Mi")
        .await;
    assert_eq!(
        kubelet.runtime.resource_updates()[0].memory_limit_in_bytes,
        30 << 20
    );
    resize(&kubelet, "p", "5Mi");
    kubelet
        .wait_for_status("p", "was refused", |s| {
            let conditions = s["conditions"].to_string();
            conditions.contains("memory limit (5242880) below current usage")
                && memory_limit_in_status(s) == "30Mi"
        })
        .await;
    // The request exceeds the node's capacity.
    resize(&kubelet, "p", "1Pi");
    kubelet
        .wait_for_status("p", "was infeasible", |s| {
            s["conditions"].to_string().contains("Infeasible")
                && memory_limit_in_status(s) == "30Mi"
        })
        .await;
}

#[tokio::test]
async fn a_resize_can_restart_the_container() {
    let kubelet = TestKubelet::start();
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let limits = json!({"limits": {"memory": "20Mi"}});
    kubelet.put_pod(
        "p",
        json!({"restartPolicy": "OnFailure"}),
        &json!({"resources": limits, "resizePolicy": policy}),
    );
    kubelet
        .wait_for_status("p", "ran", |s| memory_limit_in_status(s) == "20Mi")
        .await;
    resize(&kubelet, "p", "30Mi");
    kubelet
        .wait_for_status("p", "was restarted", |s| {
            let c = &s["containerStatuses"][0];
            memory_limit_in_status(s) == "30Mi"
                && c["restartCount"] == 1
                && c["state"]["running"].is_object()
        })
        .await;
    assert_eq!(kubelet.runtime.resource_updates(), []);
}

#[tokio::test]
async fn the_runtime_class_selects_the_handler_of_the_sandbox() {
    let kubelet = TestKubelet::start();
    kubelet.put_pod("p", json!({"runtimeClassName": "vm"}), &json!({}));
    kubelet
        .api
        .wait_for(known::events(), "reported", |events| {
            let is_expected = |e: &Value| e["message"].to_string().contains("RuntimeClass");
            events.iter().any(is_expected)
        })
        .await;
    let class = json!({"metadata": {"name": "vm"}, "handler": "kata"});
    kubelet.api.put(runtime_class::resource(), class);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    assert_eq!(kubelet.runtime.sandbox_runtime_handlers(), ["kata"]);
}

#[tokio::test]
async fn an_image_volume_is_mounted_until_the_pod_ends() {
    let kubelet = TestKubelet::start();
    let volume = json!({"name": "v", "image": {"reference": "example/data:1"}});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    kubelet.put_pod("p", json!({"volumes": [volume]}), &mounts);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let configs = kubelet.runtime.container_configs();
    let mount = configs[0]
        .mounts
        .iter()
        .find(|m| m.container_path == "/data");
    assert!(mount.expect("mounted").readonly);
    assert_eq!(kubelet.runtime.image_volume_snapshot_count(), 1);
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let client = &kubelet.workers.context.client;
    client
        .delete(known::pods(), "default", "p", &options)
        .await
        .expect("deleted");
    kubelet
        .api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
    assert_eq!(kubelet.runtime.image_volume_snapshot_count(), 0);
}

#[tokio::test]
async fn a_changed_annotation_retries_failed_starts() {
    let kubelet = TestKubelet::start();
    let path = json!({"fieldRef": {"fieldPath": "metadata.annotations['path']"}});
    let container = json!({
        "env": [{"name": "PATH", "valueFrom": path}],
        "volumeMounts": [{"name": "v", "mountPath": "/v", "subPathExpr": "$(PATH)/x"}],
    });
    let volumes = json!([{"name": "v", "emptyDir": {}}]);
    kubelet.put_pod("p", json!({"volumes": volumes}), &container);
    kubelet
        .wait_for_status("p", "was refused", |s| {
            s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CreateContainerConfigError"
        })
        .await;
    let mut pod = kubelet
        .api
        .object(known::pods(), "default", "p")
        .expect("there");
    pod["metadata"]["annotations"] = json!({"path": "a"});
    kubelet.api.put(known::pods(), pod);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
}

#[tokio::test]
async fn the_policy_and_the_rules_of_a_container_override_the_policy_of_its_pod() {
    let kubelet = TestKubelet::start();
    let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]);
    let exits = |code: &str| json!({"command": ["exit", code], "restartPolicy": "Never", "restartPolicyRules": rules});
    kubelet.put_pod("ends", json!({"restartPolicy": "Always"}), &exits("1"));
    kubelet.put_pod("retries", json!({"restartPolicy": "Never"}), &exits("42"));
    kubelet
        .wait_for_status("ends", "failed", |s| s["phase"] == "Failed")
        .await;
    kubelet
        .wait_for_status("retries", "was restarted", |s| {
            s["phase"] == "Running" && s["containerStatuses"][0]["restartCount"].as_u64() > Some(0)
        })
        .await;
}

#[tokio::test]
async fn an_ephemeral_container_shares_the_process_namespace_of_its_target() {
    let kubelet = TestKubelet::start();
    kubelet.put_pod("p", json!({}), &json!({}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let mut pod = kubelet
        .api
        .object(known::pods(), "default", "p")
        .expect("there");
    let debug = json!({"name": "debug", "image": "example/i:1", "targetContainerName": "c"});
    pod["spec"]["ephemeralContainers"] = json!([debug]);
    kubelet.api.put(known::pods(), pod);
    kubelet
        .wait_for_status("p", "ran the ephemeral container", |s| {
            s["ephemeralContainerStatuses"][0]["state"]["running"].is_object()
        })
        .await;
    let pod = kubelet
        .api
        .object(known::pods(), "default", "p")
        .expect("there");
    let target = pod["status"]["containerStatuses"][0]["containerID"].clone();
    let configs = kubelet.runtime.container_configs();
    let linux = configs[1].linux.as_ref().expect("there");
    let security = linux.security_context.as_ref().expect("there");
    let namespaces = security.namespace_options.as_ref().expect("there");
    assert_eq!(
        namespaces.pid(),
        crate::runtime::cri::v1::NamespaceMode::Target
    );
    assert_eq!(target, format!("containerd://{}", namespaces.target_id));
}

#[tokio::test]
async fn a_critical_pod_preempts_another_pod() {
    let kubelet = TestKubelet::start_with(|c| c.settings.max_pods = 1);
    kubelet.put_pod("web", json!({}), &json!({}));
    kubelet
        .wait_for_status("web", "ran", |s| s["phase"] == "Running")
        .await;
    kubelet.put_pod("second", json!({}), &json!({}));
    kubelet
        .wait_for_status("second", "was rejected", |s| s["reason"] == "OutOfpods")
        .await;
    kubelet.put_pod("critical", json!({"priority": 2_000_000_000}), &json!({}));
    kubelet
        .wait_for_status("critical", "ran", |s| s["phase"] == "Running")
        .await;
    kubelet
        .wait_for_status("web", "was preempted", |s| {
            let conditions = s["conditions"].to_string();
            s["phase"] == "Failed"
                && s["reason"] == "Preempting"
                && conditions.contains("to accommodate a critical pod.")
        })
        .await;
}

#[tokio::test]
async fn a_rule_restarts_all_containers_and_its_container_backs_off() {
    let kubelet = TestKubelet::start();
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let init = json!([
        {"name": "init", "image": "example/i:1", "command": ["exit", "0"]},
        {"name": "sidecar", "image": "example/i:1", "restartPolicy": "Always"},
    ]);
    let source =
        json!({"command": ["exit", "42"], "restartPolicy": "Never", "restartPolicyRules": rules});
    kubelet.put_pod(
        "p",
        json!({"restartPolicy": "Never", "initContainers": init}),
        &source,
    );
    kubelet
        .wait_for_status("p", "restarted all containers twice", |s| {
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

#[tokio::test]
async fn a_pod_is_deleted_without_the_backoff_of_its_set_up() {
    let kubelet = TestKubelet::start();
    let volumes = json!([{"name": "v", "emptyDir": {"medium": "Tape"}}]);
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let uid = kubelet.put_pod("p", json!({"volumes": volumes}), &mounts);
    let context = &kubelet.workers.context;
    let postpone_retry = async || {
        let state = context.pod_states.get(&uid);
        state.is_some_and(|state| {
            let mut state = state.lock();
            let is_idle = state.running_operations.is_empty();
            let failure = state.pod_operation_failure.as_mut().filter(|_| is_idle);
            failure.map(|f| f.retry_at = Timestamp::MAX).is_some()
        })
    };
    crate::testing::plugin::WAIT
        .until("the set-up fails", postpone_retry)
        .await;
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let deletion = context
        .client
        .delete(known::pods(), "default", "p", &options);
    deletion.await.expect("deleted");
    kubelet
        .api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
}

#[tokio::test]
async fn the_periodic_update_of_volumes_does_not_read_the_runtime() {
    let kubelet = TestKubelet::start();
    let pod =
        json!({"metadata": {"uid": "u"}, "spec": {"volumes": [{"name": "v", "downwardAPI": {}}]}});
    let pod: Arc<Pod> = Arc::new(kontiki_json::from_value(pod).expect("a pod"));
    let state = Arc::new(Mutex::new(PodState::new(pod.clone())));
    // The runtime has no sandbox, so this one disappears with the next read.
    let is_observation_kept = async |refreshed_at| {
        {
            let mut locked_state = state.lock();
            locked_state.setup = crate::pod::state::PodSetupState::Ready {
                volume_paths: HashMap::new(),
                identities: crate::volumes::MountIdentities::default(),
                refreshed_at,
            };
            let runtime = &mut locked_state.runtime;
            runtime.observed.sandboxes = vec![runtime_status::SandboxStatus::default()];
            runtime.observed_at = Some(tokio::time::Instant::now() - 2 * OBSERVATION_AGE_MAX);
        }
        // Dropping the guard ends the operation. Any other operation would discard the observation
        // of the runtime.
        drop(OperationGuard {
            state: state.clone(),
            operation: PodOperation::RefreshVolumes,
            uid: "u".into(),
            queue: WorkQueue::default(),
        });
        assert!(kubelet.workers.observe(&pod, &state).await);
        !state.lock().runtime.observed.sandboxes.is_empty()
    };
    // The argument is the time of the last update of the volumes: the next one is due only in the
    // first case.
    assert!(is_observation_kept(Timestamp::UNIX_EPOCH).await);
    assert!(!is_observation_kept(Timestamp::now()).await);
}

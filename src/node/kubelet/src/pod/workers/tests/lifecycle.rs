//! Tests of the pod workers with a fake API server and a fake container runtime: volumes, hooks,
//! lost containers, status writes and the cgroups of QoS classes.
//!
//! `put_pod` takes the pod's name, fields of its spec, and fields of its only container.

use super::*;
use crate::testing::plugin::WAIT;

#[tokio::test]
async fn a_volume_is_set_up_only_when_a_container_uses_it() {
    let kubelet = TestKubelet::start();
    let volumes = json!([{"name": "unused", "secret": {"secretName": "missing"}}, {"name": "later", "emptyDir": {}}]);
    kubelet.put_pod("p", json!({"volumes": volumes}), &json!({}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let debug = json!({"name": "debug", "image": "example/i:1", "volumeMounts": [{"name": "later", "mountPath": "/v"}]});
    kubelet.update_pod("p", |pod| {
        pod["spec"]["ephemeralContainers"] = json!([debug]);
    });
    kubelet
        .wait_for_status("p", "ran the ephemeral container", |s| {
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
            .wait_for_status(name, "ran", |s| {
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
        WAIT.until("the weight has risen", async || has_shares(shares))
            .await;
    }
    let options = kontiki_reconcile::client::DeleteOptions::default();
    let deletion = kubelet
        .workers
        .context
        .client
        .delete(known::pods(), "default", "a", &options);
    deletion.await.expect("deleted");
    WAIT.until("the weight has fallen", async || has_shares(128))
        .await;
}

#[tokio::test]
async fn an_event_names_a_volume_that_cannot_be_updated() {
    let kubelet = TestKubelet::start();
    let volumes = json!([{"name": "v", "downwardAPI": {}}]);
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let uid = kubelet.put_pod("p", json!({"volumes": volumes}), &mounts);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let context = &kubelet.workers.context;
    let dir = context
        .volumes
        .pod_dir(&uid)
        .join("volumes/kubernetes.io~downward-api/v");
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::write(&dir, []).expect("written");
    let state = context.pod_states.get(&uid).expect("the pod runs");
    let pod = state.lock().pod.clone();
    Box::pin(
        kubelet
            .workers
            .executor
            .execute(&state, &pod, PodCommand::RefreshVolumes),
    )
    .await;
    let is_reported = |events: &[Value]| events.iter().any(|e| e["reason"] == "FailedMount");
    kubelet
        .api
        .wait_for(known::events(), "reported", is_reported)
        .await;
}

#[tokio::test]
async fn a_container_lost_by_the_runtime_runs_again_only_if_its_restart_policy_allows() {
    let kubelet = TestKubelet::start();
    for (name, policy) in [("once", "Never"), ("again", "OnFailure")] {
        kubelet.put_pod(name, json!({"restartPolicy": policy}), &json!({}));
        kubelet
            .wait_for_status(name, "ran", |s| s["phase"] == "Running")
            .await;
    }
    for container in kubelet.runtime.live_containers() {
        let request = crate::runtime::cri::v1::RemoveContainerRequest {
            container_id: container.id,
        };
        let removal = kubelet.workers.context.runtime.remove_container(request);
        removal.await.expect("removed");
    }
    let has_failed = |s: &Value| {
        let container = &s["containerStatuses"][0];
        s["phase"] == "Failed"
            && container["restartCount"] == 0
            && container["state"]["terminated"]["reason"] == "ContainerStatusUnknown"
    };
    kubelet.wait_for_status("once", "failed", has_failed).await;
    kubelet
        .wait_for_status("again", "restarted", |s| {
            s["containerStatuses"][0]["restartCount"] == 1
        })
        .await;
}

#[tokio::test]
async fn a_hanging_post_start_hook_does_not_delay_the_deletion() {
    let kubelet = TestKubelet::start();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("bound").port();
    let hook = json!({"postStart": {"httpGet": {"host": "127.0.0.1", "port": port}}});
    kubelet.put_pod("p", json!({}), &json!({"lifecycle": hook}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    kubelet.api.remove(known::pods(), "default", "p");
    WAIT.until("the sandbox is removed", async || {
        kubelet.runtime.sandboxes().is_empty()
    })
    .await;
}

#[tokio::test]
async fn events_name_the_ignored_fields_of_an_iscsi_volume() {
    let kubelet = TestKubelet::start();
    // The missing Secret ends the set-up before it runs a tool of the host.
    let iscsi = json!({"targetPortal": "a", "iqn": "i", "portals": ["b"], "initiatorName": "n", "secretRef": {"name": "missing"}});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    kubelet.put_pod(
        "p",
        json!({"volumes": [{"name": "v", "iscsi": iscsi}]}),
        &mounts,
    );
    let are_reported = |events: &[Value]| {
        events
            .iter()
            .filter(|e| e["reason"] == "ISCSIFieldIgnored")
            .count()
            >= 2
    };
    kubelet
        .api
        .wait_for(known::events(), "reported", are_reported)
        .await;
}

#[tokio::test]
async fn a_container_does_not_start_before_the_services_are_listed() {
    let api = kontiki_reconcile::fake::FakeApi::default();
    api.stop_serving(known::services());
    // The closure could change the kubelet's configuration.
    let kubelet = TestKubelet::start_with_api(api, |_| {});
    kubelet.put_pod("p", json!({}), &json!({}));
    kubelet
        .wait_for_status("p", "waited for the Services", |s| {
            let message = s["containerStatuses"][0]["state"]["waiting"]["message"].as_str();
            message.is_some_and(|m| m.contains("services have not yet been read"))
        })
        .await;
}

#[tokio::test]
async fn the_status_write_for_a_pod_that_is_not_found_backs_off() {
    let kubelet = TestKubelet::start();
    kubelet.api.fail_when(|request| {
        let not_found = kontiki_api::ApiError::not_found(known::pods(), "p");
        (request.subresource == "status").then_some(CallError::Refused(not_found))
    });
    let uid = kubelet.put_pod("p", json!({}), &json!({}));
    let backs_off = async || {
        let state = kubelet.workers.context.pod_states.get(&uid);
        state.is_some_and(|s| s.lock().status.backoff.is_some())
    };
    WAIT.until("the status write backs off", backs_off).await;
}

#[tokio::test]
async fn a_new_image_or_new_resources_end_the_crash_backoff() {
    let kubelet = TestKubelet::start();
    let memory = |amount: &str| json!({"limits": {"memory": amount}});
    let crashes = json!({"command": ["exit", "1"], "resources": memory("10Mi")});
    kubelet.put_pod("p", json!({}), &crashes);
    let changes = [
        ("image", json!("example/i:1")),
        ("image", json!("example/i:2")),
        ("resources", memory("20Mi")),
    ];
    // Each spec gets one restart without a delay, and then the first delay.
    for (restarts, (field, value)) in (1..).zip(changes) {
        kubelet.update_pod("p", |pod| pod["spec"]["containers"][0][field] = value);
        let is_backing_off = |s: &Value| {
            let container = &s["containerStatuses"][0];
            let message = container["state"]["waiting"]["message"].as_str();
            container["restartCount"] == restarts
                && message.is_some_and(|m| m.starts_with("back-off 10s"))
        };
        kubelet.wait_for_status("p", field, is_backing_off).await;
    }
}

#[tokio::test]
async fn a_resize_of_the_pod_restarts_a_container_without_own_limits_once() {
    let kubelet = TestKubelet::start();
    let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let cpu = |amount: &str| json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}});
    kubelet.put_pod(
        "p",
        json!({"resources": cpu("20m")}),
        &json!({"resizePolicy": policy}),
    );
    for (restarts, amount) in (0..).zip(["20m", "30m", "25m"]) {
        kubelet.update_pod("p", |pod| pod["spec"]["resources"] = cpu(amount));
        let is_resized = |s: &Value| {
            let container = &s["containerStatuses"][0];
            container["restartCount"] == restarts
                && container["state"]["running"].is_object()
                && s["resources"] == cpu(amount)
                && !s["conditions"].to_string().contains("PodResizeInProgress")
        };
        kubelet.wait_for_status("p", amount, is_resized).await;
    }
}

#[tokio::test]
async fn the_status_has_the_sum_of_the_allocated_requests() {
    let kubelet = TestKubelet::start();
    let requests = json!({"requests": {"cpu": "20m", "memory": "1Mi"}});
    let sidecar = json!({"name": "s", "image": "example/i:1", "restartPolicy": "Always", "resources": requests});
    kubelet.put_pod(
        "p",
        json!({"initContainers": [sidecar]}),
        &json!({"resources": requests}),
    );
    let has_sum = |s: &Value| s["allocatedResources"] == json!({"cpu": "40m", "memory": "2Mi"});
    kubelet.wait_for_status("p", "had the sum", has_sum).await;
}

/// A network that admits no container.
#[derive(Debug)]
struct ClosedNetwork {
    has_policies: bool,
}

#[async_trait]
impl crate::NetworkAdmission for ClosedNetwork {
    async fn admit(
        &self,
        _: &ObjectMeta,
        _: &[std::net::IpAddr],
    ) -> Result<(), crate::NetworkNotReady> {
        std::future::pending().await
    }

    fn needs_addresses_early(&self) -> bool {
        self.has_policies
    }
}

#[tokio::test]
async fn the_first_status_waits_for_a_container_but_not_long_and_not_with_an_address_for_policies()
{
    for has_policies in [false, true] {
        let kubelet = TestKubelet::start_with(|config| {
            config.network_admission = Some(Arc::new(ClosedNetwork { has_policies }));
        });
        let created_at = tokio::time::Instant::now();
        let uid = kubelet.put_pod("p", json!({}), &json!({}));
        kubelet
            .wait_for_status("p", "got a status", |s| s["startTime"].is_string())
            .await;
        assert!(has_policies || created_at.elapsed() >= status_writer::FIRST_STATUS_DELAY_MAX);
        kubelet
            .wait_for_status("p", "got an address", |s| s["podIP"].is_string())
            .await;

        // The same state of a pod that has just arrived.
        let state = kubelet
            .workers
            .context
            .pod_states
            .get(&uid)
            .expect("the pod is known");
        let mut state = state.lock();
        let mut pod = Pod::clone(&state.pod);
        (pod.status.start_time, state.status.first_computed) = (None, None);
        let is_held = kubelet
            .workers
            .status
            .holds_first_status(&mut state, &pod, Timestamp::now());
        assert_eq!(is_held, !has_policies);
    }
}

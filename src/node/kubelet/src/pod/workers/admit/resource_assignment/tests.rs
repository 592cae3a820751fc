//! Tests of pods that request devices, with a test kubelet, a fake runtime and a fake device
//! plugin.
//!
//! A `FakePlugin` is created with the NUMA node of each of its devices: `&[0, 0]` gives the devices
//! `d0` and `d1` on node 0. `put_pod` takes the pod's name, fields of its spec, and fields of its
//! only container.

use std::path::PathBuf;

use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use tonic::Status;

use crate::grpc_server::KUBELET_SOCKET_NAME;
use crate::server::pod_resources::v1::pod_resources_lister_client::PodResourcesListerClient;
use crate::server::pod_resources::{self, v1};
use crate::testing::device_plugin::{FakePlugin, GPU};
use crate::testing::kubelet::TestKubelet;
use crate::testing::plugin::WAIT;

fn root_dir(kubelet: &TestKubelet) -> PathBuf {
    kubelet.workers.context.config.root_dir.clone()
}

fn container_with_gpus(count: u32) -> Value {
    json!({"resources": {"limits": {GPU: count}}, "args": ["$(GPUS)"]})
}

async fn wait_until_running(kubelet: &TestKubelet, name: &str) {
    kubelet
        .wait_for_status(name, "ran", |s| s["phase"] == "Running")
        .await;
}

async fn wait_for_health(kubelet: &TestKubelet, health: &str) {
    let want = json!([{"name": GPU, "resources": [{"resourceID": "d1", "health": health}]}]);
    kubelet
        .wait_for_status("p", health, |s| {
            s["containerStatuses"][0]["allocatedResourcesStatus"] == want
        })
        .await;
}

#[tokio::test]
async fn a_container_gets_what_the_plugin_returns_and_shows_the_health_of_its_device() {
    let kubelet = TestKubelet::start();
    let plugin = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 0]).await;
    kubelet.put_pod("p", json!({}), &container_with_gpus(1));
    wait_until_running(&kubelet, "p").await;
    let calls = ["Prefer d0,d1", "Allocate d1", "PreStart d1"];
    assert_eq!(plugin.calls(), calls);
    let config = &kubelet.runtime.container_configs()[0];
    assert_eq!(config.args, ["d1"]);
    let mut envs = config.envs.iter();
    assert!(envs.any(|e| e.key == "GPUS" && e.value == "d1"));
    let mount = config.mounts.iter().find(|m| m.container_path == "/driver");
    let mount = mount.map(|m| (PathBuf::from(&m.host_path), m.readonly));
    assert_eq!(mount, Some((root_dir(&kubelet).join("driver"), true)));
    assert_eq!(config.devices[0].host_path, "/dev/host/d1");
    assert_eq!(config.annotations[GPU], "d1");
    assert_eq!(config.cdi_devices[0].name, "example.com/gpu=d1");
    wait_for_health(&kubelet, "Healthy").await;
    plugin.set_unhealthy("d1");
    wait_for_health(&kubelet, "Unhealthy").await;
    plugin.stop();
    wait_for_health(&kubelet, "Unknown").await;
}

#[tokio::test]
async fn a_device_is_refused_until_its_pod_is_deleted() {
    let kubelet = TestKubelet::start();
    FakePlugin::serve_and_register(&root_dir(&kubelet), &[0]).await;
    kubelet.put_pod("first", json!({}), &container_with_gpus(1));
    wait_until_running(&kubelet, "first").await;
    kubelet.put_pod("second", json!({}), &container_with_gpus(1));
    let message = "Pod was rejected: Allocate failed due to requested number of devices unavailable for example.com/gpu. \
                   Requested: 1, Available: 0, which is unexpected";
    kubelet
        .wait_for_status("second", "was rejected", |s| {
            s["reason"] == "UnexpectedAdmissionError"
                && s["message"] == message
                && s["containerStatuses"].is_null()
        })
        .await;
    kubelet.api.remove(known::pods(), "default", "first");
    kubelet.put_pod("third", json!({}), &container_with_gpus(1));
    wait_until_running(&kubelet, "third").await;
}

#[tokio::test]
async fn a_pod_waits_for_a_plugin_that_restarts() {
    let kubelet = TestKubelet::start();
    let plugin = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 0]).await;
    kubelet.put_pod("p", json!({}), &container_with_gpus(1));
    wait_for_health(&kubelet, "Healthy").await;
    plugin.stop();
    wait_for_health(&kubelet, "Unknown").await;
    kubelet.put_pod("waiting", json!({}), &container_with_gpus(1));
    let is_recorded = |all: &[Value]| all.iter().any(|e| e["reason"] == "WaitingForDevicePlugin");
    kubelet
        .api
        .wait_for(known::events(), "waited", is_recorded)
        .await;
    let restarted = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 0]).await;
    wait_until_running(&kubelet, "waiting").await;
    assert!(restarted.calls().contains(&"Allocate d0".to_owned()));
}

#[tokio::test]
async fn a_plugin_that_hangs_or_fails_affects_only_its_pod() {
    let kubelet = TestKubelet::start();
    let plugin = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 0]).await;
    plugin.fail_with_status_or_hang("Allocate", None);
    kubelet.put_pod("hangs", json!({}), &container_with_gpus(1));
    WAIT.until("Allocate is called", async || plugin.calls().len() == 2)
        .await;
    kubelet.put_pod("plain", json!({}), &json!({}));
    wait_until_running(&kubelet, "plain").await;
    plugin.fail_with_status_or_hang("Allocate", Some(Status::internal("broken")));
    // The second pod also gets the device of the first pod, whose call to the plugin is abandoned.
    kubelet.api.remove(known::pods(), "default", "hangs");
    kubelet.put_pod("fails", json!({}), &container_with_gpus(2));
    let cause = "due to rpc error: code = Internal desc = broken,";
    kubelet
        .wait_for_status("fails", "was rejected", |s| {
            s["message"].as_str().is_some_and(|m| m.contains(cause))
        })
        .await;
}

#[tokio::test]
async fn a_container_does_not_start_before_its_devices_are_reset() {
    let kubelet = TestKubelet::start();
    let plugin = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0]).await;
    plugin.fail_with_status_or_hang("PreStart", Some(Status::internal("busy")));
    kubelet.put_pod("p", json!({}), &container_with_gpus(1));
    kubelet
        .wait_for_status("p", "waited", |s| {
            let waiting = &s["containerStatuses"][0]["state"]["waiting"];
            waiting["reason"] == "CreateContainerConfigError"
        })
        .await;
    assert!(kubelet.runtime.container_configs().is_empty());
    FakePlugin::serve_and_register(&root_dir(&kubelet), &[0]).await;
    wait_until_running(&kubelet, "p").await;
}

#[tokio::test]
async fn monitoring_agents_read_the_devices_of_containers() {
    let kubelet = TestKubelet::start();
    FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 1]).await;
    kubelet.put_pod("p", json!({}), &container_with_gpus(1));
    wait_until_running(&kubelet, "p").await;
    let socket = root_dir(&kubelet)
        .join(pod_resources::DIR)
        .join(KUBELET_SOCKET_NAME);
    let connected = PodResourcesListerClient::connect(format!("unix:{}", socket.display())).await;
    let mut client = connected.expect("served");
    let list = client.list(v1::Empty {}).await.expect("listed");
    let pod = list.into_inner().pod_resources.remove(0);
    let device = v1::ContainerDevices {
        resource_name: GPU.into(),
        device_ids: vec!["d1".into()],
        topology: Some(v1::TopologyInfo {
            nodes: vec![v1::NumaNode { id: 1 }],
        }),
    };
    assert_eq!(pod.containers[0].devices, std::slice::from_ref(&device));
    let all = client.get_allocatable_resources(v1::Empty {}).await;
    assert_eq!(all.expect("listed").into_inner().devices[1..], [device]);
    let named = |name: &str| v1::GetPodResourcesRequest {
        pod_name: name.into(),
        pod_namespace: "default".into(),
    };
    let found = client.get(named("p")).await.expect("found");
    assert_eq!(found.into_inner().pod_resources, Some(pod));
    let missing = client.get(named("q")).await.expect_err("missing");
    assert_eq!(missing.message(), "pod q in namespace default not found");
}

#[tokio::test]
async fn cdi_devices_that_the_runtime_would_ignore_are_reported() {
    let kubelet = TestKubelet::start();
    kubelet.runtime.report_containerd_version("1.6.20");
    let plugin = FakePlugin::serve_and_register(&root_dir(&kubelet), &[0, 0]).await;
    kubelet.put_pod("files", json!({}), &container_with_gpus(1));
    wait_until_running(&kubelet, "files").await;
    let is_reported = |all: &[Value]| all.iter().any(|e| e["reason"] == "CDIDevicesIgnored");
    let api = &kubelet.api;
    api.wait_for(known::events(), "had the warning", is_reported)
        .await;

    plugin.return_only_cdi_devices();
    kubelet.put_pod("cdi", json!({}), &container_with_gpus(1));
    let waits = |s: &Value| s.to_string().contains("does not support CDI devices");
    kubelet.wait_for_status("cdi", "waited", waits).await;
    assert_eq!(kubelet.runtime.container_configs().len(), 1);
}

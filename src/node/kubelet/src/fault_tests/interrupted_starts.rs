//! Tests of a kubelet that is killed while the runtime starts a container.

use std::time::{Duration, Instant};

use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};

use super::node::FaultyNode;
use crate::runtime::logs;

fn wait_until(node: &FaultyNode, description: &str, is_met: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !is_met() {
        assert!(Instant::now() < deadline, "{description}: {}", status(node));
        node.pause(Duration::from_millis(10));
    }
}

fn status(node: &FaultyNode) -> Value {
    let pod = node.api.object(known::pods(), "default", "p");
    pod.expect("the pod exists")["status"].clone()
}

/// A node whose kubelet was killed during the first start of a container.
fn killed_during_start(mut spec: Value) -> FaultyNode {
    let mut node = FaultyNode::new(0);
    node.runtime.suspend_next_start();
    node.start_kubelet();
    spec["nodeName"] = "node1".into();
    spec["containers"] = json!([{"name": "c", "image": "example/i:1"}]);
    let metadata = json!({"name": "p", "namespace": "default"});
    let pod = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}});
    node.api.put(known::pods(), pod);
    wait_until(&node, "a start", || node.runtime.has_suspended_start());
    node.kill_kubelet();
    node
}

#[test]
fn a_cancelled_start_is_neither_a_failure_nor_a_restart() {
    let init = json!([{"name": "i", "image": "example/i:1", "command": ["exit", "0"]}]);
    for (spec, list) in [
        (json!({}), "containerStatuses"),
        (
            json!({"restartPolicy": "OnFailure", "initContainers": init}),
            "initContainerStatuses",
        ),
    ] {
        let mut node = killed_during_start(spec);
        node.runtime.cancel_suspended_start();
        node.start_kubelet();
        wait_until(&node, "a running container", || {
            status(&node)["containerStatuses"][0]["state"]["running"].is_object()
        });
        let container = &status(&node)[list][0];
        assert_eq!(container["restartCount"], 0, "{container}");
        assert!(container["lastState"]["terminated"].is_null());
    }
}

#[test]
fn a_container_that_may_have_run_does_not_run_again_against_its_policy() {
    let mut node = killed_during_start(json!({"restartPolicy": "Never"}));
    let id = node.runtime.cancel_suspended_start();
    node.start_kubelet();
    wait_until(&node, "a failure", || status(&node)["phase"] == "Failed");
    let reported = &status(&node)["containerStatuses"][0]["containerID"];
    assert_eq!(*reported, format!("containerd://{id}").as_str());
}

#[test]
fn the_next_kubelet_completes_a_start_with_the_same_container() {
    let mut node = killed_during_start(json!({"restartPolicy": "Never"}));
    let id = node.runtime.drop_suspended_start();
    node.start_kubelet();
    wait_until(&node, "a running pod", || {
        status(&node)["phase"] == "Running"
    });
    assert_eq!(node.runtime.live_containers()[0].id, id);
    let links = logs::links::dir(&node.config.settings.pod_logs_dir);
    let link = links.join(format!("p_default_c-{id}.log"));
    wait_until(&node, "the link to the log", || link.is_symlink());
}

#[test]
fn a_container_that_has_not_run_is_replaced_if_its_start_cannot_be_completed() {
    let mut node = killed_during_start(json!({"restartPolicy": "Never"}));
    node.runtime.abandon_suspended_start();
    node.start_kubelet();
    wait_until(&node, "a running pod", || {
        status(&node)["phase"] == "Running"
    });
    assert_eq!(status(&node)["containerStatuses"][0]["restartCount"], 0);
}

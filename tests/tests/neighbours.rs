//! One workload takes neither its node nor its neighbours: `kontiki up` with real containers.

mod full_disk;
mod isolation;
mod master_memory;
mod reservation;
mod shutdown;

use std::time::Duration;

use anyhow::Result;
use kontiki_tests::host::TestHost;
use kontiki_tests::node::{Launch, Role, TestNode};
use kontiki_tests::sample::import_image;
use kontiki_tests::{process, wait};
use serde_json::{Value, json};

const DEADLINE: Duration = Duration::from_secs(90);
const IDLE: &str = "trap exit TERM QUIT; while :; do sleep 1 & wait; done";

fn start_node(launch: Launch) -> Result<(TestHost, TestNode)> {
    let image = xtask::artefacts::web_image()?;
    let host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start_with(&process::kontiki_path()?, Role::SingleNode, launch)?;
    import_image(&node, &image)?;
    Ok((host, node))
}

fn apply(node: &TestNode, object: &Value) -> Result<()> {
    let file = node.path("object.json");
    std::fs::write(&file, object.to_string())?;
    let apply = || node.kubectl(&["apply", "-f", &file.to_string_lossy()]);
    wait::until("the object is accepted", DEADLINE, apply).map(drop)
}

/// A pod with one container that runs a script.
fn pod(name: &str, script: &str) -> Value {
    let container = json!({"name": "c", "image": "nginx:stable", "command": ["sh", "-c", script]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

/// Mounts a volume at `/data`.
fn with_volume(mut pod: Value, mut volume: Value) -> Value {
    volume["name"] = "data".into();
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod
}

fn with_claim(pod: Value, claim: &str) -> Value {
    with_volume(pod, json!({"persistentVolumeClaim": {"claimName": claim}}))
}

fn claim(name: &str, size: &str) -> Value {
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
}

/// A Deployment of a pod.
fn deployment(pod: &Value) -> Value {
    let labels = json!({"app": pod["metadata"]["name"]});
    let template = json!({"metadata": {"labels": labels}, "spec": pod["spec"]});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": pod["metadata"], "spec": spec})
}

/// Waits until a JSONPath of `kubectl get OBJECT` has a text, and returns its value.
fn wait_for(node: &TestNode, object: &str, path: &str, text: &str) -> Result<String> {
    let output = format!("--output=jsonpath={path}");
    let arguments = Vec::from_iter(["get", &output].into_iter().chain(object.split(' ')));
    node.observer()
        .wait_for(&arguments, DEADLINE, |found| found.contains(text))
}

/// Returns the ID of the pod's container.
fn wait_until_ready(node: &TestNode, pod: &str) -> Result<String> {
    let path = "{.status.containerStatuses[0].ready} {.status.containerStatuses[0].containerID}";
    wait_for(node, &format!("pod {pod}"), path, "true")
}

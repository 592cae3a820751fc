//! Containers that run out of memory under cgroup v2. These are the cases of upstream's `OOMKiller`
//! specs, which run only with upstream's kubelet.

use anyhow::Result;
use kontiki_vm::node_vm;
use serde_json::{Value, json};

use super::CLUSTER_TIMEOUT;
use crate::image::SingleNode;

/// `tail` keeps a line in memory, and this one has no end.
const ALLOCATE: &str = "tail /dev/zero";

fn container(script: &str, limit: Option<&str>) -> Value {
    let limits = limit.map(|memory| json!({"memory": memory}));
    json!({"name": "main", "image": "nginx:stable", "command": ["sh", "-c", script], "resources": {"limits": limits}})
}

#[test]
fn a_container_that_runs_out_of_memory_is_killed_as_a_whole() -> Result<()> {
    // Upstream's specs reserve a third of the memory. The master runs here too.
    let node = SingleNode::start_with_settings("", "\nkubelet: {kubeReserved: {memory: 500Mi}}\n")?;
    let kontiki = |arguments: &[&str]| node.configs.run_kontiki(&node.kubeconfig, arguments);
    kontiki(&["image", "push", &xtask::artefacts::web_image()?])?;
    let create = |name: &str, mut spec: Value| {
        spec["restartPolicy"] = "Never".into();
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        let file = node.configs.dir().join("pod.json");
        std::fs::write(&file, pod.to_string())?;
        let apply = || kontiki(&["apply", "-f", &file.to_string_lossy()]);
        node_vm::retry_until(CLUSTER_TIMEOUT, apply, |_| true)
    };
    let status_in = |name: &str, phase: &str| -> Result<Value> {
        let path = format!("/api/v1/namespaces/default/pods/{name}");
        let is_in_phase = |pod: &str| pod.contains(&format!(r#""phase":"{phase}""#));
        let get = || kontiki(&["get", "--raw", &path]);
        let pod = node_vm::retry_until(CLUSTER_TIMEOUT, get, is_in_phase)?;
        Ok(serde_json::from_str::<Value>(&pod)?["status"].take())
    };
    let idle = container("sleep 3600", None);
    let neighbour = container("sleep 3600", Some("32Mi"));
    create("neighbour", json!({"containers": [neighbour]}))?;
    status_in("neighbour", "Running")?;

    let limited = |script: &str| container(script, Some("32Mi"));
    let mut init = limited(ALLOCATE);
    init["name"] = "init".into();
    for (name, spec, statuses) in [
        (
            "one-process",
            json!({"containers": [limited(ALLOCATE)]}),
            "containerStatuses",
        ),
        (
            "two-processes",
            json!({"containers": [limited(&format!("{ALLOCATE} & sleep 3600"))]}),
            "containerStatuses",
        ),
        (
            "init",
            json!({"initContainers": [init], "containers": [idle]}),
            "initContainerStatuses",
        ),
        // A critical pod is not evicted, so it reaches the limit of all pods. The kernel kills the
        // neighbour first.
        (
            "no-limit",
            json!({"priorityClassName": "system-node-critical", "containers": [container(ALLOCATE, None)]}),
            "containerStatuses",
        ),
    ] {
        create(name, spec)?;
        let status = status_in(name, "Failed")?;
        let end = &status[statuses][0]["state"]["terminated"];
        assert_eq!(end["exitCode"], 137, "{name}: {status:#}");
        assert_eq!(end["reason"], "OOMKilled", "{name}: {status:#}");
        if name != "no-limit" {
            status_in("neighbour", "Running")?;
        }
    }
    let is_ready = |status: &str| status.contains("health   ready");
    node_vm::retry_until(
        CLUSTER_TIMEOUT,
        || node.machine_command(&["status"]),
        is_ready,
    )?;
    Ok(())
}

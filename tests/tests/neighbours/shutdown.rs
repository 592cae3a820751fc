//! Pods get their grace period when their machine stops, and come back with it.

use anyhow::ensure;
use rustix::process::Signal;

use super::*;

/// It needs three seconds to stop, and then exits with 0.
const SLOW_STOP: &str = "trap 'sleep 3; echo stopped >> /data/$HOSTNAME; exit 0' TERM QUIT; echo started >> /data/$HOSTNAME; while :; do sleep 1 & wait; done";
const POLICIES: [&str; 3] = ["Always", "OnFailure", "Never"];

/// Starts a pod for each restart policy, which logs to a file of its name.
fn start_pods(node: &TestNode) -> Result<()> {
    for policy in POLICIES {
        let volume = json!({"hostPath": {"path": node.path("notes")}});
        let mut pod = with_volume(pod(&policy.to_lowercase(), SLOW_STOP), volume);
        pod["spec"]["restartPolicy"] = policy.into();
        let hook = json!({"exec": {"command": ["sh", "-c", "echo hook >> /data/$HOSTNAME"]}});
        pod["spec"]["containers"][0]["lifecycle"] = json!({"preStop": hook});
        apply(node, &pod)?;
    }
    for policy in POLICIES {
        wait_until_ready(node, &policy.to_lowercase())?;
    }
    Ok(())
}

fn notes(node: &TestNode, pod: &str) -> Result<String> {
    let text = std::fs::read_to_string(node.path("notes").join(pod.to_lowercase()))?;
    Ok(text.trim().replace('\n', " "))
}

fn check_stopped_and_restart(node: &mut TestNode) -> Result<()> {
    for pod in POLICIES {
        let notes = notes(node, pod)?;
        ensure!(notes == "started hook stopped", "{pod}: {notes}");
    }
    node.restart()?;
    // An interrupted pod has not succeeded.
    wait_for(node, "pod never", "{.status.phase}", "Failed")?;
    for pod in ["always", "onfailure"] {
        wait::until("the pod runs again", DEADLINE, || {
            ensure!(notes(node, pod)? == "started hook stopped started");
            Ok(())
        })?;
        wait_until_ready(node, pod)?;
    }
    Ok(())
}

#[test]
fn a_shutdown_stops_pods_gracefully_and_they_return_after_the_boot() -> Result<()> {
    let (_host, mut node) = start_node(Launch::default())?;
    start_pods(&node)?;
    // As process 1 of the node image and of the container does.
    process::signal(node.pid(), Signal::POWER)?;
    wait::until("the node has stopped its pods", DEADLINE, || {
        ensure!(std::fs::read_to_string(node.path("run/node-shutdown"))? == "0");
        Ok(())
    })?;
    node.kill()?;
    process::kill_pods(&node.cgroup_root());
    check_stopped_and_restart(&mut node)
}

#[test]
fn down_stops_pods_gracefully_and_they_return_with_the_node() -> Result<()> {
    let (_host, mut node) = start_node(Launch::default())?;
    start_pods(&node)?;
    node.kontiki(&["down"])?;
    check_stopped_and_restart(&mut node)
}

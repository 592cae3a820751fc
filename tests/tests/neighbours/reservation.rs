//! The default reservation, on a new node and on one that was full without it.

use anyhow::{Context, ensure};
use kontiki_api::Quantity;
use kontiki_host::cgroups::{Cgroups, KernelCgroups};

use super::*;

/// Thousandths of a core and bytes of memory, in `capacity` or `allocatable`.
fn amounts(node: &TestNode, field: &str) -> Result<(i64, i64)> {
    let read = |name| -> Result<Quantity> {
        let text = wait_for(
            node,
            "node node-1",
            &format!("{{.status.{field}.{name}}}"),
            "",
        )?;
        text.parse().ok().context("no quantity")
    };
    Ok((read("cpu")?.millis(), read("memory")?.to_int_rounded_up()))
}

fn memory_limit(node: &TestNode) -> Result<i64> {
    let usage = KernelCgroups::default().usage(&format!("{}/kubepods", node.cgroup_root()));
    let limit = usage.and_then(|usage| usage.memory_limit_bytes);
    Ok(limit.context("no limit")?.try_into()?)
}

#[test]
fn a_new_node_keeps_cpu_and_memory_from_its_pods() -> Result<()> {
    let (_host, node) = start_node(Launch::default())?;
    let (capacity, allocatable) = (amounts(&node, "capacity")?, amounts(&node, "allocatable")?);
    ensure!(allocatable.0 <= capacity.0 - 150, "{allocatable:?}");
    ensure!(allocatable.1 <= capacity.1 - (500 << 20), "{allocatable:?}");
    ensure!(memory_limit(&node)? <= capacity.1 - (400 << 20));
    Ok(())
}

#[test]
fn a_node_that_was_full_without_a_reservation_keeps_its_pods() -> Result<()> {
    let (_host, mut node) = start_node(Launch {
        options: vec!["--kubelet-kube-reserved=cpu=0,memory=0".into()],
        ..Launch::default()
    })?;
    let (cpu, memory) = amounts(&node, "allocatable")?;
    let left = (cpu - 20, memory - (64 << 20));
    let mut full = pod("full", IDLE);
    let requests = json!({"cpu": format!("{}m", left.0), "memory": left.1});
    full["spec"]["containers"][0]["resources"] = json!({"requests": requests});
    apply(&node, &full)?;
    let container = wait_until_ready(&node, "full")?;

    // The first start has put its flags into the ClusterConfig.
    let patch = r#"{"spec": {"kubelet": {"kubeReserved": null}}}"#;
    node.kubectl(&[
        "patch",
        "clusterconfig",
        "cluster",
        "--type=merge",
        "-p",
        patch,
    ])?;
    node.set_options(&[]);
    node.kill()?;
    node.restart()?;
    wait::until("the room that is left is reserved", DEADLINE, || {
        let allocatable = amounts(&node, "allocatable")?;
        ensure!(allocatable == left, "{allocatable:?} is not {left:?}");
        Ok(())
    })?;
    wait_for(
        &node,
        "events -A",
        "{.items[*].reason}",
        "ReservationIncomplete",
    )?;
    ensure!(memory_limit(&node)? > left.1);
    ensure!(wait_until_ready(&node, "full")? == container);

    // Without its sandbox, the pod is admitted again.
    node.kontiki(&["down"])?;
    node.restart()?;
    wait_for(
        &node,
        "pod full",
        "{.status.containerStatuses[0].restartCount}",
        "1",
    )?;
    wait_until_ready(&node, "full").map(drop)
}

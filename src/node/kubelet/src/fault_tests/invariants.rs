//! The invariants that the kubelet's fault injection test checks during and after faults. Each
//! function reads the fakes of a node, and returns the first violation.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};

use kontiki_api::catalogue::known;
use kontiki_api::object::{list, name, text};
use kontiki_host::cgroups::Cgroups;
use kontiki_host::mounts::Mounts;
use kontiki_json::Value;

use super::node::FaultyNode;
use super::pods::MOUNT_POINTS_DIR;
use crate::runtime::cri::v1::PodSandboxState;
use crate::runtime::labels::POD_NAME_LABEL;
use crate::testing::csi_driver::DRIVER_NAME;

fn expect_none<T: Debug>(what: &str, items: impl IntoIterator<Item = T>) -> Result<(), String> {
    let items: Vec<T> = items.into_iter().collect();
    if items.is_empty() {
        return Ok(());
    }
    Err(format!("{what}: {items:?}"))
}

/// No container runs twice or without its volumes, no mount is abandoned, and the driver is called
/// in the order of CSI.
pub(super) fn check_safety_invariants(node: &FaultyNode) -> Result<(), String> {
    // A container that is alive both before and after the mounts are listed was alive during the
    // listing.
    let before = node.runtime.live_containers();
    let mounts = node
        .mounts
        .mount_points_at_or_below(Path::new("/"))
        .expect("it is a fake");
    let after = node.runtime.live_containers();
    let mut names = BTreeSet::new();
    let duplicates = after.iter().filter(|c| !names.insert((&c.pod, &c.name)));
    expect_none("containers that run twice", duplicates)?;
    let volumes = after
        .iter()
        .filter(|c| before.contains(c))
        .flat_map(|c| &c.mounts);
    let missing = volumes.filter(|m| {
        m.container_path.starts_with(MOUNT_POINTS_DIR)
            && !mounts.contains(&PathBuf::from(&m.host_path))
    });
    expect_none(
        "volumes of running containers that are not mounted",
        missing,
    )?;
    // The kernel refuses to remove a mount point. The fake cannot prevent that, so it is checked
    // here.
    let is_mounted = |path: &Path| node.mounts.is_mounted(path).expect("it is a fake");
    let removed = mounts.iter().filter(|m| !m.exists() && is_mounted(m));
    expect_none("mount points that were removed", removed)?;
    expect_none("calls that CSI forbids", node.driver.violations())
}

/// Each pod runs or has completed, its status names its containers, and nothing else runs.
pub(super) fn pods_match_their_specs(node: &FaultyNode) -> Result<(), String> {
    let pods = node.api.objects(known::pods());
    if let Some(pod) = pods.iter().find(|pod| !has_converged(pod)) {
        let events = node.api.objects(known::events());
        let events = events
            .iter()
            .filter(|e| e["involvedObject"]["name"] == name(pod) && e["type"] == "Warning");
        let messages: Vec<&str> = events.map(|e| text(e, &["message"])).collect();
        return Err(format!(
            "a pod has not converged: {pod}\nits warnings: {messages:#?}"
        ));
    }
    let running = pods
        .iter()
        .flat_map(container_statuses)
        .filter(|s| s["state"]["running"].is_object());
    let reported: BTreeSet<String> = running
        .map(|s| text(s, &["containerID"]).to_owned())
        .collect();
    let live = node.runtime.live_containers().into_iter();
    let live: BTreeSet<String> = live.map(|c| format!("containerd://{}", c.id)).collect();
    expect_none(
        "containers that only the API or only the runtime has",
        reported.symmetric_difference(&live),
    )?;
    let sandboxes = node.runtime.sandboxes();
    let ready = sandboxes
        .iter()
        .filter(|s| s.state() == PodSandboxState::SandboxReady);
    let mut with_sandbox: Vec<&str> = ready.map(|s| &*s.labels[POD_NAME_LABEL]).collect();
    with_sandbox.sort_unstable();
    let running: Vec<&str> = pods
        .iter()
        .filter(|p| p["status"]["phase"] == "Running")
        .map(name)
        .collect();
    if with_sandbox != running {
        return Err(format!(
            "{running:?} run, and {with_sandbox:?} have ready sandboxes"
        ));
    }
    Ok(())
}

fn container_statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let init = list(pod, &["status", "initContainerStatuses"]);
    init.iter()
        .chain(list(pod, &["status", "containerStatuses"]))
}

fn has_converged(pod: &Value) -> bool {
    let status = &pod["status"];
    if pod["metadata"]["deletionTimestamp"].is_string() {
        return false;
    }
    if pod["spec"]["restartPolicy"] == "Never" {
        let container_status = &status["containerStatuses"][0];
        return status["phase"] == "Succeeded"
            && container_status["state"]["terminated"]["exitCode"] == 0
            && container_status["restartCount"] == 0;
    }
    status["phase"] == "Running" && container_statuses(pod).all(|s| s["ready"] == true)
}

/// After the deletion of all pods, the node has no leftovers of them.
pub(super) fn nothing_is_left(node: &FaultyNode) -> Result<(), String> {
    expect_none("pods", node.api.objects(known::pods()))?;
    expect_none("sandboxes", node.runtime.sandboxes())?;
    expect_none("containers", node.runtime.container_configs())?;
    expect_none(
        "the number of read-only containerd snapshots for image volumes",
        Some(node.runtime.image_volume_snapshot_count()).filter(|views| *views > 0),
    )?;
    expect_none("published volumes", node.driver.published_targets())?;
    expect_none(
        "mounts",
        node.mounts
            .mount_points_at_or_below(Path::new("/"))
            .expect("it is a fake"),
    )?;
    let root = &node.config.root_dir;
    let staging = root.join("plugins/kubernetes.io/csi").join(DRIVER_NAME);
    for dir in [
        &root.join("pods"),
        &node.config.settings.pod_logs_dir,
        &staging,
    ] {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        expect_none("directories", entries.map(|e| e.path()))?;
    }
    expect_none(
        "control groups",
        node.cgroups.children("/kubepods/besteffort"),
    )?;
    let nodes = node.api.objects(known::nodes());
    expect_none(
        "volumes in use",
        nodes
            .iter()
            .flat_map(|n| list(n, &["status", "volumesInUse"])),
    )
}

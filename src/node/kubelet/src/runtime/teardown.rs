//! Removes all pods and their cgroups when the node leaves the cluster. A normal stop of the
//! kubelet keeps them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kontiki_base::error_chain;
use kontiki_host::cgroups::{CgroupError, Cgroups};

use crate::pod::view::resources::kubepods_cgroup;
use crate::runtime::cri::{Runtime, RuntimeError, v1 as cri};
use crate::runtime::graceful_stop;
use crate::runtime::labels::{POD_NAME_LABEL, POD_NAMESPACE_LABEL};

/// The time for killed processes to leave their control group.
const CGROUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a runtime to load its state. Until then it accepts connections and fails requests.
const RUNTIME_START_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Gives all containers of a runtime their grace period, and then removes them as [`kill_pods`]
/// does.
///
/// # Errors
/// The sandboxes cannot be listed within 30 s.
pub async fn remove_pods(socket: &Path) -> Result<(), RuntimeError> {
    let runtime = &Runtime::new(socket);
    retry_for(RUNTIME_START_TIMEOUT, || runtime.sandboxes()).await?;
    graceful_stop::stop_containers(runtime).await;
    kill_pods(socket).await
}

/// Stops and removes all sandboxes of a runtime with their containers, and releases their networks.
/// A sandbox that cannot be removed is logged.
///
/// # Errors
/// The sandboxes cannot be listed within 30 s.
pub async fn kill_pods(socket: &Path) -> Result<(), RuntimeError> {
    let runtime = &Runtime::new(socket);
    let sandboxes = retry_for(RUNTIME_START_TIMEOUT, || runtime.sandboxes()).await?;
    join_all(sandboxes.into_iter().map(|s| async move {
        if let Err(e) = remove(runtime, s.id.clone()).await {
            tracing::warn!(
                sandbox = s.id,
                error = error_chain(&e),
                "cannot remove a sandbox"
            );
        }
    }))
    .await;
    Ok(())
}

/// Stops the containers of the pods in a namespace that have one of these names.
///
/// # Errors
/// The runtime does not answer, or does not stop one.
pub async fn stop_named_pods(
    socket: &Path,
    namespace: &str,
    names: &[String],
    grace_period: Duration,
) -> Result<(), RuntimeError> {
    let runtime = &Runtime::new(socket);
    let selector = [(POD_NAMESPACE_LABEL.to_owned(), namespace.to_owned())];
    let mut containers = runtime.containers_with_labels(selector.into()).await?;
    containers.retain(|c| (c.labels.get(POD_NAME_LABEL)).is_some_and(|pod| names.contains(pod)));
    let seconds = grace_period.as_secs().cast_signed();
    let stops = (containers.into_iter()).map(|c| runtime.stop_container(c.id, seconds));
    try_join_all(stops).await.map(drop)
}

/// The number of a runtime's sandboxes, in any state.
///
/// # Errors
/// The runtime does not answer.
pub async fn count_pods(socket: &Path) -> Result<usize, RuntimeError> {
    Ok(Runtime::new(socket).sandboxes().await?.len())
}

async fn remove(runtime: &Runtime, id: String) -> Result<(), RuntimeError> {
    runtime.stop_sandbox(&id).await?;
    let remove = cri::RemovePodSandboxRequest { pod_sandbox_id: id };
    runtime.remove_pod_sandbox(remove).await.map(drop)
}

/// The directories below the kubelet's root directory in which volumes are mounted, in the order
/// for unmounting: the volumes of pods, then the staged volumes of plugins.
pub fn volume_mount_dirs(root_dir: &Path) -> Vec<PathBuf> {
    vec![root_dir.join("pods"), root_dir.join("plugins")]
}

/// Whether any process of a pod runs.
pub fn has_pod_processes(cgroups: &dyn Cgroups, cgroup_root: &str) -> bool {
    let usage = cgroups.usage(&kubepods_cgroup(cgroup_root));
    usage.is_some_and(|usage| usage.tasks > 0)
}

/// Kills all processes of pods and removes the pods' control groups.
///
/// # Errors
/// A control group still has processes after the timeout.
pub async fn remove_cgroups(cgroups: &dyn Cgroups, cgroup_root: &str) -> Result<(), CgroupError> {
    kill_cgroup(cgroups, &kubepods_cgroup(cgroup_root)).await
}

/// Kills the processes of a control group and of its children, and removes them all.
pub(crate) async fn kill_cgroup(cgroups: &dyn Cgroups, group: &str) -> Result<(), CgroupError> {
    retry_for(CGROUP_TIMEOUT, || async { cgroups.remove(group) }).await
}

/// Repeats an attempt until it succeeds, or returns its error after the timeout.
async fn retry_for<T, E, F>(timeout: Duration, attempt: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let result = attempt().await;
        if result.is_ok() || tokio::time::Instant::now() >= deadline {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::cgroups::{CgroupLimits, FakeCgroups};

    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn the_removal_of_pods_waits_for_a_runtime_that_starts() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("cri.sock");
        let start = async {
            tokio::time::sleep(RETRY_DELAY * 4).await;
            FakeRuntime::serve(&socket, [10, 244, 0, 0].into()).expect("served")
        };
        let (removed, _runtime) = tokio::join!(remove_pods(&socket), start);
        removed.expect("removed");
    }

    #[tokio::test]
    async fn only_control_groups_of_pods_are_removed() {
        let cgroups = FakeCgroups::default();
        for path in ["/x/kubepods/burstable/podu", "/x/other"] {
            cgroups.apply(path, &CgroupLimits::default()).expect("made");
        }
        remove_cgroups(&cgroups, "/x/").await.expect("removed");
        assert!(cgroups.children("/x/kubepods").is_empty());
        assert!(cgroups.limits("/x/other").is_some());
    }
}

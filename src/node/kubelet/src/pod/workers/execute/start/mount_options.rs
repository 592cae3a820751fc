//! Starts a container with its volumes' options `nosuid`, `nodev`, `noexec` and `nosymfollow`.
//!
//! CRI has no field for them, and runc clears them when it remounts a volume. They are therefore
//! set in the container's mount namespace while the runtime starts it, and once more afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_host::cgroups::Cgroups;
use kontiki_host::mounts::{ContainerMount, MountError};

use super::ContainerStartError;
use crate::blocking;
use crate::pod::view::{Pod, resources};
use crate::pod::workers::execute::PodExecutor;
use crate::runtime::cri::{RuntimeError, v1 as cri};

const REASON: &str = "RunContainerError";
/// Much shorter than the time between `runc create` and `runc start`.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns whether the container has all mounts; `None` if it has no process.
fn apply(
    cgroups: &dyn Cgroups,
    group: &str,
    mounts: &[ContainerMount],
) -> Result<Option<bool>, MountError> {
    let Some(pid) = cgroups.any_pid(group) else {
        return Ok(None);
    };
    let mut all = mounts.iter();
    let has_all = all.try_fold(true, |has_all, mount| Ok(has_all && mount.apply(pid)?))?;
    Ok(Some(has_all))
}

impl PodExecutor {
    /// Starts a created container.
    pub(super) async fn start_with_mount_options(
        &self,
        pod: &Pod,
        id: &str,
        mounts: Vec<ContainerMount>,
    ) -> Result<(), ContainerStartError> {
        let context = &self.context;
        let request = cri::StartContainerRequest {
            container_id: id.to_owned(),
        };
        let run_error = |e: RuntimeError| ContainerStartError::from_runtime(REASON, &e);
        if mounts.is_empty() {
            let start = context.runtime.start_container_on_held_connection(request);
            return start.await.map(drop).map_err(run_error);
        }
        // This start must not outlive the kubelet: the container would run without the options.
        let start = context.runtime.start_container(request);
        let group = resources::pod_cgroup(context.config.settings.cgroup_prefix(), pod);
        let (group, cgroups) = (format!("{group}/{id}"), context.cgroups.clone());
        let is_started = Arc::new(AtomicBool::new(false));
        let has_ended = is_started.clone();
        let restrict = blocking::run(move || {
            let mut was_applied = false;
            // The count falls if the start is dropped.
            while !has_ended.load(Ordering::Relaxed) && Arc::strong_count(&has_ended) > 1 {
                was_applied =
                    was_applied || matches!(apply(&*cgroups, &group, &mounts), Ok(Some(true)));
                std::thread::park_timeout(POLL_INTERVAL);
            }
            let applied = apply(&*cgroups, &group, &mounts)?;
            Ok::<_, MountError>(was_applied || applied.unwrap_or(true))
        });
        let start = async {
            let started = start.await;
            is_started.store(true, Ordering::Relaxed);
            started
        };
        let (restricted, started) = tokio::join!(restrict, start);
        started.map_err(run_error)?;
        match restricted {
            Ok(true) => {}
            // A sandbox such as gVisor has mounts of its own.
            Ok(false) => {
                let text = "the runtime of this pod hides its mounts, so they may lack the options nosuid, nodev, noexec and nosymfollow";
                context.record_warning(pod, "MountOptionsIgnored", text);
            }
            Err(e) => {
                let _exited = context.runtime.stop_container(id.to_owned(), 0).await;
                return Err(ContainerStartError::new(REASON, error_chain(&e)));
            }
        }
        Ok(())
    }
}

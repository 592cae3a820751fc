//! Records on disk which starts await a response from the runtime. A record that the next kubelet
//! finds belongs to an interrupted start, which is not a failure of the pod.
//!
//! Records are not synced: after a power cut no start is in progress.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::pod::view::Pod;
use crate::runtime::runtime_status::{ContainerState, PodRuntimeStatus};

/// The directory below a pod's own. A file has the name of a container, and its ID as content once
/// the container is created.
const DIR_NAME: &str = "starting";
/// The name of the sandbox's record. No container can have it.
pub(crate) const SANDBOX: &str = "_sandbox";
/// How long the runtime may need to finish or undo an interrupted creation. Until then it refuses
/// the name.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit code that containerd gives a container whose state it could not recover.
const UNKNOWN_EXIT_CODE: i32 = 255;
/// The exit codes of a cancelled start. It is 128, unless containerd has ended before it could
/// record that.
const CANCELLED_EXIT_CODES: [i32; 3] = [128, 137, UNKNOWN_EXIT_CODE];

/// A start whose response was lost, because the kubelet or the runtime has ended.
#[derive(Clone, Debug)]
pub struct InterruptedStart {
    /// Set if the container was created, so that it may be starting or running.
    pub container_id: Option<String>,
    /// Whether the outcome of the container's start is still unknown.
    pub needs_resume: bool,
    /// Whether it is certain that the container's command has not run.
    pub(crate) has_not_run: bool,
    noticed_at: Instant,
}

impl InterruptedStart {
    pub(crate) fn new(container_id: Option<String>) -> InterruptedStart {
        InterruptedStart {
            needs_resume: container_id.is_some(),
            container_id,
            has_not_run: false,
            noticed_at: Instant::now(),
        }
    }

    /// Whether the interrupted call can be the reason why its repetition fails.
    pub(crate) fn may_reserve_name(&self) -> bool {
        self.noticed_at.elapsed() < ROLLBACK_TIMEOUT
    }
}

/// The interrupted starts of a pod, by the name of their record.
pub type InterruptedStarts = HashMap<String, InterruptedStart>;

/// Records a call before it is sent.
pub(crate) fn write(pod_dir: &Path, name: &str, container_id: Option<&str>) {
    let dir = pod_dir.join(DIR_NAME);
    let write = |()| fs::write(dir.join(name), container_id.unwrap_or_default());
    if let Err(error) = fs::create_dir_all(&dir).and_then(write) {
        tracing::warn!(name, %error, "cannot record a start");
    }
}

/// Removes the record of a call whose outcome is known.
pub(crate) fn remove(pod_dir: &Path, name: &str) {
    let removed = fs::remove_file(pod_dir.join(DIR_NAME).join(name));
    if let Some(error) = removed.err().filter(|e| e.kind() != ErrorKind::NotFound) {
        tracing::warn!(name, %error, "cannot remove the record of a start");
    }
}

/// Reads the records that an earlier kubelet has left.
pub(crate) fn read(pod_dir: &Path) -> InterruptedStarts {
    let files = fs::read_dir(pod_dir.join(DIR_NAME)).into_iter();
    let records = files.flatten().flatten().filter_map(|file| {
        let id = fs::read_to_string(file.path()).ok();
        let start = InterruptedStart::new(id.filter(|id| !id.is_empty()));
        Some((file.file_name().into_string().ok()?, start))
    });
    records.collect()
}

/// Shows the containers whose interrupted start was cancelled as only created, so that they are
/// replaced without a restart being counted.
///
/// A container that its policy would not restart is shown as failed once the resume has ended,
/// unless it is known that its command has not run.
pub(crate) fn reset_cancelled_containers(
    pod: &Pod,
    interrupted: &InterruptedStarts,
    observed: &mut PodRuntimeStatus,
) {
    for status in &mut observed.containers {
        let start = interrupted.get(&status.name);
        let Some(start) = start.filter(|s| s.container_id.as_ref() == Some(&status.id)) else {
            continue;
        };
        let exit_code = match status.state {
            ContainerState::Exited => status.exit_code,
            // The runtime kills such a container when it removes it.
            ContainerState::Unknown => UNKNOWN_EXIT_CODE,
            ContainerState::Created | ContainerState::Running => continue,
        };
        let is_cancelled = status.started_at.is_none() && CANCELLED_EXIT_CODES.contains(&exit_code);
        let is_restartable = pod.all_containers().any(|c| {
            c.name == status.name && c.should_restart_after_exit(exit_code, pod.restart_policy())
        });
        if is_cancelled && (start.needs_resume || start.has_not_run || is_restartable) {
            status.state = ContainerState::Created;
            status.exit_code = 0;
            status.finished_at = None;
        }
    }
}

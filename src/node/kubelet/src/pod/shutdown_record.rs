//! Records on disk which containers a shutdown has stopped. After the boot, an exit code of 0 must
//! not count as the completion of their work.

use std::path::Path;

use kontiki_api::core_v1::RestartPolicy;

use crate::pod::state::{PodState, StatusReason};
use crate::runtime::runtime_status::RestartReason;

/// The directory below a pod's own. A file has the name of a container, and its ID as content.
const DIR_NAME: &str = "stopped-for-shutdown";

/// The status of a pod that a shutdown has ended for good. It is upstream's.
pub(crate) fn failure() -> StatusReason {
    let message = "Pod was terminated in response to imminent node shutdown.";
    StatusReason::new("Terminated", message)
}

/// Records a container before it is stopped.
pub(crate) fn write(pod_dir: &Path, container: &str, id: &str) {
    let dir = pod_dir.join(DIR_NAME);
    let written = std::fs::create_dir_all(&dir);
    if let Err(error) = written.and_then(|()| std::fs::write(dir.join(container), id)) {
        tracing::warn!(container, %error, "cannot record that the shutdown stops a container");
    }
}

/// Restarts the recorded containers, or fails a pod that may not restart them.
pub(crate) fn restore(pod_dir: &Path, state: &mut PodState) {
    let files = std::fs::read_dir(pod_dir.join(DIR_NAME)).into_iter();
    for file in files.flatten().flatten() {
        let id = std::fs::read_to_string(file.path()).unwrap_or_default();
        let reasons = &mut state.runtime.restart_reasons;
        reasons.insert(id, RestartReason::NodeShutdown);
        if state.pod.restart_policy() == RestartPolicy::Never && !state.pod.is_terminal() {
            state.failure.get_or_insert_with(failure);
        }
    }
}

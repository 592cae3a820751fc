//! Finds containers that the runtime no longer has and that must not run again, from the last
//! written status. No I/O.

use crate::pod::view::{Container, Pod};
use crate::runtime::runtime_status::PodRuntimeStatus;

/// The exit code of a container that vanished while it ran.
pub(crate) const EXIT_CODE: i32 = 137;

/// The exit code of a container that has vanished, unless its restart policy lets it run again.
/// Sidecars and init containers that have succeeded have none, because they run again in a new
/// sandbox.
pub(crate) fn final_exit_code(
    pod: &Pod,
    observed: &PodRuntimeStatus,
    container: &Container,
) -> Option<i32> {
    if observed.latest_container(&container.name).is_some() {
        return None;
    }
    let state = pod.container_status(&container.name)?.typed_state();
    let code = if state.running().is_set() {
        EXIT_CODE
    } else {
        i32::try_from(state.terminated().exit_code().opt()?).ok()?
    };
    let mut containers = pod.spec.containers.iter();
    let is_init = containers.clone().all(|c| c.name != container.name);
    // A regular container implies that the init containers have succeeded, even if the written
    // status is older.
    if is_init && (code == 0 || containers.any(|c| observed.latest_container(&c.name).is_some())) {
        return None;
    }
    (!container.should_restart_after_exit(code, pod.restart_policy())).then_some(code)
}

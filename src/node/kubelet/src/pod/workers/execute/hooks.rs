//! Ends the lifecycle hooks of containers that no longer run.

use std::time::Duration;

use parking_lot::Mutex;

use crate::pod::state::PodState;

/// How often a container whose hook still runs is checked for its exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the pod terminates and the container no longer runs. An HTTP or sleep hook does not
/// end with its container by itself.
pub(super) async fn wait_for_termination(state: &Mutex<PodState>, id: &str) {
    let terminating = state.lock().terminating.clone();
    terminating.cancelled().await;
    wait_for_exit(state, id).await;
}

/// Waits until the container no longer runs.
pub(super) async fn wait_for_exit(state: &Mutex<PodState>, id: &str) {
    // `observed` is what the container runtime reported at the last sync of the pod.
    let is_running = || {
        state
            .lock()
            .runtime
            .observed
            .running_containers()
            .any(|c| c.id == id)
    };
    while is_running() {
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
}

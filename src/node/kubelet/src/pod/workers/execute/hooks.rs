//! Runs the lifecycle hooks of containers.

use std::time::Duration;

use parking_lot::Mutex;

use crate::pod::probe::{ProbeAction, ProbeTarget, run_action};
use crate::pod::state::PodState;
use crate::pod::view::LifecycleHandler;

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

/// Runs a hook. The error is the message of its event.
pub(super) async fn run_hook(
    target: &ProbeTarget<'_>,
    handler: &LifecycleHandler,
    timeout: Duration,
) -> Result<(), String> {
    let action = match (
        &handler.exec,
        &handler.http_get,
        &handler.tcp_socket,
        &handler.sleep,
    ) {
        (Some(e), ..) => ProbeAction::Exec(e),
        // Unlike an HTTP probe, a hook succeeds with any status code.
        (_, Some(g), ..) => ProbeAction::HttpHook(g),
        (_, _, Some(s), _) => ProbeAction::TcpSocket(s),
        (_, _, _, Some(s)) => {
            tokio::time::sleep(Duration::from_secs(s.seconds).min(timeout)).await;
            return Ok(());
        }
        _ => return Ok(()),
    };
    let result = run_action(target, action, timeout).await;
    result.map(drop).map_err(|e| e.to_string())
}

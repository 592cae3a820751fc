//! Runs the lifecycle hooks of containers.

use std::time::Duration;

use crate::pod::LifecycleHandler;
use crate::probe::{ProbeAction, ProbeTarget, run_action};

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
        (_, Some(g), ..) => ProbeAction::HttpGet(g),
        (_, _, Some(s), _) => ProbeAction::TcpSocket(s),
        (_, _, _, Some(s)) => {
            tokio::time::sleep(Duration::from_secs(s.seconds).min(timeout)).await;
            return Ok(());
        }
        _ => return Ok(()),
    };
    let result = run_action(target, action, timeout).await;
    result.map_err(|e| e.to_string())
}

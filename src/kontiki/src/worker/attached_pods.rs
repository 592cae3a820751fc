//! Stops the pods of the built-in pod network before it is removed. They would stay Ready without a
//! network; the kubelet starts stopped ones again in the network that follows.

use std::path::Path;

use kontiki_base::error_chain;
use kontiki_kubelet::runtime::cri::{Runtime, RuntimeError, v1};

/// How long containers have to exit. The kubelet does not run yet, so it is short.
const GRACE_PERIOD_SECONDS: i64 = 10;

/// Stops these sandboxes. Failures are logged.
pub(super) async fn stop(socket: &Path, sandbox_ids: Vec<String>) {
    let runtime = Runtime::new(socket);
    let stopped = sandbox_ids.into_iter().map(|id| async {
        tracing::warn!(
            sandbox = id,
            "stopping a pod of the built-in pod network, which is turned off"
        );
        if let Err(e) = stop_sandbox(&runtime, id).await {
            tracing::error!(error = error_chain(&e), "a pod has no network: delete it");
        }
    });
    futures::future::join_all(stopped).await;
}

async fn stop_sandbox(runtime: &Runtime, pod_sandbox_id: String) -> Result<(), RuntimeError> {
    let filter = Some(v1::ContainerFilter {
        pod_sandbox_id: pod_sandbox_id.clone(),
        ..v1::ContainerFilter::default()
    });
    let listed = runtime
        .list_containers(v1::ListContainersRequest { filter })
        .await?;
    let containers = listed.containers.into_iter();
    let stopped = containers.map(|c| runtime.stop_container(c.id, GRACE_PERIOD_SECONDS));
    // Stopping the sandbox kills those that are left.
    futures::future::join_all(stopped).await;
    let request = v1::StopPodSandboxRequest { pod_sandbox_id };
    runtime.stop_pod_sandbox(request).await.map(drop)
}

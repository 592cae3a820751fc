//! The baseline of the kubelet benchmark: starts pods (a sandbox with its network, and one
//! container) directly in containerd over CRI, and measures the time.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use kontiki_kubelet::runtime::cri::{Runtime, v1 as cri};

use super::IMAGE;
use kontiki_tests::worker::TestWorker;

/// Starts some pods sequentially and others concurrently. Returns the times of both groups, and
/// removes the pods.
pub(super) async fn measure(
    runtime: &Runtime,
    worker: &TestWorker,
    sequential: usize,
    concurrent: usize,
) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let mut pods = Vec::new();
    for n in 0..sequential {
        pods.push(start(runtime, worker, n).await?);
    }
    pods.extend(
        try_join_all((sequential..sequential + concurrent).map(|n| start(runtime, worker, n)))
            .await?,
    );
    let (ids, mut times): (Vec<String>, Vec<Duration>) = pods.into_iter().unzip();
    let remove = |pod_sandbox_id| {
        runtime.remove_pod_sandbox(cri::RemovePodSandboxRequest { pod_sandbox_id })
    };
    try_join_all(ids.into_iter().map(remove)).await?;
    let concurrent_times = times.split_off(sequential);
    Ok((times, concurrent_times))
}

/// Returns the id of the sandbox, and the time until its container ran.
async fn start(runtime: &Runtime, worker: &TestWorker, n: usize) -> Result<(String, Duration)> {
    // `alone` marks the pods of containerd alone, without a kubelet.
    let name = format!("alone-{n}");
    let logs = worker.path(&name);
    std::fs::create_dir(&logs)?;
    let sandbox = Some(cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: name.clone(),
            uid: name.clone(),
            namespace: "bench".into(),
            attempt: 0,
        }),
        log_directory: logs.display().to_string(),
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent: format!("{}/alone/{name}", worker.cgroup_root()),
            ..Default::default()
        }),
        ..Default::default()
    });
    let container = cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name, attempt: 0 }),
        image: Some(cri::ImageSpec {
            image: IMAGE.into(),
            ..Default::default()
        }),
        command: vec!["sleep".into(), "3600".into()],
        log_path: "0.log".into(),
        ..Default::default()
    };
    let begun = Instant::now();
    let run = cri::RunPodSandboxRequest {
        config: sandbox.clone(),
        ..Default::default()
    };
    let id = runtime.run_pod_sandbox(run).await?.pod_sandbox_id;
    let create = cri::CreateContainerRequest {
        pod_sandbox_id: id.clone(),
        config: Some(container),
        sandbox_config: sandbox,
    };
    let container_id = runtime.create_container(create).await?.container_id;
    runtime
        .start_container(cri::StartContainerRequest { container_id })
        .await?;
    Ok((id, begun.elapsed()))
}

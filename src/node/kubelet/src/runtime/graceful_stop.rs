//! Stops the containers of a runtime as their pods ask, without the pod objects: the annotations of
//! a container have its grace period, its preStop hook and its place in the order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kontiki_api::pod::InitContainer;
use kontiki_base::error_chain;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::config::DEFAULT_SHUTDOWN_GROUPS;
use crate::pod::probe::{ProbeTarget, run_hook};
use crate::pod::view::{Container, LifecycleHandler, Pod, PortRef};
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{GRACE_PERIOD_ANNOTATION, STOP_ANNOTATION};

/// The minimum time between SIGTERM and SIGKILL, even if the grace period is used up.
const SIGTERM_GRACE_MIN: Duration = Duration::from_secs(2);

/// The hook of a container that upstream's kubelet has started, before a takeover.
const UPSTREAM_PRE_STOP_ANNOTATION: &str = "io.kubernetes.container.preStopHandler";

/// The value of [`STOP_ANNOTATION`].
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StopRules {
    is_critical: bool,
    /// The containers of a pod stop in this order. Sidecars follow all others, the last one first.
    order: usize,
    pre_stop: Option<LifecycleHandler>,
}

/// The value of [`STOP_ANNOTATION`] for a container.
pub(super) fn annotation(pod: &Pod, container: &Container) -> String {
    let mut init = pod.spec.init_containers.iter().rev();
    let sidecar = init.position(|c| c.name == container.name && c.is_sidecar());
    let lifecycle = container.lifecycle.as_ref();
    let mut pre_stop = lifecycle.and_then(|l| l.pre_stop.clone());
    if let Some(request) = pre_stop.as_mut().and_then(|hook| hook.http_get.as_mut()) {
        request.port = PortRef::Number(request.port.resolve(container).unwrap_or(0));
    }
    let rules = StopRules {
        is_critical: pod.is_critical(),
        order: sidecar.map_or(0, |position| position + 1),
        pre_stop,
    };
    serde_json::to_string(&rules).expect("the rules are JSON")
}

/// The running containers of a sandbox, by their order.
type Stages = BTreeMap<usize, Vec<(cri::Container, StopRules)>>;

/// Stops all containers: those of ordinary pods, and then those of critical ones. Failures are
/// logged.
pub(crate) async fn stop_containers(runtime: &Runtime) {
    let request = cri::ListContainersRequest::default();
    let mut containers = match runtime.list_containers(request).await {
        Ok(response) => response.containers,
        Err(e) => return tracing::warn!(error = error_chain(&e), "cannot list the containers"),
    };
    containers.retain(|c| c.state() == cri::ContainerState::ContainerRunning);
    let mut groups: [BTreeMap<String, Stages>; 2] = Default::default();
    for container in containers {
        let text = container.annotations.get(STOP_ANNOTATION);
        let rules = text.and_then(|text| serde_json::from_str::<StopRules>(text).ok());
        let rules = rules.unwrap_or_else(|| {
            let hook = container.annotations.get(UPSTREAM_PRE_STOP_ANNOTATION);
            StopRules {
                pre_stop: hook.and_then(|text| serde_json::from_str(text).ok()),
                ..StopRules::default()
            }
        });
        let pod = groups[usize::from(rules.is_critical)].entry(container.pod_sandbox_id.clone());
        let stage = pod.or_default().entry(rules.order).or_default();
        stage.push((container, rules));
    }
    for (pods, group) in groups.iter().zip(DEFAULT_SHUTDOWN_GROUPS) {
        join_all(pods.values().map(async |stages| {
            let started = Instant::now();
            for stage in stages.values() {
                join_all(stage.iter().map(|(container, rules)| {
                    let seconds = container.annotations.get(GRACE_PERIOD_ANNOTATION);
                    let seconds = seconds.and_then(|text| text.parse().ok()).unwrap_or(0);
                    let grace = Duration::from_secs(seconds).min(group.grace_period);
                    stop(runtime, container, rules, started + grace)
                }))
                .await;
            }
        }))
        .await;
    }
}

async fn stop(runtime: &Runtime, container: &cri::Container, rules: &StopRules, deadline: Instant) {
    let remaining = || deadline.saturating_duration_since(Instant::now());
    if let Some(hook) = rules.pre_stop.as_ref().filter(|_| !remaining().is_zero()) {
        let target = ProbeTarget {
            runtime,
            container: &Container::default(),
            id: &container.id,
            ip: &address(runtime, &container.pod_sandbox_id).await,
        };
        if let Err(error) = run_hook(&target, hook, remaining()).await {
            tracing::warn!(container = container.id, error, "a preStop hook has failed");
        }
    }
    let seconds = remaining().max(SIGTERM_GRACE_MIN).as_secs_f64().ceil() as i64;
    if let Err(e) = runtime.stop_container(container.id.clone(), seconds).await {
        let error = error_chain(&e);
        tracing::warn!(container = container.id, error, "cannot stop a container");
    }
}

/// A sandbox in the host network has no address of its own.
async fn address(runtime: &Runtime, sandbox: &str) -> String {
    let request = cri::PodSandboxStatusRequest {
        pod_sandbox_id: sandbox.to_owned(),
        ..cri::PodSandboxStatusRequest::default()
    };
    let response = runtime.pod_sandbox_status(request).await.ok();
    let network = response.and_then(|response| response.status?.network);
    let ip = network
        .map(|network| network.ip)
        .filter(|ip| !ip.is_empty());
    ip.unwrap_or_else(|| "127.0.0.1".to_owned())
}

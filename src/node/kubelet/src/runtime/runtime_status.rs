//! Reads the sandboxes and containers of a pod from the container runtime.

use std::collections::HashMap;

use jiff::Timestamp;

use kontiki_api::core_v1::TerminationMessagePolicy;
use kontiki_api::pod::InitContainer;

use crate::pod::view::{Container, Pod};
use crate::runtime::cri::{Runtime, RuntimeError, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, GRACE_PERIOD_ANNOTATION, HASH_ANNOTATION, POD_UID_LABEL,
    RESTART_ROUND_ANNOTATION, TERMINATION_MESSAGE_PATH_ANNOTATION,
    TERMINATION_MESSAGE_POLICY_ANNOTATION,
};

/// A sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SandboxStatus {
    /// The sandbox ID.
    pub id: String,
    /// The number of sandboxes that the pod had before.
    pub attempt: u32,
    /// Whether the sandbox is ready.
    pub ready: bool,
    /// The creation time.
    pub created_at: Timestamp,
    /// The sandbox's addresses; the node's addresses for a pod in the host network.
    pub ips: Vec<String>,
}

/// The state of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the states are CRI's")]
pub enum ContainerState {
    #[default]
    Created,
    Running,
    Exited,
    Unknown,
}

impl From<cri::ContainerState> for ContainerState {
    fn from(state: cri::ContainerState) -> ContainerState {
        match state {
            cri::ContainerState::ContainerCreated => ContainerState::Created,
            cri::ContainerState::ContainerRunning => ContainerState::Running,
            cri::ContainerState::ContainerExited => ContainerState::Exited,
            cri::ContainerState::ContainerUnknown => ContainerState::Unknown,
        }
    }
}

/// The reason why the kubelet stops a container in order to restart it, regardless of the restart
/// policy and the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartReason {
    /// The container's spec has changed. The restart does not count as a crash.
    SpecChanged,
    /// The container's liveness or startup probe has failed.
    ProbeFailed,
    /// The exit of another container restarts all containers of the pod. The restart does not count
    /// as a crash.
    AllContainers,
    /// The machine shuts down. The restart follows the next boot, and does not count as a crash.
    NodeShutdown,
}

/// A container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerStatus {
    /// The container ID.
    pub id: String,
    /// The id of its sandbox.
    pub sandbox_id: String,
    /// The container's name in the pod.
    pub name: String,
    /// The number of containers of this name that the pod had before.
    pub attempt: u32,
    /// The container's state.
    pub state: ContainerState,
    /// The hash of the spec that the container was created from.
    pub hash: String,
    /// The creation time.
    pub created_at: Timestamp,
    /// The start time.
    pub started_at: Option<Timestamp>,
    /// The exit time.
    pub finished_at: Option<Timestamp>,
    /// The exit code.
    pub exit_code: i32,
    /// The runtime's reason for its state, one word in CamelCase.
    pub reason: String,
    /// The runtime's message about its state.
    pub message: String,
    /// The image as the pod names it.
    pub image: String,
    /// The image's digest or id.
    pub image_ref: String,
    /// The host path of the termination message file.
    pub termination_message_file: Option<String>,
    /// Whether the end of the log replaces an empty termination message after a failure.
    pub falls_back_to_logs_on_error: bool,
    /// The path of its log.
    pub log_path: String,
    /// The user and groups of its first process, if the runtime reports them.
    pub user: Option<cri::LinuxContainerUser>,
    /// The pod's termination grace period at the time when the container was created.
    pub grace_seconds: i64,
    /// Set if the kubelet has stopped the container in order to restart it.
    pub restart_reason: Option<RestartReason>,
    /// The restart round: how often the restart rule `RestartAllContainers` had restarted the pod
    /// before this container was created.
    pub restart_round: u32,
    /// Whether that rule has been triggered since this container was created, so that the container
    /// has to be replaced, or has been.
    pub is_from_earlier_restart_round: bool,
}

impl ContainerStatus {
    /// Whether the restart of this exited container is delayed by the crash backoff.
    pub fn is_subject_to_crash_backoff(&self) -> bool {
        !matches!(
            self.restart_reason,
            Some(
                RestartReason::SpecChanged
                    | RestartReason::AllContainers
                    | RestartReason::NodeShutdown
            )
        )
    }

    /// Whether this exited container, with the spec `container`, is to be restarted while the pod
    /// runs.
    pub fn should_be_restarted(&self, pod: &Pod, container: &Container) -> bool {
        if self.is_from_earlier_restart_round {
            return true;
        }
        let is_init = !container.is_sidecar()
            && pod
                .spec
                .init_containers
                .iter()
                .any(|i| i.name == container.name);
        if is_init && self.exit_code == 0 {
            return false;
        }
        self.restart_reason.is_some()
            || container.should_restart_after_exit(self.exit_code, pod.restart_policy())
    }
}

/// The sandboxes and containers of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRuntimeStatus {
    /// The sandboxes, newest first.
    pub sandboxes: Vec<SandboxStatus>,
    /// The containers, newest first.
    pub containers: Vec<ContainerStatus>,
}

impl PodRuntimeStatus {
    /// The newest sandbox, if it is ready.
    pub fn ready_sandbox(&self) -> Option<&SandboxStatus> {
        self.sandboxes.first().filter(|s| s.ready)
    }

    /// The newest container of this name, in any sandbox.
    pub fn latest_container(&self, name: &str) -> Option<&ContainerStatus> {
        self.containers.iter().find(|c| c.name == name)
    }

    /// The newest container of this name, if it has exited.
    pub(crate) fn exited_container(&self, name: &str) -> Option<&ContainerStatus> {
        let latest = self.latest_container(name);
        latest.filter(|c| c.state == ContainerState::Exited)
    }

    /// The newest container of this name in a sandbox.
    pub fn latest_container_in_sandbox(
        &self,
        sandbox_id: &str,
        name: &str,
    ) -> Option<&ContainerStatus> {
        self.containers
            .iter()
            .find(|c| c.name == name && c.sandbox_id == sandbox_id)
    }

    /// The running containers, including containers in an unknown state, which may be running.
    pub fn running_containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.containers
            .iter()
            .filter(|c| matches!(c.state, ContainerState::Running | ContainerState::Unknown))
    }

    /// Whether any container runs, or may be running.
    pub(crate) fn has_running_containers(&self) -> bool {
        self.running_containers().next().is_some()
    }

    /// The addresses of the pod.
    pub fn ips(&self) -> &[String] {
        self.sandboxes.first().map_or(&[], |s| &s.ips)
    }
}

/// Caches the addresses of sandboxes and the statuses of exited containers. They no longer change,
/// so they are read only once.
#[derive(Debug, Default)]
pub struct RuntimeStatusCache {
    sandbox_ips: HashMap<String, Vec<String>>,
    exited_containers: HashMap<String, ContainerStatus>,
}

fn timestamp_from_nanos(nanos: i64) -> Option<Timestamp> {
    // The runtime reports an unset time as 0 or as the year 1.
    (nanos > 0)
        .then(|| Timestamp::from_nanosecond(nanos.into()).ok())
        .flatten()
}

/// Reads a pod's sandboxes and containers. A pod in the host network gets `node_ips`, because the
/// runtime reports no address for it. For other pods, the address in the node's primary IP family
/// is listed first.
///
/// # Errors
/// A call to the runtime fails.
pub async fn read(
    runtime: &Runtime,
    uid: &str,
    node_ips: &[std::net::IpAddr],
    host_network: bool,
    cache: &mut RuntimeStatusCache,
) -> Result<PodRuntimeStatus, RuntimeError> {
    let selector = HashMap::from([(POD_UID_LABEL.to_owned(), uid.to_owned())]);
    let sandboxes = runtime.sandboxes_with_labels(selector.clone()).await?;
    let containers = runtime.containers_with_labels(selector).await?;
    let mut out = PodRuntimeStatus::default();
    for sandbox in sandboxes {
        let ready = sandbox.state() == cri::PodSandboxState::SandboxReady;
        let attempt = sandbox.metadata.as_ref().map_or(0, |m| m.attempt);
        let ips = match cache.sandbox_ips.get(&sandbox.id) {
            _ if host_network => node_ips.iter().map(ToString::to_string).collect(),
            Some(ips) => ips.clone(),
            None if ready => {
                let mut ips = sandbox_ips(runtime, &sandbox.id).await?;
                let is_ipv6_first = node_ips.first().is_some_and(std::net::IpAddr::is_ipv6);
                ips.sort_by_key(|ip| ip.contains(':') != is_ipv6_first);
                ips
            }
            None => Vec::new(),
        };
        if !ips.is_empty() {
            cache.sandbox_ips.insert(sandbox.id.clone(), ips.clone());
        }
        out.sandboxes.push(SandboxStatus {
            ready,
            attempt,
            ips,
            created_at: timestamp_from_nanos(sandbox.created_at).unwrap_or_default(),
            id: sandbox.id,
        });
    }
    for container in containers {
        if let Some(exited) = cache.exited_containers.get(&container.id) {
            out.containers.push(exited.clone());
            continue;
        }
        // The container may have been removed after it was listed.
        let Some(status) = runtime.container(&container.id).await? else {
            continue;
        };
        let found = container_status(container.pod_sandbox_id, status);
        if found.state == ContainerState::Exited {
            cache
                .exited_containers
                .insert(found.id.clone(), found.clone());
        }
        out.containers.push(found);
    }
    cache
        .exited_containers
        .retain(|id, _| out.containers.iter().any(|container| container.id == *id));
    cache
        .sandbox_ips
        .retain(|id, _| out.sandboxes.iter().any(|sandbox| sandbox.id == *id));
    out.sandboxes
        .sort_by_key(|sandbox| std::cmp::Reverse((sandbox.attempt, sandbox.created_at)));
    out.containers
        .sort_by_key(|container| std::cmp::Reverse((container.attempt, container.created_at)));
    Ok(out)
}

async fn sandbox_ips(runtime: &Runtime, id: &str) -> Result<Vec<String>, RuntimeError> {
    let request = cri::PodSandboxStatusRequest {
        pod_sandbox_id: id.to_owned(),
        verbose: false,
    };
    let network = match runtime.pod_sandbox_status(request).await {
        Ok(response) => response.status.and_then(|s| s.network),
        Err(e) if e.is_not_found() => None,
        Err(e) => return Err(e),
    };
    let Some(addresses) = network else {
        return Ok(Vec::new());
    };
    let ips =
        std::iter::once(addresses.ip).chain(addresses.additional_ips.into_iter().map(|a| a.ip));
    Ok(ips.filter(|ip| !ip.is_empty()).collect())
}

fn container_status(sandbox_id: String, status: cri::ContainerStatus) -> ContainerStatus {
    let state = ContainerState::from(status.state());
    let annotation = |k: &str| status.annotations.get(k).cloned().unwrap_or_default();
    let message_path = annotation(TERMINATION_MESSAGE_PATH_ANNOTATION);
    let metadata = status.metadata.clone().unwrap_or_default();
    ContainerStatus {
        sandbox_id,
        name: status
            .labels
            .get(CONTAINER_NAME_LABEL)
            .cloned()
            .unwrap_or(metadata.name),
        attempt: metadata.attempt,
        state,
        hash: annotation(HASH_ANNOTATION),
        created_at: timestamp_from_nanos(status.created_at).unwrap_or_default(),
        started_at: timestamp_from_nanos(status.started_at),
        finished_at: timestamp_from_nanos(status.finished_at),
        exit_code: status.exit_code,
        image: status.image.map_or_default(|i| {
            if i.user_specified_image.is_empty() {
                i.image
            } else {
                i.user_specified_image
            }
        }),
        image_ref: status.image_ref,
        termination_message_file: status
            .mounts
            .iter()
            .find(|m| m.container_path == message_path)
            .map(|m| m.host_path.clone()),
        falls_back_to_logs_on_error: annotation(TERMINATION_MESSAGE_POLICY_ANNOTATION)
            == TerminationMessagePolicy::FallbackToLogsOnError.as_ref(),
        grace_seconds: annotation(GRACE_PERIOD_ANNOTATION).parse().unwrap_or(30),
        restart_round: annotation(RESTART_ROUND_ANNOTATION).parse().unwrap_or(0),
        is_from_earlier_restart_round: false,
        reason: status.reason,
        message: status.message,
        log_path: status.log_path,
        user: status.user.and_then(|u| u.linux),
        id: status.id,
        restart_reason: None,
    }
}

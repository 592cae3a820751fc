//! Decides what to do next for a pod: a pure function from the pod, its state on the node and the
//! time to a list of commands.
//!
//! The function is called again after each change, so it returns only the commands that can run
//! now. The commands run concurrently.

use std::collections::HashMap;

use jiff::Timestamp;

use kontiki_api::pod::InitContainer;

use crate::pod::lost_containers::final_exit_code;
use crate::pod::prober::ProbeResults;
use crate::pod::state::{PodOperation, PodState, PodWorkerState};
use crate::pod::view::{Container, Pod};
use crate::resources::allocation::PodResources;
use crate::runtime::runtime_status::{ContainerStatus, PodRuntimeStatus, RestartReason};

mod sync;
mod terminate;

pub(crate) use sync::is_volume_refresh_due;
pub use sync::next_attempt;

/// One step for a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodCommand {
    /// Create the cgroup, directories and volumes.
    SetUp,
    /// Update the volumes that project API objects.
    RefreshVolumes,
    /// Create and start a sandbox.
    CreateSandbox {
        /// The number of sandboxes that the pod had before.
        attempt: u32,
    },
    /// Stop a sandbox and release its network.
    StopSandbox {
        /// The sandbox ID.
        id: String,
    },
    /// Release the network of a sandbox that is not ready. The sandbox keeps its exited containers.
    ReleaseSandboxNetwork {
        /// The sandbox ID.
        id: String,
    },
    /// Remove a sandbox with its containers.
    RemoveSandbox {
        /// The sandbox ID.
        id: String,
    },
    /// Pull the image of a container, create and start it.
    StartContainer {
        /// The container name.
        name: String,
        /// The number of containers of this name that the pod had before.
        attempt: u32,
        /// The ID of the container's sandbox.
        sandbox_id: String,
        /// How often the restart rule `RestartAllContainers` has restarted all containers of the
        /// pod before.
        round: u32,
    },
    /// Complete the start of a container whose response was lost.
    ResumeStart {
        /// The container name.
        name: String,
        /// The container ID.
        id: String,
    },
    /// Stop a container: its preStop hook, SIGTERM, SIGKILL.
    StopContainer {
        /// The container ID.
        id: String,
        /// The container name.
        name: String,
        /// The grace period for the hook and SIGTERM together.
        grace_seconds: i64,
        /// The message of the `Killing` event.
        message: String,
        /// Set if the container is restarted afterwards.
        restart: Option<RestartReason>,
    },
    /// Remove an exited container.
    RemoveContainer {
        /// The container ID.
        id: String,
    },
    /// Apply the resources of the spec to the pod's cgroup and its running containers.
    Resize,
    /// Make DRA drivers unprepare the ResourceClaims.
    UnprepareClaims,
    /// Remove the volumes and the cgroup, and also the logs if the pod is deleted.
    CleanUp,
    /// Remove the pod object from the API.
    DeletePod,
}

impl PodCommand {
    /// The operation that executes the command.
    pub fn operation(&self) -> PodOperation {
        match self {
            PodCommand::SetUp
            | PodCommand::CreateSandbox { .. }
            | PodCommand::StopSandbox { .. }
            | PodCommand::UnprepareClaims
            | PodCommand::CleanUp
            | PodCommand::DeletePod => PodOperation::Pod,
            PodCommand::RefreshVolumes => PodOperation::RefreshVolumes,
            PodCommand::Resize => PodOperation::Resize,
            PodCommand::ReleaseSandboxNetwork { id } | PodCommand::RemoveSandbox { id } => {
                PodOperation::RemoveSandbox(id.clone())
            }
            PodCommand::RemoveContainer { id } => PodOperation::RemoveContainer(id.clone()),
            PodCommand::StartContainer { name, .. } | PodCommand::ResumeStart { name, .. } => {
                PodOperation::StartContainer(name.clone())
            }
            PodCommand::StopContainer {
                name,
                grace_seconds,
                ..
            } => PodOperation::StopContainer {
                name: name.clone(),
                grace_seconds: *grace_seconds,
            },
        }
    }
}

/// The input of the plan.
#[derive(Debug)]
pub struct PlanInput<'a> {
    /// The pod, with the resources that the node has granted.
    pub pod: &'a Pod,
    /// The pod's state on the node.
    pub state: &'a PodState,
    /// Probe results by container id.
    pub probes: &'a HashMap<String, ProbeResults>,
    /// The resources that the running containers have.
    pub applied_resources: &'a PodResources,
    /// The current time.
    pub now: Timestamp,
}

impl PlanInput<'_> {
    fn observed(&self) -> &PodRuntimeStatus {
        &self.state.runtime.observed
    }

    /// Whether the runtime has lost a container that must not run again.
    fn is_lost_and_not_restartable(&self, container: &Container) -> bool {
        final_exit_code(self.pod, self.observed(), container).is_some()
    }

    fn is_in_progress(&self, operation: &PodOperation) -> bool {
        self.state.running_operations.contains(operation)
    }

    fn is_starting(&self, container: &str) -> bool {
        let interrupted = self.state.runtime.interrupted_starts.get(container);
        let mut operations = self.state.running_operations.iter();
        interrupted.is_some_and(|start| start.needs_resume)
            || operations
                .any(|o| matches!(o, PodOperation::StartContainer(name) if name == container))
    }

    /// The shortest grace period with which a container is being stopped.
    fn stopping_grace_seconds(&self, container: &str) -> Option<i64> {
        let stops = self
            .state
            .running_operations
            .iter()
            .filter_map(|o| match o {
                PodOperation::StopContainer {
                    name,
                    grace_seconds,
                } if name == container => Some(*grace_seconds),
                _ => None,
            });
        stops.min()
    }
}

/// The next steps for a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodWorkerPlan {
    /// The stage that the pod has reached.
    pub worker_state: PodWorkerState,
    /// The commands to run now.
    pub commands: Vec<PodCommand>,
    /// When to plan again although nothing has changed.
    pub wake_at: Option<Timestamp>,
}

impl PodWorkerPlan {
    /// Whether the pod's containers are no longer kept running.
    pub fn is_terminating(&self) -> bool {
        self.worker_state != PodWorkerState::Sync
    }

    fn wake_no_later_than(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |w| w.min(at)));
    }

    /// Adds a command unless its operation still runs.
    fn push_unless_in_progress(&mut self, input: &PlanInput<'_>, command: PodCommand) {
        if !input.is_in_progress(&command.operation()) {
            self.commands.push(command);
        }
    }

    /// Adds a pod-level command, unless one is running or the retry delay of the last failure has
    /// not expired.
    fn push_pod_command_when_due(&mut self, input: &PlanInput<'_>, command: PodCommand) {
        match input.state.pod_operation_failure {
            _ if input.is_in_progress(&PodOperation::Pod) => {}
            Some(f) if f.retry_at > input.now => self.wake_no_later_than(f.retry_at),
            _ => self.commands.push(command),
        }
    }

    /// Stops a container, unless it is already being stopped with an equal or shorter grace period.
    fn push_stop(
        &mut self,
        input: &PlanInput<'_>,
        status: &ContainerStatus,
        grace_seconds: i64,
        message: String,
        restart: Option<RestartReason>,
    ) {
        let stopping = input.stopping_grace_seconds(&status.name);
        if stopping.is_none_or(|g| g > grace_seconds) {
            self.commands.push(PodCommand::StopContainer {
                id: status.id.clone(),
                name: status.name.clone(),
                grace_seconds,
                message,
                restart,
            });
        }
    }
}

/// Plans the next steps for a pod.
pub fn plan(input: &PlanInput<'_>) -> PodWorkerPlan {
    let mut plan = PodWorkerPlan {
        worker_state: next_worker_state(input),
        ..PodWorkerPlan::default()
    };
    match plan.worker_state {
        PodWorkerState::Sync => match input.state.shutdown {
            None => sync::sync_pod(input, &mut plan),
            Some(stop) => terminate::sync_terminating_pod(input, &mut plan, stop.since),
        },
        PodWorkerState::Terminating { since } => {
            terminate::sync_terminating_pod(input, &mut plan, since);
        }
        PodWorkerState::Terminated { since } => {
            terminate::sync_terminated_pod(input, &mut plan, since);
        }
    }
    plan
}

fn next_worker_state(input: &PlanInput<'_>) -> PodWorkerState {
    let (since, was_terminated) = match input.state.worker_state {
        PodWorkerState::Sync if !must_terminate(input) => return PodWorkerState::Sync,
        PodWorkerState::Sync => (input.now, false),
        PodWorkerState::Terminating { since } => (since, false),
        PodWorkerState::Terminated { since } => (since, true),
    };
    // A newly created sandbox can be missing from the runtime's lists at first, so it can appear
    // after the pod has terminated.
    let runs =
        input.observed().has_running_containers() || input.observed().ready_sandbox().is_some();
    if !runs && (was_terminated || input.state.running_operations.is_empty()) {
        PodWorkerState::Terminated { since }
    } else {
        PodWorkerState::Terminating { since }
    }
}

/// Whether the pod's containers have to stop. `state.failure` is set if the kubelet itself fails
/// the pod, for example at its deadline.
fn must_terminate(input: &PlanInput<'_>) -> bool {
    input.pod.metadata.is_deleting()
        || input.state.is_removed_from_api
        || input.state.failure.is_some()
        || input.pod.is_terminal()
        || is_completed(input)
}

/// Whether all containers have exited and none is restarted, or an init container has failed and is
/// not restarted.
fn is_completed(input: &PlanInput<'_>) -> bool {
    let spec = &input.pod.spec;
    let is_done = |c: &Container| {
        let exited = input.observed().exited_container(&c.name);
        (exited.is_some_and(|s| !s.should_be_restarted(input.pod, c))
            || input.is_lost_and_not_restartable(c))
            && !input.is_starting(&c.name)
    };
    has_init_container_failed(input.pod, input.observed())
        || (!spec.containers.is_empty() && spec.containers.iter().all(is_done))
}

/// Whether an init container has failed or vanished, and is not restarted.
pub(crate) fn has_init_container_failed(pod: &Pod, observed: &PodRuntimeStatus) -> bool {
    let mut init = pod.spec.init_containers.iter().filter(|c| !c.is_sidecar());
    init.any(|c| {
        let exited = observed.exited_container(&c.name);
        exited.is_some_and(|s| s.exit_code != 0 && !s.should_be_restarted(pod, c))
            || final_exit_code(pod, observed, c).is_some()
    })
}

#[cfg(test)]
mod tests;

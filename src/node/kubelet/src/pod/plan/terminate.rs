//! Plans the commands for a terminating or terminated pod: stopping containers, cleanup and
//! deletion. No I/O.
//!
//! `since` is when the termination began. `is_deleting()` means that the pod object has a deletion
//! timestamp.

use std::time::Duration;

use jiff::Timestamp;

use kontiki_api::pod::InitContainer;

use super::{PlanInput, PodCommand, PodWorkerPlan};
use crate::pod::crash_backoff::saturating_add;
use crate::pod::state::PodSetupState;
use crate::runtime::runtime_status::{ContainerStatus, RestartReason};

/// The shortest grace period of a sidecar, unless the pod's own is shorter: the other containers
/// may have used it up.
const SIDECAR_GRACE_SECONDS_MIN: i64 = 2;
/// How long the containers of an evicted pod are kept while their exit codes are not yet in the
/// pod's status.
const EVICTED_STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Stops the containers, then the sandbox.
pub(super) fn sync_terminating_pod(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    since: Timestamp,
) {
    stop_containers(input, plan, since);
    // A container that is still being started is stopped by a later plan.
    if input.observed().has_running_containers() || !input.state.running_operations.is_empty() {
        return;
    }
    if let Some(s) = input.observed().ready_sandbox() {
        plan.push_pod_command_when_due(input, PodCommand::StopSandbox { id: s.id.clone() });
    }
}

/// Cleans up a terminated pod: the volumes and the cgroup immediately, and the rest when the pod is
/// deleted.
pub(super) fn sync_terminated_pod(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    since: Timestamp,
) {
    if !input.state.running_operations.is_empty() {
        return;
    }
    if input.state.has_prepared_claims {
        return plan.push_pod_command_when_due(input, PodCommand::UnprepareClaims);
    }
    let is_deleted = input.state.is_removed_from_api;
    if !is_deleted && !input.pod.metadata.is_deleting() {
        if !input.state.setup.is_released() {
            plan.push_pod_command_when_due(input, PodCommand::CleanUp);
        }
        // A sandbox that has died, or whose stop has failed, still has its address and host ports.
        let sandboxes = input.observed().sandboxes.iter();
        for s in sandboxes.filter(|s| !input.state.runtime.released_sandboxes.contains(&s.id)) {
            plan.push_unless_in_progress(
                input,
                PodCommand::ReleaseSandboxNetwork { id: s.id.clone() },
            );
        }
        return remove_evicted_containers(input, plan, since);
    }
    // Exit codes are read from the containers, so the containers stay until the API has the final
    // status.
    if !is_deleted && !input.state.status.is_final {
        return;
    }
    if !input.observed().sandboxes.is_empty() {
        for s in &input.observed().sandboxes {
            plan.push_unless_in_progress(input, PodCommand::RemoveSandbox { id: s.id.clone() });
        }
    } else if !matches!(input.state.setup, PodSetupState::Removed) {
        plan.push_pod_command_when_due(input, PodCommand::CleanUp);
    } else if !is_deleted {
        plan.push_pod_command_when_due(input, PodCommand::DeletePod);
    }
}

/// Removes the containers of an evicted pod. Their writable layers may be what fills the disk, and
/// would cause further evictions.
fn remove_evicted_containers(input: &PlanInput<'_>, plan: &mut PodWorkerPlan, since: Timestamp) {
    let is_evicted = input
        .state
        .failure
        .as_ref()
        .is_some_and(|f| f.reason == "Evicted");
    if !is_evicted || input.observed().containers.is_empty() {
        return;
    }
    let due = saturating_add(since, EVICTED_STATUS_TIMEOUT);
    if !input.pod.is_terminal() && due > input.now {
        return plan.wake_no_later_than(due);
    }
    for c in &input.observed().containers {
        plan.push_unless_in_progress(input, PodCommand::RemoveContainer { id: c.id.clone() });
    }
}

/// Stops all containers. Sidecars are stopped after the other containers, one at a time, in reverse
/// order.
fn stop_containers(input: &PlanInput<'_>, plan: &mut PodWorkerPlan, since: Timestamp) {
    let init = input.pod.spec.init_containers.iter();
    let sidecars: Vec<&str> = init
        .filter(|c| c.is_sidecar())
        .map(|c| c.name.as_str())
        .collect();
    // If the pod object is gone, the grace period is read from the containers' annotations.
    let grace = if input.state.is_removed_from_api && !input.pod.metadata.is_deleting() {
        let newest = input.observed().containers.first();
        newest.map_or(0, |c| c.grace_seconds)
    } else {
        input.pod.grace_seconds()
    };
    // A termination that the node forces (eviction, preemption or shutdown) limits the grace
    // period.
    let grace_max = input
        .state
        .forced_termination
        .map_or(i64::MAX, |t| t.grace_seconds_max);
    let shutdown = input.state.shutdown;
    let grace_max = shutdown.map_or(grace_max, |stop| stop.grace_seconds_max.min(grace_max));
    let grace = grace.min(grace_max);
    let restart = shutdown.map(|_| RestartReason::NodeShutdown);
    let message = |c: &ContainerStatus| format!("Stopping container {}", c.name);
    let position = |c: &ContainerStatus| sidecars.iter().position(|n| *n == c.name);
    let (running_sidecars, others): (Vec<&ContainerStatus>, Vec<&ContainerStatus>) = input
        .observed()
        .running_containers()
        .partition(|c| position(c).is_some());
    for c in &others {
        plan.push_stop(input, c, grace, message(c), restart);
    }
    if !others.is_empty() {
        return;
    }
    let elapsed = input.now.duration_since(since).as_secs();
    let remaining = (grace - elapsed)
        .max(SIDECAR_GRACE_SECONDS_MIN)
        .min(grace.max(0));
    if let Some(c) = running_sidecars.iter().max_by_key(|c| position(c))
        && input
            .stopping_grace_seconds(&c.name)
            .is_none_or(|seconds| seconds > grace.max(0))
    {
        plan.push_stop(input, c, remaining, message(c), restart);
    }
}

//! Plans the commands for a terminating or terminated pod: stopping containers, cleanup and deletion. No I/O.

use std::time::Duration;

use jiff::Timestamp;

use super::{Command, PlanInput, PodPlan};
use crate::crash_backoff::after;
use crate::pod_state::NodeResources;
use crate::runtime_status::ContainerStatus;

/// The shortest grace period of a sidecar, unless the pod's own is shorter: the other containers may have used it up.
const SIDECAR_GRACE_SECONDS_MIN: i64 = 2;
/// How long the containers of an evicted pod are kept while their exit codes are not yet in the pod's status.
const EVICTED_STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Stops the containers, then the sandbox.
pub(super) fn sync_terminating_pod(i: &PlanInput<'_>, p: &mut PodPlan, since: Timestamp) {
    stop_containers(i, p, since);
    // A container that is still being started is stopped in a later round.
    if i.observed().running().next().is_some() || !i.state.operations.is_empty() {
        return;
    }
    if let Some(s) = i.observed().ready_sandbox() {
        p.push_pod_step(i, Command::StopSandbox { id: s.id.clone() });
    }
}

/// Cleans up a terminated pod: the volumes and the cgroup immediately, and the rest when the pod is deleted.
pub(super) fn sync_terminated_pod(i: &PlanInput<'_>, p: &mut PodPlan, since: Timestamp) {
    if !i.state.operations.is_empty() {
        return;
    }
    if i.state.has_prepared_claims {
        return p.push_pod_step(i, Command::UnprepareClaims);
    }
    let is_deleted = i.state.is_deleted;
    if !is_deleted && !i.pod.metadata.is_deleting() {
        let is_released = matches!(
            i.state.resources,
            NodeResources::Released | NodeResources::Removed
        );
        if !is_released {
            p.push_pod_step(i, Command::CleanUp);
        }
        return remove_evicted_containers(i, p, since);
    }
    // Exit codes are read from the containers, so the containers stay until the API has the final status.
    if !is_deleted && !i.state.status.is_final {
        return;
    }
    if !i.observed().sandboxes.is_empty() {
        for s in &i.observed().sandboxes {
            p.push(i, Command::RemoveSandbox { id: s.id.clone() });
        }
    } else if !matches!(i.state.resources, NodeResources::Removed) {
        p.push_pod_step(i, Command::CleanUp);
    } else if !is_deleted {
        p.push_pod_step(i, Command::DeletePod);
    }
}

/// Removes the containers of an evicted pod. Their writable layers may be what fills the disk, and would cause further evictions.
fn remove_evicted_containers(i: &PlanInput<'_>, p: &mut PodPlan, since: Timestamp) {
    let is_evicted = i
        .state
        .failure
        .as_ref()
        .is_some_and(|f| f.reason == "Evicted");
    if !is_evicted || i.observed().containers.is_empty() {
        return;
    }
    let due = after(since, EVICTED_STATUS_TIMEOUT);
    if !i.pod.is_terminal() && due > i.now {
        return p.wake(due);
    }
    for c in &i.observed().containers {
        p.push(i, Command::RemoveContainer { id: c.id.clone() });
    }
}

/// Stops all containers. Sidecars are stopped after the other containers, one at a time, in reverse order.
fn stop_containers(i: &PlanInput<'_>, p: &mut PodPlan, since: Timestamp) {
    let init = i.pod.spec.init_containers.iter();
    let sidecars: Vec<&str> = init
        .filter(|c| c.is_sidecar())
        .map(|c| c.name.as_str())
        .collect();
    // If the pod object is gone, the grace period is read from the containers' annotations.
    let grace = if i.state.is_deleted && !i.pod.metadata.is_deleting() {
        let newest = i.observed().containers.first();
        newest.map_or(0, |c| c.grace_seconds)
    } else {
        i.pod.grace_seconds()
    };
    let most = i.state.termination.map_or(i64::MAX, |t| t.grace_seconds);
    let grace = grace.min(most);
    let message = |c: &ContainerStatus| format!("Stopping container {}", c.name);
    let position = |c: &ContainerStatus| sidecars.iter().position(|n| *n == c.name);
    let (running_sidecars, others): (Vec<&ContainerStatus>, Vec<&ContainerStatus>) =
        i.observed().running().partition(|c| position(c).is_some());
    for c in &others {
        p.push_stop(i, c, grace, message(c), None);
    }
    if !others.is_empty() {
        return;
    }
    let elapsed = i.now.duration_since(since).as_secs();
    let left = (grace - elapsed)
        .max(SIDECAR_GRACE_SECONDS_MIN)
        .min(grace.max(0));
    if let Some(c) = running_sidecars.iter().max_by_key(|c| position(c))
        && i.stopping_grace_seconds(&c.name).is_none()
    {
        p.push_stop(i, c, left, message(c), None);
    }
}

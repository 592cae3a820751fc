//! Plans the commands for a pod whose containers should run: set-up, sandbox, starts, restarts and resizes. No I/O.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use jiff::Timestamp;
use kontiki_host::cgroups::CgroupLimits;

use super::{Command, PlanInput, PodPlan};
use crate::allocation::{ContainerResize, ResizeDiff, container_resize};
use crate::container_config::hash;
use crate::crash_backoff::{CrashBackoff, after};
use crate::pod::resources::{max_limits, pod_limits};
use crate::pod::{Container, ContainerStatusView, Pod, RestartPolicy};
use crate::pod_state::{NodeResources, Operation};
use crate::restart_rounds;
use crate::runtime_status::{
    ContainerState, ContainerStatus, PodRuntimeStatus, RestartReason, SandboxStatus,
};

/// How often volumes that project API objects are updated.
const VOLUME_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The number of containers kept for each name: the current container, and the previous one for its status and log.
const CONTAINERS_KEPT: u32 = 2;

pub(super) fn sync_pod(i: &PlanInput<'_>, p: &mut PodPlan) {
    let NodeResources::Ready { refreshed_at, .. } = i.state.resources else {
        return p.push_pod_step(i, Command::SetUp);
    };
    refresh_volumes(i, p, refreshed_at);
    let Some(sandbox) = i.observed().ready_sandbox() else {
        return replace_sandbox(i, p);
    };
    remove_superseded(i, p, sandbox);
    resize(i, p);
    for c in &i.pod.spec.ephemeral_containers {
        start_ephemeral(i, p, sandbox, c);
    }
    if !end_earlier_round(i, p) {
        return;
    }
    for (index, c) in i.pod.spec.init_containers.iter().enumerate() {
        let is_initialized = is_initialized(i, index);
        if c.is_sidecar() {
            let is_started = sync_container(i, p, sandbox, c);
            if !is_started && !is_initialized {
                return;
            }
        } else if !is_initialized {
            sync_container(i, p, sandbox, c);
            return;
        }
    }
    for c in &i.pod.spec.containers {
        // A container that has exited and is not to be restarted does not run again in a new sandbox either.
        let exited = i
            .observed()
            .latest(&c.name)
            .filter(|s| s.state == ContainerState::Exited);
        if exited.is_none_or(|s| s.is_restarted(i.pod, c)) {
            sync_container(i, p, sandbox, c);
        }
    }
}

/// Kills the containers from before a restart of all containers, without hooks and grace period. Returns whether new ones may start.
fn end_earlier_round(i: &PlanInput<'_>, p: &mut PodPlan) -> bool {
    let mut is_ended = true;
    for c in i.observed().running().filter(|c| c.is_of_earlier_round) {
        let message = format!(
            "Stopping container {}, all containers are restarted",
            c.name
        );
        p.push_stop(i, c, 0, message, None);
        is_ended = false;
    }
    let is_starting = || i.pod.all_containers().any(|c| i.is_starting(&c.name));
    is_ended && !(restart_rounds::is_between_rounds(i.observed()) && is_starting())
}

/// Whether an init container has succeeded. Later containers imply that it has, even if the runtime no longer lists it.
fn is_initialized(i: &PlanInput<'_>, index: usize) -> bool {
    let spec = &i.pod.spec;
    let newest = i.observed().sandboxes.first();
    let latest = |name: &str| {
        let latest = i.observed().latest_in(&newest?.id, name);
        latest.filter(|c| !c.is_of_earlier_round)
    };
    let mut later = spec.init_containers[index + 1..]
        .iter()
        .chain(&spec.containers);
    latest(&spec.init_containers[index].name)
        .is_some_and(|c| c.state == ContainerState::Exited && c.exit_code == 0)
        || later.any(|c| latest(&c.name).is_some())
}

fn refresh_volumes(i: &PlanInput<'_>, p: &mut PodPlan, refreshed_at: Timestamp) {
    if i.pod.spec.volumes.is_empty() || i.state.operations.contains(&Operation::RefreshVolumes) {
        return;
    }
    let due = after(refreshed_at, VOLUME_REFRESH_INTERVAL);
    if due > i.now {
        p.wake(due);
    } else {
        p.commands.push(Command::RefreshVolumes);
    }
}

fn resize(i: &PlanInput<'_>, p: &mut PodPlan) {
    let limits = i.state.cgroup_limits.as_ref();
    let diff = ResizeDiff::new(i.pod, i.observed(), i.applied, limits);
    if !diff.is_applicable() || i.state.operations.contains(&Operation::Resize) {
        return;
    }
    match i.state.resize.failure {
        Some(f) if f.retry_at > i.now => p.wake(f.retry_at),
        _ => p.commands.push(Command::Resize),
    }
}

fn replace_sandbox(i: &PlanInput<'_>, p: &mut PodPlan) {
    // Containers in a broken sandbox have lost their network.
    let running: Vec<&ContainerStatus> = i.observed().running().collect();
    for c in &running {
        let message = "Pod sandbox changed, it will be killed and re-created.".to_owned();
        p.push_stop(i, c, i.pod.grace_seconds(), message, None);
    }
    let mut containers = i.pod.container_lists().into_iter().flat_map(|(_, l)| l);
    if !running.is_empty() || containers.any(|c| i.is_starting(&c.name)) {
        return;
    }
    let attempt = match i.observed().sandboxes.first() {
        None => Some(0),
        Some(old) => old.attempt.checked_add(1),
    };
    if let Some(attempt) = attempt {
        p.push_pod_step(i, Command::CreateSandbox { attempt });
    }
}

/// Removes containers that were never started or have been replaced, and older sandboxes without containers. The previous container of each
/// name is kept for its status and log, even if it is in another sandbox.
fn remove_superseded(i: &PlanInput<'_>, p: &mut PodPlan, current: &SandboxStatus) {
    let mut newer: HashMap<&str, u32> = HashMap::new();
    let mut in_use: HashSet<&str> = HashSet::new();
    for c in &i.observed().containers {
        let count = newer.entry(&c.name).or_default();
        *count += 1;
        let is_unstarted = c.state == ContainerState::Created && !i.is_starting(&c.name);
        let is_superseded = *count > CONTAINERS_KEPT && c.state == ContainerState::Exited;
        if !is_unstarted && !is_superseded {
            in_use.insert(&c.sandbox_id);
        } else if c.sandbox_id == current.id {
            p.push(i, Command::RemoveContainer { id: c.id.clone() });
        }
    }
    let sandboxes = i.observed().sandboxes.iter();
    for old in sandboxes.filter(|s| s.id != current.id) {
        let id = old.id.clone();
        if !in_use.contains(&*id) {
            p.push(i, Command::RemoveSandbox { id });
        } else if !i.state.runtime.released_sandboxes.contains(&id) {
            p.push(i, Command::ReleaseSandbox { id });
        }
    }
}

/// Starts, restarts or stops a container as its spec and policy require. Returns whether it runs and has started up.
fn sync_container(
    i: &PlanInput<'_>,
    p: &mut PodPlan,
    sandbox: &SandboxStatus,
    c: &Container,
) -> bool {
    if i.is_starting(&c.name) {
        return false;
    }
    let latest = i.observed().latest_in(&sandbox.id, &c.name);
    let Some(status) = latest.filter(|s| s.state != ContainerState::Created) else {
        start(i, p, sandbox, c);
        return false;
    };
    match status.state {
        ContainerState::Running => {
            stop_if_outdated(i, p, c, status);
            i.probes.get(&status.id).is_some_and(|r| r.started)
        }
        ContainerState::Unknown => {
            let message = "Container is in unknown state, try killing it before restart";
            p.push_stop(i, status, i.pod.grace_seconds(), message.to_owned(), None);
            false
        }
        ContainerState::Created | ContainerState::Exited => {
            if status.is_restarted(i.pod, c) {
                let finished_at = status.finished_at.unwrap_or(status.created_at);
                let at =
                    CrashBackoff::restart_at(i.state.crash_backoff(&c.name), finished_at, i.now);
                if at > i.now && status.has_crashed() {
                    p.wake(at);
                } else {
                    start(i, p, sandbox, c);
                }
            }
            false
        }
    }
}

/// Stops a running container whose probe has failed, or whose changed spec requires a new container.
fn stop_if_outdated(i: &PlanInput<'_>, p: &mut PodPlan, c: &Container, status: &ContainerStatus) {
    let (name, grace) = (&c.name, i.pod.grace_seconds());
    let failed = i.probes.get(&status.id).and_then(|r| r.failed);
    let (message, grace, reason) = if let Some((probe, own_grace)) = failed {
        let message = format!("Container {name} failed {probe} probe, will be restarted");
        let grace = own_grace.unwrap_or(grace);
        (message, grace, RestartReason::ProbeFailed)
    } else if status.hash != hash(c) {
        let message = format!("Container {name} definition changed, will be restarted");
        (message, grace, RestartReason::SpecChanged)
    } else if container_resize(i.pod, c, i.applied) == ContainerResize::Restart {
        let message = format!("Container {name} resize requires restart");
        (message, grace, RestartReason::SpecChanged)
    } else {
        return;
    };
    let restarts = c.restart_policy.unwrap_or(i.pod.spec.restart_policy) != RestartPolicy::Never;
    p.push_stop(i, status, grace, message, restarts.then_some(reason));
}

/// Starts an ephemeral container, unless it has been started before.
fn start_ephemeral(i: &PlanInput<'_>, p: &mut PodPlan, sandbox: &SandboxStatus, c: &Container) {
    let was_started = match i.observed().latest(&c.name) {
        Some(s) => s.state != ContainerState::Created,
        // The container was removed with its sandbox.
        None => {
            let status = i.pod.container_status(&c.name);
            status.is_some_and(ContainerStatusView::was_created)
        }
    };
    if !was_started && !i.is_starting(&c.name) {
        start(i, p, sandbox, c);
    }
}

/// The attempt of the next container of this name.
pub fn next_attempt(pod: &Pod, observed: &PodRuntimeStatus, name: &str) -> u32 {
    match observed.latest(name) {
        Some(c) if c.state == ContainerState::Created => c.attempt,
        Some(c) => c.attempt.saturating_add(1),
        // The runtime no longer has the earlier containers, but the pod's status has their count.
        None => pod
            .container_status(name)
            .filter(|s| s.was_created())
            .map_or(0, |s| s.restart_count + 1),
    }
}

fn start(i: &PlanInput<'_>, p: &mut PodPlan, sandbox: &SandboxStatus, c: &Container) {
    // The start waits until the pod's cgroup is large enough; the end of that resize triggers the next plan.
    let fits = |limits: &CgroupLimits| max_limits(limits, &pod_limits(i.pod)) == *limits;
    if !i.state.cgroup_limits.as_ref().is_none_or(fits) {
        return;
    }
    if let Some(f) = i.state.start_failure(&c.name)
        && f.failure.retry_at > i.now
    {
        return p.wake(f.failure.retry_at);
    }
    // A container that was created but never started is removed first, because it occupies the name.
    let latest = i.observed().latest_in(&sandbox.id, &c.name);
    if latest.is_some_and(|s| s.state == ContainerState::Created) {
        return;
    }
    p.commands.push(Command::StartContainer {
        name: c.name.clone(),
        attempt: next_attempt(i.pod, i.observed(), &c.name),
        sandbox_id: sandbox.id.clone(),
        round: restart_rounds::current(i.pod, i.observed()),
    });
}

//! Plans the commands for a pod whose containers should run: set-up, sandbox, starts, restarts and
//! resizes. No I/O.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::core_v1::RestartPolicy;
use kontiki_api::pod::InitContainer;
use kontiki_host::cgroups::CgroupLimits;

use super::{PlanInput, PodCommand, PodWorkerPlan};
use crate::pod::config_cache::RECENT_AGE_MAX;
use crate::pod::crash_backoff::{CrashBackoff, saturating_add};
use crate::pod::restart_rounds;
use crate::pod::state::{PodOperation, PodSetupState, PodState, PodWorkerState};
use crate::pod::view::resources::{higher_of_each_limit, pod_limits};
use crate::pod::view::{Container, ContainerStatusView, Pod};
use crate::resources::allocation::{ContainerResize, ResizeDiff, container_resize};
use crate::runtime::container_config::hash;
use crate::runtime::runtime_status::{
    ContainerState, ContainerStatus, PodRuntimeStatus, RestartReason, SandboxStatus,
};

/// How often the volumes of a pod that does not change are updated.
const VOLUME_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The number of containers kept for each name: the current container, and the previous one for its
/// status and log.
const CONTAINERS_KEPT: u32 = 2;

pub(super) fn sync_pod(input: &PlanInput<'_>, plan: &mut PodWorkerPlan) {
    let PodSetupState::Ready { refreshed_at, .. } = input.state.setup else {
        return plan.push_pod_command_when_due(input, PodCommand::SetUp);
    };
    refresh_volumes(input, plan, refreshed_at);
    resume_interrupted_starts(input, plan);
    let Some(sandbox) = input.observed().ready_sandbox() else {
        return replace_sandbox(input, plan);
    };
    remove_superseded(input, plan, sandbox);
    resize(input, plan);
    for c in &input.pod.spec.ephemeral_containers {
        start_ephemeral(input, plan, sandbox, c);
    }
    if !stop_earlier_restart_round(input, plan) {
        return;
    }
    for (index, c) in input.pod.spec.init_containers.iter().enumerate() {
        let is_initialized = is_initialized(input, index);
        if c.is_sidecar() {
            let is_started = sync_container(input, plan, sandbox, c);
            if !is_started && !is_initialized {
                return;
            }
        } else if !is_initialized {
            sync_container(input, plan, sandbox, c);
            return;
        }
    }
    // Containers start concurrently, but not before the postStart hook of an earlier container has
    // ended: service meshes rely on that.
    let mut awaits_hook = false;
    for c in &input.pod.spec.containers {
        if awaits_hook
            && !input
                .observed()
                .running_containers()
                .any(|s| s.name == c.name)
        {
            continue;
        }
        // A container that has exited and is not to be restarted does not run again in a new
        // sandbox either.
        let exited = input.observed().exited_container(&c.name);
        if exited.is_none_or(|s| s.should_be_restarted(input.pod, c))
            && !input.is_lost_and_not_restartable(c)
        {
            sync_container(input, plan, sandbox, c);
        }
        let is_its_start = |command: &PodCommand| matches!(command, PodCommand::StartContainer { name, .. } if *name == c.name);
        awaits_hook |= c.has_post_start_hook()
            && (input.is_starting(&c.name) || plan.commands.iter().any(is_its_start));
    }
}

fn resume_interrupted_starts(input: &PlanInput<'_>, plan: &mut PodWorkerPlan) {
    for (name, start) in &input.state.runtime.interrupted_starts {
        if let Some(id) = start.container_id.clone().filter(|_| start.needs_resume) {
            let name = name.clone();
            plan.push_unless_in_progress(input, PodCommand::ResumeStart { name, id });
        }
    }
}

/// Handles the restart rule `RestartAllContainers`, each use of which begins a new round: kills the
/// containers of earlier rounds, without hooks and grace period. Returns whether new containers may
/// start.
fn stop_earlier_restart_round(input: &PlanInput<'_>, plan: &mut PodWorkerPlan) -> bool {
    let mut is_ended = true;
    for c in input
        .observed()
        .running_containers()
        .filter(|c| c.is_from_earlier_restart_round)
    {
        let message = format!(
            "Stopping container {}, all containers are restarted",
            c.name
        );
        plan.push_stop(input, c, 0, message, None);
        is_ended = false;
    }
    let is_starting = || {
        input
            .pod
            .all_containers()
            .any(|c| input.is_starting(&c.name))
    };
    is_ended && !(restart_rounds::is_restarting_all_containers(input.observed()) && is_starting())
}

/// Whether an init container has succeeded. Later containers imply that it has, even if the runtime
/// no longer lists it.
fn is_initialized(input: &PlanInput<'_>, index: usize) -> bool {
    let spec = &input.pod.spec;
    let newest = input.observed().sandboxes.first();
    let latest = |name: &str| {
        let latest = input
            .observed()
            .latest_container_in_sandbox(&newest?.id, name);
        latest.filter(|c| !c.is_from_earlier_restart_round)
    };
    let mut later = spec.init_containers[index + 1..]
        .iter()
        .chain(&spec.containers);
    latest(&spec.init_containers[index].name)
        .is_some_and(|c| c.state == ContainerState::Exited && c.exit_code == 0)
        || later.any(|c| latest(&c.name).is_some())
}

/// The time of the next update of a pod's volumes. After a change of the pod it waits until the
/// objects that were cached before have expired, which also joins a burst of changes.
fn next_volume_refresh(state: &PodState, refreshed_at: Timestamp) -> Timestamp {
    match state.changed_at {
        Some(changed_at) => saturating_add(changed_at, RECENT_AGE_MAX),
        None => saturating_add(refreshed_at, VOLUME_REFRESH_INTERVAL),
    }
}

/// Whether a running pod has reached the time for the update of its volumes.
pub(crate) fn is_volume_refresh_due(state: &PodState, now: Timestamp) -> bool {
    let PodSetupState::Ready { refreshed_at, .. } = state.setup else {
        return false;
    };
    state.worker_state == PodWorkerState::Sync
        && state.running_operations.is_empty()
        && !state.pod.spec.volumes.is_empty()
        && next_volume_refresh(state, refreshed_at) <= now
}

fn refresh_volumes(input: &PlanInput<'_>, plan: &mut PodWorkerPlan, refreshed_at: Timestamp) {
    if input.pod.spec.volumes.is_empty() || input.is_in_progress(&PodOperation::RefreshVolumes) {
        return;
    }
    let due = next_volume_refresh(input.state, refreshed_at);
    if due > input.now {
        plan.wake_no_later_than(due);
    } else {
        plan.commands.push(PodCommand::RefreshVolumes);
    }
}

fn resize(input: &PlanInput<'_>, plan: &mut PodWorkerPlan) {
    let limits = input.state.cgroup_limits.as_ref();
    let diff = ResizeDiff::new(input.pod, input.observed(), input.applied_resources, limits);
    if !diff.needs_in_place_update() || input.is_in_progress(&PodOperation::Resize) {
        return;
    }
    match input.state.resize.failure {
        Some(f) if f.retry_at > input.now => plan.wake_no_later_than(f.retry_at),
        _ => plan.commands.push(PodCommand::Resize),
    }
}

fn replace_sandbox(input: &PlanInput<'_>, plan: &mut PodWorkerPlan) {
    // Containers in a broken sandbox have lost their network.
    let running: Vec<&ContainerStatus> = input.observed().running_containers().collect();
    for c in &running {
        let message = "Pod sandbox changed, it will be killed and re-created.".to_owned();
        plan.push_stop(input, c, input.pod.grace_seconds(), message, None);
    }
    let mut containers = input.pod.containers_with_ephemeral();
    if !running.is_empty() || containers.any(|c| input.is_starting(&c.name)) {
        return;
    }
    let attempt = match input.observed().sandboxes.first() {
        None => Some(0),
        Some(old) => old.attempt.checked_add(1),
    };
    if let Some(attempt) = attempt {
        plan.push_pod_command_when_due(input, PodCommand::CreateSandbox { attempt });
    }
}

/// Removes containers that were never started or have been replaced, and older sandboxes without
/// containers. The previous container of each name is kept for its status and log, even if it is in
/// another sandbox.
fn remove_superseded(input: &PlanInput<'_>, plan: &mut PodWorkerPlan, current: &SandboxStatus) {
    let mut newer: HashMap<&str, u32> = HashMap::new();
    let mut in_use: HashSet<&str> = HashSet::new();
    let mut obsolete = Vec::new();
    for c in &input.observed().containers {
        let count = newer.entry(&c.name).or_default();
        *count += 1;
        let is_unstarted = c.state == ContainerState::Created && !input.is_starting(&c.name);
        let is_superseded = *count > CONTAINERS_KEPT && c.state == ContainerState::Exited;
        if !is_unstarted && !is_superseded {
            in_use.insert(&c.sandbox_id);
        } else {
            obsolete.push(c);
        }
    }
    // Containers in old sandboxes that are kept are removed too: one that was never started there
    // reserves the name of its successor.
    obsolete.retain(|c| c.sandbox_id == current.id || in_use.contains(&*c.sandbox_id));
    for c in obsolete {
        plan.push_unless_in_progress(input, PodCommand::RemoveContainer { id: c.id.clone() });
    }
    let sandboxes = input.observed().sandboxes.iter();
    for old in sandboxes.filter(|s| s.id != current.id) {
        let id = old.id.clone();
        if !in_use.contains(&*id) {
            plan.push_unless_in_progress(input, PodCommand::RemoveSandbox { id });
        } else if !input.state.runtime.released_sandboxes.contains(&id) {
            plan.push_unless_in_progress(input, PodCommand::ReleaseSandboxNetwork { id });
        }
    }
}

/// Starts, restarts or stops a container as its spec and policy require. Returns whether it runs
/// and has started up.
fn sync_container(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    sandbox: &SandboxStatus,
    container: &Container,
) -> bool {
    if input.is_starting(&container.name) {
        return false;
    }
    let latest = input
        .observed()
        .latest_container_in_sandbox(&sandbox.id, &container.name);
    let Some(status) = latest.filter(|s| s.state != ContainerState::Created) else {
        start(input, plan, sandbox, container);
        return false;
    };
    match status.state {
        ContainerState::Running => {
            stop_if_outdated(input, plan, container, status);
            input.probes.get(&status.id).is_some_and(|r| r.started)
        }
        ContainerState::Unknown => {
            let message = "Container is in unknown state, try killing it before restart";
            plan.push_stop(
                input,
                status,
                input.pod.grace_seconds(),
                message.to_owned(),
                None,
            );
            false
        }
        ContainerState::Created | ContainerState::Exited => {
            if status.should_be_restarted(input.pod, container) {
                let finished_at = status.finished_at.unwrap_or(status.created_at);
                let restart_at = CrashBackoff::restart_at(
                    input.state.crash_backoff(&container.name),
                    finished_at,
                    input.now,
                );
                if restart_at > input.now && status.is_subject_to_crash_backoff() {
                    plan.wake_no_later_than(restart_at);
                } else {
                    start(input, plan, sandbox, container);
                }
            }
            false
        }
    }
}

/// Stops a running container whose probe has failed, or whose changed spec requires a new
/// container.
fn stop_if_outdated(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    container: &Container,
    status: &ContainerStatus,
) {
    let (name, grace) = (&container.name, input.pod.grace_seconds());
    let failed = input.probes.get(&status.id).and_then(|r| r.failed_probe);
    let (message, grace, reason) = if let Some(probe) = failed {
        let kind = probe.kind;
        let message = format!("Container {name} failed {kind} probe, will be restarted");
        let grace = probe.grace_seconds.unwrap_or(grace);
        (message, grace, RestartReason::ProbeFailed)
    } else if status.hash != hash(container) {
        let message = format!("Container {name} definition changed, will be restarted");
        (message, grace, RestartReason::SpecChanged)
    } else if container_resize(input.pod, container, input.applied_resources)
        == ContainerResize::Restart
    {
        let message = format!("Container {name} resize requires restart");
        (message, grace, RestartReason::SpecChanged)
    } else {
        return;
    };
    let policy = container.effective_restart_policy(input.pod.restart_policy());
    let restarts = policy != RestartPolicy::Never;
    plan.push_stop(input, status, grace, message, restarts.then_some(reason));
}

/// Starts an ephemeral container, unless it has been started before.
fn start_ephemeral(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    sandbox: &SandboxStatus,
    container: &Container,
) {
    let was_started = match input.observed().latest_container(&container.name) {
        Some(s) => s.state != ContainerState::Created,
        // The container was removed with its sandbox.
        None => {
            let status = input.pod.container_status(&container.name);
            status.is_some_and(ContainerStatusView::was_created)
        }
    };
    if was_started || input.is_starting(&container.name) {
        return;
    }
    // A volume that no container has used before is not set up yet.
    let is_set_up = |name: &str| matches!(&input.state.setup, PodSetupState::Ready { volume_paths, .. } if volume_paths.contains_key(name));
    let mut volumes = input.pod.spec.volumes.iter();
    if volumes.all(|v| !container.uses_volume(&v.name) || is_set_up(&v.name)) {
        start(input, plan, sandbox, container);
    } else if !plan.commands.contains(&PodCommand::SetUp) {
        plan.push_pod_command_when_due(input, PodCommand::SetUp);
    }
}

/// The attempt number of the next container of this name, which is its `restartCount`.
pub fn next_attempt(pod: &Pod, observed: &PodRuntimeStatus, name: &str) -> u32 {
    match observed.latest_container(name) {
        Some(c) if c.state == ContainerState::Created => c.attempt,
        Some(c) => c.attempt.saturating_add(1),
        // The runtime no longer has the earlier containers, but the pod's status has their count.
        None => pod
            .container_status(name)
            .filter(|s| s.was_created())
            .map_or(0, |s| s.restart_count + 1),
    }
}

fn start(
    input: &PlanInput<'_>,
    plan: &mut PodWorkerPlan,
    sandbox: &SandboxStatus,
    container: &Container,
) {
    // The start waits until the pod's cgroup is large enough; the end of that resize triggers the
    // next plan.
    let fits =
        |limits: &CgroupLimits| higher_of_each_limit(limits, &pod_limits(input.pod)) == *limits;
    if !input.state.cgroup_limits.as_ref().is_none_or(fits) {
        return;
    }
    if let Some(f) = input.state.start_failure(&container.name)
        && f.failure.retry_at > input.now
    {
        return plan.wake_no_later_than(f.failure.retry_at);
    }
    // A container that was created but never started is removed first, because it occupies the
    // name.
    let latest = input
        .observed()
        .latest_container_in_sandbox(&sandbox.id, &container.name);
    if latest.is_some_and(|s| s.state == ContainerState::Created) {
        return;
    }
    plan.commands.push(PodCommand::StartContainer {
        name: container.name.clone(),
        attempt: next_attempt(input.pod, input.observed(), &container.name),
        sandbox_id: sandbox.id.clone(),
        round: restart_rounds::current_round(input.pod, input.observed()),
    });
}

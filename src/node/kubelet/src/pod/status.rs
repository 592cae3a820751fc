//! Computes the status of a pod from its state on the node: a pure function.
//!
//! A container has vanished if the last written status lists it and the runtime no longer has it.

use std::collections::HashMap;

use jiff::Timestamp;
use kontiki_api::model;
use kontiki_api::object::time_text;
use kontiki_json::{Map, Value};
use kontiki_model::core_v1::{self, PodPhase, RecursiveReadOnlyMode, VolumeMountStatus};

use crate::resources::allocation::PodResources;

use crate::pod::plan::has_init_container_failed;
use crate::pod::prober::ProbeResults;
use crate::pod::state::PodState;
use crate::pod::view::volume::VolumeMount;
use crate::pod::view::{Container, ContainerLifetime, ContainerStatusView, Pod, Qos};
use crate::runtime::runtime_features::PodRuntimeFeatures;
use crate::runtime::runtime_status::{
    ContainerState, ContainerStatus, PodRuntimeStatus, RestartReason,
};

mod conditions;
// The statuses of vanished containers.
mod lost;

use conditions::conditions;
use lost::vanished_state;

/// A resize that the node has granted and that is not applied completely.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResizeProgress {
    /// The generation of the pod that has the new resources.
    pub generation: i64,
    /// The error of the last attempt.
    pub error: Option<String>,
}

/// The input of a status.
#[derive(Debug)]
pub struct StatusInput<'a> {
    /// The pod with its allocated resources and the last written status.
    pub pod: &'a Pod,
    /// The pod's state on the node.
    pub state: &'a PodState,
    /// Probe results by container id.
    pub probes: &'a HashMap<String, ProbeResults>,
    /// The restart times of crashed containers that are in backoff, by name.
    pub restart_at: &'a HashMap<String, Timestamp>,
    /// The resources that the running containers have.
    pub applied_resources: &'a PodResources,
    /// The progress of a change of resources.
    pub resize_in_progress: Option<&'a ResizeProgress>,
    /// The node's addresses.
    pub host_ips: &'a [std::net::IpAddr],
    /// The current time.
    pub now: Timestamp,
}

impl StatusInput<'_> {
    fn observed(&self) -> &PodRuntimeStatus {
        &self.state.runtime.observed
    }

    /// The exit code of a vanished container that will not run again.
    fn vanished_exit_code(&self, container: &Container) -> Option<i32> {
        crate::pod::lost_containers::final_exit_code(self.pod, self.observed(), container)
    }
}

/// Computes the pod's new status.
pub fn compute(input: &StatusInput<'_>) -> Value {
    let spec = &input.pod.spec;
    let init: Vec<Value> = spec
        .init_containers
        .iter()
        .map(|c| container_status(input, c, ContainerLifetime::of_init_container(c)))
        .collect();
    let main: Vec<Value> = spec
        .containers
        .iter()
        .map(|c| container_status(input, c, ContainerLifetime::LongRunning))
        .collect();
    let ephemeral: Vec<Value> = spec
        .ephemeral_containers
        .iter()
        .map(|c| ephemeral_status(input, c))
        .collect();
    let phase = phase(input);
    let first_computed = input.state.status.first_computed;
    let start = input.pod.status.start_time.clone();
    let start = start.unwrap_or_else(|| time_text(first_computed.map_or(input.now, |(at, _)| at)));
    let mut out = model!(core_v1::PodStatus, {
        "phase": phase,
        "qosClass": Qos::of(input.pod).class(),
        "observedGeneration": input.pod.metadata.generation,
        "startTime": start,
        "hostIP": input.host_ips.first(),
    });
    let mut status = core_v1::PodStatus::of_mut(&mut out);
    let host_ips = input
        .host_ips
        .iter()
        .map(|ip| model!(core_v1::HostIP, {"ip": ip}));
    status.host_ips().set_json(Vec::from_iter(host_ips));
    let ips = input.observed().ips();
    // Without a sandbox the pod has no addresses, and the merge patch then keeps the previous
    // addresses.
    if let Some(first) = ips.first() {
        status.pod_ip().set(first);
        let pod_ips = ips.iter().map(|ip| model!(core_v1::PodIP, {"ip": ip}));
        status.pod_ips().set_json(Vec::from_iter(pod_ips));
    }
    let conditions = conditions(input, phase, &init, &main);
    status
        .conditions()
        .set_json(model!(List<core_v1::PodCondition>, conditions));
    // A pod that the node has rejected gets no container statuses: clients would show a waiting
    // container instead of the reason for the rejection.
    let has_reason = input.state.failure.is_some() || input.pod.status.reason.is_some();
    let is_rejected = phase == PodPhase::Failed && has_reason && !has_created_containers(input);
    if !init.is_empty() && !is_rejected {
        status.init_container_statuses().set_json(init);
    }
    if !is_rejected {
        status.container_statuses().set_json(main);
    }
    if let Some(allocated) = &spec.resources {
        let applied = input.applied_resources.pod.as_ref().unwrap_or(allocated);
        status
            .resources()
            .set_json(model!(core_v1::ResourceRequirements, applied));
    }
    let requests = crate::pod::view::resources::pod_requests(input.pod);
    if !requests.is_empty() {
        status
            .allocated_resources()
            .set_json(model!(Map<Quantity>, requests));
    }
    if !ephemeral.is_empty() {
        status.ephemeral_container_statuses().set_json(ephemeral);
    }
    let written = &input.pod.status;
    let (reason, message) = match &input.state.failure {
        Some(f) => (Some(&f.reason), Some(&f.message)),
        // A static pod runs again after the shutdown that has ended it.
        None if matches!(phase, PodPhase::Pending | PodPhase::Running) => (None, None),
        None => (written.reason.as_ref(), written.message.as_ref()),
    };
    if let Some(reason) = reason {
        status.reason().set(reason);
    }
    if let Some(message) = message {
        status.message().set(message);
    }
    out
}

/// Whether the pod has or had a container.
fn has_created_containers(input: &StatusInput<'_>) -> bool {
    let mut containers = input.pod.all_containers();
    let was_created = |name: &str| {
        let written = input.pod.container_status(name);
        written.is_some_and(ContainerStatusView::was_created)
    };
    !input.observed().containers.is_empty() || containers.any(|c| was_created(&c.name))
}

fn phase(input: &StatusInput<'_>) -> PodPhase {
    let is_terminated = input.state.is_terminated();
    let phase = match phase_of_containers(input) {
        // A pod that is deleted before all its containers have run has failed. Jobs wait for a
        // terminal phase to replace it.
        PodPhase::Pending | PodPhase::Running
            if is_terminated && input.pod.metadata.is_deleting() =>
        {
            PodPhase::Failed
        }
        phase => phase,
    };
    match phase {
        // The phase is not terminal until DRA drivers have unprepared the pod's ResourceClaims,
        // because a terminal pod's devices are allocated to other pods.
        PodPhase::Succeeded | PodPhase::Failed
            if input.state.has_prepared_claims && !input.pod.is_terminal() =>
        {
            if has_created_containers(input) {
                PodPhase::Running
            } else {
                PodPhase::Pending
            }
        }
        phase => phase,
    }
}

fn phase_of_containers(input: &StatusInput<'_>) -> PodPhase {
    if let Some(terminal @ (PodPhase::Failed | PodPhase::Succeeded)) =
        input.pod.status.phase.variant()
    {
        return terminal;
    }
    let is_stopped = !input.observed().has_running_containers();
    if input.state.failure.is_some() && is_stopped {
        return PodPhase::Failed;
    }
    let spec = &input.pod.spec;
    let latest: Vec<Option<&ContainerStatus>> = spec
        .containers
        .iter()
        .map(|c| input.observed().latest_container(&c.name))
        .collect();
    let is_completed = |c: &Container| {
        input.observed().exited_container(&c.name).is_some_and(|s| {
            input.pod.metadata.is_deleting() || !s.should_be_restarted(input.pod, c)
        }) || input.vanished_exit_code(c).is_some()
    };
    if is_stopped && has_init_container_failed(input.pod, input.observed()) {
        return PodPhase::Failed;
    }
    let existing: Vec<&ContainerStatus> = latest.iter().flatten().copied().collect();
    let is_started = |c: &&&ContainerStatus| c.state != ContainerState::Created;
    if !latest.is_empty() && spec.containers.iter().all(is_completed) {
        // The phase changes when the sidecars have exited too.
        if !is_stopped {
            return PodPhase::Running;
        }
        let mut vanished = spec
            .containers
            .iter()
            .filter_map(|c| input.vanished_exit_code(c));
        return if existing.iter().all(|c| c.exit_code == 0) && vanished.all(|code| code == 0) {
            PodPhase::Succeeded
        } else {
            PodPhase::Failed
        };
    }
    let all_started =
        !latest.is_empty() && existing.iter().filter(is_started).count() == latest.len();
    let was_running = input.pod.status.phase == PodPhase::Running;
    if all_started || was_running {
        PodPhase::Running
    } else {
        PodPhase::Pending
    }
}

fn running_state(status: &ContainerStatus) -> Value {
    let started_at = time_text(status.started_at.unwrap_or(status.created_at));
    model!(core_v1::ContainerState, {"running": {"startedAt": started_at}})
}

fn terminated_state(input: &StatusInput<'_>, status: &ContainerStatus) -> Value {
    let reason = match (status.reason.as_str(), status.exit_code) {
        _ if status.restart_reason == Some(RestartReason::NodeShutdown) => "NodeShutdown",
        ("", 0) => "Completed",
        ("", _) => "Error",
        (r, _) => r,
    };
    let mut state = model!(core_v1::ContainerState, {"terminated": {
        "exitCode": status.exit_code,
        "reason": reason,
        "startedAt": status.started_at.map(time_text),
        "finishedAt": status.finished_at.map(time_text),
        "containerID": runtime_id(&status.id),
    }});
    let messages = &input.state.runtime.termination_messages;
    let message = messages
        .get(&status.id)
        .filter(|m| !m.is_empty())
        .cloned()
        .unwrap_or_else(|| status.message.clone());
    if !message.is_empty() {
        core_v1::ContainerState::of_mut(&mut state)
            .terminated()
            .message()
            .set(&message);
    }
    state
}

fn runtime_id(id: &str) -> String {
    format!("containerd://{id}")
}

fn waiting_state(input: &StatusInput<'_>, container: &Container) -> Value {
    if let Some(f) = input.state.start_failure(&container.name) {
        let mut v = model!(core_v1::ContainerStateWaiting, {"reason": f.reason.reason});
        if !f.reason.message.is_empty() {
            core_v1::ContainerStateWaiting::of_mut(&mut v)
                .message()
                .set(&f.reason.message);
        }
        return model!(core_v1::ContainerState, {"waiting": v});
    }
    let reason = if input.pod.spec.init_containers.is_empty() {
        "ContainerCreating"
    } else {
        "PodInitializing"
    };
    model!(core_v1::ContainerState, {"waiting": {"reason": reason}})
}

fn ephemeral_status(input: &StatusInput<'_>, container: &Container) -> Value {
    let mut status = container_status(input, container, ContainerLifetime::LongRunning);
    let mut new = core_v1::ContainerStatus::of_mut(&mut status);
    new.ready().set(false);
    new.resources().remove();
    let last_written = input.pod.container_status(&container.name);
    match input.observed().latest_container(&container.name) {
        // The pod's restart policy does not apply, so an exit is final.
        Some(latest) if latest.state == ContainerState::Exited => {
            new.state().set_json(terminated_state(input, latest));
            new.last_state()
                .set_json(model!(core_v1::ContainerState, {}));
            return status;
        }
        Some(_) => {}
        // An ephemeral container is removed with its sandbox, and is not recreated in the next
        // sandbox. Without a recorded exit it is reported as lost (`ContainerStatusUnknown`).
        None => {
            if let Some(recorded) = last_written.filter(|recorded| recorded.was_created()) {
                let id = recorded.container_id.as_deref().unwrap_or_default();
                new.container_id().set(id);
                new.state().set_json(vanished_state(id));
            }
        }
    }
    // The API server refuses a status in which a terminated ephemeral container has another state.
    if let Some(recorded) = last_written.filter(|s| s.typed_state().terminated().is_set()) {
        new.state().set_json(recorded.state.clone());
    }
    status
}

/// Whether the kubelet has stopped a container to restart it, and its restart policy alone would
/// not restart it after this exit. The API server would not let such a container leave the state
/// `terminated`.
fn is_restarted_despite_policy(
    input: &StatusInput<'_>,
    container: &Container,
    status: &ContainerStatus,
) -> bool {
    let pod = input.pod;
    status.restart_reason.is_some()
        && status.should_be_restarted(pod, container)
        && !container.should_restart_after_exit(status.exit_code, pod.restart_policy())
        && !pod.metadata.is_deleting()
        && !pod.is_terminal()
        && input.state.failure.is_none()
}

/// Computes a container's status. Init containers other than sidecars are ready once they have
/// succeeded.
fn container_status(
    input: &StatusInput<'_>,
    container: &Container,
    lifetime: ContainerLifetime,
) -> Value {
    let latest = input
        .observed()
        .latest_container(&container.name)
        .filter(|s| s.state != ContainerState::Created);
    // While the next container is being created, the previous container is the newest one that has
    // exited.
    let previous = input.observed().containers.iter().find(|o| {
        o.name == container.name
            && o.state == ContainerState::Exited
            && latest.is_none_or(|s| o.attempt < s.attempt)
    });
    let last_written = input.pod.container_status(&container.name);
    let vanished = last_written.filter(|_| input.vanished_exit_code(container).is_some());
    if latest.is_none()
        && (input.pod.is_terminal() || vanished.is_some())
        && let Some(s) = last_written.and_then(lost::final_status)
    {
        return s;
    }
    let restart_at = input
        .restart_at
        .get(&container.name)
        .filter(|at| **at > input.now);
    let mut last_state = previous.map_or_else(
        || model!(core_v1::ContainerState, {}),
        |p| terminated_state(input, p),
    );
    let probes = latest
        .and_then(|s| input.probes.get(&s.id))
        .cloned()
        .unwrap_or_default();
    let mut state = match latest {
        None => vanished.map_or_else(
            || waiting_state(input, container),
            |recorded| vanished_state(recorded.container_id.as_deref().unwrap_or_default()),
        ),
        Some(s) if s.state == ContainerState::Running => running_state(s),
        Some(s) if s.state == ContainerState::Unknown => vanished_state(&runtime_id(&s.id)),
        Some(s) => terminated_state(input, s),
    };
    // A container that will be restarted is waiting, and its termination is its last state.
    if let Some(s) = latest.filter(|s| s.state == ContainerState::Exited) {
        if let Some(at) = restart_at {
            let delay = at
                .duration_since(s.finished_at.unwrap_or(input.now))
                .as_secs();
            last_state = state;
            let (name, pod) = (&container.name, &input.pod.metadata);
            let message = format!(
                "back-off {delay}s restarting failed container={name} pod={}_{}({})",
                pod.name, pod.namespace, pod.uid
            );
            state = model!(core_v1::ContainerState, {
                "waiting": {"reason": "CrashLoopBackOff", "message": message},
            });
        } else if input.state.start_failure(&container.name).is_some()
            && s.should_be_restarted(input.pod, container)
        {
            last_state = state;
            state = waiting_state(input, container);
        } else if s.is_from_earlier_restart_round && !input.pod.metadata.is_deleting() {
            // The restart rule `RestartAllContainers` has been triggered since this container was
            // created.
            last_state = state;
            state =
                model!(core_v1::ContainerState, {"waiting": {"reason": "RestartingAllContainers"}});
        } else if is_restarted_despite_policy(input, container, s) {
            last_state = state;
            state = waiting_state(input, container);
        }
    }
    if last_state.as_object().is_none_or(Map::is_empty)
        && vanished.is_none()
        && let Some(recorded) = last_written
    {
        let recorded_last_state = lost::last_state(latest, recorded);
        if recorded_last_state.is_object() {
            last_state = recorded_last_state;
        }
    }
    let is_running = latest.is_some_and(|s| s.state == ContainerState::Running);
    let has_succeeded = latest.is_some_and(|s| {
        s.state == ContainerState::Exited && s.exit_code == 0 && !s.is_from_earlier_restart_round
    });
    let is_init = lifetime == ContainerLifetime::Init;
    let ready = if is_init {
        has_succeeded
    } else {
        is_running && probes.started && probes.ready && input.state.shutdown.is_none()
    };
    let image = latest.map(|s| &s.image).filter(|image| !image.is_empty());
    let written_count = last_written.map_or(0, |recorded| recorded.restart_count);
    let mut out = model!(core_v1::ContainerStatus, {
        "name": container.name,
        "image": image.unwrap_or(&container.image),
        "imageID": latest.map_or_default(|s| s.image_ref.as_str()),
        "ready": ready,
        "started": is_running && (is_init || probes.started),
        "restartCount": latest.map_or(written_count, |s| s.attempt),
        "state": state,
        "lastState": last_state,
    });
    let mut new = core_v1::ContainerStatus::of_mut(&mut out);
    if !container.volume_mounts.is_empty() {
        let features = &input.state.runtime.features;
        let mounts = container.volume_mounts.iter();
        new.volume_mounts()
            .set_json(Vec::from_iter(mounts.map(|m| mount_status(m, features))));
    }
    if let Some(u) = latest.and_then(|s| s.user.as_ref()) {
        let user = model!(core_v1::LinuxContainerUser, {
            "uid": u.uid, "gid": u.gid, "supplementalGroups": u.supplemental_groups,
        });
        new.user().linux().set_json(user);
    }
    if let Some(s) = latest {
        new.container_id().set(&runtime_id(&s.id));
        let applied = input
            .applied_resources
            .containers
            .get(&container.name)
            .filter(|_| is_running);
        let allocated = &container.resources;
        if !allocated.requests.is_empty() {
            new.allocated_resources()
                .set_json(model!(Map<Quantity>, allocated.requests));
        }
        new.resources().set_json(model!(
            core_v1::ResourceRequirements,
            applied.unwrap_or(allocated)
        ));
    } else if let Some(recorded) = last_written.filter(|recorded| recorded.was_created()) {
        // The old ID is kept so that the next container continues the restart count.
        new.container_id()
            .set_json(recorded.container_id.as_deref());
    }
    out
}

fn mount_status(mount: &VolumeMount, features: &PodRuntimeFeatures) -> Value {
    let mut out = model!(core_v1::VolumeMountStatus, {
        "name": mount.name, "mountPath": mount.mount_path,
    });
    if mount.read_only {
        let is_recursive_read_only = features.is_recursive_read_only(mount) == Ok(true);
        let mut new = VolumeMountStatus::of_mut(&mut out);
        new.read_only().set(true);
        new.recursive_read_only().set(match is_recursive_read_only {
            true => RecursiveReadOnlyMode::Enabled,
            false => RecursiveReadOnlyMode::Disabled,
        });
    }
    out
}

#[cfg(test)]
mod tests;

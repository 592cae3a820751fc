//! Computes the conditions in a pod's status. No I/O.

use kontiki_api::conditions::keep_transition_time;
use kontiki_api::core_v1::{ConditionStatus, PodConditionType, PodPhase};
use kontiki_api::object::time_text;
use kontiki_api::pod::InitContainer;
use kontiki_json::Value;
use kontiki_model::core_v1;

use super::StatusInput;

use crate::pod::view::Condition;
use crate::pod::{preemption, restart_rounds};
use crate::runtime::runtime_status::ContainerState;

const RESIZE_PENDING: PodConditionType = PodConditionType::PodResizePending;
const RESIZE_IN_PROGRESS: PodConditionType = PodConditionType::PodResizeInProgress;
const DISRUPTION_TARGET: PodConditionType = PodConditionType::DisruptionTarget;

/// Returns the kubelet's conditions, followed by the unchanged conditions of other components.
pub(super) fn conditions(
    input: &StatusInput<'_>,
    phase: PodPhase,
    init: &[Value],
    main: &[Value],
) -> Vec<Condition> {
    let (spec, written) = (&input.pod.spec, &input.pod.status.conditions);
    let is_completed = matches!(phase, PodPhase::Succeeded | PodPhase::Failed);
    let names_without = |statuses: &[Value], predicate: &dyn Fn(&Value) -> bool| -> Vec<String> {
        statuses
            .iter()
            .filter(|s| !predicate(s))
            .map(|s| core_v1::ContainerStatus::of(s).name().get().to_owned())
            .collect()
    };
    let is_ready = |s: &Value| core_v1::ContainerStatus::of(s).ready().get();
    let is_sidecar = |s: &Value| {
        let mut init = spec.init_containers.iter();
        init.any(|c| core_v1::ContainerStatus::of(s).name().get() == c.name && c.is_sidecar())
    };
    let is_initialized = |s: &Value| {
        if is_sidecar(s) {
            core_v1::ContainerStatus::of(s).started().get()
        } else {
            is_ready(s)
        }
    };
    let listed = |names: &[String]| format!("[{}]", names.join(" "));
    let mut out: Vec<Condition> = Vec::new();
    let mut add =
        |kind: PodConditionType, is_true: bool, reason: Option<&str>, message: Option<String>| {
            let reason = reason.filter(|_| !is_true || is_completed);
            let message = message.filter(|_| !is_true);
            out.push(condition(input, kind, is_true, reason, message));
        };
    let has_sandbox = input.observed().ready_sandbox().is_some();
    let can_start = has_sandbox && !is_completed;
    let why_not = match input.observed().sandboxes[..] {
        [] => "no pod sandbox exists",
        _ => "pod sandbox is not ready",
    };
    add(
        PodConditionType::PodReadyToStartContainers,
        can_start,
        (!can_start).then_some("PodSandboxNotReady"),
        Some(why_not.to_owned()),
    );
    let uninitialized = names_without(init, &is_initialized);
    // The runtime can have lost init containers after the main containers were started.
    let main_started = spec.containers.iter().any(|c| {
        let latest = input.observed().latest_container(&c.name);
        latest.is_some_and(|s| s.state != ContainerState::Created)
    });
    let init_ok = uninitialized.is_empty() || phase == PodPhase::Succeeded || main_started;
    let message = format!(
        "containers with incomplete status: {}",
        listed(&uninitialized)
    );
    let reason = if init_ok {
        (phase == PodPhase::Succeeded).then_some("PodCompleted")
    } else {
        Some("ContainersNotInitialized")
    };
    add(
        PodConditionType::Initialized,
        init_ok,
        reason,
        Some(message),
    );
    let mut unready = names_without(init, &|s: &Value| !is_sidecar(s) || is_ready(s));
    unready.extend(names_without(main, &is_ready));
    let containers_ready = unready.is_empty() && phase == PodPhase::Running;
    let reason = match phase {
        PodPhase::Succeeded => "PodCompleted",
        PodPhase::Failed => "PodFailed",
        _ => "ContainersNotReady",
    };
    let message =
        (!is_completed).then(|| format!("containers with unready status: {}", listed(&unready)));
    let gates: Vec<&str> = spec
        .readiness_gates
        .iter()
        .map(|g| g.condition_type.as_str())
        .filter(|g| {
            !written
                .iter()
                .any(|c| c.kind == *g && c.status == ConditionStatus::True)
        })
        .collect();
    // A pod that the kubelet ends gets no more traffic, although its containers may still run.
    let failure = input.state.failure.as_ref();
    let ready = containers_ready && gates.is_empty() && failure.is_none();
    let (ready_reason, ready_message) = if let Some(failure) = failure.filter(|_| containers_ready)
    {
        (&*failure.reason, Some(failure.message.clone()))
    } else if containers_ready && !ready {
        let missing = gates.iter().map(|g| format!("corresponding condition of pod readiness gate \"{g}\" does not exist or is not True."));
        (
            "ReadinessGatesNotReady",
            Some(missing.collect::<Vec<_>>().join(", ")),
        )
    } else {
        (reason, message.clone())
    };
    add(
        PodConditionType::Ready,
        ready,
        Some(ready_reason),
        ready_message,
    );
    add(
        PodConditionType::ContainersReady,
        containers_ready,
        Some(reason),
        message,
    );
    add(PodConditionType::PodScheduled, true, None, None);
    out.extend(
        restart_rounds::has_restart_all_rule(input.pod)
            .then(|| all_containers_restarting(input, phase)),
    );
    out.extend(resize(input).into_iter().filter(|_| !is_completed));
    if input
        .state
        .forced_termination
        .is_some_and(|t| t.sets_disruption_target)
    {
        let reason = Some("TerminationByKubelet");
        let message = input.state.failure.as_ref().map(|f| match &*f.reason {
            preemption::REASON => preemption::CONDITION_MESSAGE.to_owned(),
            _ => f.message.clone(),
        });
        out.push(condition(input, DISRUPTION_TARGET, true, reason, message));
    }

    let is_own = |kind: &str| {
        [RESIZE_PENDING, RESIZE_IN_PROGRESS]
            .iter()
            .any(|own| own.as_ref() == kind)
            || out.iter().any(|c| c.kind == kind)
    };
    let others = written.iter().filter(|c| !is_own(&c.kind));
    let others: Vec<Condition> = others.cloned().collect();
    out.extend(others);
    out
}

/// The condition of a pod with the restart rule `RestartAllContainers`. Each restart of all its
/// containers begins a new *restart round*.
fn all_containers_restarting(input: &StatusInput<'_>, phase: PodPhase) -> Condition {
    let (is_restarting, reason) = match phase {
        PodPhase::Succeeded => (false, Some("PodCompleted")),
        PodPhase::Failed => (false, Some("PodFailed")),
        _ if restart_rounds::is_restarting_all_containers(input.observed()) => {
            (true, Some("RestartAllContainersStarted"))
        }
        _ => (false, None),
    };
    let message = is_restarting.then(|| "container exited with restart policy rule".to_owned());
    let kind = PodConditionType::AllContainersRestarting;
    condition(input, kind, is_restarting, reason, message)
}

/// Returns the conditions of an unfinished in-place resize.
fn resize(input: &StatusInput<'_>) -> Vec<Condition> {
    let mut out = Vec::new();
    if let Some(p) = &input.state.resize.pending {
        let (reason, message) = (Some(p.reason.as_str()), Some(p.message.clone()));
        out.push(condition(input, RESIZE_PENDING, true, reason, message));
    }
    if let Some(progress) = input.resize_in_progress {
        let message = progress.error.clone();
        let reason = message.is_some().then_some("Error");
        out.push(Condition {
            observed_generation: Some(progress.generation).filter(|g| *g > 0),
            ..condition(input, RESIZE_IN_PROGRESS, true, reason, message)
        });
    }
    out
}

fn condition(
    input: &StatusInput<'_>,
    kind: PodConditionType,
    is_true: bool,
    reason: Option<&str>,
    message: Option<String>,
) -> Condition {
    let new = Condition {
        kind: kind.as_ref().to_owned(),
        status: ConditionStatus::from(is_true).into(),
        observed_generation: Some(input.pod.metadata.generation).filter(|g| *g > 0),
        last_heartbeat_time: None,
        last_probe_time: None,
        last_transition_time: Some(time_text(input.now)),
        reason: reason.map(str::to_owned),
        message,
    };
    keep_transition_time(&input.pod.status.conditions, new)
}

//! Tests of the computed pod status: phase, conditions and container statuses for a given state on
//! the node. No I/O.

use kontiki_json::json;

use super::*;
use crate::pod::state::{PodWorkerState, StatusReason};
use crate::runtime::runtime_status::{RestartReason, SandboxStatus};

#[allow(
    clippy::needless_pass_by_value,
    reason = "a json! reads better at the calls"
)]
fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "n", "uid": "u", "generation": 2});
    kontiki_json::from_value(json!({"metadata": meta, "spec": spec})).expect("a pod")
}

fn container(name: &str, attempt: u32, state: ContainerState, exit_code: i32) -> ContainerStatus {
    let t = |s| Timestamp::from_second(s).expect("in range");
    ContainerStatus {
        id: format!("{name}{attempt}"),
        name: name.into(),
        attempt,
        state,
        exit_code,
        started_at: Some(t(100)),
        finished_at: (state == ContainerState::Exited).then(|| t(110)),
        ..ContainerStatus::default()
    }
}

fn with_sandbox(containers: Vec<ContainerStatus>) -> PodRuntimeStatus {
    let sandbox = SandboxStatus {
        id: "s".into(),
        ready: true,
        ips: vec!["10.244.0.9".into()],
        ..SandboxStatus::default()
    };
    PodRuntimeStatus {
        sandboxes: vec![sandbox],
        containers,
    }
}

/// The inputs of the status computation other than the pod and what the container runtime reports.
#[derive(Default)]
struct ExtraInputs {
    state: PodState,
    probes: HashMap<String, ProbeResults>,
    /// When the crash backoff of each container ends, by its name.
    restart_at: HashMap<String, Timestamp>,
    /// The resources that the running containers have.
    applied: PodResources,
    resize: Option<ResizeProgress>,
}

fn status(pod: &Pod, observed: PodRuntimeStatus, mut case: ExtraInputs) -> Value {
    case.state.runtime.observed = observed;
    compute(&StatusInput {
        pod,
        state: &case.state,
        probes: &case.probes,
        restart_at: &case.restart_at,
        applied_resources: &case.applied,
        resize_in_progress: case.resize.as_ref(),
        host_ips: &[[192, 0, 2, 1].into()],
        now: Timestamp::from_second(120).expect("in range"),
    })
}

fn condition_of(s: &Value, kind: &str) -> String {
    let all = s["conditions"].as_array().expect("a list");
    all.iter().find(|c| c["type"] == kind).expect("there")["status"]
        .as_str()
        .expect("text")
        .to_owned()
}

fn with_passing_probes(id: &str) -> ExtraInputs {
    let results = ProbeResults {
        started: true,
        ready: true,
        failed_probe: None,
    };
    ExtraInputs {
        probes: [(id.to_owned(), results)].into(),
        ..ExtraInputs::default()
    }
}

#[test]
fn a_pod_goes_from_pending_to_running_and_ready() {
    let test_pod = pod(json!({"containers": [{"name": "c", "image": "i"}]}));
    let pod_status = status(
        &test_pod,
        PodRuntimeStatus::default(),
        ExtraInputs::default(),
    );
    assert_eq!(pod_status["phase"], "Pending");
    assert_eq!(
        pod_status["containerStatuses"][0]["state"]["waiting"]["reason"],
        "ContainerCreating"
    );
    assert_eq!(
        condition_of(&pod_status, "PodReadyToStartContainers"),
        "False"
    );
    assert_eq!(
        pod_status["conditions"][0]["message"],
        "no pod sandbox exists"
    );
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 0, ContainerState::Running, 0)]),
        with_passing_probes("c0"),
    );
    assert_eq!(
        (&pod_status["phase"], &pod_status["podIP"]),
        (&json!("Running"), &json!("10.244.0.9"))
    );
    assert_eq!(pod_status["observedGeneration"], 2);
    for c in [
        "Ready",
        "ContainersReady",
        "Initialized",
        "PodScheduled",
        "PodReadyToStartContainers",
    ] {
        assert_eq!(condition_of(&pod_status, c), "True", "{c}");
    }
}

#[test]
fn a_pod_that_runs_again_loses_the_reason_of_its_end() {
    let mut test_pod = pod(json!({"containers": [{"name": "c", "image": "i"}]}));
    test_pod.status.reason = Some("Terminated".into());
    let running = with_sandbox(vec![container("c", 1, ContainerState::Running, 0)]);
    let pod_status = status(&test_pod, running, with_passing_probes("c1"));
    assert_eq!(pod_status["phase"], "Running");
    assert!(pod_status["reason"].is_null(), "{pod_status}");
}

#[test]
fn with_init_containers_all_containers_wait_for_initialization() {
    let test_pod = pod(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    for observed in [PodRuntimeStatus::default(), with_sandbox(vec![])] {
        let pod_status = status(&test_pod, observed, ExtraInputs::default());
        for list in ["initContainerStatuses", "containerStatuses"] {
            let reason = &pod_status[list][0]["state"]["waiting"]["reason"];
            assert_eq!(reason, "PodInitializing", "{list}");
        }
    }
}

#[test]
fn an_unready_container_or_readiness_gate_makes_the_pod_unready() {
    let test_pod = pod(json!({"containers": [{"name": "c"}]}));
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 0, ContainerState::Running, 0)]),
        ExtraInputs::default(),
    );
    assert_eq!(
        (
            pod_status["phase"].as_str(),
            condition_of(&pod_status, "Ready").as_str()
        ),
        (Some("Running"), "False")
    );
    let test_pod =
        pod(json!({"readinessGates": [{"conditionType": "x/y"}], "containers": [{"name": "c"}]}));
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 0, ContainerState::Running, 0)]),
        with_passing_probes("c0"),
    );
    assert_eq!(
        (
            condition_of(&pod_status, "ContainersReady").as_str(),
            condition_of(&pod_status, "Ready").as_str()
        ),
        ("True", "False")
    );
}

#[test]
fn a_container_in_crash_backoff_has_its_termination_as_last_state() {
    let test_pod = pod(json!({"containers": [{"name": "c"}]}));
    let until = Timestamp::from_second(130).expect("in range");
    let c = ExtraInputs {
        restart_at: [("c".to_owned(), until)].into(),
        ..ExtraInputs::default()
    };
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 3, ContainerState::Exited, 2)]),
        c,
    );
    let c = &pod_status["containerStatuses"][0];
    assert_eq!(c["state"]["waiting"]["reason"], "CrashLoopBackOff");
    assert_eq!(c["lastState"]["terminated"]["exitCode"], 2);
    assert_eq!(
        (&c["restartCount"], &pod_status["phase"]),
        (&json!(3), &json!("Running"))
    );
}

#[test]
fn an_evicted_pod_is_not_ready_while_its_containers_stop() {
    let test_pod = pod(json!({"containers": [{"name": "c"}]}));
    let running = with_sandbox(vec![container("c", 0, ContainerState::Running, 0)]);
    let mut case = with_passing_probes("c0");
    case.state.failure = Some(StatusReason::new("Evicted", "the disk is full"));
    let pod_status = status(&test_pod, running, case);
    assert_eq!(pod_status["phase"], "Running");
    assert_eq!(pod_status["reason"], "Evicted");
    assert_eq!(condition_of(&pod_status, "Ready"), "False");
}

#[test]
fn the_final_phase_follows_from_exit_codes_or_the_kubelets_reason() {
    let test_pod =
        pod(json!({"restartPolicy": "Never", "containers": [{"name": "a"}, {"name": "b"}]}));
    let both = |code| {
        with_sandbox(vec![
            container("a", 0, ContainerState::Exited, 0),
            container("b", 0, ContainerState::Exited, code),
        ])
    };
    assert_eq!(
        status(&test_pod, both(0), ExtraInputs::default())["phase"],
        "Succeeded"
    );
    assert_eq!(
        status(&test_pod, both(1), ExtraInputs::default())["phase"],
        "Failed"
    );
    let mut case = ExtraInputs::default();
    case.state.failure = Some(StatusReason {
        reason: "DeadlineExceeded".into(),
        message: "too long".into(),
    });
    let pod_status = status(&test_pod, PodRuntimeStatus::default(), case);
    assert_eq!(
        (&pod_status["phase"], &pod_status["reason"]),
        (&json!("Failed"), &json!("DeadlineExceeded"))
    );
    // No container is reported as waiting, because `kubectl get pods` would show that instead of
    // the reason.
    assert_eq!(pod_status.get("containerStatuses"), None);
}

#[test]
fn the_last_state_is_kept_when_the_runtime_has_lost_the_container() {
    let mut test_pod = pod(json!({"containers": [{"name": "c"}]}));
    let last = json!({"terminated": {"exitCode": 9}});
    test_pod.status.container_statuses =
        kontiki_json::from_value(json!([{"name": "c", "restartCount": 1, "lastState": last}]))
            .expect("read");
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 1, ContainerState::Running, 0)]),
        with_passing_probes("c1"),
    );
    assert_eq!(pod_status["containerStatuses"][0]["lastState"], last);
}

#[test]
fn a_container_that_vanished_while_it_ran_is_reported_as_container_status_unknown() {
    let mut test_pod = pod(json!({"containers": [{"name": "c"}]}));
    let running = json!({"running": {"startedAt": "1970-01-01T00:00:05Z"}});
    let written = json!([{"name": "c", "restartCount": 1, "containerID": "x", "state": running}]);
    test_pod.status.container_statuses = kontiki_json::from_value(written).expect("read");
    // The last state is kept before the next container exists, and while it runs.
    let next = container("c", 2, ContainerState::Running, 0);
    for containers in [vec![], vec![next]] {
        let pod_status = status(&test_pod, with_sandbox(containers), ExtraInputs::default());
        let last = &pod_status["containerStatuses"][0]["lastState"]["terminated"];
        assert_eq!(last["reason"], "ContainerStatusUnknown");
    }
    // The runtime still has the old container, and is creating the next one.
    let both = vec![
        container("c", 2, ContainerState::Created, 0),
        container("c", 1, ContainerState::Exited, 3),
    ];
    let pod_status = status(&test_pod, with_sandbox(both), ExtraInputs::default());
    let last = &pod_status["containerStatuses"][0]["lastState"]["terminated"];
    assert_eq!(last["exitCode"], 3);
}

#[test]
fn a_terminal_pod_keeps_its_status_when_its_containers_are_removed() {
    let mut test_pod = pod(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    let exited = vec![container("c", 0, ContainerState::Exited, 0)];
    let end = status(&test_pod, with_sandbox(exited), ExtraInputs::default());
    test_pod.status = kontiki_json::from_value(end.clone()).expect("read");
    let pod_status = status(&test_pod, with_sandbox(vec![]), ExtraInputs::default());
    assert_eq!(pod_status["containerStatuses"], end["containerStatuses"]);
    assert_eq!(pod_status["phase"], "Succeeded");
}

#[test]
fn an_ephemeral_container_does_not_affect_readiness_and_keeps_its_state() {
    let spec = json!({"containers": [{"name": "c"}], "ephemeralContainers": [{"name": "debug"}]});
    let mut test_pod = pod(spec);
    let both = vec![
        container("c", 0, ContainerState::Running, 0),
        container("debug", 0, ContainerState::Exited, 1),
    ];
    let pod_status = status(&test_pod, with_sandbox(both), with_passing_probes("c0"));
    let end = pod_status["ephemeralContainerStatuses"].clone();
    assert_eq!(end[0]["state"]["terminated"]["exitCode"], 1);
    assert_eq!(condition_of(&pod_status, "Ready"), "True");
    test_pod.status.ephemeral_container_statuses =
        kontiki_json::from_value(end.clone()).expect("read");
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![container("c", 1, ContainerState::Running, 0)]),
        with_passing_probes("c1"),
    );
    assert_eq!(
        pod_status["ephemeralContainerStatuses"][0]["state"],
        end[0]["state"]
    );
    // A container that was reported as lost may reappear in the runtime.
    let reappeared = vec![container("debug", 0, ContainerState::Running, 0)];
    let pod_status = status(&test_pod, with_sandbox(reappeared), ExtraInputs::default());
    assert_eq!(
        pod_status["ephemeralContainerStatuses"][0]["state"],
        end[0]["state"]
    );
}

#[test]
fn a_resize_shows_allocated_and_applied_resources() {
    let pod_with_cpu = |cpu: &str| {
        let resources = json!({"requests": {"cpu": cpu}});
        pod(json!({"containers": [{"name": "c", "resources": resources}]}))
    };
    let observed = || with_sandbox(vec![container("c", 0, ContainerState::Running, 0)]);
    let case = |resize| ExtraInputs {
        applied: PodResources::of(&pod_with_cpu("1")),
        resize,
        ..with_passing_probes("c0")
    };
    let progress = ResizeProgress {
        generation: 2,
        error: Some("no".into()),
    };
    let mut p = pod_with_cpu("2");
    let pod_status = status(&p, observed(), case(Some(progress)));
    let c = &pod_status["containerStatuses"][0];
    assert_eq!(c["allocatedResources"], json!({"cpu": "2"}));
    assert_eq!(c["resources"], json!({"requests": {"cpu": "1"}}));
    assert_eq!(condition_of(&pod_status, "PodResizeInProgress"), "True");
    // The condition is removed when the resize is complete.
    p.status.conditions = kontiki_json::from_value(pod_status["conditions"].clone()).expect("read");
    let pod_status = status(&p, observed(), case(None));
    let conditions = pod_status["conditions"].to_string();
    assert!(!conditions.contains("Resize"), "{conditions}");
}

#[test]
fn conditions_of_other_components_and_unchanged_transition_times_are_kept() {
    let mut test_pod = pod(json!({"containers": [{"name": "c"}]}));
    test_pod.status.conditions = kontiki_json::from_value(json!([
        {"type": "x/y", "status": "True"},
        {"type": "PodScheduled", "status": "True", "lastTransitionTime": "1970-01-01T00:00:05Z"},
    ]))
    .expect("read");
    let pod_status = status(&test_pod, with_sandbox(vec![]), ExtraInputs::default());
    assert_eq!(condition_of(&pod_status, "x/y"), "True");
    let scheduled = pod_status["conditions"]
        .as_array()
        .expect("a list")
        .iter()
        .find(|c| c["type"] == "PodScheduled");
    assert_eq!(
        scheduled.expect("there")["lastTransitionTime"],
        "1970-01-01T00:00:05Z"
    );
}

#[test]
fn a_pod_that_is_deleted_before_its_containers_have_run_fails() {
    let mut deleted = pod(json!({"containers": [{"name": "c"}]}));
    deleted.metadata.deletion_timestamp = Some("now".into());
    let since = Timestamp::UNIX_EPOCH;
    for (worker, phase) in [
        (PodWorkerState::Terminating { since }, "Pending"),
        (PodWorkerState::Terminated { since }, "Failed"),
    ] {
        let mut case = ExtraInputs::default();
        case.state.worker_state = worker;
        let status = status(&deleted, PodRuntimeStatus::default(), case);
        assert_eq!(status["phase"], phase);
        assert_eq!(status["containerStatuses"][0]["name"], "c");
    }
}

#[test]
fn a_container_that_exits_cleanly_after_a_failed_probe_waits_for_its_restart() {
    let test_pod = pod(json!({"restartPolicy": "OnFailure", "containers": [{"name": "c"}]}));
    let mut stopped = container("c", 0, ContainerState::Exited, 0);
    stopped.restart_reason = Some(RestartReason::ProbeFailed);
    let pod_status = status(
        &test_pod,
        with_sandbox(vec![stopped]),
        ExtraInputs::default(),
    );
    let reported = &pod_status["containerStatuses"][0];
    assert!(reported["state"]["waiting"].is_object(), "{reported}");
    assert_eq!(reported["lastState"]["terminated"]["exitCode"], 0);
}

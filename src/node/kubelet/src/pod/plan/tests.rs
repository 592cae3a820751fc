//! Tests of the pod planner: each builds a pod and its state on the node, and checks the planned
//! commands. No I/O.
//!
//! The fixture is built with `with_ready_sandbox(id, attempt)` and
//! `with_container(name, attempt, state, exit_code)`, and plans at second 100.

use kontiki_json::{Value, json};

use super::*;
use crate::pod::crash_backoff::CrashBackoff;
use crate::pod::prober::FailedProbe;
use crate::pod::state::{ContainerFailures, OperationFailure, PodSetupState};
use crate::pod::view::resources::pod_limits;
use crate::runtime::container_config::hash;
use crate::runtime::runtime_status::{ContainerState, SandboxStatus};
use crate::volumes::VolumePaths;

mod clock_rollback;
// The order in which containers start, and the last steps of a termination.
mod order;
mod restart_all;

fn time_at(second: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + second).expect("in range")
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "a json! reads better at the calls"
)]
fn pod(spec: Value) -> Pod {
    kontiki_json::from_value(
        json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}),
    )
    .expect("a pod")
}

fn web_pod() -> Pod {
    pod(json!({"containers": [{"name": "web", "image": "i"}]}))
}

/// The input of a plan. Each test changes only the fields that matter to it.
struct PlanFixture {
    pod: Pod,
    state: PodState,
    probes: HashMap<String, ProbeResults>,
    applied: PodResources,
}

impl PlanFixture {
    /// A pod that is set up and has no sandbox yet.
    fn with_pod(pod: Pod) -> PlanFixture {
        let resources = PodSetupState::Ready {
            volume_paths: VolumePaths::new(),
            identities: crate::volumes::MountIdentities::default(),
            refreshed_at: time_at(100),
        };
        PlanFixture {
            applied: PodResources::of(&pod),
            state: PodState {
                setup: resources,
                cgroup_limits: Some(pod_limits(&pod)),
                ..PodState::default()
            },
            pod,
            probes: HashMap::new(),
        }
    }

    fn with_ready_sandbox(mut self, id: &str, attempt: u32) -> PlanFixture {
        let sandbox = SandboxStatus {
            id: id.into(),
            attempt,
            ready: true,
            created_at: time_at(0),
            ips: vec!["10.244.0.2".into()],
        };
        self.state.runtime.observed.sandboxes.insert(0, sandbox);
        self
    }

    fn with_stopped_sandbox(self, id: &str, attempt: u32) -> PlanFixture {
        let mut fixture = self.with_ready_sandbox(id, attempt);
        fixture.observed().sandboxes[0].ready = false;
        fixture
    }

    fn with_container(
        mut self,
        name: &str,
        attempt: u32,
        state: ContainerState,
        exit_code: i32,
    ) -> PlanFixture {
        let spec = self.pod.container(name).expect("in the pod").clone();
        let observed = &mut self.state.runtime.observed;
        let sandbox = observed.sandboxes.first().expect("made before");
        let status = ContainerStatus {
            id: format!("{name}-{attempt}"),
            sandbox_id: sandbox.id.clone(),
            name: name.into(),
            attempt,
            state,
            hash: hash(&spec),
            exit_code,
            finished_at: (state == ContainerState::Exited).then(|| time_at(90)),
            grace_seconds: 7,
            ..ContainerStatus::default()
        };
        if state == ContainerState::Running {
            let healthy = ProbeResults {
                started: true,
                ready: true,
                failed_probe: None,
            };
            self.probes.insert(status.id.clone(), healthy);
        }
        observed.containers.insert(0, status);
        self
    }

    fn observed(&mut self) -> &mut PodRuntimeStatus {
        &mut self.state.runtime.observed
    }

    fn plan(&self) -> PodWorkerPlan {
        plan(&PlanInput {
            pod: &self.pod,
            state: &self.state,
            probes: &self.probes,
            applied_resources: &self.applied,
            now: time_at(100),
        })
    }

    fn commands(&self) -> Vec<PodCommand> {
        self.plan().commands
    }
}

fn failure(retry_at: Timestamp) -> Option<OperationFailure> {
    Some(OperationFailure {
        at: time_at(99),
        retry_at,
        count: 1,
    })
}

fn failures_with_backoff(backoff: CrashBackoff) -> ContainerFailures {
    ContainerFailures {
        crash_backoff: Some(backoff),
        ..ContainerFailures::default()
    }
}

fn start_operation(name: &str) -> PodOperation {
    PodOperation::StartContainer(name.into())
}

fn stop_operation(name: &str, grace_seconds: i64) -> PodOperation {
    PodOperation::StopContainer {
        name: name.into(),
        grace_seconds,
    }
}

fn start_command(name: &str, attempt: u32) -> PodCommand {
    PodCommand::StartContainer {
        name: name.into(),
        attempt,
        sandbox_id: "s".into(),
        round: 0,
    }
}

#[test]
fn a_new_pod_is_set_up_before_its_sandbox_and_containers() {
    let mut case = PlanFixture::with_pod(web_pod());
    let ready = std::mem::take(&mut case.state.setup);
    assert_eq!(case.commands(), [PodCommand::SetUp]);
    case.state.setup = ready;
    assert_eq!(case.commands(), [PodCommand::CreateSandbox { attempt: 0 }]);
    case.state.running_operations.insert(PodOperation::Pod);
    assert_eq!(case.commands(), []);
    case.state.running_operations.clear();
    let mut case = case.with_ready_sandbox("s", 0);
    assert_eq!(case.commands(), [start_command("web", 0)]);
    case.state.running_operations.insert(start_operation("web"));
    assert_eq!(case.commands(), []);
}

#[test]
fn a_healthy_pod_is_left_alone() {
    let case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    assert_eq!(case.plan(), PodWorkerPlan::default());
}

#[test]
fn a_failed_set_up_is_retried_after_its_delay() {
    let mut case = PlanFixture::with_pod(web_pod());
    case.state.pod_operation_failure = failure(time_at(130));
    assert_eq!(
        case.plan(),
        PodWorkerPlan {
            wake_at: Some(time_at(130)),
            ..PodWorkerPlan::default()
        }
    );
}

#[test]
fn init_containers_run_one_after_the_other() {
    let spec =
        json!({"initContainers": [{"name": "a"}, {"name": "b"}], "containers": [{"name": "web"}]});
    let case = PlanFixture::with_pod(pod(spec.clone())).with_ready_sandbox("s", 0);
    assert_eq!(case.commands(), [start_command("a", 0)]);
    let case = case.with_container("a", 0, ContainerState::Running, 0);
    assert_eq!(case.commands(), []);
    let case = PlanFixture::with_pod(pod(spec))
        .with_ready_sandbox("s", 0)
        .with_container("a", 0, ContainerState::Exited, 0);
    assert_eq!(case.commands(), [start_command("b", 0)]);
    let case = case.with_container("b", 0, ContainerState::Exited, 1);
    assert_eq!(
        case.commands(),
        [start_command("b", 1)],
        "restartPolicy Always retries it"
    );
    let case = case.with_container("b", 1, ContainerState::Exited, 0);
    assert_eq!(case.commands(), [start_command("web", 0)]);
}

#[test]
fn a_failed_init_container_terminates_a_pod_with_restart_policy_never() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "a"}], "containers": [{"name": "web"}]});
    let case = PlanFixture::with_pod(pod(spec))
        .with_ready_sandbox("s", 0)
        .with_container("a", 0, ContainerState::Exited, 1);
    let plan = case.plan();
    assert!(plan.is_terminating());
    assert_eq!(plan.commands, [PodCommand::StopSandbox { id: "s".into() }]);
}

#[test]
fn sidecars_start_first_and_stop_last() {
    let spec = json!({
        "initContainers": [{"name": "side", "restartPolicy": "Always"}, {"name": "init"}],
        "containers": [{"name": "web"}], "terminationGracePeriodSeconds": 20,
    });
    let case = PlanFixture::with_pod(pod(spec))
        .with_ready_sandbox("s", 0)
        .with_container("side", 0, ContainerState::Running, 0);
    assert_eq!(case.commands(), [start_command("init", 0)]);
    let mut case = case
        .with_container("init", 0, ContainerState::Exited, 0)
        .with_container("web", 0, ContainerState::Running, 0);
    assert_eq!(case.commands(), []);
    case.pod.metadata.deletion_timestamp = Some("now".into());
    case.state.worker_state = PodWorkerState::Terminating { since: time_at(95) };
    let names = |cmds: Vec<PodCommand>| -> Vec<(String, i64)> {
        cmds.into_iter()
            .map(|c| match c {
                PodCommand::StopContainer {
                    name,
                    grace_seconds,
                    ..
                } => (name, grace_seconds),
                other => panic!("{other:?}"),
            })
            .collect()
    };
    assert_eq!(names(case.commands()), [("web".to_owned(), 20)]);
    case.observed().containers[0].state = ContainerState::Exited;
    assert_eq!(
        names(case.commands()),
        [("side".to_owned(), 15)],
        "five seconds have passed"
    );
}

#[test]
fn crash_backoff_doubles_until_a_long_run_resets_it() {
    let mut case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Exited, 1);
    assert_eq!(
        case.commands(),
        [start_command("web", 1)],
        "the first restart is immediate"
    );
    let first = CrashBackoff::next(None, time_at(90), time_at(90));
    let second = CrashBackoff::next(Some(&first), time_at(95), time_at(95));
    assert_eq!((first.delay.as_secs(), second.delay.as_secs()), (10, 20));
    case.state
        .container_failures
        .insert("web".into(), failures_with_backoff(second));
    assert_eq!(
        case.plan(),
        PodWorkerPlan {
            wake_at: Some(time_at(110)),
            ..PodWorkerPlan::default()
        }
    );
    assert_eq!(
        CrashBackoff::next(Some(&second), time_at(1000), time_at(1000))
            .delay
            .as_secs(),
        10
    );
    let worst = (0..20).fold(first, |c, _| {
        CrashBackoff::next(Some(&c), time_at(90), time_at(90))
    });
    assert_eq!(worst.delay.as_secs(), 300);
}

#[test]
fn restart_policies_decide_which_containers_are_restarted() {
    for (policy, code, is_restarted) in [
        ("Always", 0, true),
        ("OnFailure", 0, false),
        ("OnFailure", 1, true),
        ("Never", 1, false),
    ] {
        let spec =
            json!({"restartPolicy": policy, "containers": [{"name": "web"}, {"name": "other"}]});
        let case = PlanFixture::with_pod(pod(spec)).with_ready_sandbox("s", 0);
        let case = case
            .with_container("web", 0, ContainerState::Exited, code)
            .with_container("other", 0, ContainerState::Running, 0);
        assert_eq!(!case.commands().is_empty(), is_restarted, "{policy} {code}");
    }
}

#[test]
fn a_completed_pod_releases_its_network_and_volumes() {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "web"}]});
    let case = PlanFixture::with_pod(pod(spec.clone()))
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Exited, 0);
    assert_eq!(
        case.commands(),
        [PodCommand::StopSandbox { id: "s".into() }]
    );
    let mut case = PlanFixture::with_pod(pod(spec))
        .with_stopped_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Exited, 0);
    let release = PodCommand::ReleaseSandboxNetwork { id: "s".into() };
    assert_eq!(
        case.commands(),
        [PodCommand::CleanUp, release],
        "the sandbox has died"
    );
    case.state.runtime.released_sandboxes.insert("s".into());
    case.state.setup = PodSetupState::RemovedExceptLogs;
    assert_eq!(case.commands(), []);
}

#[test]
fn a_failed_probe_or_a_new_image_stops_the_container() {
    let mut case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    let failed = Some(FailedProbe {
        kind: "liveness",
        grace_seconds: Some(3),
    });
    case.probes.insert(
        "web-0".into(),
        ProbeResults {
            started: true,
            ready: true,
            failed_probe: failed,
        },
    );
    assert!(
        matches!(
            &case.commands()[..],
            [PodCommand::StopContainer {
                grace_seconds: 3,
                ..
            }]
        ),
        "{:?}",
        case.commands()
    );
    case.state
        .running_operations
        .insert(stop_operation("web", 3));
    assert_eq!(case.commands(), []);
    let mut case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    case.pod.spec.containers[0].image = "other".into();
    assert!(matches!(
        &case.commands()[..],
        [PodCommand::StopContainer {
            grace_seconds: 30,
            ..
        }]
    ));
}

#[test]
fn an_unstarted_container_is_removed_from_a_sandbox_that_is_kept() {
    let case = PlanFixture::with_pod(web_pod())
        .with_stopped_sandbox("old", 0)
        .with_container("web", 0, ContainerState::Exited, 1)
        .with_container("web", 1, ContainerState::Created, 0)
        .with_ready_sandbox("s", 1);
    let removal = PodCommand::RemoveContainer { id: "web-1".into() };
    assert!(case.commands().contains(&removal));
}

#[test]
fn a_broken_sandbox_is_replaced_and_removed() {
    let case = PlanFixture::with_pod(web_pod())
        .with_stopped_sandbox("old", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    assert!(matches!(
        &case.commands()[..],
        [PodCommand::StopContainer { .. }]
    ));
    let case = PlanFixture::with_pod(web_pod())
        .with_stopped_sandbox("old", 0)
        .with_container("web", 0, ContainerState::Exited, 137);
    assert_eq!(case.commands(), [PodCommand::CreateSandbox { attempt: 1 }]);
    // The old sandbox is kept as long as it holds the previous container.
    let old = || "old".to_owned();
    let mut case = case.with_ready_sandbox("s", 1);
    assert_eq!(
        case.commands(),
        [
            PodCommand::ReleaseSandboxNetwork { id: old() },
            start_command("web", 1)
        ]
    );
    case.state.runtime.released_sandboxes.insert(old());
    let case = case.with_container("web", 1, ContainerState::Exited, 1);
    assert_eq!(case.commands(), [start_command("web", 2)]);
    let case = case.with_container("web", 2, ContainerState::Running, 0);
    assert_eq!(case.commands(), [PodCommand::RemoveSandbox { id: old() }]);
}

#[test]
fn a_deleted_pod_is_stopped_and_reported_before_it_is_removed() {
    let mut case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    case.pod.metadata.deletion_timestamp = Some("now".into());
    case.pod.metadata.deletion_grace_period_seconds = Some(5);
    assert!(matches!(
        &case.commands()[..],
        [PodCommand::StopContainer {
            grace_seconds: 5,
            ..
        }]
    ));
    case.state
        .running_operations
        .insert(stop_operation("web", 5));
    assert_eq!(case.commands(), []);
    case.pod.metadata.deletion_grace_period_seconds = Some(0);
    assert!(
        matches!(
            &case.commands()[..],
            [PodCommand::StopContainer {
                grace_seconds: 0,
                ..
            }]
        ),
        "a shorter grace period overrides the running stop"
    );
    case.state.running_operations.clear();
    case.observed().containers[0].state = ContainerState::Exited;
    assert_eq!(
        case.commands(),
        [PodCommand::StopSandbox { id: "s".into() }]
    );
    case.observed().sandboxes[0].ready = false;
    assert_eq!(case.commands(), [], "the final status is reported first");
    case.state.status.is_final = true;
    assert_eq!(
        case.commands(),
        [PodCommand::RemoveSandbox { id: "s".into() }]
    );
    case.state.runtime.observed = PodRuntimeStatus::default();
    assert_eq!(case.commands(), [PodCommand::CleanUp]);
    case.state.setup = PodSetupState::Removed;
    assert_eq!(case.commands(), [PodCommand::DeletePod]);
    case.state.is_removed_from_api = true;
    assert_eq!(case.commands(), []);
}

#[test]
fn without_a_pod_object_the_grace_period_comes_from_the_containers() {
    let mut case = PlanFixture::with_pod(web_pod())
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    case.state.is_removed_from_api = true;
    assert!(matches!(
        &case.commands()[..],
        [PodCommand::StopContainer {
            grace_seconds: 7,
            ..
        }]
    ));
}

#[test]
fn attempts_continue_from_the_restart_count_in_the_status() {
    let mut test_pod = web_pod();
    assert_eq!(
        next_attempt(&test_pod, &PodRuntimeStatus::default(), "web"),
        0
    );
    test_pod.status.container_statuses =
        kontiki_json::from_value(json!([{"name": "web", "restartCount": 4, "containerID": "x"}]))
            .expect("read");
    assert_eq!(
        next_attempt(&test_pod, &PodRuntimeStatus::default(), "web"),
        5
    );
}

#[test]
fn an_ephemeral_container_is_started_once() {
    let spec = json!({"containers": [{"name": "web"}], "ephemeralContainers": [{"name": "debug"}]});
    let case = PlanFixture::with_pod(pod(spec.clone()))
        .with_ready_sandbox("s", 0)
        .with_container("web", 0, ContainerState::Running, 0);
    assert_eq!(case.commands(), [start_command("debug", 0)]);
    let case = case.with_container("debug", 0, ContainerState::Exited, 1);
    assert_eq!(case.commands(), []);
    // The ephemeral container was removed with its sandbox, but the status still lists it.
    let mut case = PlanFixture::with_pod(pod(spec))
        .with_ready_sandbox("s", 1)
        .with_container("web", 1, ContainerState::Running, 0);
    case.pod.status.ephemeral_container_statuses =
        kontiki_json::from_value(json!([{"name": "debug", "containerID": "x"}])).expect("read");
    assert_eq!(case.commands(), []);
}

/// A pod whose only container runs with one CPU and now requests two.
fn fixture_with_resize(policy: &str) -> PlanFixture {
    let spec = |cpu: &str| {
        let resize = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
        let resources = json!({"limits": {"cpu": cpu}});
        let c = json!({"name": "web", "resizePolicy": resize, "resources": resources});
        json!({"restartPolicy": "OnFailure", "containers": [c]})
    };
    let mut c = PlanFixture::with_pod(pod(spec("1"))).with_ready_sandbox("s", 0);
    c = c.with_container("web", 0, ContainerState::Running, 0);
    c.pod = pod(spec("2"));
    c
}

#[test]
fn a_running_container_is_resized_in_place() {
    let mut case = fixture_with_resize("NotRequired");
    assert_eq!(case.commands(), [PodCommand::Resize]);
    case.state.running_operations.insert(PodOperation::Resize);
    assert_eq!(case.commands(), []);
    case.state.running_operations.clear();
    case.state.resize.failure = failure(time_at(130));
    assert_eq!(case.plan().wake_at, Some(time_at(130)));
}

#[test]
fn a_resize_restarts_a_container_whose_policy_requires_it() {
    let mut case = fixture_with_resize("RestartContainer");
    assert!(
        matches!(
            &case.commands()[..],
            [
                PodCommand::Resize,
                PodCommand::StopContainer {
                    restart: Some(RestartReason::SpecChanged),
                    ..
                }
            ]
        ),
        "{:?}",
        case.commands()
    );
    // The container is restarted despite exit code 0 and without backoff, once the pod's cgroup is
    // large enough.
    let ended = &mut case.observed().containers[0];
    (ended.state, ended.restart_reason) =
        (ContainerState::Exited, Some(RestartReason::SpecChanged));
    let crash = CrashBackoff::next(None, time_at(90), time_at(90));
    case.state
        .container_failures
        .insert("web".into(), failures_with_backoff(crash));
    assert_eq!(case.commands(), [PodCommand::Resize]);
    case.state.cgroup_limits = Some(pod_limits(&case.pod));
    assert_eq!(case.commands(), [start_command("web", 1)]);
}

#[test]
fn a_container_that_failed_its_probe_is_restarted_after_exit_code_zero() {
    let spec = json!({"restartPolicy": "OnFailure", "containers": [{"name": "web"}]});
    let case = PlanFixture::with_pod(pod(spec)).with_ready_sandbox("s", 0);
    let mut case = case.with_container("web", 0, ContainerState::Exited, 0);
    assert!(case.plan().is_terminating());
    case.observed().containers[0].restart_reason = Some(RestartReason::ProbeFailed);
    assert_eq!(case.commands(), [start_command("web", 1)]);
}

#[test]
fn only_the_last_two_containers_of_a_name_are_kept() {
    let case = PlanFixture::with_pod(web_pod()).with_ready_sandbox("s", 0);
    let case = case
        .with_container("web", 0, ContainerState::Exited, 1)
        .with_container("web", 1, ContainerState::Exited, 1)
        .with_container("web", 2, ContainerState::Running, 0);
    assert_eq!(
        case.commands(),
        [PodCommand::RemoveContainer { id: "web-0".into() }]
    );
}

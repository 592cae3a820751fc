//! Tests of the pod planner: the order in which containers start, and the last steps of a termination. No I/O.
//!
//! The fixture is built with `with_sandbox(id, attempt, ready)` and `with_container(name, attempt, state, exit_code)`, and plans at second 100.

use super::*;

#[test]
fn containers_wait_for_the_post_start_hook_of_an_earlier_container() {
    let hook = json!({"postStart": {"exec": {"command": ["wait"]}}});
    let spec =
        json!({"containers": [{"name": "a"}, {"name": "proxy", "lifecycle": hook}, {"name": "b"}]});
    let case = Case::of(pod(spec)).sandbox("s", 0, true);
    assert_eq!(case.commands(), [start_of("a", 0), start_of("proxy", 0)]);
    let mut case = case
        .container("a", 0, ContainerState::Running, 0)
        .container("proxy", 0, ContainerState::Running, 0);
    case.state.operations.insert(starting("proxy"));
    assert_eq!(case.commands(), []);
    case.state.operations.clear();
    assert_eq!(case.commands(), [start_of("b", 0)]);
}

#[test]
fn a_shorter_grace_period_overtakes_the_stop_of_a_sidecar() {
    let spec = json!({"initContainers": [{"name": "side", "restartPolicy": "Always"}], "containers": [{"name": "web"}]});
    let mut case =
        Case::of(pod(spec))
            .sandbox("s", 0, true)
            .container("side", 0, ContainerState::Running, 0);
    case.pod.metadata.deletion_timestamp = Some("now".into());
    case.state.worker = PodWorkerState::Terminating { since: at(90) };
    case.state.operations.insert(stopping("side", 25));
    assert_eq!(case.commands(), []);
    case.pod.metadata.deletion_grace_period_seconds = Some(0);
    let operations: Vec<Operation> = case.commands().iter().map(Command::operation).collect();
    assert_eq!(operations, [stopping("side", 0)]);
}

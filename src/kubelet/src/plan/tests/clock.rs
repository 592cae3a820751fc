//! Tests that the pod planner does not wait for the old time after the system clock is set back. No I/O.
//!
//! The fixture is built with `with_sandbox(id, attempt, ready)` and `with_container(name, attempt, state, exit_code)`, and plans at second 100.

use super::*;

#[test]
fn a_crashed_container_does_not_wait_for_a_clock_that_was_set_back() {
    let mut case =
        Case::of(web())
            .sandbox("s", 0, true)
            .container("web", 0, ContainerState::Exited, 1);
    case.observed().containers[0].finished_at = Some(at(3700));
    let backoff = CrashBackoff::next(None, at(3690), at(3690));
    case.state.containers.insert("web".into(), crashed(backoff));
    assert_eq!(case.commands(), [start_of("web", 1)]);
}

#[test]
fn a_retry_does_not_wait_for_a_clock_that_was_set_back() {
    let mut case = Case::of(web());
    case.state.pod_operation_failure = Some(OperationFailure {
        at: at(3700),
        retry_at: at(3701),
        count: 1,
    });
    assert_eq!(case.commands(), []);
    case.state.handle_clock_rollback(at(100));
    assert_eq!(case.commands(), [Command::CreateSandbox { attempt: 0 }]);
}

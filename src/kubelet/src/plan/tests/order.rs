//! Tests of the order in which containers start, and of the last steps of a termination.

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

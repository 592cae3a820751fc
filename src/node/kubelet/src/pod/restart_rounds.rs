//! The restart rule action `RestartAllContainers`: the exit of one container restarts all
//! containers of its pod in the same sandbox, beginning with the init containers. No I/O.
//!
//! Each container has the number of its *round* in an annotation, and a matching exit begins the
//! next round. So the runtime has the whole state: a restart goes on after a restart of the kubelet
//! and without the API, and the previous containers keep their logs.

use jiff::Timestamp;

use kontiki_api::pod::InitContainer;

use crate::pod::view::{Container, Pod, RestartRule};
use crate::runtime::runtime_status::{
    ContainerState, ContainerStatus, PodRuntimeStatus, RestartReason,
};

/// Whether a container of the pod has a `RestartAllContainers` rule.
pub(crate) fn has_restart_all_rule(pod: &Pod) -> bool {
    let mut rules = pod.all_containers().flat_map(|c| &c.restart_policy_rules);
    rules.any(RestartRule::restarts_all_containers)
}

/// The round that new containers belong to.
pub(crate) fn current_round(pod: &Pod, observed: &PodRuntimeStatus) -> u32 {
    let round = |s: &ContainerStatus| {
        s.restart_round
            .saturating_add(ends_round(pod, observed, s).into())
    };
    observed.containers.iter().map(round).max().unwrap_or(0)
}

/// Marks the containers of earlier rounds. Ephemeral containers are not restarted.
pub(crate) fn mark_containers_of_earlier_rounds(pod: &Pod, observed: &mut PodRuntimeStatus) {
    let current = current_round(pod, observed);
    for s in observed
        .containers
        .iter_mut()
        .filter(|s| s.restart_round < current)
    {
        let Some(c) = spec_of(pod, s) else { continue };
        s.is_from_earlier_restart_round = true;
        if !matches_rule(c, s) {
            s.restart_reason = Some(RestartReason::AllContainers);
        }
    }
}

/// Whether a round has ended, and the next one has no container yet.
pub(crate) fn is_restarting_all_containers(observed: &PodRuntimeStatus) -> bool {
    let containers = || observed.containers.iter();
    let ended_round = containers()
        .filter(|s| s.is_from_earlier_restart_round)
        .map(|s| s.restart_round)
        .max();
    ended_round.is_some_and(|ended_round| containers().all(|s| s.restart_round <= ended_round))
}

fn spec_of<'a>(pod: &'a Pod, status: &ContainerStatus) -> Option<&'a Container> {
    pod.all_containers().find(|c| c.name == status.name)
}

fn matches_rule(container: &Container, status: &ContainerStatus) -> bool {
    let rule = container.restart_rule(status.exit_code);
    status.state == ContainerState::Exited && rule.is_some_and(RestartRule::restarts_all_containers)
}

/// Whether the exit of a container begins the next round. The kubelet stops the sidecars of a
/// completed pod, and those exits do not.
fn ends_round(pod: &Pod, observed: &PodRuntimeStatus, status: &ContainerStatus) -> bool {
    spec_of(pod, status).is_some_and(|c| {
        let exited_after_completion = || {
            completed_at(pod, observed, status.restart_round)
                .is_some_and(|at| Some(at) <= status.finished_at)
        };
        matches_rule(c, status) && !(c.is_sidecar() && exited_after_completion())
    })
}

/// When the pod completed in a round: all containers had exited, or an init container had failed,
/// without a restart to come.
fn completed_at(pod: &Pod, observed: &PodRuntimeStatus, round: u32) -> Option<Timestamp> {
    let final_exit = |c: &Container| {
        let latest = observed
            .latest_container(&c.name)
            .filter(|s| s.restart_round == round)?;
        let should_be_restarted =
            c.should_restart_after_exit(latest.exit_code, pod.restart_policy());
        (latest.state == ContainerState::Exited && !should_be_restarted).then_some(latest)
    };
    let init = pod.spec.init_containers.iter();
    if let Some(failed) = init.filter_map(&final_exit).find(|s| s.exit_code != 0) {
        return failed.finished_at;
    }
    let main = pod.spec.containers.iter();
    let times: Option<Vec<Timestamp>> = main.map(|c| final_exit(c)?.finished_at).collect();
    times?.into_iter().max()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn exited(name: &str, round: u32, exit_code: i32, second: i64) -> ContainerStatus {
        ContainerStatus {
            name: name.into(),
            restart_round: round,
            state: ContainerState::Exited,
            exit_code,
            finished_at: Timestamp::from_second(second).ok(),
            ..ContainerStatus::default()
        }
    }

    #[test]
    fn a_sidecar_ends_a_round_unless_the_pod_has_completed_before() {
        let rule = |action: &str, operator: &str, code: i32| json!({"action": action, "exitCodes": {"operator": operator, "values": [code]}});
        let rules = [
            rule("Restart", "In", 7),
            rule("RestartAllContainers", "NotIn", 0),
        ];
        let sidecar =
            json!({"name": "watch", "restartPolicy": "Always", "restartPolicyRules": rules});
        let spec = json!({"restartPolicy": "Never", "initContainers": [sidecar], "containers": [{"name": "main"}]});
        let pod: Pod = kontiki_json::from_value(json!({"spec": spec})).expect("a pod");
        let round = |sidecar, main| {
            let observed = PodRuntimeStatus {
                containers: vec![sidecar, main],
                sandboxes: Vec::new(),
            };
            current_round(&pod, &observed)
        };
        assert_eq!(
            round(exited("watch", 0, 1, 10), exited("main", 0, 137, 11)),
            1
        );
        assert_eq!(
            round(exited("watch", 0, 7, 10), exited("main", 0, 0, 11)),
            0,
            "the first rule counts"
        );
        assert_eq!(
            round(exited("watch", 0, 137, 12), exited("main", 0, 0, 11)),
            0,
            "the pod has completed"
        );
        assert_eq!(
            round(exited("watch", 1, 1, 12), exited("main", 0, 137, 11)),
            2,
            "main has not run in this round"
        );
    }
}

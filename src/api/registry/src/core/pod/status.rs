//! Preparation and validation of updates of a pod's status.

use std::collections::HashMap;
use std::net::IpAddr;

use kontiki_api::names::{dns1123_subdomain_errors, qualified_name_errors};
use kontiki_model::core_v1::{
    Container, ContainerRestartRuleAction, ContainerRestartRuleOnExitCodesOperator as Operator,
    ContainerStatus, OSName, Pod, PodCondition, PodIP, PodSpec, PodStatus, RestartPolicy,
};
use kontiki_model::{Field, FieldMut, List, Report};

use crate::pod_spec::annotations::{validate_annotation_changes, validate_annotations};
use crate::pod_spec::resource_claims::validate_resource_claim_statuses;
use crate::pod_spec::security::validate_id;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::validate_ip;
use crate::validation::seen::Seen;

const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;
const NEGATIVE_GENERATION_MESSAGE: &str = "must be a non-negative integer";

type Statuses<'a> = Field<'a, List<ContainerStatus>>;

/// Restores the fields that older clients do not know.
pub(super) fn prepare(mut status: FieldMut<'_, PodStatus>, old: Field<'_, PodStatus>) {
    if status.read().qos_class().is_empty() {
        status.qos_class().copy_from(old.qos_class());
    }
    if status.read().observed_generation().get() == 0 {
        status
            .observed_generation()
            .copy_from(old.observed_generation());
    }
    if status.read().resource_claim_statuses().is_empty() {
        (status.resource_claim_statuses()).copy_from(old.resource_claim_statuses());
    }
    if !status.read().extended_resource_claim_status().is_set() {
        (status.extended_resource_claim_status()).copy_from(old.extended_resource_claim_status());
    }
    let is_observed = |c: Field<'_, PodCondition>| c.observed_generation().get() != 0;
    if !status.read().conditions().iter().all(is_observed)
        && old.conditions().iter().any(is_observed)
    {
        // Conditions of the same type correspond in their order.
        let mut generations = HashMap::<&str, Vec<_>>::new();
        for condition in old.conditions().iter().rev() {
            generations
                .entry(condition.type_().get())
                .or_default()
                .push(condition.observed_generation().get());
        }
        for mut condition in status.conditions().items() {
            let previous = generations
                .get_mut(condition.read().type_().get())
                .and_then(Vec::pop);
            if let Some(generation) = previous.filter(|generation| *generation != 0) {
                condition.observed_generation().default_zero_to(generation);
            }
        }
    }
}

pub(super) fn validate(pod: Field<'_, Pod>, old_pod: Field<'_, Pod>) -> Errors {
    let mut errors = Errors::new();
    let spec = old_pod.spec();
    let new = pod.status();
    let old = old_pod.status();
    validate_annotation_changes(&mut errors, pod, old_pod);
    validate_annotations(&mut errors, pod.metadata().annotations(), spec);
    validate_conditions(&mut errors, new);
    let nominated = new.nominated_node_name();
    if !nominated.is_empty() && !nominated.equals(old.nominated_node_name()) {
        errors.check_text(nominated, dns1123_subdomain_errors);
        if !spec.node_name().is_empty() {
            errors.forbidden(
                nominated,
                "may not be set on pods that are already bound to a node",
            );
        }
    }
    if old.qos_class().is_set() {
        errors.check_immutable(new.qos_class(), old.qos_class());
    }
    for (containers, statuses, previous) in [
        (
            spec.containers(),
            new.container_statuses(),
            old.container_statuses(),
        ),
        (
            spec.init_containers(),
            new.init_container_statuses(),
            old.init_container_statuses(),
        ),
    ] {
        validate_transitions(&mut errors, statuses, previous, Some((spec, containers)));
        validate_users(&mut errors, statuses, spec);
        validate_resource_health(&mut errors, statuses, containers);
    }
    let ephemeral = new.ephemeral_container_statuses();
    validate_transitions(
        &mut errors,
        ephemeral,
        old.ephemeral_container_statuses(),
        None,
    );
    validate_users(&mut errors, ephemeral, spec);
    for resources in ephemeral
        .iter()
        .map(|status| status.allocated_resources_status())
    {
        if !resources.is_empty() {
            errors.forbidden(resources, "must not be specified in container status");
        }
    }
    validate_resource_claim_statuses(&mut errors, pod);
    validate_ips(&mut errors, new.pod_ips(), old.pod_ips());
    let first = new.host_ips().item(0);
    if first.is_set() && !first.ip().equals(new.host_ip()) {
        errors.invalid(first.ip(), "must be equal to `hostIP`");
    }
    validate_ips(&mut errors, new.host_ips().cast(), old.host_ips().cast());
    errors
}

fn validate_conditions(errors: &mut Errors, status: Field<'_, PodStatus>) {
    for condition in status.conditions().iter() {
        let kind = condition.type_();
        if kind.variant().is_none() {
            // Upstream capitalizes the name of the field.
            let path = condition.error_path().child("Type");
            errors.check_text(kind.reported_at(&path), qualified_name_errors);
        }
    }
    let generations = status.conditions().iter().map(|c| c.observed_generation());
    for generation in generations.chain([status.observed_generation()]) {
        errors.check_minimum(generation, 0, NEGATIVE_GENERATION_MESSAGE);
    }
}

/// A pod has at most one address of each family.
fn validate_ips(errors: &mut Errors, ips: Field<'_, List<PodIP>>, old: Field<'_, List<PodIP>>) {
    let stored = Seen::from_iter(old.iter().map(|entry| entry.ip().get()));
    for entry in ips
        .iter()
        .filter(|entry| !stored.contains(entry.ip().get()))
    {
        validate_ip(errors, entry.ip().reported_as(entry));
    }
    let is_ipv4 = |index| {
        let ip: IpAddr = ips.item(index).ip().get().parse().ok()?;
        Some(ip.to_canonical().is_ipv4())
    };
    if ips.len() > 2 || (ips.len() == 2 && is_ipv4(0).zip(is_ipv4(1)).is_none_or(|(a, b)| a == b)) {
        errors.invalid(ips, "may specify no more than one IP for each IP family");
    }
}

fn by_name(containers: Field<'_, List<Container>>) -> HashMap<&str, Field<'_, Container>> {
    containers.iter().map(|c| (c.name().get(), c)).collect()
}

/// Containers that have terminated and are not restarted stay terminated. `restartable` is `None`
/// for ephemeral containers, which are never restarted.
fn validate_transitions(
    errors: &mut Errors,
    new: Statuses<'_>,
    old: Statuses<'_>,
    restartable: Option<(Field<'_, PodSpec>, Field<'_, List<Container>>)>,
) {
    let has_ended = |status: &Field<'_, ContainerStatus>| status.state().terminated().is_set();
    let live = Seen::from_iter(
        new.iter()
            .filter(|status| !has_ended(status))
            .map(|s| s.name().get()),
    );
    let mut revived = old
        .iter()
        .filter(|s| has_ended(s) && live.contains(s.name().get()))
        .peekable();
    if revived.peek().is_none() {
        return;
    }
    let (spec, containers) = restartable.unwrap_or((Field::unset(), Field::unset()));
    let mut rules = spec
        .lasting_containers()
        .flat_map(|c| c.restart_policy_rules().iter());
    if rules.any(|rule| {
        rule.action()
            .is(ContainerRestartRuleAction::RestartAllContainers)
    }) {
        return;
    }
    let containers = by_name(containers);
    for status in revived {
        let code = status.state().terminated().exit_code().get();
        let container = containers.get(status.name().get());
        if !container.is_some_and(|container| should_restart(*container, spec, code)) {
            errors.forbidden(
                status.state(),
                "may not be transitioned to non-terminated state",
            );
        }
    }
}

/// Whether a container is restarted after an exit: by one of its rules, or else by its own policy,
/// or else by the pod's policy (upstream's `ContainerShouldRestart`).
fn should_restart(
    container: Field<'_, Container>,
    spec: Field<'_, PodSpec>,
    exit_code: i64,
) -> bool {
    let policy = container
        .restart_policy()
        .cast()
        .present()
        .unwrap_or(spec.restart_policy());
    let mut conditions = container
        .restart_policy_rules()
        .iter()
        .map(|rule| rule.exit_codes());
    policy.is(RestartPolicy::Always)
        || (policy.is(RestartPolicy::OnFailure) && exit_code != 0)
        || conditions.any(|codes| {
            let is_listed = codes.values().iter().any(|code| code.get() == exit_code);
            codes.operator().is(if is_listed {
                Operator::In
            } else {
                Operator::NotIn
            })
        })
}

fn validate_users(errors: &mut Errors, statuses: Statuses<'_>, spec: Field<'_, PodSpec>) {
    for user in statuses
        .iter()
        .filter_map(|status| status.user().linux().present())
    {
        if spec.os().name().is(OSName::Windows) {
            errors.forbidden(user, "cannot be set for a windows pod");
            continue;
        }
        // An image can name a user that a pod's spec cannot.
        errors.check_between(user.uid(), 0..=u32::MAX.into());
        for id in user.supplemental_groups().iter().chain([user.gid()]) {
            validate_id(errors, id);
        }
    }
}

/// Validates the health of the devices of containers.
fn validate_resource_health(
    errors: &mut Errors,
    statuses: Statuses<'_>,
    containers: Field<'_, List<Container>>,
) {
    if statuses
        .iter()
        .all(|status| status.allocated_resources_status().is_empty())
    {
        return;
    }
    let containers = by_name(containers);
    let claims = containers.iter().flat_map(|(name, c)| {
        c.resources()
            .claims()
            .iter()
            .map(|claim| (*name, claim.name().get(), claim.request().get()))
    });
    let claims = Seen::from_iter(claims);
    for status in statuses.iter() {
        let container = containers.get(status.name().get());
        for resource in status.allocated_resources_status().iter() {
            let name = resource.name();
            match (container, name.get().strip_prefix("claim:")) {
                (Some(_), Some(claim)) => {
                    let (claim, request) = claim.split_once('/').unwrap_or((claim, ""));
                    if !claims.contains((status.name().get(), claim, request)) {
                        let why = "must match one of the container's resource claims in a format \
                            'claim:<claimName>/<request>' or 'claim:<claimName>' if request is \
                            empty";
                        errors.invalid(name, why);
                    }
                }
                (Some(c), None) if !c.resources().requests().entry(name.get()).is_set() => {
                    errors.invalid(name, "must match one of the container's resource requests");
                }
                _ => {}
            }
            let mut ids = Seen::new();
            for device in resource.resources().iter() {
                errors.check_known(device.health());
                if device.message().opt() == Some("") {
                    errors.required(device.message(), "must be non-empty if specified");
                }
                errors.check_bytes(device.message(), HEALTH_MESSAGE_BYTES_MAX);
                errors.check_unique(device.resource_id(), &mut ids);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn validate_status(new: &Value, old: &Value) -> Errors {
        validate(Pod::of(new), Pod::of(old))
    }

    #[test]
    fn terminated_containers_cannot_restart() {
        let restart_errors = |policy: &str, code: i64| {
            let spec = json!({"restartPolicy": policy, "containers": [{"name": "c"}]});
            let old = json!({"spec": spec, "status": {"containerStatuses":
                [{"name": "c", "state": {"terminated": {"exitCode": code}}}]}});
            let new = json!({"spec": spec, "status": {"containerStatuses":
                [{"name": "c", "state": {"running": {}}}]}});
            validate_status(&new, &old).len()
        };
        assert_eq!(
            (
                restart_errors("Always", 0),
                restart_errors("OnFailure", 1),
                restart_errors("OnFailure", 0),
                restart_errors("Never", 1)
            ),
            (0, 0, 1, 1)
        );
    }

    #[test]
    fn the_policy_and_rules_of_a_container_decide_whether_it_can_restart() {
        let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
        for (pod_policy, own_policy, code, errors) in [
            ("Never", "Never", 1, 1),
            ("Never", "Never", 42, 0),
            ("Never", "OnFailure", 0, 1),
            ("Never", "OnFailure", 1, 0),
            ("Never", "Always", 0, 0),
            ("Always", "Never", 1, 1),
        ] {
            let container =
                json!({"name": "c", "restartPolicy": own_policy, "restartPolicyRules": [rule]});
            let in_state = |state: Value| {
                json!({"spec": {"restartPolicy": pod_policy, "containers": [container]},
                    "status": {"containerStatuses": [{"name": "c", "state": state}]}})
            };
            let old = in_state(json!({"terminated": {"exitCode": code}}));
            let new = in_state(json!({"running": {}}));
            let found = validate_status(&new, &old).len();
            assert_eq!(found, errors, "{pod_policy} {own_policy} {code}");
        }
    }

    #[test]
    fn ephemeral_containers_stay_terminated_under_every_policy() {
        let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [1]}});
        for rules in [json!([]), json!([rule])] {
            let in_state = |state: Value| {
                json!({"spec": {"restartPolicy": "Always", "containers": [{"name": "c", "restartPolicyRules": rules}]},
                    "status": {"ephemeralContainerStatuses": [{"name": "debug", "state": state}]}})
            };
            let terminated = in_state(json!({"terminated": {"exitCode": 1}}));
            let running = in_state(json!({"running": {}}));
            assert_eq!(validate_status(&running, &terminated).len(), 1, "{rules}");
            assert_eq!(validate_status(&terminated, &running).len(), 0, "{rules}");
        }
    }
}

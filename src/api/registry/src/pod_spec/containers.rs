//! Validation of regular, init and ephemeral containers, and of their ports.

use kontiki_api::field::Error;
use kontiki_api::names::dns1123_label_errors;
use kontiki_api::pod::InitContainer;
use kontiki_model::core_v1::{
    Container, ContainerPort, PodSpec, ResourceResizeRestartPolicy, RestartPolicy,
    TerminationMessagePolicy,
};
use kontiki_model::{Enum, Field, Json, List, Report};

use super::volumes::VolumeNames;
use super::{env, mounts, probes, resources, restart_rules, security};
use crate::validation::checks::Checks;
use crate::validation::network::validate_port;
use crate::validation::seen::Seen;
use crate::validation::{Errors, port_name_errors};

pub(super) fn validate_containers(
    errors: &mut Errors,
    spec: Field<'_, PodSpec>,
    volumes: &VolumeNames<'_>,
) {
    errors.check_has_items(spec.containers(), "");
    let grace_seconds = spec.termination_grace_period_seconds().opt();
    let mut names = Seen::new();
    for container in spec.containers().iter() {
        validate_container(errors, container, spec, volumes);
        errors.check_unique(container.name(), &mut names);
        probes::validate_probes_and_lifecycle(errors, container, grace_seconds);
        restart_rules::validate(errors, container);
    }
    validate_host_ports(errors, spec.containers().iter());
    for container in spec.init_containers().iter() {
        validate_container(errors, container, spec, volumes);
        if restart_rules::validate_policy(errors, container) {
            restart_rules::validate_rules(errors, container);
        }
        let name = container.name();
        if names.contains(name.get()) {
            errors.duplicate(name);
        } else if !name.is_empty() {
            names.insert(name.get());
        }
        // Upstream checks each init container as a list of one.
        let alone = container.reported_as(spec.init_containers().item(0));
        validate_host_ports(errors, std::iter::once(alone));
        if container.is_sidecar() {
            probes::validate_probes_and_lifecycle(errors, container, grace_seconds);
        } else {
            validate_init_container(errors, container);
        }
    }
    let mut ephemeral_names = Seen::new();
    for container in spec.ephemeral_containers().iter() {
        validate_container(errors, container.cast(), spec, volumes);
        let name = container.name();
        if names.contains(name.get()) || !ephemeral_names.insert(name.get()) {
            errors.duplicate(name);
        }
        let target = container.target_container_name();
        if !target.is_empty() && !names.contains(target.get()) {
            errors.not_found(target);
        }
        validate_ephemeral_container(errors, container.cast());
    }
}

fn probes_and_lifecycle(container: Field<'_, Container>) -> [Field<'_, Json>; 4] {
    [
        container.lifecycle().cast(),
        container.liveness_probe().cast(),
        container.readiness_probe().cast(),
        container.startup_probe().cast(),
    ]
}

/// The rules for init containers that run to completion.
fn validate_init_container(errors: &mut Errors, container: Field<'_, Container>) {
    for field in probes_and_lifecycle(container) {
        errors.check_unset(
            field,
            "may not be set for init containers without restartPolicy=Always",
        );
    }
    for policy in container.resize_policy().iter().map(|p| p.restart_policy()) {
        if policy.is(ResourceResizeRestartPolicy::RestartContainer) {
            let why = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errors.invalid(policy, why);
        }
    }
}

pub(super) fn validate_trimmed_image(errors: &mut Errors, container: Field<'_, Container>) {
    let image = container.image();
    if image.get().trim() != image.get() {
        errors.invalid(image, "must not have leading or trailing whitespace");
    }
}

fn validate_ephemeral_container(errors: &mut Errors, container: Field<'_, Container>) {
    const WHY: &str = "cannot be set for an Ephemeral Container";
    validate_trimmed_image(errors, container);
    let collections: [Field<'_, Json>; 4] = [
        container.ports().cast(),
        container.resources().cast(),
        container.resize_policy().cast(),
        container.restart_policy_rules().cast(),
    ];
    for field in collections
        .into_iter()
        .filter(|f| !f.equals(Field::unset()))
    {
        errors.forbidden(field, WHY);
    }
    errors.check_unset(container.restart_policy(), WHY);
    for field in probes_and_lifecycle(container) {
        errors.check_unset(field, WHY);
    }
    let paths = (container.volume_mounts().iter()).flat_map(|m| [m.sub_path(), m.sub_path_expr()]);
    for path in paths.filter(|path| !path.is_empty()) {
        errors.forbidden(path, WHY);
    }
}

fn validate_container(
    errors: &mut Errors,
    container: Field<'_, Container>,
    spec: Field<'_, PodSpec>,
    volumes: &VolumeNames<'_>,
) {
    errors.check_required_text(container.name(), dns1123_label_errors);
    errors.check_not_empty(container.image());
    errors.check_required_enum(
        container.termination_message_policy(),
        TerminationMessagePolicy::ALL,
    );
    validate_ports(errors, container.ports());
    env::validate_env(errors, container.env());
    env::validate_env_from(errors, container.env_from());
    mounts::validate_mounts(errors, container, volumes);
    mounts::validate_devices(errors, container, volumes);
    errors.check_required_known(container.image_pull_policy());
    resources::validate_container_resources(errors, container.resources());
    let never_restarts = spec.restart_policy().is(RestartPolicy::Never);
    resources::validate_resize_policy(errors, container.resize_policy(), never_restarts);
    if let Some(context) = container.security_context().present() {
        security::validate_security_context(errors, context, spec.host_users().opt());
    }
}

fn validate_ports(errors: &mut Errors, ports: Field<'_, List<ContainerPort>>) {
    let mut names = Seen::new();
    for port in ports.iter() {
        let name = port.name();
        if !name.is_empty() {
            let messages = port_name_errors(name.get());
            if messages.is_empty() && !names.insert(name.get()) {
                errors.duplicate(name);
            }
            errors.invalid_each(name, messages);
        }
        match port.container_port().get() {
            0 => errors.required(port.container_port(), ""),
            _ => validate_port(errors, port.container_port()),
        }
        if port.host_port().get() != 0 {
            validate_port(errors, port.host_port());
        }
        errors.check_required_known(port.protocol());
    }
}

/// Containers that run at the same time cannot share a host port.
fn validate_host_ports<'a>(
    errors: &mut Errors,
    containers: impl Iterator<Item = Field<'a, Container>>,
) {
    let mut seen = Seen::new();
    for port in containers.flat_map(|container| container.ports().iter()) {
        let number = port.host_port().get();
        let key = (port.protocol().get(), port.host_ip().get(), number);
        if number != 0 && !seen.insert(key) {
            let shown = format!("{}/{}/{number}", key.0, key.1);
            errors.push(Error::duplicate(&port.host_port().error_path(), shown));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::pod_spec::defaults::default_pod_spec;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn error_fields(mut spec: Value) -> Vec<String> {
        default_pod_spec(PodSpec::of_mut(&mut spec));
        let volumes = VolumeNames {
            valid: Seen::from_iter(["v"]),
            claims: Seen::new(),
        };
        error_paths(&errors_at("s", &spec, |e, spec| {
            validate_containers(e, spec, &volumes);
        }))
    }

    #[test]
    fn containers_need_names_and_images() {
        assert_eq!(error_fields(json!({})), ["s.containers"]);
        assert_eq!(
            error_fields(json!({"containers": [{}]})),
            ["s.containers[0].name", "s.containers[0].image"]
        );
        let c = json!({"name": "a", "image": "i"});
        assert_eq!(
            error_fields(json!({"containers": [c, c]})),
            ["s.containers[1].name"]
        );
        assert_eq!(
            error_fields(json!({"containers": [c], "initContainers": [c]})),
            ["s.initContainers[0].name"]
        );
    }

    #[test]
    fn ports_are_in_range_and_unique() {
        let ports = json!([{"name": "a", "containerPort": 0}, {"name": "a", "containerPort": 70000},
            {"containerPort": 1, "hostPort": 5}, {"containerPort": 2, "hostPort": 5}]);
        assert_eq!(
            error_fields(json!({"containers": [{"name": "a", "image": "i", "ports": ports}]})),
            [
                "s.containers[0].ports[0].containerPort",
                "s.containers[0].ports[1].name",
                "s.containers[0].ports[1].containerPort",
                "s.containers[0].ports[3].hostPort"
            ]
        );
    }

    #[test]
    fn mounts_refer_to_volumes_and_are_unique() {
        let mounts = json!([{"name": "v", "mountPath": "/a"}, {"name": "w", "mountPath": "/a", "subPath": "../x"}]);
        assert_eq!(
            error_fields(
                json!({"containers": [{"name": "a", "image": "i", "volumeMounts": mounts}]})
            ),
            [
                "s.containers[0].volumeMounts[1].name",
                "s.containers[0].volumeMounts[1].mountPath",
                "s.containers[0].volumeMounts.subPath"
            ]
        );
    }

    #[test]
    fn only_sidecar_containers_have_probes() {
        let init = json!({"name": "b", "image": "i", "livenessProbe": {"tcpSocket": {"port": 1}}});
        let c = json!({"name": "a", "image": "i"});
        assert_eq!(
            error_fields(json!({"containers": [c], "initContainers": [init]})),
            ["s.initContainers[0].livenessProbe"]
        );
        let mut sidecar = init;
        sidecar["restartPolicy"] = "Always".into();
        assert!(error_fields(json!({"containers": [c], "initContainers": [sidecar]})).is_empty());
    }
}

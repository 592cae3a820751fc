//! Validation of the spec of pods and pod templates: the entry points, and pod-level fields such as
//! policies, names and DNS.

use kontiki_api::field::Error;
use kontiki_api::names::{
    dns1123_label_errors, dns1123_subdomain_errors, dns1123_subdomain_with_underscores,
    qualified_name_errors,
};
use kontiki_model::core_v1::{
    DNSPolicy, Pod, PodSpec, PodTemplateSpec, PreemptionPolicy, RestartPolicy,
};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::object_meta::{validate_labels, validate_template_metadata};
use kontiki_model::{Enum, Field, Report};

use super::{
    affinity, annotations, containers, env, operating_system, resource_claims, resources,
    scheduling, security, volumes,
};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::validate_ip;

const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const HOSTNAME_BYTES_MAX: usize = 64;
/// The limit for all search domains together.
const SEARCH_BYTES_MAX: usize = 2048;

pub(crate) fn validate_pod_template(errors: &mut Errors, template: Field<'_, PodTemplateSpec>) {
    // Upstream reports labels and annotations as fields of the template.
    let metadata = template.metadata().reported_as(template);
    let spec = template.spec();
    validate_template_metadata(errors, metadata);
    annotations::validate_annotations(errors, metadata.annotations(), spec);
    validate_pod_spec(errors, spec, None);
    annotations::validate_profiles_agree(errors, metadata.annotations(), spec);
    if !spec.ephemeral_containers().is_empty() {
        let why = "ephemeral containers not allowed in pod template";
        errors.forbidden(spec.ephemeral_containers(), why);
    }
}

/// The rules for both the creation and the updates of a pod.
pub(crate) fn validate_pod(errors: &mut Errors, pod: Field<'_, Pod>) {
    let spec = pod.spec();
    annotations::validate_annotations(errors, pod.metadata().annotations(), spec);
    validate_pod_spec(errors, spec, Some(pod.metadata()));
    if spec.service_account_name().is_empty() {
        for source in spec
            .volumes()
            .iter()
            .flat_map(|v| v.projected().sources().iter())
        {
            let why = "must not be specified when serviceAccountName is not set";
            errors.check_unset(source.service_account_token(), why);
        }
    }
    // Templates may have a blank image, which admission replaces.
    for container in spec.lasting_containers() {
        containers::validate_trimmed_image(errors, container);
    }
}

/// `pod` is the metadata of a pod, and `None` for a template.
fn validate_pod_spec(
    errors: &mut Errors,
    spec: Field<'_, PodSpec>,
    pod: Option<Field<'_, ObjectMeta>>,
) {
    let volumes = volumes::validate_volumes(errors, spec.volumes(), pod);
    containers::validate_containers(errors, spec, &volumes);
    resources::validate_pod_resources(errors, spec);
    resource_claims::validate_resource_claims(errors, spec, pod);
    validate_host_network_ports(errors, spec, pod.is_some());
    errors.check_required_enum(spec.restart_policy(), RestartPolicy::ALL);
    errors.check_required_enum(spec.dns_policy(), DNSPolicy::ALL);
    validate_labels(errors, spec.node_selector());
    security::validate_pod_security_context(errors, spec.security_context(), spec);
    affinity::validate_affinity(errors, spec.affinity());
    validate_dns(errors, spec);
    for gate in spec.readiness_gates().iter() {
        errors.check_text(gate.condition_type(), qualified_name_errors);
    }
    scheduling::validate_scheduling_gates(errors, spec.scheduling_gates());
    scheduling::validate_topology_spread_constraints(errors, spec.topology_spread_constraints());
    validate_host_users(errors, spec);
    validate_hostname_override(errors, spec);
    errors.check_text_unless_empty(spec.service_account_name(), dns1123_subdomain_errors);
    errors.check_text_unless_empty(spec.node_name(), dns1123_subdomain_errors);
    errors.check_between(spec.active_deadline_seconds(), 1..=i32::MAX.into());
    errors.check_text_unless_empty(spec.hostname(), dns1123_label_errors);
    errors.check_text_unless_empty(spec.subdomain(), dns1123_label_errors);
    scheduling::validate_tolerations(errors, spec.tolerations());
    for alias in spec.host_aliases().iter() {
        validate_ip(errors, alias.ip());
        for name in alias.hostnames().iter() {
            errors.check_text(name, dns1123_subdomain_errors);
        }
    }
    errors.check_text_unless_empty(spec.priority_class_name(), dns1123_subdomain_errors);
    errors.check_text_if_set(spec.runtime_class_name(), dns1123_subdomain_errors);
    if let Some(policy) = spec.preemption_policy().present() {
        errors.check_required_enum(policy, PreemptionPolicy::ALL);
    }
    resources::validate_overhead(errors, spec.overhead());
    operating_system::validate(errors, spec);
    env::validate_file_key_ref_volumes(errors, spec);
}

fn validate_host_network_ports(errors: &mut Errors, spec: Field<'_, PodSpec>, is_pod: bool) {
    if !spec.host_network().get() {
        return;
    }
    for port in spec.containers().iter().flat_map(|c| c.ports().iter()) {
        // Only pods get a default for the host port.
        let host_port = port.host_port().get();
        if (is_pod || host_port != 0) && host_port != port.container_port().get() {
            let why = "must match `containerPort` when `hostNetwork` is true";
            errors.invalid(port.host_port(), why);
        }
    }
}

fn validate_host_users(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    const WHY: &str = "when `hostUsers` is false";
    if spec.host_users().opt() != Some(false) {
        return;
    }
    // Upstream capitalizes two of the names.
    for (is_shared, name) in [
        (spec.host_network(), "hostNetwork"),
        (spec.host_pid(), "HostPID"),
        (spec.host_ipc(), "HostIPC"),
    ] {
        if is_shared.get() {
            errors.push(Error::forbidden(&spec.error_path().child(name), WHY));
        }
    }
    // Block devices cannot be ID-mapped into a user namespace.
    for container in spec
        .all_containers()
        .filter(|c| !c.volume_devices().is_empty())
    {
        errors.forbidden(container.volume_devices(), WHY);
    }
}

fn validate_hostname_override(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    let Some(name) = spec.hostname_override().present() else {
        return;
    };
    if spec.set_hostname_as_fqdn().get() {
        errors.forbidden(name, "may not be specified when setHostnameAsFQDN is true");
    }
    if spec.host_network().get() {
        errors.forbidden(name, "may not be specified when hostNetwork is true");
    }
    errors.check_bytes(name, HOSTNAME_BYTES_MAX);
    errors.check_text(name, dns1123_subdomain_errors);
}

fn validate_dns(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    let config = spec.dns_config();
    let servers = config.nameservers();
    if spec.dns_policy().is(DNSPolicy::None) && servers.is_empty() {
        if !config.is_set() {
            return errors.required(config, "must provide `dnsConfig` when `dnsPolicy` is None");
        }
        let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        return errors.required(servers, why);
    }
    if servers.len() > NAMESERVERS_MAX {
        errors.invalid(
            servers,
            format!("must not have more than {NAMESERVERS_MAX} nameservers"),
        );
    }
    for server in servers.iter() {
        validate_ip(errors, server);
    }
    let searches = config.searches();
    if searches.len() > SEARCHES_MAX {
        errors.invalid(
            searches,
            format!("must not have more than {SEARCHES_MAX} search paths"),
        );
    }
    if searches.texts().map(|s| s.len() + 1).sum::<usize>() > SEARCH_BYTES_MAX + 1 {
        let why = "characters (including spaces) in the search list";
        errors.invalid(
            searches,
            format!("must not have more than {SEARCH_BYTES_MAX} {why}"),
        );
    }
    for search in searches.iter().filter(|search| search.get() != ".") {
        let domain = search.get().strip_suffix('.').unwrap_or(search.get());
        errors.invalid_each_showing(search, domain, dns1123_subdomain_with_underscores(domain));
    }
    for option in config.options().iter().filter(|o| o.name().is_empty()) {
        errors.required(option, "must not be empty");
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::pod_spec::defaults::default_pod_spec;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use crate::validation::workload::validate_runs_forever;
    use kontiki_json::Value;

    fn error_fields(mut spec: Value) -> Vec<String> {
        spec["containers"] = json!([{"name": "c", "image": "i"}]);
        default_pod_spec(PodSpec::of_mut(&mut spec));
        error_paths(&errors_at("spec", &spec, |e, spec| {
            validate_pod_spec(e, spec, None);
        }))
    }

    #[test]
    fn minimal_specs_are_valid() {
        assert!(error_fields(json!({})).is_empty());
    }

    #[test]
    fn policies_and_names_are_validated() {
        assert_eq!(
            error_fields(json!({"hostnameOverride": "a.b", "hostNetwork": true})),
            ["spec.hostnameOverride"]
        );
        assert_eq!(
            error_fields(json!({"restartPolicy": "x", "dnsPolicy": "y"})),
            ["spec.restartPolicy", "spec.dnsPolicy"]
        );
        assert_eq!(
            error_fields(json!({"nodeName": "A b", "hostname": "a.b"})),
            ["spec.nodeName", "spec.hostname"]
        );
        assert_eq!(
            error_fields(json!({"activeDeadlineSeconds": 0})),
            ["spec.activeDeadlineSeconds"]
        );
        assert_eq!(
            error_fields(json!({"preemptionPolicy": "x"})),
            ["spec.preemptionPolicy"]
        );
    }

    #[test]
    fn dns_none_needs_nameservers() {
        assert_eq!(
            error_fields(json!({"dnsPolicy": "None"})),
            ["spec.dnsConfig"]
        );
        assert_eq!(
            error_fields(json!({"dnsPolicy": "None", "dnsConfig": {}})),
            ["spec.dnsConfig.nameservers"]
        );
        assert_eq!(
            error_fields(json!({"dnsConfig": {"nameservers": ["x"]}})),
            ["spec.dnsConfig.nameservers[0]"]
        );
    }

    #[test]
    fn search_domains_may_have_underscores_and_one_final_dot() {
        let errors_of = |domain: &str| error_fields(json!({"dnsConfig": {"searches": [domain]}}));
        for domain in ["_sip._tcp.example.com", "a_b.example.com.", "."] {
            assert!(errors_of(domain).is_empty(), "{domain}");
        }
        for domain in ["__a.com", "a_.com", "_", "a.com..", ""] {
            assert_eq!(
                errors_of(domain),
                ["spec.dnsConfig.searches[0]"],
                "{domain}"
            );
        }
    }

    #[test]
    fn a_negative_grace_period_is_valid() {
        assert!(error_fields(json!({"terminationGracePeriodSeconds": -1})).is_empty());
    }

    #[test]
    fn the_workload_limits_the_restart_policy() {
        let mut t = json!({"spec": {"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"}});
        default_pod_spec(PodSpec::of_mut(&mut t["spec"]));
        let e = errors_at("t", &t, |e, t| {
            validate_pod_template(e, t);
            validate_runs_forever(e, t, "ReplicaSet");
        });
        assert_eq!(error_paths(&e), ["t.spec.restartPolicy"]);
    }
}

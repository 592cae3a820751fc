//! Validation of Services (upstream's `ValidateService` and `ValidateServiceUpdate`).

use kontiki_api::field::{ErrorKind, Path};
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::core_v1::{Service, ServiceAffinity, ServicePort, ServiceSpec, ServiceType};
use kontiki_model::object_meta::validate_labels;
use kontiki_model::{Field, List, Report};

use super::node_ports::needs_health_check_port;
use super::{
    ip_families, is_externally_accessible, is_headless, is_load_balancer, needs_cluster_ip, spec_of,
};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::annotation;
use crate::validation::network::{
    validate_cidr, validate_endpoint_ip, validate_hostname, validate_ip, validate_port,
    validate_port_or_name,
};
use crate::validation::seen::Seen;

/// The limit for the timeout of session affinity: a day.
const AFFINITY_SECONDS_MAX: i64 = 86400;

pub(super) const TOPOLOGY_HINTS_ANNOTATION: &str = "service.kubernetes.io/topology-aware-hints";

const TOPOLOGY_MODE_ANNOTATION: &str = "service.kubernetes.io/topology-mode";

const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

const ONLY_LOAD_BALANCERS: &str = "may only be used when `type` is 'LoadBalancer'";

pub(super) fn validate(object: &Value) -> Errors {
    let mut errors = Errors::new();
    // Upstream validates the cluster IPs before it allocates, and then reports nothing else.
    validate_cluster_ips(&mut errors, Service::of(object).spec());
    if !errors.is_empty() {
        return errors;
    }
    validate_except_cluster_ips(object)
}

pub(super) fn validate_except_cluster_ips(object: &Value) -> Errors {
    let mut errors = Errors::new();
    let service = Service::of(object);
    let spec = service.spec();
    let hints = annotation(service.metadata(), TOPOLOGY_HINTS_ANNOTATION);
    let mode = annotation(service.metadata(), TOPOLOGY_MODE_ANNOTATION);
    if hints.is_set() && mode.is_set() && !mode.equals(hints) {
        let why =
            format!("must match annotations[{TOPOLOGY_HINTS_ANNOTATION}] when both are specified");
        errors.invalid(mode, why);
    }
    if spec.ports().is_empty() && !is_headless(spec) && !spec.type_().is(ServiceType::ExternalName)
    {
        errors.required(spec.ports(), "");
    }
    validate_type_fields(&mut errors, spec);
    validate_ports(&mut errors, spec.ports());
    validate_labels(&mut errors, spec.selector());
    validate_session_affinity(&mut errors, spec);
    for ip in spec.external_ips().iter() {
        if validate_ip(&mut errors, ip).is_some() {
            validate_endpoint_ip(&mut errors, ip);
        }
    }
    errors.check_required_known(spec.type_());
    validate_unique_ports(&mut errors, spec.ports());
    validate_load_balancer(&mut errors, service);
    validate_traffic_policies(&mut errors, spec);
    errors
}

fn validate_type_fields(errors: &mut Errors, spec: Field<'_, ServiceSpec>) {
    match spec.type_().variant() {
        Some(ServiceType::LoadBalancer | ServiceType::NodePort) if is_headless(spec) => {
            let why = format!(
                "may not be set to 'None' for {} services",
                spec.type_().get()
            );
            errors.invalid(spec.cluster_ips().item(0), why);
        }
        Some(ServiceType::ClusterIP) => {
            for port in spec.ports().iter().filter(|p| p.node_port().get() != 0) {
                errors.forbidden(
                    port.node_port(),
                    "may not be used when `type` is 'ClusterIP'",
                );
            }
        }
        Some(ServiceType::ExternalName) => {
            let why = "may not be set for ExternalName services";
            if !spec.cluster_ips().is_empty() {
                errors.forbidden(spec.cluster_ips(), why);
            }
            if !spec.ip_families().is_empty() {
                errors.forbidden(spec.ip_families(), why);
            }
            errors.check_unset(spec.ip_family_policy(), why);
            let target = spec.external_name();
            match target.get().strip_suffix('.').unwrap_or(target.get()) {
                "" => errors.required(target, ""),
                name => errors.invalid_each(target, names::dns1123_subdomain_errors(name)),
            }
        }
        _ => {}
    }
}

fn validate_session_affinity(errors: &mut Errors, spec: Field<'_, ServiceSpec>) {
    let config = spec.session_affinity_config();
    let seconds = config.client_ip().timeout_seconds();
    match errors.check_required_known(spec.session_affinity()) {
        Some(ServiceAffinity::ClientIP) if !(1..=AFFINITY_SECONDS_MAX).contains(&seconds.get()) => {
            let why = format!("must be greater than 0 and less than {AFFINITY_SECONDS_MAX}");
            errors.invalid(seconds, why);
        }
        Some(ServiceAffinity::None) if config.is_set() => {
            errors.forbidden(config, "must not be set when session affinity is None");
        }
        _ => {}
    }
}

pub(super) fn validate_cluster_ips(errors: &mut Errors, spec: Field<'_, ServiceSpec>) {
    if spec.type_().is(ServiceType::ExternalName) {
        return;
    }
    let ips = spec.cluster_ips();
    if !ips.is_empty() && spec.cluster_ip().is_empty() {
        errors.invalid(ips, "must be empty when `clusterIP` is not specified");
    } else if !ips.is_empty() && !ips.item(0).equals(spec.cluster_ip()) {
        errors.invalid(ips, "first value must match `clusterIP`");
    }
    let mut seen = Seen::new();
    for family in spec.ip_families().iter() {
        errors.check_known(family);
        errors.check_unique(family, &mut seen);
    }
    errors.check_known_if_set(spec.ip_family_policy());
    if is_headless(spec) && ips.len() > 1 {
        errors.invalid(ips, "'None' must be the first and only value");
    }
    for ip in ips.iter().skip(is_headless(spec).into()) {
        validate_ip(errors, ip);
    }
    if ips.len() > 2 {
        errors.invalid(ips, "may only hold up to 2 values");
    }
    ip_families::validate(errors, spec);
}

fn validate_load_balancer(errors: &mut Errors, service: Field<'_, Service>) {
    let spec = service.spec();
    // Upstream reports the name of the field in Go.
    let path = Path::new("spec.LoadBalancerSourceRanges");
    let ranges = spec.load_balancer_source_ranges().reported_at(&path);
    let annotation = annotation(service.metadata(), SOURCE_RANGES_ANNOTATION);
    let mut texts = Vec::from_iter(ranges.iter().map(|range| (range, range.get())));
    if ranges.is_empty() && !annotation.get().trim().is_empty() {
        texts.extend(annotation.get().split(',').map(|text| (annotation, text)));
    }
    for (field, text) in texts {
        validate_cidr(errors, Field::root(&text.trim().into()).reported_as(field));
    }
    let allocates = spec.allocate_load_balancer_node_ports();
    if is_load_balancer(spec) {
        errors.check_set(allocates, "");
        return errors.check_text_if_set(spec.load_balancer_class(), names::qualified_name_errors);
    }
    let source = if ranges.is_empty() {
        annotation
    } else {
        ranges.cast()
    };
    for field in [source, allocates.cast(), spec.load_balancer_class()] {
        errors.check_unset(field, ONLY_LOAD_BALANCERS);
    }
}

fn validate_unique_ports(errors: &mut Errors, ports: Field<'_, List<ServicePort>>) {
    let mut seen = Seen::new();
    let mut seen_node_ports = Seen::new();
    for port in ports.iter() {
        let protocol = port.protocol().get();
        let number = port.port().get();
        if !seen.insert((number, protocol)) {
            let go_json = format!(
                "{{\"Name\":\"\",\"Protocol\":{protocol:?},\"AppProtocol\":null,\"Port\":{number},\
\"TargetPort\":0,\"NodePort\":0}}"
            );
            errors.add_with_go_value(ErrorKind::Duplicate, port, go_json, "");
        }
        if port.node_port().get() != 0
            && !seen_node_ports.insert((port.node_port().get(), protocol))
        {
            errors.duplicate(port.node_port());
        }
    }
}

fn validate_traffic_policies(errors: &mut Errors, spec: Field<'_, ServiceSpec>) {
    let external = spec.external_traffic_policy();
    if is_externally_accessible(spec) {
        errors.check_required_known(external);
    } else if !external.is_empty() {
        errors.invalid(
            external,
            "may only be set for externally-accessible services",
        );
    }
    let health_port = spec.health_check_node_port();
    if health_port.get() != 0 && needs_health_check_port(spec) {
        validate_port(errors, health_port);
    } else if health_port.get() != 0 {
        let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is \
            'Local'";
        errors.invalid(health_port, why);
    }
    let distributions = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    if let Some(distribution) = spec.traffic_distribution().present() {
        errors.check_text_in(distribution, &distributions);
    }
    let internal = spec.internal_traffic_policy();
    if !internal.is_set() && needs_cluster_ip(spec) {
        errors.required(internal, "");
    }
    errors.check_known_if_set(internal);
}

/// Validates that immutable fields are unchanged.
pub(super) fn validate_update(new: &Value, old: &Value) -> Errors {
    let mut errors = Errors::new();
    let (spec, old) = (spec_of(new), spec_of(old));
    let why = "may not change once set";
    if needs_cluster_ip(old) && needs_cluster_ip(spec) {
        let ips = spec.cluster_ips();
        // The second cluster IP of a dual-stack Service can be added and released.
        for (i, old_ip) in old.cluster_ips().iter().enumerate().take(ips.len().max(1)) {
            if !ips.item(i).equals(old_ip) {
                errors.invalid(ips.reported_as(old_ip), why);
            }
        }
        let families = spec.ip_families();
        for (family, old_family) in families.iter().zip(old.ip_families().iter()) {
            if !is_headless(spec) && !is_headless(old) && !family.equals(old_family) {
                errors.invalid(families.reported_as(families.item(0)), why);
            }
        }
    }
    let health_port = spec.health_check_node_port();
    if needs_health_check_port(old)
        && needs_health_check_port(spec)
        && !health_port.equals(old.health_check_node_port())
    {
        errors.forbidden(health_port, "field is immutable");
    }
    let class = spec.load_balancer_class();
    if is_load_balancer(old)
        && is_load_balancer(spec)
        && class.opt() != old.load_balancer_class().opt()
    {
        errors.invalid(class, why);
    }
    errors
}

fn validate_ports(errors: &mut Errors, ports: Field<'_, List<ServicePort>>) {
    let mut seen = Seen::new();
    for port in ports.iter() {
        if !port.name().is_empty() {
            errors.check_text(port.name(), names::dns1123_label_errors);
            errors.check_unique(port.name(), &mut seen);
        } else if ports.len() > 1 {
            errors.required(port.name(), "");
        }
        validate_port(errors, port.port());
        errors.check_required_known(port.protocol());
        if port.target_port().is_set() {
            validate_port_or_name(errors, port.target_port());
        }
        errors.check_text_if_set(port.app_protocol(), names::qualified_name_errors);
    }
}

pub(super) fn validate_status(service: Field<'_, Service>) -> Errors {
    let mut errors = Errors::new();
    let all = service.status().load_balancer().ingress();
    if !all.is_empty() && !is_load_balancer(service.spec()) {
        errors.forbidden(all, "may only be used when `spec.type` is 'LoadBalancer'");
        return errors;
    }
    for ingress in all.iter() {
        if !ingress.ip().is_empty() {
            validate_ip(&mut errors, ingress.ip());
            errors.check_set(ingress.ip_mode(), "must be specified when `ip` is set");
            errors.check_known_if_set(ingress.ip_mode());
        } else if ingress.ip_mode().is_set() {
            errors.forbidden(
                ingress.ip_mode(),
                "may not be specified when `ip` is not set",
            );
        }
        validate_hostname(&mut errors, ingress.hostname());
    }
    errors
}

#[cfg(test)]
mod tests;

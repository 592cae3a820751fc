//! The API server's strategy for Ingresses: validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::field::{Error, Path};
use kontiki_api::names;
use kontiki_api::well_known::INGRESS_CLASS_ANNOTATION;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::TypedLocalObjectReference;
use kontiki_model::networking_v1::{
    HTTPIngressPath, IngressBackend, IngressRule, IngressSpec, PathType,
};
use kontiki_model::{Field, Report, networking_v1};

use crate::printers::cells::{joined, load_balancer_addresses, truncated_list_cell};
use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::checks::Checks;
use crate::validation::labels::annotation;
use crate::validation::network::{
    load_balancer_warnings, parse_legacy_ip, validate_hostname, validate_ip, validate_port,
};
use crate::validation::{Errors, port_name_errors};

pub(crate) struct Ingress;

impl Strategy for Ingress {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ing"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        networking_v1::Ingress::of_mut(object)
            .status()
            .set_json(json!({"loadBalancer": {}}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let ingress = networking_v1::Ingress::of(object);
        let mut errors = validate_spec(ingress.spec());
        if let (Some(annotation), Some(class)) = (
            class_annotation(ingress),
            ingress.spec().ingress_class_name().opt(),
        ) && annotation != class
        {
            let at = Path::new("annotations").child(INGRESS_CLASS_ANNOTATION);
            let why = "must match `ingressClassName` when both are specified";
            errors.push(Error::invalid(&at, annotation, why));
        }
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        validate_spec(networking_v1::Ingress::of(new).spec())
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        for point in networking_v1::Ingress::of(new)
            .status()
            .load_balancer()
            .ingress()
            .iter()
        {
            if !point.ip().is_empty() {
                validate_ip(&mut errors, point.ip());
            }
            validate_hostname(&mut errors, point.hostname());
        }
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let ingress = networking_v1::Ingress::of(new);
        if old.is_some()
            || ingress.spec().ingress_class_name().is_set()
            || class_annotation(ingress).is_none()
        {
            return Vec::new();
        }
        vec![format!(
            "annotation {INGRESS_CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' instead"
        )]
    }

    fn status_warnings(&self, new: &Value) -> Vec<String> {
        let status = networking_v1::Ingress::of(new).status();
        load_balancer_warnings(status.load_balancer().cast())
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let ingress = networking_v1::Ingress::of(object);
        let spec = ingress.spec();
        let class = match spec.ingress_class_name().get() {
            "" => class_annotation(ingress).unwrap_or_default(),
            class => class,
        };
        let hosts = spec.rules().iter().map(|rule| rule.host().get());
        let addresses = load_balancer_addresses(ingress.status().load_balancer().cast());
        let ports = if spec.tls().is_empty() {
            "80"
        } else {
            "80, 443"
        };
        vec![
            text_or_none_cell(class),
            truncated_list_cell(hosts.filter(|host| !host.is_empty()), "*"),
            joined(addresses).into(),
            ports.into(),
        ]
    }
}

fn validate_spec(spec: Field<'_, IngressSpec>) -> Errors {
    let mut errors = Errors::new();
    if spec.default_backend().is_set() {
        validate_backend(&mut errors, spec.default_backend());
    } else if spec.rules().is_empty() {
        errors.invalid(
            spec.rules().reported_as(spec),
            "either `defaultBackend` or `rules` must be specified",
        );
    }
    for rule in spec.rules().iter() {
        validate_rule(&mut errors, rule);
    }
    for tls in spec.tls().iter() {
        for host in tls.hosts().iter() {
            errors.check_text(host, host_errors);
        }
        errors.check_text_unless_empty(tls.secret_name(), names::dns1123_subdomain_errors);
    }
    errors.check_text_if_set(spec.ingress_class_name(), names::dns1123_subdomain_errors);
    errors
}

fn validate_rule(errors: &mut Errors, rule: Field<'_, IngressRule>) {
    if parse_legacy_ip(rule.host().get()).is_some() {
        errors.invalid(rule.host(), "must be a DNS name, not an IP address");
    }
    errors.check_text_unless_empty(rule.host(), host_errors);
    let paths = rule.http().paths();
    if rule.http().is_set() && paths.is_empty() {
        errors.required(paths, "");
    }
    for path in paths.iter() {
        validate_path(errors, path);
    }
}

fn validate_path(errors: &mut Errors, http_path: Field<'_, HTTPIngressPath>) {
    if !http_path.path_type().is_set() {
        return errors.required(http_path.path_type(), "pathType must be specified");
    }
    let path = http_path.path();
    let kind = errors.check_known(http_path.path_type());
    let is_strict = matches!(kind, Some(PathType::Exact | PathType::Prefix));
    if kind.is_some() && (is_strict || !path.is_empty()) && !path.get().starts_with('/') {
        errors.invalid(path, "must be an absolute path");
    }
    if is_strict {
        for part in ["//", "/./", "/../", "%2f", "%2F"] {
            if path.get().contains(part) {
                errors.invalid(path, format!("must not contain '{part}'"));
            }
        }
        for end in ["/..", "/."] {
            if path.get().ends_with(end) {
                errors.invalid(path, format!("cannot end with '{end}'"));
            }
        }
    }
    validate_backend(errors, http_path.backend());
}

fn validate_backend(errors: &mut Errors, backend: Field<'_, IngressBackend>) {
    let service = backend.service();
    match (service.is_set(), backend.resource().is_set()) {
        (true, true) => {
            return errors.invalid_showing(
                backend,
                "",
                "cannot set both resource and service backends",
            );
        }
        (false, false) => {
            return errors.invalid_showing(backend, "", "resource or service backend is required");
        }
        (false, true) => return validate_reference(errors, backend.resource()),
        (true, false) => errors.check_required_text(service.name(), names::dns1123_label_errors),
    }
    let port = service.port();
    match (port.name().get(), port.number().get()) {
        ("", 0) => errors.required(backend, "port name or number is required"),
        ("", _) => validate_port(errors, port.number()),
        (_, 0) => errors.check_text(port.name(), port_name_errors),
        _ => errors.invalid_showing(backend, "", "cannot set both port name & port number"),
    }
}

fn class_annotation(ingress: Field<'_, networking_v1::Ingress>) -> Option<&str> {
    annotation(ingress.metadata(), INGRESS_CLASS_ANNOTATION).opt()
}

/// The errors of a DNS name, which may start with `*.`.
fn host_errors(host: &str) -> Vec<String> {
    if !host.contains('*') {
        return names::dns1123_subdomain_errors(host);
    }
    if host.starts_with("*.")
        && names::dns1123_subdomain_errors(&host.replacen('*', "a", 1)).is_empty()
    {
        return Vec::new();
    }
    let why = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS \
        subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end \
        with an alphanumeric character";
    let pattern = r"\*\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
    vec![names::regex_error(why, pattern, &["*.example.com"])]
}

pub(super) fn validate_reference(
    errors: &mut Errors,
    reference: Field<'_, TypedLocalObjectReference>,
) {
    errors.check_text_if_set(reference.api_group(), names::dns1123_subdomain_errors);
    errors.check_required_text(reference.kind(), names::path_segment_errors);
    errors.check_required_text(reference.name(), names::path_segment_errors);
}

#[cfg(test)]
mod tests;

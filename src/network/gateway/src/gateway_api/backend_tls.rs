//! Finds the BackendTLSPolicy of a backend, and reads from it the hostname and CA that verify the
//! backend's certificate. No I/O.

use super::condition::Condition;
use super::references::{ca_certificates, unresolved};
use crate::backends::BackendRef;
use crate::config::BackendTls;
use crate::objects::GatewayObjects;
use crate::views::gateway_api::{BackendTlsPolicyView, Reference};
use crate::views::{ObjectName, ServiceView};

/// The TLS settings of a backend; `None` without a policy.
///
/// # Errors
/// The policy is not valid, so no request may reach the backend.
pub fn for_backend(
    backend: &BackendRef,
    service: Option<&ServiceView>,
    objects: &dyn GatewayObjects,
) -> Option<Result<BackendTls, Condition>> {
    let port = backend.find_service_port(service).ok()?;
    let policies = objects.tls_policies(&backend.service);
    let targets_backend = |reference: &&Reference| {
        let matches_port = reference
            .section_name
            .as_ref()
            .is_none_or(|name| *name == port.name);
        reference.is("", "Service") && reference.name == backend.service.name && matches_port
    };
    let found = policies.iter().filter_map(|policy| {
        let mut targets = policy.spec.target_refs.iter().filter(targets_backend);
        // A policy for the port takes precedence over a policy for the whole Service; then the
        // older policy wins.
        let is_for_all_ports = targets.next()?.section_name.is_none();
        Some(((is_for_all_ports, age(policy)), policy))
    });
    let policy = found.min_by_key(|(precedence, _)| *precedence)?.1;
    Some(resolve_policy(policy, objects))
}

fn age(policy: &BackendTlsPolicyView) -> (&Option<String>, &str) {
    (&policy.metadata.creation_timestamp, &policy.metadata.name)
}

/// The conditions `Accepted` and `ResolvedRefs` of a policy.
pub fn conditions(policy: &BackendTlsPolicyView, objects: &dyn GatewayObjects) -> [Condition; 2] {
    let [mut accepted, mut resolved] =
        ["Accepted", "ResolvedRefs"].map(|k| Condition::new_true(k, k));
    let targets = &policy.spec.target_refs;
    let lost = Vec::from_iter(targets.iter().filter_map(|target| {
        let others =
            objects.tls_policies(&ObjectName::new(&policy.metadata.namespace, &target.name));
        let mut older = others.iter().filter(|other| age(other) < age(policy));
        let older = older.find(|other| other.spec.target_refs.contains(target))?;
        let (older, service) = (&older.metadata.name, &target.name);
        Some(format!(
            "the older policy {older} applies to Service {service}"
        ))
    }));
    accepted.message = lost.join("; ");
    match resolve_policy(policy, objects) {
        _ if lost.len() == targets.len() => {
            (accepted.is_true, accepted.reason) = (false, "Conflicted");
        }
        Err(failed) if failed.kind == resolved.kind => {
            accepted = Condition::new_false("Accepted", "NoValidCACertificate", &failed.message);
            resolved = failed;
        }
        Err(failed) => accepted = failed,
        Ok(_) => {}
    }
    [accepted, resolved]
}

/// Reads a policy. The error is the false condition for its status.
fn resolve_policy(
    policy: &BackendTlsPolicyView,
    objects: &dyn GatewayObjects,
) -> Result<BackendTls, Condition> {
    let validation = &policy.spec.validation;
    let invalid = |message: String| Err(Condition::new_false("Accepted", "Invalid", message));
    let mut ca_pem = String::new();
    for reference in &validation.ca_certificate_refs {
        if !reference.is("", "ConfigMap") {
            let kind = reference.kind.as_deref().unwrap_or_default();
            let message = format!("{kind} {} is no ConfigMap", reference.name);
            return Err(unresolved("InvalidKind", message));
        }
        let name = ObjectName::new(&policy.metadata.namespace, &reference.name);
        let read = ca_certificates(&name, objects);
        ca_pem += &read.map_err(|message| unresolved("InvalidCACertificateRef", message))?;
    }
    if ca_pem.is_empty() {
        return invalid("caCertificateRefs is empty, and well-known CAs are not supported".into());
    }
    if let Some(option) = policy.spec.options.keys().next() {
        return invalid(format!("the option {option} is not supported; remove it"));
    }
    let names = validation.subject_alt_names.iter();
    Ok(BackendTls {
        hostname: validation.hostname.clone(),
        alt_names: names
            .filter_map(|n| n.hostname.clone().or(n.uri.clone()))
            .collect(),
        ca_pem,
        client_certificate: None,
    })
}

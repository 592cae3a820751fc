//! Finds the BackendTLSPolicy of a backend, and reads from it the hostname and CA that verify the
//! backend's certificate. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::condition::Condition;
use crate::backends::{BackendRef, BackendTls};
use crate::objects::GatewayObjects;
use crate::views::gateway_api::{BackendTlsPolicyView, Reference};
use crate::views::{ObjectName, ReferencedObjectState, ServiceView};

/// The key of a ConfigMap with CA certificates.
const CA_KEY: &str = "ca.crt";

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
    let policies = objects.tls_policies(&backend.service.namespace);
    let targets_backend = |reference: &&Reference| {
        let matches_port = reference
            .section_name
            .as_ref()
            .is_none_or(|name| *name == port.name);
        is_service(reference) && reference.name == backend.service.name && matches_port
    };
    let found = policies.iter().filter_map(|policy| {
        let mut targets = policy.spec.target_refs.iter().filter(targets_backend);
        // A policy for the port takes precedence over a policy for the whole Service; then the
        // older policy wins.
        let is_for_all_ports = targets.next()?.section_name.is_none();
        let metadata = &policy.metadata;
        let age = (&metadata.creation_timestamp, &metadata.name);
        Some(((is_for_all_ports, age), policy))
    });
    let policy = found.min_by_key(|(precedence, _)| *precedence)?.1;
    Some(resolve_policy(policy, objects))
}

fn is_service(reference: &Reference) -> bool {
    let group = reference.group.as_deref().unwrap_or_default();
    group.is_empty() && reference.kind.as_deref() == Some("Service")
}

/// The ConfigMaps with the CA certificates of policies.
pub fn config_maps(policies: &[Arc<BackendTlsPolicyView>]) -> BTreeSet<ObjectName> {
    let references = policies.iter().flat_map(|policy| {
        let references = policy.spec.validation.ca_certificate_refs.iter();
        references.map(|r| ObjectName::new(&policy.metadata.namespace, &r.name))
    });
    references.collect()
}

/// Reads a policy.
///
/// # Errors
/// The policy is not valid; the error is the false condition for its status.
pub fn resolve_policy(
    policy: &BackendTlsPolicyView,
    objects: &dyn GatewayObjects,
) -> Result<BackendTls, Condition> {
    let validation = &policy.spec.validation;
    let unresolved =
        |reason, message: String| Err(Condition::new_false("ResolvedRefs", reason, message));
    let mut ca_pem = String::new();
    for reference in &validation.ca_certificate_refs {
        let kind = reference.kind.as_deref().unwrap_or_default();
        if kind != "ConfigMap" {
            return unresolved(
                "InvalidKind",
                format!("{kind} {} is no ConfigMap", reference.name),
            );
        }
        let name = ObjectName::new(&policy.metadata.namespace, &reference.name);
        let ReferencedObjectState::Found(found) = objects.config_map(&name) else {
            return unresolved(
                "InvalidCACertificateRef",
                format!("ConfigMap {name} does not exist"),
            );
        };
        let pem = found.data.get(CA_KEY).map_or("", String::as_str);
        if CertificateDer::from_pem_slice(pem.as_bytes()).is_err() {
            let message = format!("ConfigMap {name} has no PEM certificate in {CA_KEY}");
            return unresolved("InvalidCACertificateRef", message);
        }
        ca_pem.push_str(pem);
        ca_pem.push('\n');
    }
    if ca_pem.is_empty() {
        let message = "caCertificateRefs is empty, and well-known CAs are not supported".to_owned();
        return Err(Condition::new_false("Accepted", "Invalid", message));
    }
    let names = &validation.subject_alt_names;
    if !names.is_empty()
        && !names
            .iter()
            .any(|name| name["hostname"] == validation.hostname)
    {
        let message =
            "subjectAltNames must include the hostname, because only that name is verified";
        return Err(Condition::new_false("Accepted", "Invalid", message));
    }
    Ok(BackendTls {
        hostname: validation.hostname.clone(),
        ca_pem,
    })
}

//! Follows the references of Gateway API objects to certificates, as far as ReferenceGrants allow.
//! No I/O.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::GROUP;
use super::condition::Condition;
use crate::certificates::NamedCertificate;
use crate::change::GatewayObjectChange;
use crate::config::TlsCertificate;
use crate::objects::GatewayObjects;
use crate::views::gateway_api::Reference;
use crate::views::{ObjectName, ReferencedObjectState};

/// The key of a ConfigMap with CA certificates.
const CA_KEY: &str = "ca.crt";

/// Whether an object of this kind and namespace may refer to another one: it is in the same
/// namespace, or a ReferenceGrant allows it.
pub(super) fn is_reference_permitted(
    from: (&str, &str),
    to: (&str, &ObjectName),
    objects: &dyn GatewayObjects,
) -> bool {
    let ((from_kind, from_namespace), (to_kind, to)) = (from, to);
    if from_namespace == to.namespace {
        return true;
    }
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let is_from = |r: &Reference| {
        (&*text(&r.group), &*text(&r.kind)) == (GROUP, from_kind)
            && text(&r.namespace) == from_namespace
    };
    let is_to = |r: &Reference| {
        (&*text(&r.group), &*text(&r.kind)) == ("", to_kind)
            && (r.name.is_empty() || r.name == to.name)
    };
    let grants = objects.reference_grants(&to.namespace);
    let mut grants = grants.iter();
    grants.any(|g| g.spec.from.iter().any(is_from) && g.spec.to.iter().any(is_to))
}

/// The false condition `ResolvedRefs`.
pub(super) fn unresolved(reason: &'static str, message: String) -> Condition {
    Condition::new_false("ResolvedRefs", reason, message)
}

/// The CA certificates of a ConfigMap, as PEM. The error is a message.
pub(super) fn ca_certificates(
    name: &ObjectName,
    objects: &dyn GatewayObjects,
) -> Result<String, String> {
    let ReferencedObjectState::Found(found) = objects.config_map(name) else {
        return Err(format!("ConfigMap {name} does not exist"));
    };
    let pem = found.data.get(CA_KEY).map_or("", String::as_str);
    match kontiki_pki::tls::required_client_verifier(pem) {
        Ok(_) => Ok(format!("{pem}\n")),
        Err(_) => Err(format!(
            "ConfigMap {name} has no PEM certificate in {CA_KEY}"
        )),
    }
}

/// Reads certificates. In its methods, `from` is the kind and the namespace of the object with the
/// reference, and the error is that object's condition `ResolvedRefs`.
pub(super) struct CertificateResolver<'a> {
    pub(super) objects: &'a dyn GatewayObjects,
    pub(super) now: Timestamp,
    /// The changes that can give its lookups another result.
    pub(super) causes: BTreeSet<GatewayObjectChange>,
}

impl<'a> CertificateResolver<'a> {
    pub(super) fn new(objects: &'a dyn GatewayObjects, now: Timestamp) -> Self {
        let causes = BTreeSet::new();
        CertificateResolver {
            objects,
            now,
            causes,
        }
    }

    /// The name of an object of the core group, which has to be of this kind.
    fn permitted_name(
        &mut self,
        from: (&str, &str),
        reference: &Reference,
        (kind, reason_of_other_kind): (&str, &'static str),
    ) -> Result<ObjectName, Condition> {
        let name = reference.object_name(from.1);
        if !reference.is("", kind) {
            let other = reference.kind.as_deref().unwrap_or(kind);
            let message = format!("{other} {} is no {kind}", name.name);
            return Err(unresolved(reason_of_other_kind, message));
        }
        if name.namespace != from.1 {
            self.causes
                .insert(GatewayObjectChange::Grants(name.namespace.clone()));
        }
        if !is_reference_permitted(from, (kind, &name), self.objects) {
            let message = format!("no ReferenceGrant allows {kind} {name}");
            return Err(unresolved("RefNotPermitted", message));
        }
        Ok(name)
    }

    /// The certificate in a Secret. `reason` is that of the condition if it cannot be used.
    pub(super) fn certificate(
        &mut self,
        from: (&str, &str),
        reference: &Reference,
        reason: &'static str,
    ) -> Result<TlsCertificate, Condition> {
        let name = self.permitted_name(from, reference, ("Secret", reason))?;
        let secret = GatewayObjectChange::Secret(name.clone());
        self.causes
            .extend([secret, GatewayObjectChange::TimeElapsed]);
        let read = NamedCertificate::unexpired(&self.objects.secret(&name), self.now);
        let read = read.map_err(|why| unresolved(reason, format!("Secret {name} {why}")))?;
        Ok(read.certificate)
    }

    /// The CA certificates in a ConfigMap, as PEM.
    pub(super) fn ca_certificates(
        &mut self,
        from: (&str, &str),
        reference: &Reference,
    ) -> Result<String, Condition> {
        let name =
            self.permitted_name(from, reference, ("ConfigMap", "InvalidCACertificateKind"))?;
        self.causes
            .insert(GatewayObjectChange::ConfigMap(name.clone()));
        let read = ca_certificates(&name, self.objects);
        read.map_err(|message| unresolved("InvalidCACertificateRef", message))
    }
}

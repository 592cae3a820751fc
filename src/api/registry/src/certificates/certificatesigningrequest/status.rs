//! Defaults and validation of the status of CertificateSigningRequests: the conditions and the
//! issued certificate.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::Value;
use kontiki_model::certificates_v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition as Condition,
    RequestConditionType as Type,
};
use kontiki_model::core_v1::ConditionStatus;
use kontiki_model::{Enum, Field, List, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

/// Conditions that only the subresource `approval` may set.
const APPROVAL_CONDITIONS: [Type; 2] = [Type::Approved, Type::Denied];

fn conditions_of_type(request: &Value, kind: Type) -> impl Iterator<Item = Field<'_, Condition>> {
    CertificateSigningRequest::of(request)
        .status()
        .conditions()
        .iter()
        .filter(move |c| c.type_().is(kind))
}

/// Restores the `Approved` and `Denied` conditions from the old object. Validation refuses adding
/// or removing them.
pub(super) fn restore_approval_conditions(new: &mut Value, old: &Value) {
    for kind in APPROVAL_CONDITIONS {
        if conditions_of_type(new, kind).count() != conditions_of_type(old, kind).count() {
            continue;
        }
        let mut request = CertificateSigningRequest::of_mut(new);
        let mut status = request.status();
        let conditions = status
            .conditions()
            .items()
            .filter(|c| c.read().type_().is(kind));
        for (mut condition, old) in conditions.zip(conditions_of_type(old, kind)) {
            condition.copy_from(old);
        }
    }
}

/// Sets the missing times of conditions.
pub(super) fn default_condition_times(new: &mut Value, old: &Value, now: &str) {
    let old = CertificateSigningRequest::of(old)
        .status()
        .conditions()
        .iter();
    let since: HashMap<_, _> = old
        .filter_map(|c| {
            Some((
                (c.type_().get(), c.status().get()),
                c.last_transition_time().opt()?,
            ))
        })
        .collect();
    for mut c in CertificateSigningRequest::of_mut(new)
        .status()
        .conditions()
        .items()
    {
        let since = since
            .get(&(c.read().type_().get(), c.read().status().get()))
            .map_or(now, |time| *time);
        c.last_transition_time().default_zero_to(since);
        c.last_update_time().default_zero_to(now);
    }
}

/// The errors of a status. `is_approval` is true for the subresource `approval`.
pub(super) fn validate(new: &Value, old: &Value, is_approval: bool) -> Errors {
    let mut errors = Errors::new();
    let [status, old_status] =
        [new, old].map(|request| CertificateSigningRequest::of(request).status());
    validate_conditions(&mut errors, status.conditions());
    let certificate = status.certificate();
    let is_changed = !certificate.equals(old_status.certificate());
    if is_changed && let Err(why) = validate_certificate_pem(certificate.get()) {
        errors.invalid_showing(certificate, "<certificate data>", why);
    }
    for &kind in Type::ALL {
        let verb = match conditions_of_type(new, kind)
            .count()
            .cmp(&conditions_of_type(old, kind).count())
        {
            std::cmp::Ordering::Less => "remove",
            std::cmp::Ordering::Greater if !is_approval && APPROVAL_CONDITIONS.contains(&kind) => {
                "add"
            }
            _ => continue,
        };
        errors.forbidden(
            status.conditions(),
            format!(
                "updates may not {verb} a condition of type {:?}",
                kind.as_str()
            ),
        );
    }
    if is_changed && !old_status.certificate().is_empty() {
        errors.forbidden(
            certificate,
            "updates may not modify existing certificate content",
        );
    }
    errors
}

fn validate_conditions(errors: &mut Errors, conditions: Field<'_, List<Condition>>) {
    let mut seen = Seen::new();
    for condition in conditions.iter() {
        let kind = condition.type_();
        errors.check_not_empty(kind);
        // The known conditions can only be `True`.
        if kind.variant().is_none() {
            errors.check_required_known(condition.status());
        } else {
            errors.check_required_enum(condition.status(), &[ConditionStatus::True]);
        }
        if (kind.is(Type::Approved) && seen.contains(Type::Denied.as_str()))
            || (kind.is(Type::Denied) && seen.contains(Type::Approved.as_str()))
        {
            errors.invalid(
                kind.reported_as(conditions),
                "Approved and Denied conditions are mutually exclusive",
            );
        }
        errors.check_unique(kind, &mut seen);
    }
}

/// The certificate has to be PEM with nothing but certificates.
fn validate_certificate_pem(encoded: &str) -> Result<(), String> {
    if encoded.is_empty() {
        return Ok(());
    }
    let pem = STANDARD.decode(encoded).unwrap_or_default();
    kontiki_pki::csr::check_certificates(&pem).map_err(|e| match e {
        kontiki_pki::Error::Parse { why, .. } => why,
        other => other.to_string(),
    })
}

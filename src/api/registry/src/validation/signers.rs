//! Validation of signer names, and of the fields that pods and the kinds of `certificates.k8s.io`
//! have in common.

use kontiki_api::names;
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;
use kontiki_model::{Field, Map, Report};

use super::checks::{Checks, Format};
use super::{Errors, name_to_check};

const SIGNER_BYTES_MAX: usize = 571;
/// The shortest lifetime of a pod certificate.
pub(crate) const POD_CERTIFICATE_SECONDS_MIN: i64 = 3600;

/// The longest lifetime that a pod may request from a signer.
pub(crate) fn pod_certificate_seconds_max(signer: &str) -> i64 {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    let is_reserved = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    24 * 3600 * if is_reserved { 1 } else { 91 }
}

/// The errors of the name of a ClusterTrustBundle. `signer` may be empty.
pub(crate) fn trust_bundle_name_errors(signer: &str, name: &str, is_prefix: bool) -> Vec<String> {
    let prefix = format!("{}:", signer.replace('/', ":"));
    let rest = match name.strip_prefix(&prefix) {
        _ if signer.is_empty() && name.contains(':') => {
            let why = "ClusterTrustBundle without signer name must not have \":\" in its name";
            return vec![why.into()];
        }
        _ if signer.is_empty() => name,
        Some(rest) => rest,
        None => {
            return vec![format!(
                "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
            )];
        }
    };
    names::dns1123_subdomain_errors(name_to_check(rest, is_prefix))
}

/// Validates the annotations that a pod passes to its signer.
pub(crate) fn validate_user_annotations(errors: &mut Errors, annotations: Field<'_, Map<str>>) {
    for key in annotations.keys().map(str::to_lowercase) {
        let mut messages = names::qualified_name_errors(&key);
        if messages.is_empty() && !key.contains('/') {
            messages.push("must be a domain-prefixed key (such as \"acme.io/foo\")".into());
        }
        for why in messages {
            errors.invalid_showing(annotations, key.as_str(), why);
        }
    }
    errors.check_total_bytes(annotations, ANNOTATIONS_BYTES_MAX);
}

/// Signer names have the form `domain/path`.
pub(crate) fn validate_signer_name(errors: &mut Errors, signer: Field<'_, str>) {
    if !errors.check_not_empty(signer) {
        return;
    }
    let Some((domain, path)) = signer
        .get()
        .split_once('/')
        .filter(|(_, path)| !path.contains('/'))
    else {
        let why = "must be a fully qualified domain and path of the form \
            'example.com/signer-name'";
        return errors.invalid(signer, why);
    };
    if domain.len() > names::DNS_SUBDOMAIN_BYTES_MAX {
        errors.too_long(signer, names::DNS_SUBDOMAIN_BYTES_MAX);
    }
    report_first_invalid_label(errors, signer, domain, names::dns1123_label_errors);
    if !domain.contains('.') {
        let why = "should be a domain with at least two segments separated by dots";
        errors.invalid_showing(signer, domain, why);
    }
    report_first_invalid_label(errors, signer, path, names::dns1123_subdomain_errors);
    errors.check_bytes(signer, SIGNER_BYTES_MAX);
}

/// Reports the first invalid label only; the errors of the others would be the same.
fn report_first_invalid_label(
    errors: &mut Errors,
    signer: Field<'_, str>,
    part: &str,
    format: Format,
) {
    if let Some(label) = part.split('.').find(|label| !format(label).is_empty()) {
        for why in format(label) {
            errors.invalid_showing(signer, part, format!("validating label {label:?}: {why}"));
        }
    }
}

//! Parses and validates the spec of CertificateSigningRequests: the PKCS #10 request, the signer
//! name and the usages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::certificates_v1::CertificateSigningRequest;
use kontiki_pki::csr;

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::signers::validate_signer_name;

/// A signer of `v1beta1` that `v1` does not allow.
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
/// The minimum of `expirationSeconds`.
const EXPIRATION_SECONDS_MIN: i64 = 600;

const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// `spec.request` is no PKCS #10 request. The text is the message for the client.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCertificateRequest(String);

/// Parses `spec.request`.
///
/// # Errors
/// The request is invalid.
pub fn parse_request(object: &Value) -> Result<csr::Pkcs10Request, InvalidCertificateRequest> {
    let pem = STANDARD
        .decode(CertificateSigningRequest::of(object).spec().request().get())
        .unwrap_or_default();
    csr::Pkcs10Request::from_pem(&pem).map_err(|e| match e {
        kontiki_pki::Error::Parse { why, .. } => InvalidCertificateRequest(why),
        other => InvalidCertificateRequest(other.to_string()),
    })
}

pub(super) fn validate(object: &Value) -> Errors {
    let mut errors = Errors::new();
    let spec = CertificateSigningRequest::of(object).spec();
    if let Err(why) = parse_request(object) {
        errors.invalid(spec.request(), why.0);
    }
    errors.check_has_items(spec.usages(), "");
    let mut seen = Seen::new();
    for usage in spec.usages().iter() {
        errors.check_text_in(usage, &USAGES);
        errors.check_unique(usage, &mut seen);
    }
    if spec.signer_name().get() == LEGACY_SIGNER {
        errors.invalid(
            spec.signer_name(),
            "the legacy signerName is not allowed via this API version",
        );
    } else {
        validate_signer_name(&mut errors, spec.signer_name());
    }
    let why = "may not specify a duration less than 600 seconds (10 minutes)";
    errors.check_minimum(spec.expiration_seconds(), EXPIRATION_SECONDS_MIN, why);
    errors
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_model::Field;

    use super::*;
    use crate::testing::error_paths;

    #[test]
    fn signer_names_are_domains_with_a_path() {
        let error_count = |signer: &str| {
            let mut errors = Errors::new();
            validate_signer_name(&mut errors, Field::root(&signer.into()));
            errors.len()
        };
        for good in [
            "kubernetes.io/kubelet-serving",
            "a.b/c.d",
            "example.com/x-1",
        ] {
            assert_eq!(error_count(good), 0, "{good}");
        }
        for bad in [
            "", "x", "a.b/c/d", "a/b", "a.b/", "A.b/c", "a..b/c", "a.b/c-",
        ] {
            assert_eq!(error_count(bad), 1, "{bad}");
        }
    }

    #[test]
    fn each_field_is_validated() {
        let o = json!({"spec": {"request": "eA==", "usages": ["x", "any", "any"], "signerName": LEGACY_SIGNER, "expirationSeconds": 5}});
        assert_eq!(
            error_paths(&validate(&o)),
            [
                "spec.request",
                "spec.usages[0]",
                "spec.usages[2]",
                "spec.signerName",
                "spec.expirationSeconds"
            ]
        );
        assert_eq!(
            error_paths(&validate(&json!({}))),
            ["spec.request", "spec.usages", "spec.signerName"]
        );
    }
}

//! The `CertificateSubjectRestriction` admission plugin: rejects CertificateSigningRequests for
//! client certificates in the group `system:masters`, whose permissions cannot be revoked.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::user::MASTERS;
use kontiki_json::Value;
use kontiki_model::certificates_v1::CertificateSigningRequest;

use super::signers;
use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};
use kontiki_registry::read_certificate_request;

pub(in crate::admission) struct CertificateSubjectRestriction;

/// The signer of client certificates.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

#[async_trait]
impl AdmissionPlugin for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(signers::GROUP, "certificatesigningrequests")
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let object = request.object.as_ref().unwrap_or(&Value::Null);
        if CertificateSigningRequest::of(object)
            .spec()
            .signer_name()
            .get()
            != CLIENT_SIGNER
        {
            return Ok(());
        }
        let subject = read_certificate_request(object)
            .map_err(|e| request.forbidden(format!("failed to parse CSR: {e}")))?;
        if subject.organizations.iter().any(|group| group == MASTERS) {
            return Err(request.forbidden(format!(
                "use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use kontiki_json::json;

    use super::*;
    use crate::admission::plugins::certificates::signers::testing::validate;

    #[test]
    fn certificates_for_administrators_are_refused() {
        let request_for = |group: &str| {
            let profile = kontiki_pki::CertificateProfile::client("jane", group);
            let request = kontiki_pki::rotation::generate_request(&profile).expect("a request");
            let pem = base64::engine::general_purpose::STANDARD.encode(request.request_pem);
            let csr = json!({"spec": {"signerName": CLIENT_SIGNER, "request": pem}});
            validate(&CertificateSubjectRestriction, "", &csr, None, ("", ""))
        };
        assert_eq!(request_for("people"), Ok(()));
        let refusal = request_for(MASTERS).expect_err("refused");
        assert!(
            refusal.contains("with system:masters group is not allowed"),
            "{refusal}"
        );
    }
}

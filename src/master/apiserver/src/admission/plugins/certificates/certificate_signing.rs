//! The `CertificateSigning` admission plugin: changing the certificate or the conditions in the
//! status of a CertificateSigningRequest requires the verb `sign` on its signer.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_model::certificates_v1::CertificateSigningRequest;

use super::signers;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct CertificateSigning;

#[async_trait]
impl AdmissionPlugin for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(signers::GROUP, "certificatesigningrequests")
            && request.subresource == "status"
            && request.operation == AdmissionOperation::Update
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (new, old) = request.objects::<CertificateSigningRequest>();
        let (new, old) = (new.status(), old.status());
        if !new.certificate().equals(old.certificate())
            || !new.conditions().equals(old.conditions())
        {
            return signers::authorize(request, "sign", cx);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::admission::plugins::certificates::signers::testing::validate;

    /// `permission` is the user's only permission: a verb and the name of a signer.
    #[test]
    fn signing_requires_permission_on_the_signer() {
        let old = json!({"spec": {"signerName": "a.b/c"}, "status": {}});
        let mut new = old.clone();
        new["status"] = json!({"conditions": [{"type": "Approved"}]});
        let sign =
            |old, permission| validate(&CertificateSigning, "status", &new, Some(old), permission);
        assert_eq!(sign(&old, ("sign", "a.b/c")), Ok(()));
        assert!(sign(&old, ("approve", "a.b/c")).is_err());
        assert_eq!(sign(&new, ("", "")), Ok(()), "nothing has changed");
    }
}

//! The `PodCertificateSigning` admission plugin: changing the status of a PodCertificateRequest
//! requires the verb `sign` on its signer. Upstream checks this in the kind's strategy, so the
//! plugin cannot be disabled, and its refusal is a validation error.

use async_trait::async_trait;
use kontiki_api::{ApiError, field};
use kontiki_model::certificates_v1::PodCertificateRequest;

use super::signers;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct PodCertificateSigning;

#[async_trait]
impl AdmissionPlugin for PodCertificateSigning {
    fn name(&self) -> &'static str {
        "PodCertificateSigning"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(signers::GROUP, "podcertificaterequests")
            && request.subresource == "status"
            && request.operation == AdmissionOperation::Update
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (new, old) = request.objects::<PodCertificateRequest>();
        let signer = old.spec().signer_name();
        if new.status().equals(old.status()) || signers::is_authorized("sign", signer.get(), cx) {
            return Ok(());
        }
        let (user, name) = (&request.user.name, signer.get());
        let why = format!("User {user:?} is not permitted to \"sign\" for signer {name:?}");
        let error = field::Error::forbidden(&signer.error_path(), why);
        Err(ApiError::invalid(
            signers::GROUP,
            "PodCertificateRequest",
            request.name,
            &[error],
        ))
    }
}

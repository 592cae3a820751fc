//! The `CertificateApproval` admission plugin: approving or denying a CertificateSigningRequest
//! requires the verb `approve` on its signer.

use async_trait::async_trait;
use kontiki_api::ApiError;

use super::signers;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct CertificateApproval;

#[async_trait]
impl AdmissionPlugin for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(signers::GROUP, "certificatesigningrequests")
            && request.subresource == "approval"
            && request.operation == AdmissionOperation::Update
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        signers::authorize(request, "approve", cx)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::admission::plugins::certificates::signers::testing::validate;

    #[test]
    fn approval_requires_permission_on_the_signer() {
        let old = json!({"spec": {"signerName": "a.b/c"}, "status": {}});
        let mut new = old.clone();
        new["status"] = json!({"conditions": [{"type": "Approved"}]});
        let approve = |subresource, signer| {
            let permission = ("approve", signer);
            validate(
                &CertificateApproval,
                subresource,
                &new,
                Some(&old),
                permission,
            )
        };
        assert_eq!(approve("approval", "a.b/c"), Ok(()));
        assert_eq!(approve("approval", "a.b/*"), Ok(()));
        assert_eq!(
            approve("approval", "a.b/d"),
            Err("certificatesigningrequests.certificates.k8s.io \"c\" is forbidden: user not permitted to approve requests with signerName \"a.b/c\"".into())
        );
        assert_eq!(approve("", ""), Ok(()));
    }
}

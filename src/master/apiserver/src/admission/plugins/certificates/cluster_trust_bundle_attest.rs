//! The `ClusterTrustBundleAttest` admission plugin: writing a ClusterTrustBundle that names a
//! signer requires the verb `attest` on that signer.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_json::Value;
use kontiki_model::certificates_v1::ClusterTrustBundle;

use super::signers;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct ClusterTrustBundleAttest;

#[async_trait]
impl AdmissionPlugin for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(signers::GROUP, "clustertrustbundles")
            && matches!(
                request.operation,
                AdmissionOperation::Create | AdmissionOperation::Update
            )
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let signer = request
            .objects::<ClusterTrustBundle>()
            .0
            .spec()
            .signer_name()
            .get();
        if signer.is_empty()
            || signers::is_authorized("attest", signer, cx)
            || request.object.as_ref().map(attested) == request.old_object.map(attested)
        {
            return Ok(());
        }
        Err(request.forbidden(format!(
            "user not permitted to attest for signerName {signer:?}"
        )))
    }
}

/// A bundle without the fields that the garbage collector changes.
fn attested(bundle: &Value) -> Value {
    let mut rest = bundle.clone();
    let mut bundle = ClusterTrustBundle::of_mut(&mut rest);
    bundle.metadata().owner_references().remove();
    bundle.metadata().finalizers().remove();
    bundle.metadata().managed_fields().remove();
    rest
}

//! The `PersistentVolumeClaimResize` admission plugin: rejects expanding a claim unless it is bound
//! and its StorageClass allows expansion.

use async_trait::async_trait;
use kontiki_model::core_v1::{PersistentVolumeClaim, PersistentVolumeClaimPhase};
use kontiki_model::storage_v1::StorageClass;

use kontiki_api::ApiError;
use kontiki_json::Value;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct PersistentVolumeClaimResize;

#[async_trait]
impl AdmissionPlugin for PersistentVolumeClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_update =
            request.operation == AdmissionOperation::Update && request.subresource.is_empty();
        is_update && request.is_for("", "persistentvolumeclaims")
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (new, old) = request.objects::<PersistentVolumeClaim>();
        let [size, old_size] =
            [new, old].map(|c| c.spec().resources().requests().entry("storage").get());
        if size <= old_size {
            return Ok(());
        }
        if !old.status().phase().is(PersistentVolumeClaimPhase::Bound) {
            return Err(request.forbidden("Only bound persistent volume claims can be expanded"));
        }
        let (group, plural) = ("storage.k8s.io", "storageclasses");
        let class = cx.objects.get(group, plural, "", new.class());
        let allows = |class: &Value| StorageClass::of(class).allow_volume_expansion().get();
        if let Some(class) = class.filter(allows)
            && new.class() == old.class()
        {
            cx.effects.make_write_depend_on((group, plural), &class);
            return Ok(());
        }
        Err(request.forbidden(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
        ))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::{UserInfo, catalogue};
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    #[test]
    fn bound_claims_grow_if_their_class_allows_it() {
        let class = |name: &str, expands: bool| {
            let class = json!({"metadata": {"name": name}, "allowVolumeExpansion": expands});
            ("storage.k8s.io", "storageclasses", "", class)
        };
        let objects = testing::fake_reader(vec![class("elastic", true), class("fixed", false)]);
        let claim = |class: &str, phase: &str, size: &str| {
            let spec =
                json!({"storageClassName": class, "resources": {"requests": {"storage": size}}});
            json!({"spec": spec, "status": {"phase": phase}})
        };
        let resource = catalogue::by_name("", "v1", "persistentvolumeclaims").expect("served");
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let refusal = |class: &str, phase: &str, size: &str| {
            let (old, new) = (claim(class, phase, "1Gi"), claim(class, phase, size));
            let mut request = testing::create_request(resource, new, &options, &user);
            request.operation = AdmissionOperation::Update;
            request.old_object = Some(&old);
            testing::validate(
                &PersistentVolumeClaimResize,
                &request,
                &mut testing::context(&objects),
            )
            .err()
        };
        assert_eq!(refusal("elastic", "Bound", "2Gi"), None);
        assert_eq!(refusal("fixed", "Bound", "1024Mi"), None);
        let why = refusal("fixed", "Bound", "2Gi").expect("refused");
        assert!(why.contains("must support resize"), "{why}");
        let why = refusal("elastic", "Pending", "2Gi").expect("refused");
        assert!(why.contains("Only bound"), "{why}");
    }
}

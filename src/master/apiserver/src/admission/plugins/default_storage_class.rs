//! The `DefaultStorageClass` admission plugin: sets the default StorageClass on a new
//! PersistentVolumeClaim that names no class.

use async_trait::async_trait;
use kontiki_api::well_known::{DEFAULT_STORAGE_CLASS_ANNOTATIONS, STORAGE_CLASS_ANNOTATION};
use kontiki_api::{ApiError, local_volumes};
use kontiki_model::core_v1::PersistentVolumeClaim;

use super::default_class::default_class;
use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct DefaultStorageClass;

#[async_trait]
impl AdmissionPlugin for DefaultStorageClass {
    fn name(&self) -> &'static str {
        "DefaultStorageClass"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates("", "persistentvolumeclaims")
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mut claim = PersistentVolumeClaim::of_mut(request.object_mut());
        let annotations = claim.read().metadata().annotations();
        if claim.read().spec().storage_class_name().is_set()
            || annotations.entry(STORAGE_CLASS_ANNOTATION).is_set()
        {
            return Ok(());
        }
        let classes = ("storage.k8s.io", "storageclasses");
        // The last argument is Kontiki's built-in class, which is chosen only if no other class is
        // marked as the default.
        if let Some(class) = default_class(
            cx.objects,
            classes,
            &DEFAULT_STORAGE_CLASS_ANNOTATIONS,
            Some(local_volumes::BUILT_IN_CLASS_NAME),
        ) {
            claim.spec().storage_class_name().set(&class);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;

    #[test]
    fn a_claim_gets_the_newest_default_class_other_than_the_built_in_one() {
        let class = |name: &str, created: &str, default: &str| {
            let metadata = json!({"name": name, "creationTimestamp": created, "annotations": {(DEFAULT_STORAGE_CLASS_ANNOTATIONS[0]): default}});
            (
                "storage.k8s.io",
                "storageclasses",
                "",
                json!({"metadata": metadata}),
            )
        };
        let objects = testing::fake_reader(vec![
            class("a", "2020", "true"),
            class("b", "2021", "true"),
            class("local", "2023", "true"),
            class("c", "2022", "false"),
        ]);
        let claims =
            catalogue::by_name("", "v1", "persistentvolumeclaims").expect("in the catalogue");
        let admitted = testing::admit(&DefaultStorageClass, &objects, claims, json!({"spec": {}}));
        assert_eq!(admitted.expect("admitted")["spec"]["storageClassName"], "b");
        let annotated =
            json!({"metadata": {"annotations": {STORAGE_CLASS_ANNOTATION: ""}}, "spec": {}});
        let admitted = testing::admit(&DefaultStorageClass, &objects, claims, annotated);
        assert_eq!(admitted.expect("admitted")["spec"], json!({}));
    }
}

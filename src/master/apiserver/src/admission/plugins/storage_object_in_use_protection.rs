//! The `StorageObjectInUseProtection` admission plugin: adds a finalizer to new PersistentVolumes,
//! PersistentVolumeClaims and VolumeAttributesClasses, so that they are not deleted while in use.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_model::metadata_mut;

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct StorageObjectInUseProtection;

fn finalizer(request: &AdmissionRequest<'_>) -> Option<&'static str> {
    let protected = [
        ("", "persistentvolumes", "kubernetes.io/pv-protection"),
        ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
        (
            "storage.k8s.io",
            "volumeattributesclasses",
            "kubernetes.io/vac-protection",
        ),
    ];
    let mut protected = protected.into_iter();
    let (_, _, finalizer) = protected.find(|(group, plural, _)| request.creates(group, plural))?;
    Some(finalizer)
}

#[async_trait]
impl AdmissionPlugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        finalizer(request).is_some()
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        if let Some(finalizer) = finalizer(request) {
            let mut metadata = metadata_mut(request.object_mut());
            if !metadata.read().finalizers().contains(finalizer) {
                metadata.finalizers().push_json(finalizer);
            }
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
    fn storage_objects_get_their_finalizer() {
        let objects = testing::fake_reader(Vec::new());
        for (group, plural, finalizer) in [
            ("", "persistentvolumes", "kubernetes.io/pv-protection"),
            ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
            (
                "storage.k8s.io",
                "volumeattributesclasses",
                "kubernetes.io/vac-protection",
            ),
        ] {
            let resource = catalogue::by_name(group, "v1", plural).expect("in the catalogue");
            let admitted =
                testing::admit(&StorageObjectInUseProtection, &objects, resource, json!({}));
            assert_eq!(
                admitted.expect("admitted")["metadata"]["finalizers"],
                json!([finalizer])
            );
        }
    }
}

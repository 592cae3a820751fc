//! Applies the reclaim policy of a PersistentVolume whose claim was deleted: deletes the volume, or
//! marks it `Released` or `Failed`.

use kontiki_api::core_v1::{PersistentVolumePhase, PersistentVolumeReclaimPolicy};
use kontiki_api::{local_volumes, model};
use kontiki_reconcile::CallError;

use kontiki_reconcile::volumes::PROVISIONED_BY;

use super::VolumeBinder;
use crate::views::PersistentVolume;

#[derive(Debug, PartialEq, Eq)]
enum Reclaim {
    /// The volume is retained, or its external provisioner deletes it.
    Release,
    Delete,
    /// The policy cannot be applied. The fields are the reason and the message of the event.
    Fail(&'static str, &'static str),
}

fn plan(volume: &PersistentVolume) -> Reclaim {
    let provisioner = volume.metadata.annotations.get(PROVISIONED_BY);
    match (
        volume.spec.persistent_volume_reclaim_policy.variant(),
        provisioner,
    ) {
        (Some(PersistentVolumeReclaimPolicy::Recycle), _) => Reclaim::Fail(
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!",
        ),
        // Kontiki's built-in provisioner, whose volumes are directories on a node.
        (Some(PersistentVolumeReclaimPolicy::Delete), Some(p))
            if p == local_volumes::PROVISIONER =>
        {
            Reclaim::Delete
        }
        (Some(PersistentVolumeReclaimPolicy::Delete), None) if volume.spec.csi.is_none() => {
            Reclaim::Fail("VolumeFailedDelete", "no deletable volume plugin matched")
        }
        _ => Reclaim::Release,
    }
}

impl VolumeBinder {
    /// Applies the reclaim policy of a volume.
    pub(super) async fn reclaim(&self, volume: &PersistentVolume) -> Result<(), CallError> {
        match plan(volume) {
            Reclaim::Fail(..) if volume.status.phase == PersistentVolumePhase::Failed => {}
            Reclaim::Fail(reason, message) => {
                let status = model!(core_v1::PersistentVolumeStatus, {
                    "phase": "Failed", "message": message,
                });
                self.volumes.patch_status(volume, &status).await?;
                self.recorder
                    .warning(self.volumes.object_ref(volume), reason, message);
            }
            // The phase `Failed` is kept: with it, an external provisioner reports that it cannot
            // delete the volume. The watch event of the write below triggers the deletion.
            _ if !matches!(
                volume.status.phase.variant(),
                Some(PersistentVolumePhase::Released | PersistentVolumePhase::Failed)
            ) =>
            {
                self.set_volume_phase(volume, PersistentVolumePhase::Released)
                    .await?;
            }
            Reclaim::Delete if !volume.metadata.is_deleting() => {
                // The resourceVersion protects a volume that was retained or given to another claim
                // in the meantime.
                self.volumes.delete_if_unchanged(volume).await?;
            }
            Reclaim::Delete | Reclaim::Release => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_reclaim_policy_without_a_plugin_fails() {
        let plan_for = |policy: &str, provisioner: Option<&str>| {
            let annotations = provisioner.map(|p| json!({PROVISIONED_BY: p}));
            let volume = json!({"metadata": {"annotations": annotations}, "spec": {"persistentVolumeReclaimPolicy": policy}});
            plan(&kontiki_json::from_value(volume).expect("a volume"))
        };
        let local_provisioner = Some(local_volumes::PROVISIONER);
        assert_eq!(plan_for("Delete", local_provisioner), Reclaim::Delete);
        assert_eq!(plan_for("Retain", local_provisioner), Reclaim::Release);
        assert_eq!(
            plan_for("Delete", Some("example.com/nfs")),
            Reclaim::Release
        );
        assert!(matches!(
            plan_for("Delete", None),
            Reclaim::Fail("VolumeFailedDelete", _)
        ));
        assert!(matches!(
            plan_for("Recycle", None),
            Reclaim::Fail("VolumeFailedRecycle", _)
        ));
    }
}

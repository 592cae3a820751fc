//! Keeps a second pod off a `ReadWriteOncePod` volume. The scheduler does so too, but it does not
//! see pods that name their node, or those that were deleted by force and still run.

use std::fs;

use kontiki_api::core_v1::PersistentVolumeAccessMode;

use crate::volumes::claims::PersistentVolume;
use crate::volumes::{RESERVATIONS_DIR_NAME, VolumeError, Volumes, dir_entry_names, file_error};

impl Volumes {
    /// Reserves such a volume for a pod until its volumes are torn down, also across restarts.
    pub(super) async fn reserve_for_single_pod(
        &self,
        uid: &str,
        volume: &PersistentVolume,
    ) -> Result<(), VolumeError> {
        if volume.spec.access_modes != [PersistentVolumeAccessMode::ReadWriteOncePod] {
            return Ok(());
        }
        let name = &volume.metadata.name;
        let dir = |uid: &str| self.pod_dir(uid).join(RESERVATIONS_DIR_NAME);
        let is_reserved_by = |uid: &str| dir(uid).join(name).exists();
        let _guard = self.reservations.lock().await;
        if is_reserved_by(uid) {
            return Ok(());
        }
        let pods = dir_entry_names(&self.pods_dir);
        if pods.iter().any(|other| is_reserved_by(other)) {
            let message =
                "volume uses the ReadWriteOncePod access mode and is already in use by another pod";
            return Err(VolumeError::Invalid(message.into()).with_step("MountVolume.SetUp", name));
        }
        let path = dir(uid).join(name);
        fs::create_dir_all(&path).map_err(file_error("create", &path))
    }
}

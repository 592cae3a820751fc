//! [`DriverOptions`]: reads the options for a driver's volumes from its CSIDriver object.

use kontiki_api::core_v1::PersistentVolumeAccessMode;
use kontiki_api::meta::null_is_default;
use kontiki_api::storage_v1::{FSGroupPolicy, VolumeLifecycleMode};
use kontiki_api::{ObjectMeta, OpenEnum, Resource, catalogue, view};

use super::CsiPlugin;
use super::volume::CsiVolume;
use crate::volumes::VolumeError;

/// `storage.k8s.io/v1` CSIDriver.
#[view(of = storage_v1::CSIDriver)]
pub(super) struct CsiDriver {
    metadata: ObjectMeta,
    pub(super) spec: DriverOptions,
}

kontiki_reconcile::impl_view!(CsiDriver);

pub(super) fn csi_drivers() -> &'static Resource {
    catalogue::by_name("storage.k8s.io", "v1", "csidrivers")
        .expect("the resource is in the catalogue")
}

/// The spec of a CSIDriver.
#[view(of = storage_v1::CSIDriverSpec, !Default)]
pub(super) struct DriverOptions {
    pub(super) attach_required: bool,
    pub(super) pod_info_on_mount: bool,
    pub(super) requires_republish: bool,
    pub(super) fs_group_policy: OpenEnum<FSGroupPolicy>,
    volume_lifecycle_modes: Vec<OpenEnum<VolumeLifecycleMode>>,
    pub(super) token_requests: Vec<TokenRequest>,
    #[serde(deserialize_with = "null_is_default")]
    pub(super) service_account_token_in_secrets: bool,
    /// Set if the number of volumes that the node can attach changes over time.
    pub(super) node_allocatable_update_period_seconds: Option<u64>,
}

/// A token of the pod's service account that the driver needs.
#[view(of = storage_v1::TokenRequest)]
pub(super) struct TokenRequest {
    pub(super) audience: String,
    pub(super) expiration_seconds: Option<i64>,
}

impl Default for DriverOptions {
    /// Returns the API defaults, which apply to drivers without a CSIDriver object.
    fn default() -> Self {
        DriverOptions {
            attach_required: true,
            pod_info_on_mount: false,
            requires_republish: false,
            fs_group_policy: FSGroupPolicy::ReadWriteOnceWithFSType.into(),
            volume_lifecycle_modes: vec![VolumeLifecycleMode::Persistent.into()],
            token_requests: Vec::new(),
            service_account_token_in_secrets: false,
            node_allocatable_update_period_seconds: None,
        }
    }
}

impl CsiPlugin {
    /// Reads the options of a volume's driver, and checks that the driver supports the volume's
    /// lifecycle mode.
    pub(super) async fn driver_options(
        &self,
        volume: &CsiVolume,
    ) -> Result<DriverOptions, VolumeError> {
        let driver = &volume.source.driver;
        let mode = volume.lifecycle_mode();
        let unsupported = |why: String| {
            let mode = mode.as_ref();
            let message = format!("volume mode {mode:?} not supported by driver {driver} ({why})");
            Err(VolumeError::Invalid(message))
        };
        match self
            .client
            .get::<CsiDriver>(csi_drivers(), "", driver)
            .await
        {
            Ok(CsiDriver { spec, .. }) => {
                let modes = &spec.volume_lifecycle_modes;
                if modes.iter().any(|m| *m == mode) {
                    return Ok(spec);
                }
                let quoted: Vec<String> = modes.iter().map(|m| format!("{m:?}")).collect();
                unsupported(format!("only supports [{}]", quoted.join(" ")))
            }
            Err(e) if e.is_not_found() && volume.is_ephemeral => {
                unsupported("no CSIDriver object".into())
            }
            Err(e) if e.is_not_found() => Ok(DriverOptions::default()),
            Err(e) => Err(VolumeError::Api("the CSIDriver object", e)),
        }
    }
}

impl DriverOptions {
    /// Whether the kubelet changes the ownership of a volume's files to the pod's `fsGroup`.
    pub(super) fn supports_fs_group(&self, volume: &CsiVolume) -> bool {
        if volume.read_only || volume.is_block {
            return false;
        }
        match self.fs_group_policy.variant() {
            Some(FSGroupPolicy::File) => true,
            Some(FSGroupPolicy::ReadWriteOnceWithFSType) => {
                let modes = &volume.access_modes;
                let is_single_node = volume.is_ephemeral
                    || modes.iter().any(|m| {
                        matches!(
                            m.variant(),
                            Some(
                                PersistentVolumeAccessMode::ReadWriteOnce
                                    | PersistentVolumeAccessMode::ReadWriteOncePod
                            )
                        )
                    });
                is_single_node && !volume.source.fs_type.is_empty()
            }
            _ => false,
        }
    }
}

//! [`CsiVolume`]: a volume of a CSI driver, from a PersistentVolume or inline in a pod.

use sha2::{Digest, Sha256};

use kontiki_api::OpenEnum;
use kontiki_api::core_v1::PersistentVolumeAccessMode::{
    self, ReadOnlyMany, ReadWriteMany, ReadWriteOnce, ReadWriteOncePod,
};
use kontiki_api::storage_v1::VolumeLifecycleMode;

use super::v1;
use crate::pod::view::volume::CsiSource;
use v1::volume_capability::access_mode::Mode;
use v1::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};

/// A volume of a CSI driver.
#[derive(Clone, Debug, Default)]
pub(in crate::volumes) struct CsiVolume {
    /// The name of the PersistentVolume, or of the volume in the pod. Directories are named after
    /// it.
    pub(in crate::volumes) name: String,
    pub(in crate::volumes) source: CsiSource,
    pub(in crate::volumes) access_modes: Vec<OpenEnum<PersistentVolumeAccessMode>>,
    pub(in crate::volumes) mount_options: Vec<String>,
    pub(in crate::volumes) read_only: bool,
    /// Whether the volume is inline in a pod, and shares the pod's lifetime.
    pub(in crate::volumes) is_ephemeral: bool,
    /// Whether containers see a block device instead of a file system.
    pub(in crate::volumes) is_block: bool,
}

pub(super) fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

impl CsiVolume {
    /// Creates an inline volume. Its handle is derived from the pod UID and the volume name.
    pub(in crate::volumes) fn inline(pod_uid: &str, name: &str, source: &CsiSource) -> CsiVolume {
        let mut source = source.clone();
        source.volume_handle = format!("csi-{}", sha256(&format!("{pod_uid}{name}")));
        CsiVolume {
            name: name.to_owned(),
            read_only: source.read_only,
            source,
            is_ephemeral: true,
            ..CsiVolume::default()
        }
    }

    /// The volume's mode, as in `volumeLifecycleModes` of a CSIDriver.
    pub(super) fn lifecycle_mode(&self) -> VolumeLifecycleMode {
        if self.is_ephemeral {
            VolumeLifecycleMode::Ephemeral
        } else {
            VolumeLifecycleMode::Persistent
        }
    }

    /// The name of the volume's VolumeAttachment for a node.
    pub(super) fn attachment_name(&self, node: &str) -> String {
        let CsiSource {
            driver,
            volume_handle,
            ..
        } = &self.source;
        format!("csi-{}", sha256(&format!("{volume_handle}{driver}{node}")))
    }

    /// Returns the CSI `VolumeCapability`. `has_multi_writer` is the driver's capability
    /// `SINGLE_NODE_MULTI_WRITER`. `group` is for drivers that set the group of files themselves.
    pub(super) fn capability(
        &self,
        has_multi_writer: bool,
        group: Option<i64>,
    ) -> v1::VolumeCapability {
        let access_type = if self.is_block {
            AccessType::Block(BlockVolume {})
        } else {
            AccessType::Mount(MountVolume {
                fs_type: self.source.fs_type.clone(),
                mount_flags: self.mount_options.clone(),
                volume_mount_group: group.map_or_default(|g| g.to_string()),
            })
        };
        let first = self.access_modes.first();
        let first = first.map_or(Some(ReadWriteOnce), OpenEnum::variant);
        let mode = match (first, has_multi_writer) {
            (Some(ReadWriteOnce), true) => Mode::SingleNodeMultiWriter,
            (Some(ReadWriteOncePod), true) => Mode::SingleNodeSingleWriter,
            (Some(ReadWriteOnce | ReadWriteOncePod), false) => Mode::SingleNodeWriter,
            (Some(ReadOnlyMany), _) => Mode::MultiNodeReaderOnly,
            (Some(ReadWriteMany), _) => Mode::MultiNodeMultiWriter,
            (None, _) => Mode::Unknown,
        };
        v1::VolumeCapability {
            access_mode: Some(AccessMode { mode: mode.into() }),
            access_type: Some(access_type),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_attachers_and_drivers_expect() {
        let source = CsiSource {
            driver: "d".into(),
            volume_handle: "h".into(),
            ..CsiSource::default()
        };
        let inline = CsiVolume::inline("uid", "v", &source).source.volume_handle;
        assert!(inline.starts_with("csi-805993d7c078d84a"), "{inline}");
        let volume = CsiVolume {
            source,
            ..CsiVolume::default()
        };
        let attachment = volume.attachment_name("n");
        assert!(
            attachment.starts_with("csi-9072ed11cc1acb5f"),
            "{attachment}"
        );
    }

    #[test]
    fn access_modes_depend_on_the_capabilities_of_the_driver() {
        let mode = |name: &str, has_multi_writer| {
            let volume = CsiVolume {
                access_modes: vec![name.into()],
                ..CsiVolume::default()
            };
            let capability = volume.capability(has_multi_writer, None);
            capability.access_mode.map(|m| m.mode())
        };
        assert_eq!(mode("ReadWriteOnce", false), Some(Mode::SingleNodeWriter));
        assert_eq!(
            mode("ReadWriteOnce", true),
            Some(Mode::SingleNodeMultiWriter)
        );
        assert_eq!(
            mode("ReadWriteMany", true),
            Some(Mode::MultiNodeMultiWriter)
        );
    }
}

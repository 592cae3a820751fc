//! Mounts volumes to read the machine config from them: the EFI system partition (ESP),
//! cloud-init's NoCloud volume, and OpenStack's config drive.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use kontiki_machine::sources::{self, ConfigCandidate, ConfigSource, MountedVolume, SourceError};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::partitions::{self, ESP_PARTITION_NAME};

/// The mount point of a volume while it is read. Configs contain secrets: other users may not enter
/// the directory above.
const MOUNT_POINT: &str = "/run/volumes/document";
/// For each file system the offset of the volume label, and its length with trailing spaces.
const LABEL_POSITIONS: [(&str, u64, usize); 3] = [
    ("iso9660", 32_768 + 40, 32),
    ("vfat", 71, 11),
    ("vfat", 43, 11),
];

/// Reads the configs of all volumes.
///
/// # Errors
/// A volume cannot be mounted or read.
pub fn read_all() -> Result<Vec<ConfigCandidate>, SourceError> {
    read(|_| true)
}

/// Reads the configs of the volumes of some kinds, and mounts no others.
///
/// # Errors
/// A volume cannot be mounted or read.
pub fn read(is_read: impl Fn(ConfigSource) -> bool) -> Result<Vec<ConfigCandidate>, SourceError> {
    let mut found = Vec::new();
    let volumes = config_volumes().into_iter();
    for (source, file_system, device) in volumes.filter(|(source, ..)| is_read(*source)) {
        let read_error = |e| SourceError::Read {
            config_source: source,
            source: e,
        };
        let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        create_private_dir(MOUNT_POINT).map_err(read_error)?;
        mount(&device, MOUNT_POINT, file_system, flags, None).map_err(|e| read_error(e.into()))?;
        let config = sources::read_volume(source, &MountedVolume(MOUNT_POINT.into()));
        unmount(MOUNT_POINT, UnmountFlags::DETACH).map_err(|e| read_error(e.into()))?;
        match config? {
            Some(foreign) if foreign.is_for_cloud_init() => {
                tracing::debug!(device = %device.display(), "ignoring user data for cloud-init");
            }
            config => found.extend(config),
        }
    }
    Ok(found)
}

/// Creates a directory and its missing parents with mode 0700.
pub(crate) fn create_private_dir(directory: &str) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)
}

/// The volumes that may contain a config: the source, the file system, the device.
fn config_volumes() -> Vec<(ConfigSource, &'static str, PathBuf)> {
    let mut found = Vec::new();
    if let Some(esp) = partitions::find_by_name(ESP_PARTITION_NAME) {
        found.push((ConfigSource::Esp, "vfat", esp));
    }
    let devices = fs::read_dir("/sys/class/block").into_iter().flatten();
    for device in devices.flatten() {
        let path = Path::new("/dev").join(device.file_name());
        for (file_system, offset, length) in LABEL_POSITIONS {
            let label = volume_label(&path, offset, length).unwrap_or_default();
            if let Some(source) = ConfigSource::from_volume_label(&label) {
                found.push((source, file_system, path));
                break;
            }
        }
    }
    found
}

fn volume_label(device: &Path, offset: u64, length: usize) -> io::Result<String> {
    let mut label = vec![0; length];
    File::open(device)?.read_exact_at(&mut label, offset)?;
    Ok(String::from_utf8_lossy(&label).trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_labels_are_read_at_the_offset_of_the_file_system() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        disk.as_file().set_len(40_000).expect("sized");
        for (_, offset, length) in LABEL_POSITIONS {
            let text = format!("{:length$}", "cidata");
            let file = disk.as_file();
            file.write_all_at(text.as_bytes(), offset).expect("written");
            let found = volume_label(disk.path(), offset, length).expect("readable");
            assert_eq!(
                ConfigSource::from_volume_label(&found),
                Some(ConfigSource::NoCloud)
            );
        }
        assert!(volume_label(disk.path(), 39_999, 32).is_err());
    }
}

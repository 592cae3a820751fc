//! Partitions of the machine's disks: lookup by name, and growth of the last partition to the end
//! of its disk. Images are small, and clouds enlarge disks later.

use std::fs::{self, File};
use std::io;
use std::os::linux::fs::MetadataExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use gpt::{GptConfig, GptError};
use kontiki_host::partitions as kernel;
use kontiki_machine::install_medium::SHARED_ESP_UUID;
use rustix::fs::{major, minor};

/// The name of the EFI system partition.
pub(crate) const ESP_PARTITION_NAME: &str = "esp";
/// Partition tables, file systems and RAID members have their signatures this near to an end.
pub(crate) const EDGE_BYTES: u64 = 1 << 20;
/// Smaller growth is skipped.
const GROWTH_BYTES_MIN: u64 = 16 << 20;

/// A partition could not be enlarged.
#[derive(Debug, thiserror::Error)]
pub enum GrowError {
    /// The partition table cannot be read or written.
    #[error("cannot change the partition table of {}", disk.display())]
    Table {
        /// The disk.
        disk: PathBuf,
        /// The cause.
        #[source]
        source: GptError,
    },
    /// The kernel refuses the new size.
    #[error("the kernel does not accept the new size of {}", partition.display())]
    Kernel {
        /// The partition.
        partition: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// Extends a partition to the end of its disk if it is the last one. Returns whether it has grown.
///
/// # Errors
/// The partition table is damaged or cannot be written.
pub fn grow(partition: &Path) -> Result<bool, GrowError> {
    let Some((disk, number)) = disk_of(partition) else {
        return Ok(false);
    };
    let table_error = |source| GrowError::Table {
        disk: disk.clone(),
        source,
    };
    let Some((start_bytes, size_bytes)) =
        extend_last_partition(&disk, number).map_err(table_error)?
    else {
        return Ok(false);
    };
    let resized =
        File::open(&disk).and_then(|d| kernel::resize(&d, number, start_bytes, size_bytes));
    resized.map_err(|source| GrowError::Kernel {
        partition: partition.to_owned(),
        source,
    })?;
    Ok(true)
}

/// As [`make_esp_unique`], for the disk of a partition.
pub(crate) fn make_esp_unique_beside(partition: &Path) {
    if let Some((disk, _)) = disk_of(partition) {
        make_esp_unique(&disk);
    }
}

/// Gives the ESP a UUID of its own, by which the initramfs finds the booted disk. A failure is only
/// logged: it matters only if the disk of another node is attached.
pub(crate) fn make_esp_unique(disk: &Path) {
    if let Err(error) = replace_shared_uuid(disk) {
        tracing::warn!(disk = %disk.display(), %error, "the ESP keeps the UUID of the image");
    }
}

fn replace_shared_uuid(disk: &Path) -> Result<(), GptError> {
    let mut table = GptConfig::new().writable(true).open(disk)?;
    let mut partitions = table.partitions().clone();
    let mut all = partitions.values_mut();
    if let Some(esp) = all.find(|p| p.part_guid.as_u128() == SHARED_ESP_UUID) {
        let digits = format!("{:032x}", rand::random::<u128>());
        esp.part_guid = digits.parse().expect("32 hexadecimal digits are a UUID");
        table.update_partitions(partitions)?;
        table.write()?.sync_all()?;
    }
    Ok(())
}

/// The disk and the number of a partition; `None` for a whole disk.
fn disk_of(partition: &Path) -> Option<(PathBuf, u32)> {
    let entry = Path::new("/sys/class/block").join(partition.file_name()?);
    let number = fs::read_to_string(entry.join("partition")).ok()?;
    let entry = entry.canonicalize().ok()?;
    let disk = entry.parent()?.file_name()?;
    Some((Path::new("/dev").join(disk), number.trim().parse().ok()?))
}

/// Moves the end of the last partition to the end of the disk. Returns the partition's start and
/// new size in bytes; `None` if it would not grow enough.
fn extend_last_partition(disk: &Path, number: u32) -> Result<Option<(u64, u64)>, GptError> {
    let mut table = GptConfig::new().writable(true).open(disk)?;
    let sector_bytes = table.logical_block_size().as_u64();
    let mut partitions = table.partitions().clone();
    let is_last = partitions.keys().max() == Some(&number);
    // The backup partition table at the end of the disk takes as many sectors as the primary table.
    let first_usable = table.header().first_usable;
    let sectors = File::open(disk).and_then(|mut d| io::Seek::seek(&mut d, io::SeekFrom::End(0)));
    let last = sectors.map_err(GptError::Io)? / sector_bytes - first_usable;
    let Some(partition) = partitions.get_mut(&number).filter(|_| is_last) else {
        return Ok(None);
    };
    if partition.last_lba + GROWTH_BYTES_MIN / sector_bytes > last {
        return Ok(None);
    }
    partition.last_lba = last;
    let first = partition.first_lba;
    table.update_partitions(partitions)?;
    table.write()?;
    let bytes = |sectors: u64| sectors * sector_bytes;
    Ok(Some((bytes(first), bytes(last + 1 - first))))
}

/// Whether a disk of this size has only zeros near both ends.
pub(crate) fn has_empty_edges(device: &Path, bytes: u64) -> io::Result<bool> {
    has_edges(device, bytes, |block| block.iter().all(|byte| *byte == 0))
}

/// Whether all blocks of 4 KiB near both ends of a disk pass a test.
pub(crate) fn has_edges(device: &Path, bytes: u64, test: fn(&[u8]) -> bool) -> io::Result<bool> {
    let (file, mut edge) = (File::open(device)?, vec![0; EDGE_BYTES as usize]);
    for offset in [0, bytes.saturating_sub(EDGE_BYTES)] {
        file.read_exact_at(&mut edge, offset)?;
        if !edge.chunks(4096).all(test) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The directory in sysfs of the device that has the root file system.
pub(crate) fn root_device() -> Option<PathBuf> {
    let device = fs::metadata("/").ok()?.st_dev();
    let (major, minor) = (major(device), minor(device));
    // The root is a device of dm-verity, on top of it.
    let mut below = fs::read_dir(format!("/sys/dev/block/{major}:{minor}/slaves")).ok()?;
    Some(below.next()?.ok()?.path())
}

/// Finds the device of a partition by its name in the partition table. If the machine runs from a
/// disk, no other counts: that of another node may be attached.
pub(crate) fn find_by_name(name: &str) -> Option<PathBuf> {
    find_beside(root_device(), Path::new("/sys/class/block"), name)
}

/// `root` and `all_devices` are directories in sysfs.
fn find_beside(root: Option<PathBuf>, all_devices: &Path, name: &str) -> Option<PathBuf> {
    let root = root.filter(|root| name_of(root).is_some());
    let dir = root.map_or(all_devices.into(), |root| root.join(".."));
    let mut devices = fs::read_dir(dir).ok()?.flatten();
    let device = devices.find(|d| name_of(&d.path()).as_deref() == Some(name))?;
    Some(Path::new("/dev").join(device.file_name()))
}

/// The name of a partition in the partition table, by its directory in sysfs.
pub(crate) fn name_of(device: &Path) -> Option<String> {
    let text = fs::read_to_string(device.join("uevent")).ok()?;
    let name = text.lines().find_map(|l| l.strip_prefix("PARTNAME="))?;
    Some(name.to_owned())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_last_partition_grows_to_the_end_of_the_disk() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        disk.as_file().set_len(8 << 20).expect("sized");
        let script = "printf 'label: gpt\\nsize=2MiB\\nsize=2MiB, name=state\\n' | /sbin/sfdisk --quiet \"$0\"";
        let sfdisk = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).arg(disk.path()).output()
        };
        assert!(
            sfdisk(script)
                .expect("sfdisk is installed")
                .status
                .success()
        );
        let grown = |number| extend_last_partition(disk.path(), number).expect("a table");
        assert_eq!(grown(2), None, "there is no free space");
        disk.as_file().set_len(64 << 20).expect("sized");
        assert_eq!(grown(1), None, "it is not the last partition");
        let (first, bytes) = grown(2).expect("there is free space");
        assert_eq!(first, 3 << 20);
        // The space reserved for the backup table matches the space before the first partition.
        assert_eq!(first + bytes, (64 << 20) - (2048 - 1) * 512);
        assert_eq!(grown(2), None, "there is no free space left");
        let checked = sfdisk("/sbin/sfdisk --verify \"$0\"").expect("sfdisk is installed");
        let text = String::from_utf8_lossy(&checked.stdout);
        assert!(
            checked.status.success() && text.contains("No errors"),
            "{checked:?}"
        );
    }

    #[test]
    fn the_esp_of_the_image_gets_its_own_uuid_once() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        disk.as_file().set_len(8 << 20).expect("sized");
        let shared = "6b6f6e74-696b-4900-8000-000000000001";
        let script = format!(
            "printf 'label: gpt\\nsize=2MiB, uuid={shared}\\nsize=2MiB\\n' | /sbin/sfdisk --quiet \"$0\""
        );
        let sfdisk = Command::new("sh")
            .args(["-c", &script])
            .arg(disk.path())
            .status();
        assert!(sfdisk.expect("sfdisk is installed").success());
        let read = || {
            GptConfig::new()
                .open(disk.path())
                .expect("a table")
                .partitions()
                .clone()
        };
        let before = read();
        replace_shared_uuid(disk.path()).expect("written");
        let after = read();
        assert_ne!(after[&1].part_guid.to_string(), shared);
        assert_eq!(after[&2], before[&2]);
        replace_shared_uuid(disk.path()).expect("read");
        assert_eq!(read(), after);
    }

    #[test]
    fn the_partitions_of_another_nodes_disk_are_not_found() {
        let sysfs = tempfile::tempdir().expect("a directory");
        let all = sysfs.path().join("class");
        fs::create_dir(&all).expect("made");
        for (disk, device, name) in [
            ("vda", "vda1", "esp"),
            ("vda", "vda4", "state"),
            ("vdb", "vdb2", "root-a"),
            ("vdb", "vdb4", "state"),
        ] {
            let dir = sysfs.path().join(disk).join(device);
            fs::create_dir_all(&dir).expect("made");
            fs::write(dir.join("uevent"), format!("PARTNAME={name}\n")).expect("written");
            std::os::unix::fs::symlink(dir, all.join(device)).expect("linked");
        }
        let find = |root: &str, name| find_beside(Some(all.join(root)), &all, name);
        assert_eq!(find("vdb2", "state"), Some("/dev/vdb4".into()));
        assert_eq!(find("vdb2", "esp"), None);
        // A machine that boots from the network has no disk of its own.
        assert_eq!(find("loop0", "esp"), Some("/dev/vda1".into()));
    }
}

//! Writes the disk image file: the EFI system partition (ESP) with the kernels, two slots (A/B
//! partitions) for root file systems, and the state partition.
//!
//! A machine runs from one slot while an upgrade is written to the other. The state partition is
//! minimal here and grows to the end of the machine's disk at the first boot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Cursor, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use fatfs::{FatType, FileSystem, FormatVolumeOptions, FsOptions, format_volume};
use gpt::GptConfig;
use gpt::disk::LogicalBlockSize;
use gpt::mbr::ProtectiveMBR;
use gpt::partition::Partition;
use gpt::partition_types::{EFI, LINUX_FS, Type};
use kontiki_base::Architecture;
use kontiki_machine::install_medium::{ROOT_OFFSET, UNFORMATTED_MARK};
use uuid::Uuid;

use crate::grub::{self, Grub};
use crate::recipe;

const SECTOR_BYTES: u64 = 512;
const MIB: u64 = 1 << 20;
const DISK_ID: Uuid = Uuid::from_u128(kontiki_machine::install_medium::DISK_UUID);
const VOLUME_ID: u32 = 0x6b6f_6e74;

/// A partition of the image.
struct PartitionSpec {
    name: &'static str,
    kind: Type,
    size_mib: u64,
}

/// The ESP fits two unified kernel images, and each slot twice the current size of the root
/// file system.
const PARTITIONS: [PartitionSpec; 4] = [
    PartitionSpec {
        name: "esp",
        kind: EFI,
        size_mib: 128,
    },
    PartitionSpec {
        name: "root-a",
        kind: LINUX_FS,
        size_mib: 384,
    },
    PartitionSpec {
        name: "root-b",
        kind: LINUX_FS,
        size_mib: 384,
    },
    PartitionSpec {
        name: "state",
        kind: LINUX_FS,
        size_mib: 1,
    },
];

/// The program that firmware boots from an ESP.
pub(crate) fn efi_boot_file(architecture: Architecture) -> String {
    let suffix = recipe::efi_suffix(architecture).to_uppercase();
    format!("EFI/BOOT/BOOT{suffix}.EFI")
}

/// Checks that the ESP has room for the kernels of both slots, the boot loader and FAT's tables.
///
/// # Errors
/// A machine could boot this kernel, but not be upgraded.
pub(crate) fn check_kernel_size(bytes: u64) -> Result<()> {
    let mib_max = PARTITIONS[0].size_mib / 2 - 2;
    ensure!(
        bytes <= mib_max * MIB,
        "the unified kernel image is {} MiB, and two fit the ESP only up to {mib_max} MiB",
        bytes.div_ceil(MIB)
    );
    Ok(())
}

/// Makes a disk image bootable by a BIOS.
///
/// # Errors
/// It cannot be written.
pub(crate) fn add_grub(disk: &Path, grub: &Grub) -> Result<()> {
    let offset = grub::CORE_SECTOR * SECTOR_BYTES;
    ensure!(offset + grub.core.len() as u64 <= MIB, "GRUB is too large");
    let file = File::options().write(true).open(disk)?;
    file.write_all_at(&grub.boot_code, 0)?;
    Ok(file.write_all_at(&grub.core, offset)?)
}

/// Writes the disk image with these files on the ESP and the root file system in the first slot.
/// Empty ranges stay sparse.
///
/// # Errors
/// A file does not fit its partition, or the disk image cannot be written.
pub(crate) fn write(to: &Path, esp_files: &BTreeMap<String, Vec<u8>>, root: &Path) -> Result<()> {
    let mut file = File::options()
        .create(true)
        .truncate(true)
        .read(true)
        .write(true)
        .open(to)?;
    // One MiB each for the partition table before the first partition and its backup after the last
    // one.
    let size_bytes = (PARTITIONS.iter().map(|p| p.size_mib).sum::<u64>() + 2) * MIB;
    file.set_len(size_bytes)?;
    let sectors = u32::try_from(size_bytes / SECTOR_BYTES - 1)?;
    ProtectiveMBR::with_lb_size(sectors).overwrite_lba0(&mut file)?;
    let mut table = GptConfig::new()
        .writable(true)
        .logical_block_size(LogicalBlockSize::Lb512)
        .create_from_device(&mut file, Some(DISK_ID))?;
    let partitions = partitions();
    table.update_partitions(partitions.clone())?;
    table.write()?;
    // Partition numbers count from 1 and indexes of `PARTITIONS` from 0: the ESP is number 1, the
    // first slot number 2.
    let start = |number: u32| partitions[&number].first_lba * SECTOR_BYTES;
    let size = |index: usize| PARTITIONS[index].size_mib * MIB;
    write_sparse(&file, start(1), &esp(esp_files, size(0))?)?;
    let root = std::fs::read(root)?;
    ensure!(
        root.len() as u64 <= size(1),
        "the root file system is {} MiB, but its partition is only {} MiB",
        root.len() as u64 / MIB,
        PARTITIONS[1].size_mib
    );
    write_sparse(&file, start(2), &root)?;
    write_sparse(&file, start(4), UNFORMATTED_MARK)
}

/// The ranges of a disk image that a disk needs, by offset: the partition table, the used part of
/// the ESP, the root file system, and the empty state partition with the table's backup.
///
/// # Errors
/// The disk image cannot be read.
pub(crate) fn read_parts(disk: &Path, root_bytes: u64) -> Result<[(u64, Vec<u8>); 4]> {
    let (file, partitions) = (File::open(disk)?, partitions());
    let read = |number: u32, bytes: u64| -> Result<(u64, Vec<u8>)> {
        let offset = partitions
            .get(&number)
            .map_or(0, |p| p.first_lba * SECTOR_BYTES);
        let mut contents = vec![0; usize::try_from(bytes)?];
        file.read_exact_at(&mut contents, offset)?;
        Ok((offset, contents))
    };
    let (mut esp, root) = (read(1, PARTITIONS[0].size_mib * MIB)?, read(2, root_bytes)?);
    ensure!(root.0 == ROOT_OFFSET, "the first slot has moved");
    // A file can end with zeros.
    let last = esp.1.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    esp.1.truncate(last + MIB as usize);
    Ok([read(0, MIB)?, esp, root, read(4, 2 * MIB)?])
}

/// A FAT file system that has just the room for these files.
///
/// # Errors
/// It cannot be written.
pub(crate) fn smallest_esp(files: &BTreeMap<String, Vec<u8>>) -> Result<Vec<u8>> {
    let bytes: u64 = files.values().map(|contents| contents.len() as u64).sum();
    fat_volume(
        FormatVolumeOptions::new(),
        files,
        bytes.next_multiple_of(MIB) + MIB,
    )
}

fn partitions() -> BTreeMap<u32, Partition> {
    let mut next = MIB / SECTOR_BYTES;
    let numbered = PARTITIONS.iter().zip(1u32..).map(|(part, number)| {
        let first_lba = next;
        next += part.size_mib * MIB / SECTOR_BYTES;
        let partition = Partition {
            part_type_guid: part.kind.clone(),
            part_guid: Uuid::from_u128(DISK_ID.as_u128() + u128::from(number)),
            first_lba,
            last_lba: next - 1,
            flags: 0,
            name: part.name.into(),
        };
        (number, partition)
    });
    numbered.collect()
}

/// The FAT file system of the ESP.
fn esp(files: &BTreeMap<String, Vec<u8>>, size_bytes: u64) -> Result<Vec<u8>> {
    let options = FormatVolumeOptions::new()
        // UEFI requires FAT32, which is not the default for small volumes.
        .fat_type(FatType::Fat32)
        .bytes_per_cluster(512)
        .volume_label(*b"KONTIKI    ");
    fat_volume(options, files, size_bytes)
}

/// A small disk image with a machine config, in the layout of cloud-init's NoCloud.
///
/// # Errors
/// The config does not fit the volume.
pub fn nocloud_volume(document: &str) -> Result<Vec<u8>> {
    const SIZE_BYTES: u64 = 2 * MIB;
    let files = BTreeMap::from([
        ("user-data".into(), document.as_bytes().to_vec()),
        ("meta-data".into(), Vec::new()),
    ]);
    let options = FormatVolumeOptions::new().volume_label(*b"cidata     ");
    fat_volume(options, &files, SIZE_BYTES)
}

fn fat_volume(
    options: FormatVolumeOptions,
    files: &BTreeMap<String, Vec<u8>>,
    size_bytes: u64,
) -> Result<Vec<u8>> {
    let mut volume = Cursor::new(vec![0; usize::try_from(size_bytes)?]);
    format_volume(&mut volume, options.volume_id(VOLUME_ID))?;
    let system = FileSystem::new(&mut volume, FsOptions::new())?;
    let root = system.root_dir();
    for (path, contents) in files {
        for (at, _) in path.match_indices('/') {
            root.create_dir(&path[..at])?;
        }
        let written = root.create_file(path)?.write_all(contents);
        written.with_context(|| format!("no space for {path}"))?;
    }
    drop(root);
    system.unmount()?;
    Ok(volume.into_inner())
}

/// Writes only chunks that contain data, so that the file stays sparse.
fn write_sparse(file: &File, offset: u64, bytes: &[u8]) -> Result<()> {
    const CHUNK_BYTES: usize = 64 << 10;
    static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
    for (chunk, i) in bytes.chunks(CHUNK_BYTES).zip(0u64..) {
        if !ZEROS.starts_with(chunk) {
            file.write_all_at(chunk, offset + i * CHUNK_BYTES as u64)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_partition_table_is_valid_and_the_image_reproducible() {
        let dir = tempfile::tempdir().expect("a directory");
        let (disk, root) = (dir.path().join("disk"), dir.path().join("root"));
        std::fs::write(&root, b"a root").expect("written");
        let files = BTreeMap::from([("EFI/BOOT/A.EFI".into(), vec![7; 100_000])]);
        write(&disk, &files, &root).expect("written");
        let sfdisk = Command::new("/sbin/sfdisk")
            .arg("--dump")
            .arg(&disk)
            .output();
        let sfdisk = sfdisk.expect("sfdisk is installed");
        let text = String::from_utf8_lossy(&sfdisk.stdout);
        for part in PARTITIONS {
            let (name, sectors) = (part.name, part.size_mib * MIB / SECTOR_BYTES);
            let line = text
                .lines()
                .find(|l| l.contains(&format!("name=\"{name}\"")));
            let line = line.unwrap_or_else(|| panic!("{name} is missing in {text}"));
            assert!(line.contains(&format!("size={sectors:>12}")), "{line}");
        }
        assert!(sfdisk.stderr.is_empty(), "{sfdisk:?}");
        let bytes = std::fs::read(&disk).expect("readable");
        let at = usize::try_from(partitions()[&2].first_lba * SECTOR_BYTES).expect("small");
        assert_eq!(&bytes[at..at + 6], b"a root");
        // A second build gives equal bytes.
        let again = dir.path().join("again");
        write(&again, &files, &root).expect("written");
        assert!(std::fs::read(&again).expect("readable") == bytes);
    }

    #[test]
    fn a_file_that_does_not_fit_is_refused() {
        let files = BTreeMap::from([("A.EFI".into(), vec![7; 3 << 20])]);
        let e = esp(&files, 2 << 20).expect_err("too large");
        assert!(e.to_string().contains("A.EFI"), "{e}");
    }
}

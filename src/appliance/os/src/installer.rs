//! Installs the node image from its ISO onto a disk. All calls block.
//!
//! The partition table is written last, so that the disk still counts as empty after a power
//! failure, and the installation can be repeated.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kontiki_machine::boot_entry::Slot;
use kontiki_machine::install_medium::{self, PARTS_DIR};
use kontiki_machine::sources::ESP_FILE;
use kontiki_pki::files::ReadableBy;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::config_volumes;
use crate::partitions::{self, EDGE_BYTES, ESP_PARTITION_NAME, has_empty_edges};

const MOUNT_POINT: &str = "/run/volumes/install";
/// The image, and the smallest state partition.
const DISK_BYTES_MIN: u64 = 2 << 30;
/// The unit of sizes in sysfs, and the sector size of the image's partition table.
const SECTOR_BYTES: u64 = 512;

/// A disk that the image could be installed on.
#[derive(Clone, Debug)]
pub struct Disk {
    path: PathBuf,
    bytes: u64,
    sector_bytes: u64,
    model: String,
    content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Empty,
    Kontiki,
    Foreign,
    /// Foreign, with a partition that is named like one of the image.
    Ambiguous,
}

impl Disk {
    /// The device, as in `/dev/sda`.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = match self.content {
            Content::Empty => "empty",
            Content::Kontiki => "has Kontiki",
            Content::Foreign | Content::Ambiguous => "has data",
        };
        let (path, gib) = (self.path.display(), self.bytes >> 30);
        write!(f, "{path} ({}{gib} GiB, {content})", self.model)
    }
}

/// Whether this system has booted from the ISO.
pub fn runs_from_iso() -> bool {
    let device = partitions::root_device();
    device.is_some_and(|device| device.join("loop").exists())
}

/// Whether there is a place for [`save_config`].
pub fn has_esp() -> bool {
    partitions::find_by_name(ESP_PARTITION_NAME).is_some()
}

/// The disks that are large enough, without the one with the ISO.
pub fn disks() -> Vec<Disk> {
    let mut disks: Vec<Disk> = block_devices().filter_map(|dir| inspect(&dir)).collect();
    disks.sort_by(|a, b| a.path.cmp(&b.path));
    disks
}

fn block_devices() -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

/// The device with this directory in sysfs.
fn device_path(dir: &Path) -> PathBuf {
    Path::new("/dev").join(dir.file_name().unwrap_or_default())
}

fn is_medium(device: &Path) -> bool {
    install_medium::is_medium(|label, offset| File::open(device)?.read_exact_at(label, offset))
}

fn inspect(dir: &Path) -> Option<Disk> {
    let text = |name| Some(fs::read_to_string(dir.join(name)).ok()?.trim().to_owned());
    let number = |name| text(name)?.parse::<u64>().ok();
    let (path, bytes) = (device_path(dir), number("size")? * SECTOR_BYTES);
    let is_hardware = dir.join("device").exists();
    if !is_hardware || number("ro")? != 0 || bytes < DISK_BYTES_MIN || is_medium(&path) {
        return None;
    }
    let children = fs::read_dir(dir).ok()?.flatten();
    let names: Vec<String> = children
        .filter_map(|c| partitions::name_of(&c.path()))
        .collect();
    let has = |name: &str| names.iter().any(|other| other == name);
    let content = if has(Slot::A.partition_name()) {
        Content::Kontiki
    } else if has(ESP_PARTITION_NAME) || has(crate::state_disk::PARTITION) {
        Content::Ambiguous
    } else if has_empty_edges(&path, bytes).unwrap_or(false) {
        Content::Empty
    } else {
        Content::Foreign
    };
    Some(Disk {
        path,
        bytes,
        sector_bytes: number("queue/logical_block_size")?,
        model: text("device/model").map_or_else(String::new, |model| model + ", "),
        content,
    })
}

/// Selects the `named` disk, or else the only empty one. One with data needs a name and `erase`.
///
/// # Errors
/// The text says what to do, and lists the disks.
pub(crate) fn choose<'a>(
    disks: &'a [Disk],
    named: Option<&Path>,
    erase: bool,
) -> Result<&'a Disk, String> {
    let refuse = |why: String| {
        let all: Vec<String> = disks.iter().map(Disk::to_string).collect();
        let all = Some(all.join(", ")).filter(|all| !all.is_empty());
        Err(format!(
            "{why}. Disks of 2 GiB or more: {}",
            all.unwrap_or("none".into())
        ))
    };
    // Partitions are found by their names, which have to be unique in a machine.
    let is_taken = |disk: &&Disk| matches!(disk.content, Content::Kontiki | Content::Ambiguous);
    let taken: Vec<&Disk> = disks.iter().filter(is_taken).collect();
    if let Some(Disk { path, content, .. }) = taken.iter().find(|d| named != Some(&d.path)) {
        let path = path.display();
        if taken.len() > 1 || *content == Content::Ambiguous {
            return refuse(format!(
                "{path} has a partition named esp, state or root-a, which the machine would take for its own: rename it, or detach the disk"
            ));
        }
        return refuse(format!(
            "Kontiki is installed on {path}: remove the ISO and reboot, or replace it and all its data with --disk {path} --erase"
        ));
    }
    let is_wanted = |d: &&Disk| named.map_or(d.content == Content::Empty, |name| d.path == name);
    let [disk] = disks.iter().filter(is_wanted).collect::<Vec<_>>()[..] else {
        return refuse("choose one of the disks with --disk".into());
    };
    let path = disk.path.display();
    if disk.content != Content::Empty && !erase {
        return refuse(format!("{path} is not empty; --erase deletes all its data"));
    }
    if disk.sector_bytes != SECTOR_BYTES {
        return refuse(format!("{path} does not have sectors of 512 bytes"));
    }
    Ok(disk)
}

/// Writes the image to a disk.
///
/// # Errors
/// The ISO cannot be read, or the disk cannot be written.
pub fn install(disk: &Disk) -> io::Result<()> {
    let mut devices = block_devices().map(|dir| device_path(&dir));
    let medium = devices.find(|device| is_medium(device));
    let medium = medium.ok_or_else(|| io::Error::other("the ISO was removed"))?;
    let target = File::options().write(true).open(&disk.path)?;
    with_mount(&medium, "iso9660", MountFlags::RDONLY, |iso| {
        write_parts(&iso.join(PARTS_DIR), &target, disk.bytes)
    })?;
    // Before the firmware creates a boot entry with the UUID.
    partitions::make_esp_unique(&disk.path);
    kontiki_host::partitions::reread(&target)
}

fn write_parts(dir: &Path, mut target: &File, disk_bytes: u64) -> io::Result<()> {
    let mut parts = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let offset = entry.file_name().to_string_lossy().parse::<u64>();
        // A truncated ISO has to show before the disk is changed.
        let mut part = File::open(entry.path())?;
        io::copy(&mut part, &mut io::sink())?;
        part.rewind()?;
        parts.push((offset.map_err(io::Error::other)?, part));
    }
    parts.sort_by_key(|(offset, _)| std::cmp::Reverse(*offset));
    for offset in [disk_bytes - EDGE_BYTES, 0] {
        target.write_all_at(&vec![0; EDGE_BYTES as usize], offset)?;
    }
    for (offset, mut part) in parts {
        target.sync_all()?;
        target.seek(io::SeekFrom::Start(offset))?;
        io::copy(&mut part, &mut target)?;
    }
    target.sync_all()
}

/// Stores a machine config on the ESP, where the next boot finds it.
///
/// # Errors
/// There is no ESP, or it cannot be written.
pub fn save_config(document: &str) -> io::Result<()> {
    let esp = partitions::find_by_name(ESP_PARTITION_NAME);
    let esp = esp.ok_or_else(|| io::Error::other("there is no partition esp"))?;
    with_mount(&esp, "vfat", MountFlags::empty(), |esp| {
        // FAT has no modes; only root can enter the directory of the mount.
        let written =
            kontiki_pki::files::write(&esp.join(ESP_FILE), document, ReadableBy::Everyone);
        written.map_err(io::Error::other)
    })
}

fn with_mount(
    device: &Path,
    file_system: &str,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    config_volumes::create_private_dir(MOUNT_POINT)?;
    let flags = flags | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(device, MOUNT_POINT, file_system, flags, None)?;
    let done = work(MOUNT_POINT.as_ref());
    unmount(MOUNT_POINT, UnmountFlags::DETACH)?;
    done
}

#[cfg(test)]
mod tests {
    use super::Content::{Ambiguous, Empty, Foreign, Kontiki};
    use super::*;

    /// The disks are `/dev/0`, `/dev/1` and so on.
    fn choice(contents: &[Content], named: Option<&str>, erase: bool) -> String {
        let disk = |(number, content): (usize, &Content)| Disk {
            path: format!("/dev/{number}").into(),
            bytes: 8 << 30,
            sector_bytes: SECTOR_BYTES,
            model: String::new(),
            content: *content,
        };
        let disks: Vec<Disk> = contents.iter().enumerate().map(disk).collect();
        let chosen = choose(&disks, named.map(Path::new), erase);
        chosen.map_or_else(|why| why, |disk| disk.path.display().to_string())
    }

    #[test]
    fn data_is_overwritten_only_on_a_named_disk_and_on_request() {
        for (contents, named, erase, start) in [
            (&[Foreign, Empty][..], None, false, "/dev/1"),
            (&[Ambiguous, Empty], None, false, "/dev/0 has a partition"),
            (&[Empty, Empty], None, false, "choose one"),
            (&[Foreign], None, true, "choose one"),
            (&[Empty], Some("/dev/7"), true, "choose one"),
            (&[Foreign], Some("/dev/0"), false, "/dev/0 is not empty"),
            (&[Kontiki], Some("/dev/0"), false, "/dev/0 is not empty"),
            (&[Kontiki, Empty], None, false, "Kontiki is installed"),
            (
                &[Kontiki, Empty],
                Some("/dev/1"),
                true,
                "Kontiki is installed",
            ),
        ] {
            let choice = choice(contents, named, erase);
            assert!(
                choice.starts_with(start),
                "{contents:?} {named:?}: {choice}"
            );
        }
        for content in [Foreign, Kontiki, Ambiguous] {
            assert_eq!(choice(&[content], Some("/dev/0"), true), "/dev/0");
        }
    }
}

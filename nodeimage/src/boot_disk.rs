//! Selects the root partition for the initramfs. The disk of another node may be attached, and has
//! partitions of the same names. The ESP and the state partition follow the root's disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_machine::install_medium::SHARED_ESP_UUID;
use uuid::Uuid;

/// How long a second disk may take to appear if no UUID identifies the booted one.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// A partition with the name of a root partition.
#[derive(Debug)]
pub struct RootPartition {
    device: PathBuf,
    /// Of all partitions of its disk; empty if the table cannot be read.
    uuids: Vec<Uuid>,
}

/// The partitions of this name that have appeared.
pub fn find(name: &str) -> Vec<RootPartition> {
    let entries = fs::read_dir("/sys/class/block").into_iter().flatten();
    let named = entries.flatten().filter(|entry| {
        let text = fs::read_to_string(entry.path().join("uevent")).unwrap_or_default();
        text.lines()
            .any(|l| l.strip_prefix("PARTNAME=") == Some(name))
    });
    let partitions = named.map(|entry| RootPartition {
        device: Path::new("/dev").join(entry.file_name()),
        uuids: uuids_beside(&entry.path()).unwrap_or_default(),
    });
    partitions.collect()
}

/// `partition` is a directory in sysfs.
fn uuids_beside(partition: &Path) -> Option<Vec<Uuid>> {
    let disk = partition.join("..").canonicalize().ok()?;
    let disk = Path::new("/dev").join(disk.file_name()?);
    let table = gpt::GptConfig::new().open(disk).ok()?;
    Some(table.partitions().values().map(|p| p.part_guid).collect())
}

/// The root partition, or `None` to wait. `booted_esp` is the partition that UEFI has booted, and
/// `waited` the time since the first of `found` has appeared.
///
/// # Errors
/// Several disks may be the booted one.
pub fn select(
    found: &[RootPartition],
    booted_esp: Option<Uuid>,
    waited: Duration,
) -> Result<Option<PathBuf>> {
    let is_unique = booted_esp.is_some_and(|uuid| uuid.as_u128() != SHARED_ESP_UUID);
    let is_settled = waited >= SETTLE_TIME;
    let possible = found.iter().filter(|root| match booted_esp {
        Some(uuid) if !root.uuids.is_empty() => root.uuids.contains(&uuid),
        _ => true,
    });
    let mut possible: Vec<_> = possible.collect();
    // A disk that is known to match outranks one whose table cannot be read.
    if is_unique && possible.iter().any(|root| !root.uuids.is_empty()) {
        possible.retain(|root| !root.uuids.is_empty());
    }
    match possible[..] {
        [only] if is_settled || (is_unique && !only.uuids.is_empty()) => {
            Ok(Some(only.device.clone()))
        }
        [_, _, ..] if is_settled => {
            let devices = possible.iter().map(|root| root.device.to_string_lossy());
            bail!(
                "cannot tell which of {} belongs to this machine; detach or erase the other disks with Kontiki, and attach them after the boot",
                devices.collect::<Vec<_>>().join(", ")
            )
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Option<u128> = Some(1);
    const OTHER: Option<u128> = Some(2);
    const SHARED: Option<u128> = Some(SHARED_ESP_UUID);

    /// The index of the selected disk, of disks with these ESPs.
    fn selected(disks: &[Option<u128>], booted: Option<u128>, waited: Duration) -> String {
        let found = disks.iter().enumerate().map(|(index, esp)| RootPartition {
            device: index.to_string().into(),
            uuids: esp.map(Uuid::from_u128).into_iter().collect(),
        });
        match select(&Vec::from_iter(found), booted.map(Uuid::from_u128), waited) {
            Ok(Some(device)) => device.display().to_string(),
            Ok(None) => "wait".into(),
            Err(_) => "refuse".into(),
        }
    }

    #[test]
    fn only_the_booted_disk_becomes_the_root() {
        for (disks, booted, at_once, later) in [
            (&[OTHER, SHARED, None, OWN][..], OWN, "3", "3"),
            (&[OTHER], OWN, "wait", "wait"),
            (&[OTHER, SHARED], SHARED, "wait", "1"),
            (&[None], OWN, "wait", "0"),
            (&[OWN], None, "wait", "0"),
            (&[SHARED, SHARED], SHARED, "wait", "refuse"),
            (&[OWN, OWN], OWN, "wait", "refuse"),
            (&[OTHER, OWN], None, "wait", "refuse"),
        ] {
            let results = [Duration::ZERO, SETTLE_TIME].map(|t| selected(disks, booted, t));
            assert_eq!(results, [at_once, later], "{disks:?} {booted:?}");
        }
    }
}

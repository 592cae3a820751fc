//! Builds the response of the machine API's `Status` call: the machine's status, plus memory, disk
//! and kernel information.

use std::fs;
use std::path::Path;

use kontiki_host::mounts::{KernelMounts, Mounts};

use super::StatusResponse;
use crate::console::MachineStatus;
use crate::{bootloader, state_disk};

/// Adds memory, disk and kernel to the status of the machine.
pub(super) fn response(status: MachineStatus) -> StatusResponse {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let unused = ["MemFree:", "Buffers:", "Cached:", "SReclaimable:"];
    let unused: u64 = unused.iter().map(|name| memory_bytes(&text, name)).sum();
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let (disk_bytes, disk_available_bytes) = disk_space(Path::new(state_disk::MOUNT_POINT));
    StatusResponse {
        version: status.version,
        name: status.name,
        addresses: status.addresses.iter().map(ToString::to_string).collect(),
        role: status.role,
        health: status.health,
        error: status.error.unwrap_or_default(),
        kernel: rustix::system::uname().release().to_string_lossy().into(),
        uptime_seconds: rustix::system::sysinfo().uptime.try_into().unwrap_or(0),
        memory_bytes: memory_bytes(&text, "MemTotal:"),
        memory_available_bytes: memory_bytes(&text, "MemAvailable:"),
        architecture: kontiki_base::Architecture::CURRENT.to_string(),
        memory_used_bytes: memory_bytes(&text, "MemTotal:").saturating_sub(unused),
        disk_bytes,
        disk_available_bytes,
        boot_id: boot_id.trim_end().to_owned(),
        // A slot is one of the two root partitions between which upgrades alternate.
        slot: bootloader::running_slot().map_or_else(String::new, |s| s.partition_name().into()),
    }
}

/// A value of `/proc/meminfo`, converted from KiB to bytes.
fn memory_bytes(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|l| l.strip_prefix(name));
    let kib = line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or_default() * 1024
}

/// Total and available bytes of the file system that is mounted here; zeros if none is.
fn disk_space(mount_point: &Path) -> (u64, u64) {
    let is_mounted = KernelMounts
        .is_mounted(mount_point)
        .is_ok_and(|mounted| mounted);
    let space = is_mounted
        .then(|| rustix::fs::statvfs(mount_point).ok())
        .flatten();
    space.map_or((0, 0), |s| {
        (s.f_blocks * s.f_frsize, s.f_bavail * s.f_frsize)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reported_in_bytes() {
        let text = "MemTotal:        1000 kB\nMemAvailable:     10 kB\n";
        assert_eq!(memory_bytes(text, "MemTotal:"), 1_024_000);
        assert_eq!(memory_bytes(text, "MemAvailable:"), 10_240);
        assert_eq!(memory_bytes(text, "Swap:"), 0);
    }

    #[test]
    fn a_directory_without_a_mount_has_no_size() {
        assert_eq!(disk_space(Path::new("/proc/self")), (0, 0));
    }
}

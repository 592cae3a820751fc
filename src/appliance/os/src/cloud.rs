//! Detects the cloud that the machine runs in, and adapts the kernel to it.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use kontiki_config::Cloud;
use kontiki_machine::metadata::{self, MetadataService};

/// The longest timeout that all of the kernel's conversions can hold: 24 days.
const NVME_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// The metadata service of the cloud that the firmware names.
pub(crate) fn detect() -> Option<&'static MetadataService> {
    let firmware = |name| {
        let text = fs::read_to_string(format!("/sys/class/dmi/id/{name}"));
        text.unwrap_or_default().trim().to_owned()
    };
    metadata::detect(&firmware("sys_vendor"), &firmware("product_name"))
}

/// Whether the machine runs in this cloud.
pub(crate) fn is(cloud: Cloud) -> bool {
    detect().is_some_and(|service| service.id == cloud)
}

/// On AWS, lets requests to NVMe disks wait for as long as EBS stalls: after the default of 30
/// seconds the file system would shut down. Elsewhere the timeout is what detects a dead disk.
pub(crate) fn configure_kernel() {
    if is(Cloud::Aws) {
        match raise_nvme_timeout(Path::new("/sys")) {
            Ok(disks) => tracing::info!(disks, "raised the timeout of NVMe disks"),
            Err(error) => tracing::error!(%error, "cannot raise the timeout of NVMe disks"),
        }
    }
}

/// Returns the number of present disks. The module's parameter applies only to later ones.
fn raise_nvme_timeout(sysfs: &Path) -> io::Result<usize> {
    let parameter = sysfs.join("module/nvme_core/parameters/io_timeout");
    ignore_not_found(fs::write(parameter, NVME_TIMEOUT.as_secs().to_string()))?;
    let mut disks = 0;
    for disk in fs::read_dir(sysfs.join("block"))?.flatten() {
        // The head of a multipath device has no such file.
        let file = disk.path().join("queue/io_timeout");
        if disk.file_name().to_string_lossy().starts_with("nvme") && file.exists() {
            fs::write(file, NVME_TIMEOUT.as_millis().to_string())?;
            disks += 1;
        }
    }
    Ok(disks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn present_and_later_nvme_disks_get_the_long_timeout() {
        let sysfs = tempfile::tempdir().expect("a directory");
        let files = [
            "module/nvme_core/parameters/io_timeout",
            "block/nvme0n1/queue/io_timeout",
            "block/sda/queue/io_timeout",
        ]
        .map(|file| sysfs.path().join(file));
        for file in &files {
            fs::create_dir_all(file.with_file_name("")).expect("made");
            fs::write(file, "30").expect("written");
        }
        assert_eq!(raise_nvme_timeout(sysfs.path()).expect("written"), 1);
        let values = files.map(|file| fs::read_to_string(file).expect("there"));
        assert_eq!(values, ["2147483", "2147483647", "30"]);
    }
}

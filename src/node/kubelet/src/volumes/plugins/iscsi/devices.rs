//! [`ScsiDevices`]: the block devices of iSCSI disks, as udev and sysfs show them.

use std::fs;
use std::path::{Path, PathBuf};

use kontiki_base::files::ignore_not_found;
use kontiki_host::command::HostProgram;

use crate::blocking;
use crate::volumes::host_tools::HostTools;
use crate::volumes::{VolumeError, dir_entry_names, file_error};

const MULTIPATH: HostProgram = HostProgram {
    name: "multipath",
    package: "multipath-tools",
};

/// The host's `/dev` and `/sys`.
#[derive(Debug)]
pub(super) struct ScsiDevices {
    root: PathBuf,
}

impl ScsiDevices {
    pub(super) fn below(root: &Path) -> ScsiDevices {
        ScsiDevices { root: root.into() }
    }

    /// udev's link with this name. For iSER and for cards that offload iSCSI, it has the address of
    /// the card in front.
    pub(super) fn find(&self, name: &str) -> Option<PathBuf> {
        let dir = self.root.join("dev/disk/by-path");
        let with_card = format!("-{name}");
        let names = dir_entry_names(&dir).into_iter();
        let links = names.filter(|found| found == name || found.ends_with(&with_card));
        links
            .map(|found| dir.join(found))
            .find(|link| link.exists())
    }

    fn sys_dir(&self, link: &Path) -> Option<PathBuf> {
        let device = link.canonicalize().ok()?;
        Some(self.root.join("sys/block").join(device.file_name()?))
    }

    /// The name of the map with which multipathd holds a disk.
    fn multipath_map(&self, link: &Path) -> Option<String> {
        let holders = self.sys_dir(link)?.join("holders");
        dir_entry_names(&holders).iter().find_map(|holder| {
            let read = |file| fs::read_to_string(holders.join(holder).join("dm").join(file)).ok();
            read("uuid").filter(|uuid| uuid.starts_with("mpath-"))?;
            Some(read("name")?.trim().to_owned())
        })
    }

    /// The device to mount: a disk that multipathd holds can only be used through its map.
    pub(super) fn usable(&self, link: PathBuf) -> PathBuf {
        let map = self.multipath_map(&link);
        map.map_or(link, |map| self.root.join("dev/mapper").join(map))
    }

    /// Removes the device of a disk. A session that other disks keep would otherwise show it with
    /// its former size and identity, whatever the target has under that LUN later.
    pub(super) async fn remove(
        &self,
        tools: &dyn HostTools,
        link: &Path,
    ) -> Result<(), VolumeError> {
        if let Some(map) = self.multipath_map(link) {
            let flushed = tools.run(MULTIPATH, &["-f", &map]).await;
            flushed
                .map_err(|e| VolumeError::Invalid(format!("iscsi: failed to detach disk: {e}")))?;
        }
        let Some(dir) = self.sys_dir(link) else {
            return Ok(());
        };
        let file = dir.join("device/delete");
        let deleted = blocking::run(move || ignore_not_found(fs::write(file, "1"))).await;
        deleted.map_err(file_error("remove", link))
    }
}

//! [`NodeImageFiles`]: the names of the files of an image.

use std::path::{Path, PathBuf};

use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::install_medium::ISO_FILE;

/// The files of an image.
#[derive(Clone, Debug)]
pub struct NodeImageFiles {
    /// The kernel, for direct boot.
    pub kernel: PathBuf,
    /// The initramfs.
    pub initrd: PathBuf,
    /// The root file system, followed by its hash tree for dm-verity.
    pub root: PathBuf,
    /// The unified kernel image for UEFI. With the root file system it is the input of an upgrade.
    pub uki: PathBuf,
    /// A raw disk image for UEFI and BIOS.
    pub disk: PathBuf,
    /// The ISO that installs the disk image.
    pub iso: PathBuf,
    /// The script that boots the ISO over the network.
    pub ipxe: PathBuf,
    /// The disk image as compressed qcow2.
    pub qcow2: PathBuf,
    /// The software bill of materials as SPDX.
    pub sbom: PathBuf,
}

impl NodeImageFiles {
    /// The paths of the image's files in a directory.
    pub fn in_dir(dir: &Path) -> NodeImageFiles {
        NodeImageFiles {
            kernel: dir.join("vmlinuz"),
            initrd: dir.join("initrd"),
            root: dir.join(ROOT_FILE),
            uki: dir.join(KERNEL_FILE),
            disk: dir.join("kontiki.raw"),
            iso: dir.join(ISO_FILE),
            ipxe: dir.join("kontiki.ipxe"),
            qcow2: dir.join("kontiki.qcow2"),
            sbom: dir.join("kontiki.spdx.json"),
        }
    }

    /// All files: the boot files first.
    pub fn files(&self) -> [&Path; 9] {
        [
            &self.kernel,
            &self.initrd,
            &self.root,
            &self.uki,
            &self.disk,
            &self.iso,
            &self.ipxe,
            &self.qcow2,
            &self.sbom,
        ]
    }
}

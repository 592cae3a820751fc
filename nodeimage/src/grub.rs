//! Links GRUB, which boots the image on machines with a BIOS. It has no menu, and reads the kernel
//! and the initramfs out of the unified kernel image.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use kontiki_base::Architecture;

use crate::FileTree;
use crate::command::run;
use crate::recipe::{GRUB_MKIMAGE_PATH, library_dir};

/// Where GRUB reads its script, on the ESP or on the ISO.
pub(crate) const SCRIPT_FILE: &str = "grub/grub.cfg";
/// The trial entry boots only if the attempt could be recorded.
pub(crate) const DISK_SCRIPT: &str = r#"function start {
  loopback uki $kernel
  linux (uki)$linux root=PARTLABEL=$slot $options
  initrd (uki)$initrd
  boot
  loopback -d uki
}
if [ -f /grub/trial.env ]; then
  load_env -f /grub/trial.env
  if [ "$attempts" = 1 ]; then
    set attempts=0
    if save_env -f /grub/trial.env attempts; then start; fi
  fi
fi
load_env -f /grub/default.env
start
sleep 10
reboot
"#;
/// The ISO has the ESP of the disk as a file, named by its offset.
pub(crate) const ISO_SCRIPT: &str = "loopback esp /disk/1048576
load_env -f (esp)/grub/default.env
loopback uki (esp)$kernel
linux (uki)$linux $options
initrd (uki)$initrd
boot
";
const MODULES: &str =
    "biosdisk part_gpt fat iso9660 loopback linux normal loadenv test sleep reboot";
/// The first sector after the partition table. The first partition begins at one MiB.
pub(crate) const CORE_SECTOR: u64 = 34;
/// The part of the master boot record that is code.
const BOOT_CODE_BYTES: usize = 440;
/// Where the boot code has the sector of the core image.
const CORE_POINTER: usize = 0x5c;
/// Where the first sector of the core image has the sector of its rest.
const REST_POINTER: usize = 0x1f4;

/// GRUB's code.
pub(crate) struct Grub {
    /// For the master boot record of the disk.
    pub(crate) boot_code: Vec<u8>,
    /// For [`CORE_SECTOR`] of the disk.
    pub(crate) core: Vec<u8>,
    /// For the master boot record of the ISO, from which a USB drive boots.
    pub(crate) iso_boot_code: Vec<u8>,
    /// The boot image of the ISO.
    pub(crate) iso_core: Vec<u8>,
}

/// Links GRUB with the `grub-mkimage` of its own version, which is in `files`.
///
/// # Errors
/// The program fails.
pub(crate) fn link(files: &FileTree) -> Result<Grub> {
    ensure!(
        Architecture::CURRENT == Architecture::Amd64,
        "the boot loader of the amd64 image is linked by an amd64 program; build on such a machine, or use ARCH=arm64"
    );
    let dir = tempfile::tempdir()?;
    files.write_to_dir(dir.path())?;
    let path = |absolute: &str| dir.path().join(absolute.trim_start_matches('/'));
    let libraries = path(&library_dir(Architecture::Amd64));
    let core = |format: &str, prefix: &str| -> Result<Vec<u8>> {
        run(Command::new(libraries.join("ld-linux-x86-64.so.2"))
            .arg("--library-path")
            .args([&libraries, &path(GRUB_MKIMAGE_PATH)])
            .args(["-d", "i386-pc", "-o", "core", "-O", format, "-p", prefix])
            .args(MODULES.split(' '))
            .current_dir(&dir))?;
        Ok(std::fs::read(path("core"))?)
    };
    let part = |name: &str| files.contents(&Path::new("/i386-pc").join(name));
    let mut grub = Grub {
        boot_code: part("boot.img")?[..BOOT_CODE_BYTES].to_vec(),
        core: core("i386-pc", "(,gpt1)/grub")?,
        iso_boot_code: part("boot_hybrid.img")?.to_vec(),
        iso_core: core("i386-pc-eltorito", "/grub")?,
    };
    grub.boot_code[CORE_POINTER..][..8].copy_from_slice(&CORE_SECTOR.to_le_bytes());
    grub.core[REST_POINTER..][..8].copy_from_slice(&(CORE_SECTOR + 1).to_le_bytes());
    Ok(grub)
}

//! Writes the ISO that installs the image, with `xorriso`. It boots by UEFI, on amd64 also by BIOS,
//! from a CD or a USB drive. A network boot hands it to the kernel as a file of the initramfs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_machine::boot_entry;
use kontiki_machine::install_medium::{ISO_FILE, LABEL, PARTS_DIR};

use crate::command::run;
use crate::grub::{self, Grub};
use crate::{NodeImageFiles, disk};

const BIOS_IMAGE: &str = "grub/eltorito.img";

/// The script for iPXE. Its names are relative to its own URL.
pub(crate) fn ipxe_script(architecture: Architecture) -> String {
    let arguments = boot_entry::kernel_arguments(architecture);
    format!(
        "#!ipxe\nkernel vmlinuz initrd=initrd.magic {arguments}\ninitrd initrd\ninitrd {ISO_FILE} /{ISO_FILE}\nboot\n"
    )
}

/// Writes the ISO from the disk image and the unified kernel image.
///
/// # Errors
/// `xorriso` is not installed, or fails.
pub(crate) fn write(
    architecture: Architecture,
    image: &NodeImageFiles,
    grub: Option<&Grub>,
) -> Result<()> {
    let work = tempfile::tempdir()?;
    let (tree, esp) = (work.path().join("tree"), work.path().join("esp"));
    fs::create_dir_all(tree.join(PARTS_DIR))?;
    for (offset, contents) in disk::read_parts(&image.disk, image.root.metadata()?.len())? {
        fs::write(tree.join(PARTS_DIR).join(offset.to_string()), contents)?;
    }
    let boot_files = BTreeMap::from([(disk::efi_boot_file(architecture), fs::read(&image.uki)?)]);
    fs::write(&esp, disk::smallest_esp(&boot_files)?)?;
    let mut xorriso = Command::new("xorriso");
    xorriso
        .env("SOURCE_DATE_EPOCH", "1")
        .args([
            "-as",
            "mkisofs",
            "-quiet",
            "-rational-rock",
            "-volid",
            LABEL,
        ])
        .args([
            "--set_all_file_dates",
            "@1",
            "-append_partition",
            "2",
            "0xef",
        ])
        .arg(&esp);
    if let Some(grub) = grub {
        fs::create_dir(tree.join("grub"))?;
        fs::write(tree.join(BIOS_IMAGE), &grub.iso_core)?;
        fs::write(tree.join(grub::SCRIPT_FILE), grub::ISO_SCRIPT)?;
        let boot_code = work.path().join("mbr");
        fs::write(&boot_code, &grub.iso_boot_code)?;
        xorriso
            .args(["-b", BIOS_IMAGE, "-no-emul-boot", "-boot-load-size", "4"])
            .args(["-boot-info-table", "--grub2-boot-info", "--grub2-mbr"])
            .arg(&boot_code)
            .arg("-eltorito-alt-boot");
    }
    xorriso
        .args([
            "-e",
            "--interval:appended_partition_2:all::",
            "-no-emul-boot",
        ])
        .args([Path::new("-o"), &image.iso, &tree]);
    run(&mut xorriso).map(drop)
}

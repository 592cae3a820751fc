//! Writes the ISO that installs the image, with `xorriso`. It boots by UEFI from a CD or a USB
//! drive.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_machine::install_medium::{LABEL, PARTS_DIR};

use crate::command::run;
use crate::{NodeImageFiles, disk};

/// Writes the ISO from the disk image. `boot_files` are those of its own EFI system partition.
///
/// # Errors
/// `xorriso` is not installed, or fails.
pub(crate) fn write(image: &NodeImageFiles, boot_files: &BTreeMap<String, Vec<u8>>) -> Result<()> {
    let work = tempfile::tempdir()?;
    let (tree, esp) = (work.path().join("tree"), work.path().join("esp"));
    fs::create_dir_all(tree.join(PARTS_DIR))?;
    for (offset, contents) in disk::read_parts(&image.disk, image.root.metadata()?.len())? {
        fs::write(tree.join(PARTS_DIR).join(offset.to_string()), contents)?;
    }
    fs::write(&esp, disk::smallest_esp(boot_files)?)?;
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
        .arg(&esp)
        .args([
            "-e",
            "--interval:appended_partition_2:all::",
            "-no-emul-boot",
        ])
        .args([Path::new("-o"), &image.iso, &tree]);
    run(&mut xorriso).map(drop)
}

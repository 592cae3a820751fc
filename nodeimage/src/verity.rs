//! Appends the hash tree of [dm-verity] to the root file system, with `veritysetup`.
//!
//! [dm-verity]: https://docs.kernel.org/admin-guide/device-mapper/verity.html

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::run;

/// The file of the initramfs with the table for the device mapper.
pub(crate) const TABLE_PATH: &str = "/verity-table";
/// `mksquashfs` pads to this size.
const BLOCK_BYTES: u64 = 4096;
const SECTOR_BYTES: u64 = 512;

/// Appends the hash tree to a file. Returns the table for the device mapper, with the root hash in
/// it and `DEVICE` in place of the disk. There is no salt, so that builds are reproducible.
///
/// # Errors
/// `veritysetup` is not installed, or fails.
pub(crate) fn append_hash_tree(root: &Path) -> Result<String> {
    let bytes = root.metadata()?.len();
    ensure!(
        bytes % BLOCK_BYTES == 0,
        "{} ends within a block",
        root.display()
    );
    let blocks = bytes / BLOCK_BYTES;
    let output = run(Command::new("/sbin/veritysetup")
        .env("LC_ALL", "C")
        .args(["format", "--no-superblock", "--salt=-", "--hash=sha256"])
        .arg(format!("--data-block-size={BLOCK_BYTES}"))
        .arg(format!("--hash-block-size={BLOCK_BYTES}"))
        .arg(format!("--data-blocks={blocks}"))
        .arg(format!("--hash-offset={bytes}"))
        .args([root, root]))?;
    let hash = output.lines().find_map(|l| l.strip_prefix("Root hash:"));
    let hash = hash.context("veritysetup prints no root hash")?.trim();
    let sectors = bytes / SECTOR_BYTES;
    Ok(format!(
        "0 {sectors} verity 1 DEVICE DEVICE {BLOCK_BYTES} {BLOCK_BYTES} {blocks} {blocks} sha256 {hash} -"
    ))
}

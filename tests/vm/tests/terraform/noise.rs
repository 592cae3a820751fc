//! Disks whose unwritten blocks are random, as those of encrypted volumes are.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;

/// The grain of a VMDK and the cluster of a qcow2 file. An import may skip one that has only zeros.
const BLOCK_BYTES: usize = 64 << 10;
/// The noise repeats after this length, as the kernel takes too long for gigabytes.
const PERIOD_BYTES: usize = 16 << 20;

/// Writes a disk of noise.
pub(super) fn write(disk: &Path, size_gib: usize) -> Result<File> {
    let mut noise = vec![0; PERIOD_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut noise)?;
    let mut disk = File::create(disk)?;
    for _ in 0..(size_gib << 30) / PERIOD_BYTES {
        disk.write_all(&noise)?;
    }
    Ok(disk)
}

/// Writes a disk of noise, and onto it the blocks of an image that an import would write.
pub(super) fn write_with_image(disk: &Path, size_gib: usize, image: &Path) -> Result<()> {
    let disk = write(disk, size_gib)?;
    let image = File::open(image)?;
    let zeros = vec![0; BLOCK_BYTES];
    let mut block = zeros.clone();
    for offset in (0..image.metadata()?.len()).step_by(BLOCK_BYTES) {
        image.read_exact_at(&mut block, offset)?;
        if block != zeros {
            disk.write_all_at(&block, offset)?;
        }
    }
    Ok(())
}

//! Changes the partitions of a disk in the kernel, with the ioctls `BLKPG` and `BLKRRPART`.
//! The partition table on the disk is not written.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use rustix::ioctl::{NoArg, Opcode, Setter, ioctl};

/// BLKPG of linux/fs.h, which predates encoded argument sizes.
const BLKPG: Opcode = 0x1269;
/// BLKRRPART of linux/fs.h.
const BLKRRPART: Opcode = 0x125f;
/// BLKPG_RESIZE_PARTITION of linux/blkpg.h.
const BLKPG_RESIZE_PARTITION: i32 = 3;

/// `struct blkpg_partition`: start and length in bytes, the number, and two names that the kernel
/// ignores.
#[repr(C)]
#[derive(Clone, Copy)]
struct BlkpgPartition {
    start: i64,
    length: i64,
    number: i32,
    names: [u8; 128],
}

/// `struct blkpg_ioctl_arg`.
#[repr(C)]
#[derive(Clone, Copy)]
struct BlkpgArgument {
    operation: i32,
    flags: i32,
    length: i32,
    data: *const BlkpgPartition,
}

/// Makes the kernel read the partition table again.
///
/// # Errors
/// A partition is in use.
#[allow(unsafe_code, reason = "rustix has no safe wrapper for this call")]
pub fn reread(disk: &File) -> io::Result<()> {
    // SAFETY: the call takes no argument.
    Ok(unsafe { ioctl(disk.as_fd(), NoArg::<BLKRRPART>::new()) }?)
}

/// Sets the size of a partition. `start_bytes` is its current start, which cannot change.
///
/// # Errors
/// The partition does not exist or has another start.
#[allow(unsafe_code, reason = "rustix has no safe wrapper for this call")]
pub fn resize(disk: &File, partition: u32, start_bytes: u64, length_bytes: u64) -> io::Result<()> {
    let bytes = |n: u64| i64::try_from(n).map_err(io::Error::other);
    let partition = BlkpgPartition {
        start: bytes(start_bytes)?,
        length: bytes(length_bytes)?,
        number: i32::try_from(partition).map_err(io::Error::other)?,
        names: [0; 128],
    };
    let argument = BlkpgArgument {
        operation: BLKPG_RESIZE_PARTITION,
        flags: 0,
        length: size_of::<BlkpgPartition>() as i32,
        data: &raw const partition,
    };
    // SAFETY: the call reads a `BlkpgArgument`, and through it the `BlkpgPartition`, which lives
    // until the call returns.
    unsafe { ioctl(disk.as_fd(), Setter::<BLKPG, BlkpgArgument>::new(argument)) }?;
    Ok(())
}

//! [`Ballast`]: space and inodes that the node holds back from volumes. A pod can fill a disk with
//! one system call. Once it is stopped, the store and the runtime continue in this space.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::files::ignore_not_found;
use rustix::fs::{FallocateFlags, fallocate};

use super::signed;
use crate::node::host_stats::{HostStats, KernelStats};

/// More than a store needs to accept new objects again.
const BYTES_MAX: i64 = 320 << 20;
const CAPACITY_DIVISOR: i64 = 8;
pub(super) const INODES: i64 = 128;

/// Releases the ballast in a kubelet's directory if its disk has filled while no kubelet ran. A
/// master's store has to open before the kubelet starts.
pub fn release_if_disk_is_full(root_dir: &Path) {
    let is_full = KernelStats.file_system(root_dir).is_some_and(|disk| {
        signed(disk.available_bytes) < Ballast::needed_below(signed(disk.capacity_bytes))
            || (disk.inodes > 0 && signed(disk.inodes_free) < INODES)
    });
    if is_full && let Err(error) = Ballast::in_dir(root_dir).release() {
        tracing::warn!(%error, "cannot release the space that was held back from local volumes");
    }
}

/// A directory with empty files, one of which has blocks. Calls block.
#[derive(Clone)]
pub(super) struct Ballast(PathBuf);

impl Ballast {
    pub(super) fn in_dir(root_dir: &Path) -> Ballast {
        Ballast(root_dir.join("ballast"))
    }

    /// Its size on a disk of this size.
    pub(super) fn bytes(capacity: i64) -> i64 {
        BYTES_MAX.min(capacity / CAPACITY_DIVISOR)
    }

    /// With less free space, a store on a disk of this size may count it as full.
    pub(super) fn needed_below(capacity: i64) -> i64 {
        BYTES_MAX.min(capacity / 3)
    }

    pub(super) fn take(&self, capacity: i64) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        (1..INODES).try_for_each(|n| File::create(self.0.join(n.to_string())).map(drop))?;
        let file = File::create(self.0.join("0"))?;
        // Without a length, copies of the directory skip the blocks.
        let bytes = Ballast::bytes(capacity).unsigned_abs();
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)?)
    }

    pub(super) fn release(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_dir_all(&self.0))
    }
}

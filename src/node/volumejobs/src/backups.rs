//! [`StoredFiles`]: the files that a node stores for others, within a share of its disk.

use std::path::Path;

use bytes::Bytes;
use kontiki_restic::{DirectoryBackend, FileKind, ensure_room};
use parking_lot::Mutex;

use crate::error::{JobError, file_error};
use crate::layout::{BACKUPS_DIR, Layout, remove_tree};
use crate::protocol::{Area, StorageAnswer, StorageOperation};
use crate::storage::{Answered, execute};

pub(crate) struct StoredFiles {
    layout: Layout,
    /// The size of all backups; `None` until it is measured again.
    backup_bytes: Mutex<Option<u64>>,
}

fn tree_bytes(directory: &Path) -> u64 {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => tree_bytes(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    });
    bytes.sum()
}

impl StoredFiles {
    pub(crate) fn new(layout: Layout) -> StoredFiles {
        StoredFiles {
            layout,
            backup_bytes: Mutex::default(),
        }
    }

    /// The size of the disk, and what is free of it.
    pub(crate) fn disk_bytes(&self) -> Result<(u64, u64), JobError> {
        let root = &self.layout.0;
        let disk = rustix::fs::statvfs(root).map_err(|e| file_error("measure", root)(e.into()))?;
        Ok((disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize))
    }

    pub(crate) fn execute(
        &self,
        area: &Area,
        operation: StorageOperation,
        content: Bytes,
        reserved_bytes: u64,
    ) -> Result<Answered, JobError> {
        let directory = match area {
            Area::Incoming { volume } => self.layout.of(volume)?.incoming,
            Area::Backups { repository, .. } => self.layout.repository(repository)?,
        };
        let bytes = content.len() as u64;
        // An index is always accepted, as no pack can be removed without a new one.
        if matches!(operation, StorageOperation::Write(file) if file.kind == FileKind::Pack) {
            ensure_room(&self.layout.0, bytes, reserved_bytes)?;
            if let Area::Backups { disk_percent, .. } = area
                && !self.reserve(bytes, *disk_percent)?
            {
                let why = format!(
                    "backups of other nodes take {disk_percent} % of its disk; set spec.backups.destination to a bucket, raise volumeDiskPercent, or lower retention"
                );
                return Ok((StorageAnswer::Failed(why), Bytes::new()));
            }
        }
        if matches!(operation, StorageOperation::Remove(_)) {
            *self.backup_bytes.lock() = None;
        }
        Ok(execute(&DirectoryBackend(directory), operation, content))
    }

    fn reserve(&self, bytes: u64, disk_percent: u32) -> Result<bool, JobError> {
        let share = self.disk_bytes()?.0 / 100 * u64::from(disk_percent);
        let mut known = self.backup_bytes.lock();
        let used = known.unwrap_or_else(|| tree_bytes(&self.layout.0.join(BACKUPS_DIR))) + bytes;
        // After a refusal, an administrator may remove files.
        *known = Some(used).filter(|used| *used <= share);
        Ok(known.is_some())
    }

    pub(crate) fn remove_repository(&self, name: &str) -> Result<(), JobError> {
        *self.backup_bytes.lock() = None;
        let directory = self.layout.repository(name)?;
        // Without its snapshots, a repository that is partly removed offers no backup.
        remove_tree(&directory.join(FileKind::Snapshot.directory()))?;
        remove_tree(&directory)
    }
}

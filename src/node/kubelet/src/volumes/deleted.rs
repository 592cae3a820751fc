//! Keeps the directories of deleted local volumes and snapshots for a day, unless their disk is
//! needed.
//!
//! `NAME` becomes `deleted-SECONDS-NAME`, with the Unix time of its deletion. It stays beside the
//! other volumes, so no new volume gets the ID of its quota project. All calls block.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::local_volumes::is_volume_or_snapshot_name;
use kontiki_base::error_chain;
use parking_lot::Mutex;

use super::size_limits::SizeLimits;
use super::{VolumeError, dir_entry_names, remove_if_present};
use crate::node::host_stats::{FileSystemStats, HostStats};

const PREFIX: &str = "deleted-";
/// The prefix of a directory whose removal has begun, so that it is never recovered.
const PURGING_PREFIX: &str = "..deleted-";
const RETENTION_SECONDS: i64 = 24 * 60 * 60;
/// With less free space or inodes the disk is needed, also if no eviction threshold covers it.
const FREE_PERCENT_MIN: u64 = 10;
/// XFS frees the blocks of removed files in the background.
const FREE_SPACE_DELAY: Duration = Duration::from_millis(50);

/// The time of deletion and the former name of each directory with a prefix, the oldest first.
fn list(root: &Path, prefix: &str) -> Vec<(i64, String)> {
    let parse = |entry: String| -> Option<(i64, String)> {
        let (seconds, name) = entry.strip_prefix(prefix)?.split_once('-')?;
        let seconds = seconds.parse().ok()?;
        is_volume_or_snapshot_name(name).then(|| (seconds, name.to_owned()))
    };
    let mut all = Vec::from_iter(dir_entry_names(root).into_iter().filter_map(parse));
    all.sort();
    all
}

fn path_of(root: &Path, prefix: &str, seconds: i64, name: &str) -> PathBuf {
    root.join(format!("{prefix}{seconds}-{name}"))
}

/// Renames the directory of a volume or snapshot that was deleted.
pub(super) fn retain(
    limits: &SizeLimits,
    root: &Path,
    name: &str,
    now: Timestamp,
) -> Result<(), VolumeError> {
    let kept = path_of(root, PREFIX, now.as_second(), name);
    limits.rename_durably(&root.join(name), &kept)?;
    tracing::info!(directory = %kept.display(), "keeping a deleted volume or snapshot for a day");
    Ok(())
}

/// Whether [`recover`] would find a directory.
pub(super) fn is_retained(dir: &Path) -> bool {
    let kept = list(dir.parent().unwrap_or(dir), PREFIX);
    kept.iter().any(|(_, name)| dir.ends_with(name))
}

/// Undoes the last [`retain`] of a directory. Returns whether it was still there.
pub(super) fn recover(limits: &SizeLimits, dir: &Path) -> Result<bool, VolumeError> {
    let root = dir.parent().unwrap_or(dir);
    let mut kept = list(root, PREFIX).into_iter();
    let Some((seconds, name)) = kept.rfind(|(_, name)| dir.ends_with(name)) else {
        return Ok(false);
    };
    limits.rename_durably(&path_of(root, PREFIX, seconds, &name), dir)?;
    tracing::info!(directory = %dir.display(), "recovered a deleted volume");
    Ok(true)
}

fn is_nearly_full(disk: FileSystemStats) -> bool {
    disk.available_bytes < disk.capacity_bytes / 100 * FREE_PERCENT_MIN
        || disk.inodes_free < disk.inodes / 100 * FREE_PERCENT_MIN
}

/// Removes the retained directories for good.
pub(crate) struct DeletedVolumes {
    root: PathBuf,
    limits: Arc<SizeLimits>,
    /// Without it, two tasks would each remove a directory when one is enough.
    purging: Mutex<()>,
}

impl DeletedVolumes {
    pub(crate) fn new(root: PathBuf, limits: Arc<SizeLimits>) -> DeletedVolumes {
        DeletedVolumes {
            root,
            limits,
            purging: Mutex::default(),
        }
    }

    /// Removes the directories whose day is over, and further ones while their disk is nearly full.
    pub(crate) fn purge_expired(&self, host: &dyn HostStats, now: Timestamp) {
        self.purge_while(|deleted_at| {
            now.as_second() - deleted_at >= RETENTION_SECONDS
                || host.file_system(&self.root).is_some_and(is_nearly_full)
        });
    }

    /// Removes the oldest directory while `is_due` holds for the Unix time of its deletion. The
    /// next call repeats a removal that has failed.
    pub(crate) fn purge_while(&self, is_due: impl Fn(i64) -> bool) {
        let _purging = self.purging.lock();
        let report = |directory: &str, result: Result<(), VolumeError>| match result {
            Ok(()) => tracing::info!(directory, "removed a deleted volume or snapshot for good"),
            Err(e) => {
                let error = error_chain(&e);
                tracing::warn!(
                    directory,
                    error,
                    "cannot free the space of a deleted volume"
                );
            }
        };
        for (seconds, name) in list(&self.root, PURGING_PREFIX) {
            let purged = path_of(&self.root, PURGING_PREFIX, seconds, &name);
            report(&name, remove_if_present(&purged));
        }
        for (seconds, name) in list(&self.root, PREFIX) {
            if !is_due(seconds) {
                break;
            }
            let [kept, purged] =
                [PREFIX, PURGING_PREFIX].map(|prefix| path_of(&self.root, prefix, seconds, &name));
            let renamed = self.limits.rename_durably(&kept, &purged);
            // A full disk can refuse even the rename.
            let dir = if renamed.is_ok() { purged } else { kept };
            report(&name, remove_if_present(&dir));
            std::thread::park_timeout(FREE_SPACE_DELAY);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::project_quotas::FakeProjectQuotas;

    use super::*;
    use crate::node::host_stats::FakeStats;

    #[test]
    fn a_deleted_volume_is_recoverable_for_a_day_unless_its_disk_is_full() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let limits = Arc::new(SizeLimits::new(Arc::new(FakeProjectQuotas::default())));
        let at = |hours: i64| Timestamp::from_second(hours * 3600).expect("a time");
        for (name, hours) in [("pvc-1", 1), ("pvc-2", 2), ("pvc-3", 3)] {
            std::fs::create_dir_all(root.join(name).join("rows")).expect("created");
            retain(&limits, root, name, at(hours)).expect("renamed");
        }
        std::fs::create_dir(root.join("..deleted-0-pvc-0")).expect("created");
        let deleted = DeletedVolumes::new(root.to_owned(), limits.clone());
        let host = FakeStats::without_pressure();
        deleted.purge_expired(&host, at(25));
        assert!(!recover(&limits, &root.join("pvc-1")).expect("no error"));
        assert!(recover(&limits, &root.join("pvc-2")).expect("no error"));
        assert_eq!(dir_entry_names(root).len(), 2);

        for disk in host.node.lock().file_systems.values_mut() {
            disk.available_bytes = 0;
        }
        deleted.purge_expired(&host, at(25));
        assert_eq!(dir_entry_names(root), ["pvc-2"]);
        assert!(root.join("pvc-2/rows").exists());
    }
}

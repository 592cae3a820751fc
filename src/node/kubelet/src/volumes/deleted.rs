//! Keeps the directories of deleted local volumes and snapshots for a day, unless their disk is
//! needed.
//!
//! `NAME` becomes `deleted-SECONDS-NAME`, with the Unix time of its deletion. It stays beside the
//! other volumes, so no new volume gets the ID of its quota project. Calls that are not async
//! block.
//!
//! A restore rewinds the PersistentVolumes but not the directories, so the two are compared.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{PersistentVolumePhase, PersistentVolumeReclaimPolicy};
use kontiki_api::local_volumes::{REPLACED_SUFFIX, VOLUME_NAME_PREFIX, is_volume_or_snapshot_name};
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_base::error_chain;
use kontiki_reconcile::volumes::PersistentVolumeClaim;
use kontiki_reconcile::{CallError, Client, EventRecorder, ObjectRef};
use parking_lot::Mutex;

use super::size_limits::SizeLimits;
use super::{VolumeError, dir_entry_names, existence_marker, remove_if_present};
use crate::blocking;
use crate::node::host_stats::{FileSystemStats, HostStats};

const PREFIX: &str = "deleted-";
/// The prefix of a directory whose removal has begun, so that it is never recovered.
const PURGING_PREFIX: &str = "..deleted-";
const RETENTION_SECONDS: i64 = 24 * 60 * 60;
/// With less free space or inodes the disk is needed, also if no eviction threshold covers it.
const FREE_PERCENT_MIN: u64 = 10;
/// XFS frees the blocks of removed files in the background.
const FREE_SPACE_DELAY: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[view(of = core_v1::PersistentVolume)]
struct Volume {
    metadata: ObjectMeta,
    spec: VolumeSpec,
    status: VolumeStatus,
}

#[view(of = core_v1::PersistentVolumeSpec)]
struct VolumeSpec {
    persistent_volume_reclaim_policy: OpenEnum<PersistentVolumeReclaimPolicy>,
}

#[view(of = core_v1::PersistentVolumeStatus)]
struct VolumeStatus {
    phase: OpenEnum<PersistentVolumePhase>,
}

impl Volume {
    /// A volume still exists for a moment after the removal of its directory.
    fn needs_directory(&self) -> bool {
        let phase = self.status.phase.variant();
        let is_ending = self.metadata.is_deleting()
            || matches!(
                phase,
                Some(PersistentVolumePhase::Released | PersistentVolumePhase::Failed)
            );
        phase == Some(PersistentVolumePhase::Bound)
            || !is_ending
            || self.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Retain
    }
}

fn parse_with_prefix<'a>(entry: &'a str, prefix: &str) -> Option<(i64, &'a str)> {
    let (seconds, name) = entry.strip_prefix(prefix)?.split_once('-')?;
    let seconds = seconds.parse().ok()?;
    is_volume_or_snapshot_name(name).then_some((seconds, name))
}

/// The Unix time of the deletion and the former name, if this is the name of a retained directory.
pub(super) fn parse(entry: &str) -> Option<(i64, &str)> {
    parse_with_prefix(entry, PREFIX)
}

/// The time of deletion and the former name of each directory with a prefix, the oldest first.
fn list(root: &Path, prefix: &str) -> Vec<(i64, String)> {
    let parse = |entry: String| {
        parse_with_prefix(&entry, prefix).map(|(seconds, name)| (seconds, name.to_owned()))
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
    existence_marker::rename(&root.join(name), &kept)?;
    let claim = existence_marker::claim(&kept);
    tracing::info!(directory = %kept.display(), claim, "keeping a deleted volume or snapshot for a day");
    Ok(())
}

/// Renames a directory, if it exists, of which another copy has become the volume. It is never
/// recovered by itself.
pub(super) fn retain_replaced(
    limits: &SizeLimits,
    dir: &Path,
    volume: &str,
) -> Result<(), VolumeError> {
    if !dir.is_dir() {
        return existence_marker::remove(dir);
    }
    let (root, name) = (
        dir.parent().unwrap_or(dir),
        format!("{volume}{REPLACED_SUFFIX}"),
    );
    let mut paths = (Timestamp::now().as_second()..).map(|at| path_of(root, PREFIX, at, &name));
    let kept = paths
        .find(|path| !path.exists())
        .expect("the range has no end");
    limits.rename_durably(dir, &kept)?;
    tracing::info!(directory = %kept.display(), "keeping a replaced copy of a volume for a day");
    existence_marker::rename(dir, &kept)
}

/// Whether a directory is missing, and [`recover`] would bring it back.
pub(super) fn is_recoverable(dir: &Path) -> bool {
    let kept = || list(dir.parent().unwrap_or(dir), PREFIX);
    !dir.is_dir() && kept().iter().any(|(_, name)| dir.ends_with(name))
}

/// Undoes the last [`retain`] of a directory. Returns whether it was still there.
pub(super) fn recover(limits: &SizeLimits, dir: &Path) -> Result<bool, VolumeError> {
    let root = dir.parent().unwrap_or(dir);
    let mut kept = list(root, PREFIX).into_iter();
    let Some((seconds, name)) = kept.rfind(|(_, name)| dir.ends_with(name)) else {
        return Ok(false);
    };
    let kept = path_of(root, PREFIX, seconds, &name);
    limits.rename_durably(&kept, dir)?;
    existence_marker::rename(&kept, dir)?;
    tracing::info!(directory = %dir.display(), "recovered a deleted volume");
    Ok(true)
}

fn is_nearly_full(disk: FileSystemStats) -> bool {
    disk.available_bytes < disk.capacity_bytes / 100 * FREE_PERCENT_MIN
        || disk.inodes_free < disk.inodes / 100 * FREE_PERCENT_MIN
}

/// Warns of a directory without a PersistentVolume: on the node, and on a claim with the name of
/// its last one, whose pods run without that data.
pub(crate) async fn report_orphan(
    dir: &Path,
    node: &str,
    client: &Client,
    recorder: &EventRecorder,
) {
    const REASON: &str = "OrphanedVolume";
    let key = existence_marker::claim(dir);
    let message = format!(
        "{} on {node} has earlier data of {}, but no PersistentVolume: create it to use the data, or remove the directory",
        dir.display(),
        key.as_deref().unwrap_or("a claim")
    );
    if let Some((namespace, name)) = key.as_deref().and_then(|key| key.split_once('/')) {
        let claims = known::persistentvolumeclaims();
        let read = client.get::<PersistentVolumeClaim>(claims, namespace, name);
        if let Ok(Ok(claim)) = tokio::time::timeout(READ_TIMEOUT, read).await {
            recorder.warning(
                ObjectRef::new(claims, &claim.metadata),
                REASON,
                message.clone(),
            );
        }
    }
    recorder.warning(ObjectRef::node(node), REASON, message);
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

    /// Recovers the directories whose volumes exist again; this precedes every purge. Returns false
    /// if one of them may be left.
    pub(crate) async fn recover_needed(&self, client: &Client) -> bool {
        let root = self.root.clone();
        let mut is_complete = true;
        for (_, name) in blocking::run(move || list(&root, PREFIX)).await {
            if !name.starts_with(VOLUME_NAME_PREFIX) {
                continue;
            }
            let read = client.get_opt::<Volume>(known::persistentvolumes(), "", &name);
            match tokio::time::timeout(READ_TIMEOUT, read).await {
                Ok(Ok(Some(volume))) if volume.needs_directory() => {}
                Ok(Ok(_)) => continue,
                // The volume is not one of this node.
                Ok(Err(CallError::Refused(e))) if e.0.code == 403 => continue,
                _ => return false,
            }
            let (limits, dir) = (self.limits.clone(), self.root.join(&name));
            let recovered = blocking::run(move || {
                // If the directory is lost after all, no empty one replaces it.
                existence_marker::write(&dir, None);
                if dir.is_dir() {
                    Ok(false)
                } else {
                    recover(&limits, &dir)
                }
            });
            if let Err(e) = recovered.await {
                tracing::warn!(
                    directory = name,
                    error = error_chain(&e),
                    "cannot recover a deleted volume"
                );
                is_complete = false;
            }
        }
        is_complete
    }

    /// The directories of volumes that have no PersistentVolume. Nothing removes them.
    pub(crate) async fn orphans(&self, client: &Client) -> Vec<PathBuf> {
        let root = self.root.clone();
        let mut orphans = Vec::new();
        for name in blocking::run(move || dir_entry_names(&root)).await {
            if name.starts_with(VOLUME_NAME_PREFIX) {
                let read = client.get_opt::<Volume>(known::persistentvolumes(), "", &name);
                if matches!(tokio::time::timeout(READ_TIMEOUT, read).await, Ok(Ok(None))) {
                    orphans.push(self.root.join(&name));
                }
            }
        }
        orphans
    }

    pub(crate) fn is_disk_needed(&self, host: &dyn HostStats) -> bool {
        host.file_system(&self.root).is_some_and(is_nearly_full)
    }

    /// Removes the directories whose day is over, and further ones while their disk is nearly full.
    pub(crate) fn purge_expired(&self, host: &dyn HostStats, now: Timestamp) {
        self.purge_while(|deleted_at| {
            now.as_second() - deleted_at >= RETENTION_SECONDS || self.is_disk_needed(host)
        });
    }

    /// Removes the oldest directory while `is_due` holds for the Unix time of its deletion. The
    /// next call repeats a removal that has failed.
    pub(crate) fn purge_while(&self, is_due: impl Fn(i64) -> bool) {
        self.purge_selected(|_| true, is_due);
    }

    /// Removes only the directories whose day is over.
    pub(crate) fn purge_only_expired(&self, now: Timestamp) {
        self.purge_while(|deleted_at| now.as_second() - deleted_at >= RETENTION_SECONDS);
    }

    /// As [`DeletedVolumes::purge_while`], for the directories with some former names.
    pub(crate) fn purge_selected(
        &self,
        is_selected: impl Fn(&str) -> bool,
        is_due: impl Fn(i64) -> bool,
    ) {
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
            if !is_selected(&name) {
                continue;
            }
            if !is_due(seconds) {
                break;
            }
            let [kept, purged] =
                [PREFIX, PURGING_PREFIX].map(|prefix| path_of(&self.root, prefix, seconds, &name));
            let renamed = self.limits.rename_durably(&kept, &purged);
            // A full disk can refuse even the rename.
            let removed = remove_if_present(if renamed.is_ok() { &purged } else { &kept });
            report(&name, existence_marker::remove(&kept).and(removed));
            std::thread::park_timeout(FREE_SPACE_DELAY);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::project_quotas::FakeProjectQuotas;
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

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

    #[tokio::test]
    async fn after_a_restore_volumes_are_recovered_and_orphans_are_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("volumes");
        for name in [
            "deleted-1-pvc-1",
            "deleted-1-pvc-2",
            "deleted-1-pvc-3",
            "pvc-4",
        ] {
            std::fs::create_dir_all(root.join(name).join("rows")).expect("created");
        }
        let api = FakeApi::default();
        for (name, phase) in [("pvc-1", "Bound"), ("pvc-2", "Released")] {
            let volume = json!({"metadata": {"name": name}, "status": {"phase": phase}});
            api.put(known::persistentvolumes(), volume);
        }
        let client = Client::new(api.api(), "test");
        let limits = Arc::new(SizeLimits::new(Arc::new(FakeProjectQuotas::default())));
        let deleted = DeletedVolumes::new(root.clone(), limits);
        assert!(deleted.recover_needed(&client).await);
        deleted.purge_while(|_| true);
        assert!(root.join("pvc-1/rows").exists());
        assert_eq!(dir_entry_names(&root).len(), 2);
        assert_eq!(deleted.orphans(&client).await, [root.join("pvc-4")]);
    }
}

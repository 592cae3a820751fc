//! [`Directories`]: copies and removes the directories of local volumes and snapshots, and freezes
//! the cgroups of pods during a copy. A directory under its final name is complete; the names of
//! unfinished directories begin with two dots.
//!
//! An *existence marker* is a file that records that a volume's directory has existed, so that a
//! lost one is not replaced by an empty one.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_api::local_volumes::{
    CopyRequest, FURTHER_DIRECTORIES, VOLUME_NAME_PREFIX, is_volume_or_snapshot_name,
};
use kontiki_host::cgroups::{CgroupError, Cgroups};
use kontiki_host::reflink::ReflinkError;
use kontiki_reconcile::CallError;
use kontiki_volumejobs::{JobError, Layout};

use crate::volumes::size_limits::SizeLimits;
use crate::volumes::{
    VolumeError, deleted, dir_entry_names, existence_marker, file_error, remove_if_present,
};

/// The maximum time for which pods are frozen. It is shorter than the time in which default probes
/// fail three times.
const FREEZE_TIME_MAX: Duration = Duration::from_secs(10);
const FREEZE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The annotations of a Node have room for about 6,000 names.
const LISTED_MAX: usize = 4000;
/// The file that lists the possibly frozen cgroups, one per line. The kubelet thaws them when it
/// starts.
const FROZEN_FILE: &str = "..frozen";

/// Copies a directory into an empty directory before a deadline, like
/// [`kontiki_host::reflink::reflink_tree`].
pub(super) type CopyTree =
    Box<dyn Fn(&Path, &Path, Option<Instant>) -> Result<(), ReflinkError> + Send + Sync>;

/// The reason why a copy failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("{0:?} is not the name of a local volume or snapshot")]
    Name(String),
    #[error("{0} has no directory on the node")]
    NoSource(String),
    #[error("cannot list the pods that use the volume")]
    ListPods(#[from] CallError),
    #[error("a pod that uses the volume has started during the copy")]
    PodStarted,
    #[error("cannot freeze the pods that use the volume")]
    Freeze(#[from] CgroupError),
    #[error(
        "the volume was not copied within {FREEZE_TIME_MAX:?}, the longest time that its pods may be frozen; stop them first"
    )]
    TooSlow,
    #[error("cannot copy the volume")]
    Reflink(#[source] ReflinkError),
    #[error(transparent)]
    File(#[from] VolumeError),
    #[error(transparent)]
    Copies(#[from] JobError),
}

/// The directories below one root. All calls block.
pub(super) struct Directories {
    pub(super) root: PathBuf,
    pub(super) limits: Arc<SizeLimits>,
    pub(super) cgroups: Arc<dyn Cgroups>,
    pub(super) copy_tree: CopyTree,
    /// There is one list of frozen cgroups.
    pub(super) freezing: parking_lot::Mutex<()>,
}

impl Directories {
    /// Returns the final path of a directory, and its path while it is unfinished.
    fn paths(&self, name: &str) -> Result<(PathBuf, PathBuf), CopyError> {
        if !is_volume_or_snapshot_name(name) {
            return Err(CopyError::Name(name.to_owned()));
        }
        Ok((self.root.join(name), self.root.join(format!("..{name}"))))
    }

    /// Whether a directory is complete.
    pub(super) fn exists(&self, name: &str) -> bool {
        self.paths(name).is_ok_and(|(dir, _)| dir.is_dir())
    }

    /// Takes a directory out of use if it exists. It stays recoverable for a while ([`deleted`]).
    pub(super) fn remove(&self, name: &str) -> Result<(), CopyError> {
        let (dir, unfinished) = self.paths(name)?;
        remove_if_present(&unfinished)?;
        if dir.is_dir() {
            deleted::retain(&self.limits, &self.root, name, jiff::Timestamp::now())?;
        }
        Layout(self.root.clone()).forget(name)?;
        Ok(existence_marker::remove(&dir)?)
    }

    /// Copies the source to an unfinished directory while the existing cgroups in the list are
    /// frozen. Returns the frozen cgroups.
    pub(super) fn copy(
        &self,
        name: &str,
        request: &CopyRequest,
        cgroups: &[String],
    ) -> Result<Vec<String>, CopyError> {
        let ((source, _), (_, unfinished)) = (self.paths(&request.source)?, self.paths(name)?);
        if !source.is_dir() {
            return Err(CopyError::NoSource(request.source.clone()));
        }
        remove_if_present(&unfinished)?;
        fs::create_dir(&unfinished).map_err(file_error("create", &unfinished))?;
        // A volume gets a quota project, whose size limit is set when the volume is mounted. A
        // snapshot has no limit.
        if name.starts_with(VOLUME_NAME_PREFIX) {
            self.limits.assign_project(&unfinished)?;
        }
        // Cloning a file writes its dirty pages. Most of them can be written while the pods still
        // run.
        if !self.unfrozen_cgroups(cgroups).is_empty() {
            self.sync()?;
        }
        let copy = |deadline| (self.copy_tree)(&source, &unfinished, deadline);
        let (running, copied) = self.while_frozen(cgroups, copy)?;
        match copied {
            Ok(()) => Ok(running),
            Err(ReflinkError::DeadlineExceeded) => Err(CopyError::TooSlow),
            Err(e) => Err(CopyError::Reflink(e)),
        }
    }

    /// Runs `work` while the existing cgroups in the list are frozen, with a deadline if there are
    /// any. Returns them, and its result.
    pub(super) fn while_frozen<T>(
        &self,
        cgroups: &[String],
        work: impl FnOnce(Option<Instant>) -> T,
    ) -> Result<(Vec<String>, T), CopyError> {
        let turn = self.freezing.lock();
        let running = self.unfrozen_cgroups(cgroups);
        if running.is_empty() {
            drop(turn);
            return Ok((running, work(None)));
        }
        /// Also thaws after a panic.
        struct Thaw<'a>(&'a Directories);
        impl Drop for Thaw<'_> {
            fn drop(&mut self) {
                self.0.thaw_pods();
            }
        }
        let (_thaw, deadline) = (Thaw(self), Instant::now() + FREEZE_TIME_MAX);
        self.freeze(&running, deadline)?;
        Ok((running, work(Some(deadline))))
    }

    /// Checks that each of the cgroups that run now was frozen.
    pub(super) fn check_no_new_pod(
        &self,
        frozen: &[String],
        cgroups: &[String],
    ) -> Result<(), CopyError> {
        let is_new = |g: &&String| !frozen.contains(g);
        let others = Vec::from_iter(cgroups.iter().filter(is_new).cloned());
        (self.unfrozen_cgroups(&others).is_empty()).ok_or(CopyError::PodStarted)
    }

    /// Syncs a copy to disk, and renames it to its final name.
    pub(super) fn finish_copy(&self, name: &str, source: &str) -> Result<(), CopyError> {
        let (dir, unfinished) = self.paths(name)?;
        self.sync()?;
        self.limits.rename_durably(&unfinished, &dir)?;
        // A snapshot is listed under the claim of its source.
        let source = (!name.starts_with(VOLUME_NAME_PREFIX)).then(|| self.root.join(source));
        let claim = source.and_then(|source| existence_marker::claim(&source));
        existence_marker::write(&dir, claim.as_deref());
        Ok(())
    }

    /// The names of the volumes that have their data, sorted. Of more than [`LISTED_MAX`], the
    /// newest are followed by [`FURTHER_DIRECTORIES`].
    pub(super) fn volume_names(&self) -> Vec<String> {
        let mut names = dir_entry_names(&self.root);
        names.retain(|n| n.starts_with(VOLUME_NAME_PREFIX) && is_volume_or_snapshot_name(n));
        names.retain(|name| !existence_marker::was_emptied(&self.root.join(name)));
        let is_cut = names.len() > LISTED_MAX;
        if is_cut {
            let created = |name: &String| self.root.join(name).metadata().ok()?.created().ok();
            names.sort_by_cached_key(|name| Reverse(created(name)));
            names.truncate(LISTED_MAX);
        }
        names.sort();
        names.extend(is_cut.then(|| FURTHER_DIRECTORIES.to_owned()));
        names
    }

    /// Removes the remains of a failed copy.
    pub(super) fn remove_unfinished(&self, name: &str) -> Result<(), CopyError> {
        Ok(remove_if_present(&self.paths(name)?.1)?)
    }

    /// The cgroups in which processes can run.
    fn unfrozen_cgroups(&self, cgroups: &[String]) -> Vec<String> {
        let running = cgroups
            .iter()
            .filter(|g| self.cgroups.exists_and_is_not_frozen(g));
        running.cloned().collect()
    }

    fn sync(&self) -> Result<(), VolumeError> {
        let sync = |dir: File| rustix::fs::syncfs(dir).map_err(io::Error::from);
        let synced = File::open(&self.root).and_then(sync);
        synced.map_err(file_error("sync", &self.root))
    }

    fn freeze(&self, cgroups: &[String], deadline: Instant) -> Result<(), CopyError> {
        let file = self.root.join(FROZEN_FILE);
        fs::write(&file, cgroups.join("\n")).map_err(file_error("write", &file))?;
        for group in cgroups {
            self.cgroups.set_frozen(group, true)?;
        }
        while !self.unfrozen_cgroups(cgroups).is_empty() {
            if Instant::now() > deadline {
                return Err(CopyError::TooSlow);
            }
            std::thread::park_timeout(FREEZE_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Thaws the pods of the last copy, even if the kubelet was killed during that copy.
    pub(super) fn thaw_pods(&self) {
        let file = self.root.join(FROZEN_FILE);
        let Ok(cgroups) = fs::read_to_string(&file) else {
            return;
        };
        let mut is_complete = true;
        for group in cgroups.lines() {
            if let Err(e) = self.cgroups.set_frozen(group, false) {
                tracing::error!(
                    group,
                    error = kontiki_base::error_chain(&e),
                    "cannot thaw a pod"
                );
                is_complete = false;
            }
        }
        if is_complete {
            // If the removal fails, the leftover file only causes another thaw.
            let _ = fs::remove_file(&file);
        }
    }
}

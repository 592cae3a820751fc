//! Records that the directory of a provisioned local volume has existed, and for which claim.
//!
//! The record of `local-volumes/NAME` is the file `local-volumes.used/NAME`, with `NAMESPACE/CLAIM`
//! if that is known. It is outside of the directory of the volumes, which can be a disk that is not
//! mounted. Unlike the state in the PersistentVolume, it needs no master, and no restore undoes it.
//!
//! While no pod has the volume, a second line says that it has files. Only its pods may empty it.

use std::fs;
use std::path::{Path, PathBuf};

use kontiki_base::files::{self, ignore_not_found};

use super::{VolumeError, file_error};

const HAS_FILES: &str = "\nhas files";

/// The directory with the records of the volumes in `root`.
pub fn records_dir(root: &Path) -> PathBuf {
    root.with_extension("used")
}

fn record_path(dir: &Path) -> PathBuf {
    records_dir(dir.parent().unwrap_or(dir)).join(dir.file_name().unwrap_or_default())
}

/// Records a directory that exists. `None` keeps a record as it is.
pub(crate) fn write(dir: &Path, new_claim: Option<&str>) {
    if read(dir).is_none_or(|old| new_claim.is_some_and(|new| new != old)) {
        replace(dir, new_claim.unwrap_or_default());
    }
}

/// Records whether a directory has files when its last pod has ended.
pub(super) fn record_release(dir: &Path) {
    if let Some(claim) = claim(dir).filter(|_| is_empty(dir) == Some(false)) {
        replace(dir, &format!("{claim}{HAS_FILES}"));
    }
}

/// Whether a directory has lost all its files since its last pod has ended.
pub(super) fn was_emptied(dir: &Path) -> bool {
    read(dir).is_some_and(|text| text.ends_with(HAS_FILES)) && is_empty(dir) == Some(true)
}

fn is_empty(dir: &Path) -> Option<bool> {
    Some(fs::read_dir(dir).ok()?.next().is_none())
}

fn read(dir: &Path) -> Option<String> {
    fs::read_to_string(record_path(dir)).ok()
}

/// A failure is only logged, because a full disk must not prevent a pod from mounting the volume.
fn replace(dir: &Path, text: &str) {
    let record = record_path(dir);
    let written = fs::create_dir_all(record.parent().unwrap_or(&record))
        .and_then(|()| files::replace(&record, text, 0o600));
    if let Err(error) = written {
        tracing::warn!(record = %record.display(), %error, "cannot record the use of a local volume");
    }
}

/// The claim of a directory, as `NAMESPACE/NAME`.
pub(crate) fn claim(dir: &Path) -> Option<String> {
    read(dir)?.lines().next().map(str::to_owned)
}

/// Lets the record follow a directory that was renamed, if it has one.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), VolumeError> {
    let record = record_path(from);
    ignore_not_found(fs::rename(&record, record_path(to))).map_err(file_error("rename", &record))
}

/// Removes the record of a deleted volume, if there is one.
pub(crate) fn remove(dir: &Path) -> Result<(), VolumeError> {
    let record = record_path(dir);
    ignore_not_found(fs::remove_file(&record)).map_err(file_error("remove", &record))
}

/// Whether a directory has existed.
pub(super) fn exists(dir: &Path) -> Result<bool, VolumeError> {
    let record = record_path(dir);
    record.try_exists().map_err(file_error("find", &record))
}

//! Reads the data directory of a stopped etcd: its database, and the later entries of its WAL.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use super::{backend, replay, wal};
use crate::contents::Contents;
use crate::error::{ImportError, ReadError};
use crate::source::bolt::{Database, Image};
use crate::source::open_file;

pub(in crate::source) fn database_path(dir: &Path) -> PathBuf {
    dir.join("member/snap/db")
}

/// Opens the database with the lock that bbolt's readers take, so that no etcd starts until it is
/// closed. `None` if an etcd has it open.
pub(in crate::source) fn lock(dir: &Path) -> Result<Option<File>, ReadError> {
    let file = open_file(&database_path(dir))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

pub(in crate::source) fn read(dir: &Path, contents: &mut Contents) -> Result<(), ReadError> {
    let file = lock(dir)?.ok_or_else(|| ImportError::StillRunning {
        location: dir.display().to_string(),
    })?;
    let image = Image::of_file(file)?;
    let state = backend::read(&Database::open(&image)?, contents)?;
    let entries = wal::entries_after(&dir.join("member/wal"), state.consistent_index)?;
    replay::apply(entries, state.may_refuse_writes, contents)
}

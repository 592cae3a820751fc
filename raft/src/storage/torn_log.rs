//! Tells a write-ahead log that a power failure has torn from one that has lost synced writes.
//!
//! A disk stores the pages of unsynced writes in any order, so a record can have its full length
//! and pages of zeros. To RocksDB that is corruption. The numbers of the synced writes show whether
//! the damage is after the last one, where nothing was acknowledged.

use std::path::Path;

use super::{Db, DbError, IfMissing, OpenMode, keys, rocksdb};
use crate::codec;
use crate::datadir::DataDir;
use crate::datadir::sync_count::SyncCountFile;
use crate::error::DatabaseFault;

/// More numbered writes than a damaged page can hide.
const LATER_WRITES_SEARCHED: usize = 256;

/// Opens the database of a data directory, without the damaged end of its log if no part of that
/// was synced. A database with other damage is refused, and not changed.
pub(crate) fn open_discarding_torn_writes(
    data_dir: &DataDir,
    open: impl Fn(&Path, OpenMode) -> Result<Db, DbError>,
) -> Result<Db, DbError> {
    let path = data_dir.database_path();
    let error = match open(&path, IfMissing::for_data_dir(data_dir).into()) {
        Err(error) if DatabaseFault::Corruption.is_in(&error.to_string()) => error,
        opened => return opened,
    };
    let is_torn = || {
        let recorded = SyncCountFile::read(data_dir.path()).ok()??;
        // A file that is missing or blank proves nothing.
        if recorded == 0 && data_dir.is_database_complete() {
            return None;
        }
        let copy = open(&path, OpenMode::CopyBeforeDamage).ok()?;
        let before_damage: u64 = copy.get_meta(keys::META_SYNC_COUNT).ok()?.unwrap_or(0);
        // The file can be behind. But a numbered write begins only after the sync of the one
        // before, so a second one after the damage proves that the damaged part was synced.
        let later = (before_damage + 2..).take(LATER_WRITES_SEARCHED);
        let later = Vec::from_iter(later.map(|count| codec::encode(&count)));
        let has_later = rocksdb::is_in_logs(&path, keys::META_SYNC_COUNT, &later).ok()?;
        Some(recorded <= before_damage && !has_later)
    };
    if is_torn() != Some(true) {
        return Err(error);
    }
    tracing::warn!(%error, "discarding the torn end of the write-ahead log, which was never synced");
    open(&path, OpenMode::CutAtDamage)
}

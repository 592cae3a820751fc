//! Tells a write-ahead log that a power failure has torn from one that has lost synced writes.
//!
//! A disk stores the pages of unsynced writes in any order, so a record can have its full length and
//! pages of zeros. To RocksDB that is corruption. The numbers of the synced writes show whether the
//! damage is after the last one, where nothing was acknowledged.

use std::path::Path;

use super::{Db, DbError, IfMissing, OpenMode, keys};
use crate::datadir::DataDir;
use crate::datadir::sync_count::SyncCountFile;
use crate::error::DatabaseFault;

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
    let sync_count = |mode| -> Option<u64> {
        let count = open(&path, mode).ok()?.get_meta(keys::META_SYNC_COUNT);
        Some(count.ok()?.unwrap_or(0))
    };
    let is_torn = || {
        let recorded = SyncCountFile::read(data_dir.path()).ok()??;
        let before_damage = sync_count(OpenMode::CopyBeforeDamage)?;
        // The file can be behind. But a numbered write begins only after the sync of the one
        // before, so a second one after the damage proves that the damaged part was synced.
        let readable = sync_count(OpenMode::CopyAroundDamage)?;
        Some(recorded <= before_damage && readable <= before_damage + 1)
    };
    if is_torn() != Some(true) {
        return Err(error);
    }
    tracing::warn!(%error, "discarding the torn end of the write-ahead log, which was never synced");
    open(&path, OpenMode::CutAtDamage)
}

//! RocksDB as the database's engine: its options, reads and writes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType, DBRawIterator,
    DBRecoveryMode, InfoLogger, LogLevel, Options, ReadOptions, Snapshot, WriteBatch,
};

use super::engine::{
    ColumnFamily, DbError, IfMissing, OpenMode, ReadView, RowIterator, StorageEngine,
};
use crate::datadir::budget::DiskBudget;
use crate::error::DatabaseFault;
use crate::{datadir, platform};

/// Memory for blocks read from files, shared by all column families.
const BLOCK_CACHE_BYTES: usize = 8 * 1024 * 1024;
/// Memory for writes before they go to a file, for column families that hold values.
const VALUES_MEMTABLE_BYTES: usize = 4 * 1024 * 1024;
/// The memtable size for column families that hold small rows.
const ROWS_MEMTABLE_BYTES: usize = 1024 * 1024;
/// Full memtables that may wait to be flushed. With RocksDB's default of two, a busy disk stalls
/// all writers including the Raft thread, and followers miss heartbeats.
const MEMTABLES_MAX: i32 = 6;
/// Threads that flush and compact.
const BACKGROUND_JOBS_MAX: i32 = 2;
/// Read-ahead of a scan.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// The smallest part of a column family that is worth a thread of its own.
const PART_BYTES_MIN: usize = 16 * 1024 * 1024;

/// An open RocksDB.
pub(crate) struct RocksDb {
    db: DB,
    /// Declared after the database, because the directory may be removed only once the database is
    /// closed.
    directory: Directory,
}

/// The directory of a database.
struct Directory {
    path: PathBuf,
    removed_on_close: AtomicBool,
}

impl Drop for Directory {
    fn drop(&mut self) {
        if *self.removed_on_close.get_mut() {
            datadir::remove_directory(&self.path);
        }
    }
}

impl From<rocksdb::Error> for DbError {
    fn from(error: rocksdb::Error) -> DbError {
        DbError::new(error.into_string())
    }
}

impl RocksDb {
    fn new(db: DB, path: &Path) -> RocksDb {
        let directory = Directory {
            path: path.to_owned(),
            removed_on_close: AtomicBool::new(false),
        };
        RocksDb { db, directory }
    }

    /// Opens a temporary copy with so many of the write-ahead logs, which may be incomplete. In
    /// read-only mode RocksDB crashes unless it verifies the logs that the manifest tracks.
    fn open_copy(path: &Path, mode: DBRecoveryMode, logs: usize) -> Result<RocksDb, DbError> {
        let (mut options, families) = database_options(path);
        options.set_wal_recovery_mode(mode);
        options.set_track_and_verify_wals_in_manifest(false);
        // After a crash, the next start removes a directory of this name.
        let directory = Directory {
            path: path.with_file_name(format!("{}damaged", datadir::CHECKPOINT_PREFIX)),
            removed_on_close: AtomicBool::new(true),
        };
        copy_database(path, &directory.path, logs)
            .map_err(|error| DbError::new(format!("cannot copy the database: {error}")))?;
        let db = DB::open_cf_descriptors(&options, &directory.path, families)?;
        Ok(RocksDb { db, directory })
    }

    fn family(&self, family: ColumnFamily) -> &rocksdb::ColumnFamily {
        self.db
            .cf_handle(name(family))
            .expect("all column families are opened with the database")
    }
}

impl StorageEngine for RocksDb {
    type Batch = WriteBatch;
    type Rows<'a> = RocksRows<'a>;
    type View<'a> = RocksView<'a>;

    fn open(path: &Path, mode: OpenMode) -> Result<RocksDb, DbError> {
        use DBRecoveryMode::{PointInTime, TolerateCorruptedTailRecords};
        let recovery = match mode {
            OpenMode::Intact(_) => TolerateCorruptedTailRecords,
            OpenMode::CutAtDamage => PointInTime,
            OpenMode::CopyBeforeDamage => return RocksDb::open_copy(path, PointInTime, usize::MAX),
        };
        let (mut options, families) = database_options(path);
        options.set_wal_recovery_mode(recovery);
        let create = mode == OpenMode::Intact(IfMissing::Create);
        options.create_if_missing(create);
        options.create_missing_column_families(create);
        let db = DB::open_cf_descriptors(&options, path, families)?;
        Ok(RocksDb::new(db, path))
    }

    fn open_damaged(path: &Path) -> Result<RocksDb, DbError> {
        match RocksDb::open(path, OpenMode::CopyBeforeDamage) {
            // RocksDB refuses to stop at the damage if a column family was flushed after it. The
            // oldest log alone has no gap either. Other errors must not cost the later logs.
            Err(error) if DatabaseFault::FlushedAfterDamage.is_in(&error.to_string()) => {
                RocksDb::open_copy(path, DBRecoveryMode::TolerateCorruptedTailRecords, 1)
            }
            opened => opened,
        }
    }

    /// Opens another existing database. All RocksDBs are on the real file system, so `self` is not
    /// needed.
    fn open_on_same_disk(&self, path: &Path) -> Result<RocksDb, DbError> {
        RocksDb::open(path, IfMissing::Fail.into())
    }

    fn set_removed_on_close(&self, removed: bool) {
        let flag = &self.directory.removed_on_close;
        flag.store(removed, Ordering::Relaxed);
    }

    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError> {
        let value = self.db.get_pinned_cf(self.family(family), key)?;
        Ok(value.map(|value| read(&value)))
    }

    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> RocksRows<'_> {
        let options = read_options(end);
        RocksRows(self.db.raw_iterator_cf_opt(self.family(family), options))
    }

    fn view(&self) -> RocksView<'_> {
        RocksView {
            rocks: self,
            snapshot: self.db.snapshot(),
        }
    }

    fn batch(&self) -> WriteBatch {
        WriteBatch::default()
    }

    fn put(&self, batch: &mut WriteBatch, family: ColumnFamily, key: &[u8], value: &[u8]) {
        batch.put_cf(self.family(family), key, value);
    }

    fn delete(&self, batch: &mut WriteBatch, family: ColumnFamily, key: &[u8]) {
        batch.delete_cf(self.family(family), key);
    }

    fn delete_range(&self, batch: &mut WriteBatch, family: ColumnFamily, start: &[u8], end: &[u8]) {
        batch.delete_range_cf(self.family(family), start, end);
    }

    fn batch_bytes(batch: &WriteBatch) -> usize {
        batch.size_in_bytes()
    }

    fn write(&self, batch: WriteBatch) -> Result<(), DbError> {
        Ok(self.db.write(batch)?)
    }

    fn sync_blocking(&self) -> Result<(), DbError> {
        Ok(self.db.flush_wal(true)?)
    }

    fn checkpoint(&self, path: &Path) -> Result<(), DbError> {
        Ok(Checkpoint::new(&self.db)?.create_checkpoint(path)?)
    }

    fn compact_files(&self, family: ColumnFamily) {
        self.db
            .compact_range_cf(self.family(family), None::<&[u8]>, None::<&[u8]>);
    }
}

/// A consistent view of a RocksDB.
pub(crate) struct RocksView<'a> {
    rocks: &'a RocksDb,
    snapshot: Snapshot<'a>,
}

impl ReadView<RocksDb> for RocksView<'_> {
    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError> {
        let value = self
            .snapshot
            .get_pinned_cf(self.rocks.family(family), key)?;
        Ok(value.map(|value| read(&value)))
    }

    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> RocksRows<'_> {
        let (family, options) = (self.rocks.family(family), read_options(end));
        RocksRows(self.snapshot.raw_iterator_cf_opt(family, options))
    }

    fn rows_for_bulk_read(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> RocksRows<'_> {
        let (family, mut options) = (self.rocks.family(family), read_options(end));
        // A scan needs each block once, so it must not evict frequently read blocks from the cache.
        options.fill_cache(false);
        options.set_readahead_size(READ_AHEAD_BYTES);
        RocksRows(self.snapshot.raw_iterator_cf_opt(family, options))
    }

    /// Splits at the boundaries of SST files.
    fn parallel_read_boundaries(&self, family: ColumnFamily) -> Result<Vec<Vec<u8>>, DbError> {
        let mut files = self.rocks.db.live_files()?;
        files.retain(|f| f.column_family_name == name(family));
        files.sort_by(|a, b| a.end_key.cmp(&b.end_key));
        let total_bytes: usize = files.iter().map(|f| f.size).sum();
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let parts = (total_bytes / PART_BYTES_MIN).clamp(1, processors);
        let (mut keys, mut bytes_so_far) = (Vec::new(), 0);
        for file in files {
            bytes_so_far += file.size;
            if keys.len() + 1 < parts && bytes_so_far >= total_bytes / parts * (keys.len() + 1) {
                keys.extend(file.end_key);
            }
        }
        Ok(keys)
    }
}

/// Iterates over rows of a RocksDB.
pub(crate) struct RocksRows<'a>(DBRawIterator<'a>);

impl RowIterator for RocksRows<'_> {
    fn seek(&mut self, key: impl AsRef<[u8]>) {
        self.0.seek(key);
    }

    fn seek_to_first(&mut self) {
        self.0.seek_to_first();
    }

    fn seek_to_last(&mut self) {
        self.0.seek_to_last();
    }

    fn next(&mut self) {
        self.0.next();
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.0.item()
    }

    fn key(&self) -> Option<&[u8]> {
        self.0.key()
    }

    fn value(&self) -> Option<&[u8]> {
        self.0.value()
    }

    fn status(&self) -> Result<(), DbError> {
        Ok(self.0.status()?)
    }
}

/// The name of a column family on disk. `Current` has the newest record of each key, `Undo` the
/// overwritten records, and `Changes` the keys that each revision changed.
fn name(family: ColumnFamily) -> &'static str {
    match family {
        ColumnFamily::Meta => rocksdb::DEFAULT_COLUMN_FAMILY_NAME,
        ColumnFamily::Log => "log",
        ColumnFamily::Current => "current",
        ColumnFamily::Undo => "undo",
        ColumnFamily::Changes => "changes",
        ColumnFamily::Ttl => "ttl",
    }
}

/// Whether a write-ahead log of a closed database has a write of this row of
/// [`ColumnFamily::Meta`], with one of these short values. It searches the bytes, because after
/// damage RocksDB skips the rest of a block.
pub(super) fn is_in_logs(path: &Path, key: &[u8], values: &[Vec<u8>]) -> io::Result<bool> {
    // A put of a `WriteBatch` in the default family: the tag 1, and key and value with lengths.
    let with_length = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
    let start = [vec![1], with_length(key)].concat();
    let values = Vec::from_iter(values.iter().map(|value| with_length(value)));
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "log") {
            let log = fs::read(file)?;
            let mut rests = (0..log.len()).filter_map(|at| log[at..].strip_prefix(&*start));
            if rests.any(|rest| values.iter().any(|value| rest.starts_with(value))) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Copies a closed database with its oldest `logs`. Its tables never change, so they are linked.
fn copy_database(from: &Path, to: &Path, mut logs: usize) -> io::Result<()> {
    let names = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name()));
    let mut names: Vec<_> = names.collect::<io::Result<_>>()?;
    // Files are numbered in the order of their creation.
    names.sort_by_key(|name| (name.len(), name.clone()));
    fs::create_dir(to)?;
    for name in names {
        let (file, copy) = (from.join(&name), to.join(&name));
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("sst") => fs::hard_link(file, copy)?,
            Some("log") if logs == 0 => {}
            extension => {
                logs -= usize::from(extension == Some("log"));
                fs::copy(file, copy)?;
            }
        }
    }
    Ok(())
}

fn read_options(end: Option<Vec<u8>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(end) = end {
        options.set_iterate_upper_bound(end);
    }
    options
}

fn log_message(level: LogLevel, message: &str) {
    let message = message.trim_end();
    match level {
        LogLevel::Error | LogLevel::Fatal => tracing::error!(target: "rocksdb", "{message}"),
        LogLevel::Warn => tracing::warn!(target: "rocksdb", "{message}"),
        // RocksDB logs headers, with all of its options, at every level.
        _ => tracing::debug!(target: "rocksdb", "{message}"),
    }
}

fn database_options(path: &Path) -> (Options, [ColumnFamilyDescriptor; ColumnFamily::ALL.len()]) {
    // The database's own directory may not exist yet.
    let space = platform::file_system_space(path.parent().unwrap_or(path));
    let budget = DiskBudget::new(space.map_or(0, |space| space.total_bytes));
    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    let mut options = Options::default();
    // Only the newest write-ahead log can have a torn tail. Older ones must be complete.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(budget.wal_bytes());
    options.set_max_background_jobs(BACKGROUND_JOBS_MAX);
    // Open files are not limited. A limit is divided among 64 shards: with 256, the fifth file
    // in a shard would be reopened and its index decoded for every read.
    // Messages go to the process's log, because RocksDB would write its own log file even into
    // a database that is refused.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log_message));
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_skip_stats_update_on_db_open(true);
    // There are only two writers, the Raft thread and the log thread. They need no spinning
    // while they wait.
    options.set_enable_write_thread_adaptive_yield(false);
    let families = ColumnFamily::ALL.map(|family| {
        let (memtable_bytes, compression) = match family {
            ColumnFamily::Meta => (ROWS_MEMTABLE_BYTES, DBCompressionType::None),
            ColumnFamily::Log => (VALUES_MEMTABLE_BYTES, DBCompressionType::None),
            ColumnFamily::Current | ColumnFamily::Undo => {
                (VALUES_MEMTABLE_BYTES, DBCompressionType::Lz4)
            }
            ColumnFamily::Changes | ColumnFamily::Ttl => {
                (ROWS_MEMTABLE_BYTES, DBCompressionType::Lz4)
            }
        };
        let options = family_options(&cache, budget, memtable_bytes, compression);
        ColumnFamilyDescriptor::new(name(family), options)
    });
    (options, families)
}

fn family_options(
    cache: &Cache,
    budget: DiskBudget,
    memtable_bytes: usize,
    compression: DBCompressionType,
) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    // Ten bits for each key; `false` selects one filter for each file instead of one for each
    // block.
    table.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(memtable_bytes);
    options.set_max_write_buffer_number(MEMTABLES_MAX.min(budget.level_zero_files()));
    options.set_compression_type(compression);
    options.set_level_zero_file_num_compaction_trigger(budget.level_zero_files());
    options.set_level_compaction_dynamic_level_bytes(true);
    options
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Cuts the last write off the log with this index, and reads the keys that remain.
    fn keys_after_damage(log_index: usize) -> Vec<&'static str> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let rocks = RocksDb::open(&path, IfMissing::Create.into()).unwrap();
        let put = |family, key: &str| rocks.db.put_cf(rocks.family(family), key, "1").unwrap();
        put(ColumnFamily::Log, "flushed");
        put(ColumnFamily::Current, "a");
        put(ColumnFamily::Current, "b");
        // The flush closes the log and records it in the manifest. The other family still needs it.
        rocks.db.flush_cf(rocks.family(ColumnFamily::Log)).unwrap();
        put(ColumnFamily::Current, "c");
        put(ColumnFamily::Current, "d");
        drop(rocks);
        let files = || {
            let paths = fs::read_dir(&path).unwrap().map(|e| e.unwrap().path());
            BTreeMap::from_iter(paths.map(|path| (path.clone(), fs::read(path).unwrap())))
        };
        let is_log = |(path, _): &(PathBuf, _)| path.extension().is_some_and(|e| e == "log");
        let (log, bytes) = files().into_iter().filter(is_log).nth(log_index).unwrap();
        fs::write(log, &bytes[..bytes.len() - 1]).unwrap();
        let before = files();

        let damaged = RocksDb::open_damaged(&path).unwrap();
        let mut keys = vec!["a", "b", "c", "d"];
        keys.retain(|key| {
            let found = damaged.get(ColumnFamily::Current, key.as_bytes(), |_| ());
            found.unwrap().is_some()
        });
        drop(damaged);
        assert!(files() == before);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        keys
    }

    #[test]
    fn a_database_with_several_logs_is_read_up_to_the_damage_and_not_changed() {
        assert_eq!(keys_after_damage(1), ["a", "b", "c"]);
        assert_eq!(keys_after_damage(0), ["a"]);
    }
}

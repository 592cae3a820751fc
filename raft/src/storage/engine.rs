//! The traits of a storage engine (RocksDB or the simulated disk), and the column families that the
//! store uses.

use std::future::Future;
use std::path::Path;

use thiserror::Error;

use crate::datadir::DataDir;

/// What opening does if the database does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    Fail,
}

impl IfMissing {
    /// A database that was complete and is missing now is lost, and must not be created again.
    pub(crate) fn for_data_dir(data_dir: &DataDir) -> IfMissing {
        if data_dir.is_database_complete() {
            IfMissing::Fail
        } else {
            IfMissing::Create
        }
    }
}

/// What opening does with the write-ahead log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Refuses any damage but a shortened last record.
    Intact(IfMissing),
    /// Discards the writes from the first damage on, for good.
    CutAtDamage,
    /// Opens a temporary copy with the writes before the first damage.
    CopyBeforeDamage,
}

impl From<IfMissing> for OpenMode {
    fn from(if_missing: IfMissing) -> OpenMode {
        OpenMode::Intact(if_missing)
    }
}

/// A set of rows, ordered by their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ColumnFamily {
    /// Single values: the vote, the applied and the purged position.
    Meta,
    /// Raft entries by index.
    Log,
    /// The current record of each key.
    Current,
    /// The previous record of a key, indexed by key and by the revision that overwrote it.
    Undo,
    /// The keys that each revision changed.
    Changes,
    /// Keys by the end of their time to live.
    Ttl,
}

impl ColumnFamily {
    /// All column families, in the order in which they are created.
    pub(crate) const ALL: [ColumnFamily; 6] = [
        ColumnFamily::Meta,
        ColumnFamily::Log,
        ColumnFamily::Current,
        ColumnFamily::Undo,
        ColumnFamily::Changes,
        ColumnFamily::Ttl,
    ];
}

/// The engine's message about a failure.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{reason}")]
pub(crate) struct DbError {
    reason: String,
}

impl DbError {
    pub(crate) fn new(reason: impl Into<String>) -> DbError {
        DbError {
            reason: reason.into(),
        }
    }
}

/// A storage engine with column families, one write-ahead log and consistent views.
pub(crate) trait StorageEngine: Sized + Send + Sync + 'static {
    /// Writes that are applied together.
    type Batch: Send;
    /// An iterator over rows.
    type Rows<'a>: RowIterator + Send
    where
        Self: 'a;
    /// A consistent view of all column families.
    type View<'a>: ReadView<Self>
    where
        Self: 'a;

    /// Opens the database in a directory, or creates it. An existing one that lacks something is
    /// not repaired.
    fn open(path: &Path, mode: OpenMode) -> Result<Self, DbError>;

    /// Opens a damaged database for reading, with the writes before the first damage of its
    /// write-ahead log.
    fn open_damaged(path: &Path) -> Result<Self, DbError>;

    /// Opens another database on the same disk.
    fn open_on_same_disk(&self, path: &Path) -> Result<Self, DbError>;

    /// Called when the store begins to use this database: at its start, or in place of the old one
    /// when a snapshot is installed.
    fn on_activated(&self) {}

    /// Sets whether the database's directory is removed when it is closed.
    fn set_removed_on_close(&self, removed: bool);

    /// Reads one value without copying it.
    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError>;

    /// The current rows of a column family, up to `end` (exclusive).
    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> Self::Rows<'_>;

    /// A view that later writes do not change.
    fn view(&self) -> Self::View<'_>;

    /// An empty batch.
    fn batch(&self) -> Self::Batch;

    /// Adds a put to a batch.
    fn put(&self, batch: &mut Self::Batch, family: ColumnFamily, key: &[u8], value: &[u8]);

    /// Adds a deletion to a batch.
    fn delete(&self, batch: &mut Self::Batch, family: ColumnFamily, key: &[u8]);

    /// Adds the deletion of the rows in `start..end` to a batch.
    fn delete_range(&self, batch: &mut Self::Batch, family: ColumnFamily, start: &[u8], end: &[u8]);

    /// About how many bytes a batch writes.
    fn batch_bytes(batch: &Self::Batch) -> usize;

    /// Writes a batch to the write-ahead log and makes it readable, without waiting for the disk.
    fn write(&self, batch: Self::Batch) -> Result<(), DbError>;

    /// Makes all earlier writes durable, and blocks until done.
    fn sync_blocking(&self) -> Result<(), DbError>;

    /// Like `sync_blocking`, but on a simulated disk it takes simulated time instead of blocking.
    fn sync(&self) -> impl Future<Output = Result<(), DbError>> + Send {
        async { self.sync_blocking() }
    }

    /// Copies the database to a directory that does not exist yet. Files are shared (hard links)
    /// where the file system can.
    fn checkpoint(&self, path: &Path) -> Result<(), DbError>;

    /// Rewrites the files of a column family without deleted rows, and blocks until done.
    fn compact_files(&self, family: ColumnFamily);
}

/// A consistent view of all column families of an engine.
pub(crate) trait ReadView<E: StorageEngine> {
    /// Reads one value without copying it.
    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError>;

    /// The rows of a column family, up to `end` (exclusive).
    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> E::Rows<'_>;

    /// Like `rows`, but tuned for reading all rows once.
    fn rows_for_bulk_read(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> E::Rows<'_> {
        self.rows(family, end)
    }

    /// Keys that split a column family into parts of about the same size, for reading them in
    /// parallel. Empty if it is small.
    fn parallel_read_boundaries(&self, _family: ColumnFamily) -> Result<Vec<Vec<u8>>, DbError> {
        Ok(Vec::new())
    }
}

/// Iterates over rows. It has no position before the first seek.
pub(crate) trait RowIterator {
    /// Moves to the first row at or after `key`.
    fn seek(&mut self, key: impl AsRef<[u8]>);

    /// Moves to the first row.
    fn seek_to_first(&mut self);

    /// Moves to the last row.
    fn seek_to_last(&mut self);

    /// Moves to the next row.
    fn next(&mut self);

    /// The key and value at the position; `None` past the end or after a read error.
    fn item(&self) -> Option<(&[u8], &[u8])>;

    /// The key at the position.
    fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    /// The value at the position.
    fn value(&self) -> Option<&[u8]> {
        self.item().map(|(_, value)| value)
    }

    /// Returns the error if iteration stopped because a read failed.
    fn status(&self) -> Result<(), DbError>;
}

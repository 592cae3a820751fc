//! The storage engine in builds with the simulation: dispatches to RocksDB on real machines, and to
//! a [`SimulatedDatabase`] on simulated ones.

use std::path::Path;

use futures::future::BoxFuture;

use super::Db;
use super::engine::{ColumnFamily, DbError, OpenMode, ReadView, RowIterator, StorageEngine};
use super::rocksdb::{RocksDb, RocksRows, RocksView};
use super::tables::{ColumnFamilies, TableRows, TableWrite};

/// A database on the disk of a simulated machine.
pub(crate) trait SimulatedDatabase: Send + Sync + 'static {
    /// The current rows of all column families, in memory. Later writes do not change them.
    fn tables(&self) -> ColumnFamilies;

    /// Makes writes readable, all together.
    fn write(&self, writes: Vec<TableWrite>) -> Result<(), DbError>;

    /// Makes all earlier writes durable immediately.
    fn sync_now(&self) -> Result<(), DbError>;

    /// Makes all earlier writes durable, after the disk's simulated latency.
    fn sync(&self) -> BoxFuture<'_, Result<(), DbError>>;

    /// Copies the database to a directory that does not exist yet.
    fn checkpoint(&self, path: &Path) -> Result<(), DbError>;

    /// Opens another database on the same disk.
    fn open_on_same_disk(&self, path: &Path) -> Result<Box<dyn SimulatedDatabase>, DbError>;

    /// Called when the store starts to use this database: at its start, or when a snapshot replaces
    /// the previous database.
    fn on_activated(&self);

    /// Sets whether the database's directory is removed when it is closed.
    fn set_removed_on_close(&self, removed: bool);
}

/// One of the two engines.
pub(crate) enum AnyEngine {
    Rocks(RocksDb),
    Simulated(Box<dyn SimulatedDatabase>),
}

/// A write batch of either engine.
pub(crate) enum AnyBatch {
    Rocks(rocksdb::WriteBatch),
    Simulated(Vec<TableWrite>),
}

/// A view of either engine.
pub(crate) enum AnyView<'a> {
    Rocks(RocksView<'a>),
    Simulated(ColumnFamilies),
}

/// A row iterator of either engine.
pub(crate) enum AnyRows<'a> {
    Rocks(RocksRows<'a>),
    Simulated(TableRows),
}

impl Db {
    /// The database of a store on a simulated machine.
    pub(crate) fn simulated(database: Box<dyn SimulatedDatabase>, mode: OpenMode) -> Db {
        Db::opened(AnyEngine::Simulated(database), mode)
    }
}

impl AnyEngine {
    /// Adds a write to a batch: for RocksDB, or as a [`TableWrite`].
    fn add(
        &self,
        batch: &mut AnyBatch,
        rocks: impl FnOnce(&RocksDb, &mut rocksdb::WriteBatch),
        write: impl FnOnce() -> TableWrite,
    ) {
        match (self, batch) {
            (AnyEngine::Rocks(db), AnyBatch::Rocks(batch)) => rocks(db, batch),
            (AnyEngine::Simulated(_), AnyBatch::Simulated(writes)) => writes.push(write()),
            _ => unreachable!("a batch is made by its engine"),
        }
    }
}

impl StorageEngine for AnyEngine {
    type Batch = AnyBatch;
    type Rows<'a> = AnyRows<'a>;
    type View<'a> = AnyView<'a>;

    fn open(path: &Path, mode: OpenMode) -> Result<AnyEngine, DbError> {
        RocksDb::open(path, mode).map(AnyEngine::Rocks)
    }

    fn open_damaged(path: &Path) -> Result<AnyEngine, DbError> {
        RocksDb::open_damaged(path).map(AnyEngine::Rocks)
    }

    fn compact_files(&self, family: ColumnFamily) {
        if let AnyEngine::Rocks(db) = self {
            db.compact_files(family);
        }
    }

    fn open_on_same_disk(&self, path: &Path) -> Result<AnyEngine, DbError> {
        match self {
            AnyEngine::Rocks(db) => db.open_on_same_disk(path).map(AnyEngine::Rocks),
            AnyEngine::Simulated(db) => db.open_on_same_disk(path).map(AnyEngine::Simulated),
        }
    }

    fn on_activated(&self) {
        match self {
            AnyEngine::Rocks(db) => db.on_activated(),
            AnyEngine::Simulated(db) => db.on_activated(),
        }
    }

    fn set_removed_on_close(&self, removed: bool) {
        match self {
            AnyEngine::Rocks(db) => db.set_removed_on_close(removed),
            AnyEngine::Simulated(db) => db.set_removed_on_close(removed),
        }
    }

    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError> {
        match self {
            AnyEngine::Rocks(db) => db.get(family, key, read),
            AnyEngine::Simulated(db) => Ok(db.tables().get(family, key).map(|value| read(value))),
        }
    }

    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> AnyRows<'_> {
        match self {
            AnyEngine::Rocks(db) => AnyRows::Rocks(db.rows(family, end)),
            AnyEngine::Simulated(db) => AnyRows::Simulated(db.tables().rows(family, end)),
        }
    }

    fn view(&self) -> AnyView<'_> {
        match self {
            AnyEngine::Rocks(db) => AnyView::Rocks(db.view()),
            AnyEngine::Simulated(db) => AnyView::Simulated(db.tables()),
        }
    }

    fn batch(&self) -> AnyBatch {
        match self {
            AnyEngine::Rocks(db) => AnyBatch::Rocks(db.batch()),
            AnyEngine::Simulated(_) => AnyBatch::Simulated(Vec::new()),
        }
    }

    fn put(&self, batch: &mut AnyBatch, family: ColumnFamily, key: &[u8], value: &[u8]) {
        self.add(
            batch,
            |db, batch| db.put(batch, family, key, value),
            || TableWrite::Put(family, key.to_vec().into(), value.to_vec().into()),
        );
    }

    fn delete(&self, batch: &mut AnyBatch, family: ColumnFamily, key: &[u8]) {
        self.add(
            batch,
            |db, batch| db.delete(batch, family, key),
            || TableWrite::Delete(family, key.to_vec().into()),
        );
    }

    fn delete_range(&self, batch: &mut AnyBatch, family: ColumnFamily, start: &[u8], end: &[u8]) {
        self.add(
            batch,
            |db, batch| db.delete_range(batch, family, start, end),
            || TableWrite::DeleteRange(family, start.to_vec().into(), end.to_vec().into()),
        );
    }

    fn batch_bytes(batch: &AnyBatch) -> usize {
        match batch {
            AnyBatch::Rocks(batch) => RocksDb::batch_bytes(batch),
            AnyBatch::Simulated(writes) => writes.iter().map(TableWrite::bytes).sum(),
        }
    }

    fn write(&self, batch: AnyBatch) -> Result<(), DbError> {
        match (self, batch) {
            (AnyEngine::Rocks(db), AnyBatch::Rocks(batch)) => db.write(batch),
            (AnyEngine::Simulated(db), AnyBatch::Simulated(writes)) => db.write(writes),
            _ => unreachable!("a batch is made by its engine"),
        }
    }

    fn sync_blocking(&self) -> Result<(), DbError> {
        match self {
            AnyEngine::Rocks(db) => db.sync_blocking(),
            AnyEngine::Simulated(db) => db.sync_now(),
        }
    }

    async fn sync(&self) -> Result<(), DbError> {
        match self {
            AnyEngine::Rocks(db) => db.sync_blocking(),
            AnyEngine::Simulated(db) => db.sync().await,
        }
    }

    fn checkpoint(&self, path: &Path) -> Result<(), DbError> {
        match self {
            AnyEngine::Rocks(db) => db.checkpoint(path),
            AnyEngine::Simulated(db) => db.checkpoint(path),
        }
    }
}

impl ReadView<AnyEngine> for AnyView<'_> {
    fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError> {
        match self {
            AnyView::Rocks(view) => view.get(family, key, read),
            AnyView::Simulated(tables) => Ok(tables.get(family, key).map(|value| read(value))),
        }
    }

    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> AnyRows<'_> {
        match self {
            AnyView::Rocks(view) => AnyRows::Rocks(view.rows(family, end)),
            AnyView::Simulated(tables) => AnyRows::Simulated(tables.rows(family, end)),
        }
    }

    fn rows_for_bulk_read(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> AnyRows<'_> {
        match self {
            AnyView::Rocks(view) => AnyRows::Rocks(view.rows_for_bulk_read(family, end)),
            AnyView::Simulated(tables) => AnyRows::Simulated(tables.rows(family, end)),
        }
    }

    fn parallel_read_boundaries(&self, family: ColumnFamily) -> Result<Vec<Vec<u8>>, DbError> {
        match self {
            AnyView::Rocks(view) => view.parallel_read_boundaries(family),
            AnyView::Simulated(_) => Ok(Vec::new()),
        }
    }
}

impl RowIterator for AnyRows<'_> {
    fn seek(&mut self, key: impl AsRef<[u8]>) {
        match self {
            AnyRows::Rocks(rows) => rows.seek(key),
            AnyRows::Simulated(rows) => rows.seek(key),
        }
    }

    fn seek_to_first(&mut self) {
        match self {
            AnyRows::Rocks(rows) => rows.seek_to_first(),
            AnyRows::Simulated(rows) => rows.seek_to_first(),
        }
    }

    fn seek_to_last(&mut self) {
        match self {
            AnyRows::Rocks(rows) => rows.seek_to_last(),
            AnyRows::Simulated(rows) => rows.seek_to_last(),
        }
    }

    fn next(&mut self) {
        match self {
            AnyRows::Rocks(rows) => rows.next(),
            AnyRows::Simulated(rows) => rows.next(),
        }
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        match self {
            AnyRows::Rocks(rows) => rows.item(),
            AnyRows::Simulated(rows) => rows.item(),
        }
    }

    fn status(&self) -> Result<(), DbError> {
        match self {
            AnyRows::Rocks(rows) => rows.status(),
            AnyRows::Simulated(rows) => rows.status(),
        }
    }
}

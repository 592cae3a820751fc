//! The database that holds the Raft log and the state, in separate column families.
//!
//! All writes go into one write-ahead log in order, so a crash keeps a prefix of them. A sole
//! member applies an entry once it is durable here. With other members, a committed entry may be
//! applied before its local log row is written: if a crash loses the row and keeps the effects, the
//! log resumes after the applied position. Only the log thread syncs.
//!
//! A [`StorageEngine`] stores the rows: [RocksDB](rocksdb), or a simulated disk. The database can
//! be replaced as a whole: readers that have [pinned](Db::pin_current_database) the old one finish
//! on it, and it closes after the last of them.

mod engine;
// Deletes compacted history in the background.
mod gc;
mod history;
pub(crate) mod keys;
pub(crate) mod record;
mod rocksdb;
pub(crate) mod scrub;
#[cfg(simulation)]
mod simulated;
pub(crate) mod state;
pub(crate) mod summary;
pub(crate) mod torn_log;
// Column families in memory, for simulated disks.
#[cfg(simulation)]
mod tables;

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::de::DeserializeOwned;

#[cfg(not(simulation))]
use self::rocksdb::RocksDb as ActiveEngine;
#[cfg(simulation)]
use self::simulated::AnyEngine as ActiveEngine;
use crate::codec;

pub(crate) use engine::{
    ColumnFamily, DbError, IfMissing, OpenMode, ReadView, RowIterator, StorageEngine,
};
#[cfg(simulation)]
pub(crate) use simulated::SimulatedDatabase;
#[cfg(simulation)]
pub(crate) use tables::{ColumnFamilies, TableContents, TableWrite};

/// An iterator over rows of the database.
pub(crate) type Rows<'a> = <ActiveEngine as StorageEngine>::Rows<'a>;
/// A consistent view of the whole database.
pub(crate) type DbView<'a> = <ActiveEngine as StorageEngine>::View<'a>;

/// The store's database, which a snapshot can replace at run time.
pub(crate) struct Db {
    engine: RwLock<Arc<ActiveEngine>>,
}

impl Db {
    /// Opens the database, or creates it. An existing one that lacks something is not repaired.
    pub(crate) fn open(path: &Path, mode: OpenMode) -> Result<Db, DbError> {
        ActiveEngine::open(path, mode).map(|engine| Db::opened(engine, mode))
    }

    /// Opens a damaged database for reading, with the writes before the first damage of its
    /// write-ahead log. No file is changed.
    pub(crate) fn open_damaged(path: &Path) -> Result<Db, DbError> {
        ActiveEngine::open_damaged(path).map(Db::new)
    }

    fn opened(engine: ActiveEngine, mode: OpenMode) -> Db {
        if mode != OpenMode::CopyBeforeDamage {
            engine.on_activated();
        }
        Db::new(engine)
    }

    fn new(engine: ActiveEngine) -> Db {
        Db {
            engine: RwLock::new(Arc::new(engine)),
        }
    }

    /// Keeps the current database open, so that several reads use the same database.
    pub(crate) fn pin_current_database(&self) -> PinnedDb {
        PinnedDb(Arc::clone(&self.engine.read()))
    }

    /// Reads one value without copying it. `read` must not read from this database in turn.
    pub(crate) fn get<T>(
        &self,
        family: ColumnFamily,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, DbError> {
        self.engine.read().get(family, key, read)
    }

    /// Reads and decodes a single value, if it has been written.
    pub(crate) fn get_meta<T: DeserializeOwned>(&self, name: &[u8]) -> io::Result<Option<T>> {
        self.get(ColumnFamily::Meta, name, codec::decode)
            .map_err(io::Error::other)?
            .transpose()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// An empty batch, for the database that is current when the first write is added.
    pub(crate) fn batch(self: &Arc<Self>) -> WriteBatch {
        WriteBatch {
            db: Arc::clone(self),
            writes: None,
        }
    }

    /// Writes a batch to the write-ahead log and makes it readable as a whole, without waiting for
    /// the disk. A batch that was begun before the database was replaced is refused.
    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), DbError> {
        let Some((engine, writes)) = batch.writes else {
            return Ok(());
        };
        if !Arc::ptr_eq(&engine, &self.engine.read()) {
            return Err(DbError::new(
                "the database was replaced while a write to it was prepared",
            ));
        }
        engine.write(writes)
    }

    /// Makes all earlier writes durable, and blocks until done. Other writers continue meanwhile.
    pub(crate) fn sync_blocking(&self) -> Result<(), DbError> {
        self.pin_current_database().0.sync_blocking()
    }

    /// Like [`Db::sync_blocking`], but on a simulated disk it takes simulated time instead of
    /// blocking.
    pub(crate) async fn sync(&self) -> Result<(), DbError> {
        let PinnedDb(engine) = self.pin_current_database();
        engine.sync().await
    }

    /// Copies the whole database, as it is at some moment during the call, to a directory that does
    /// not exist yet. Files are shared (hard links) where the file system can.
    pub(crate) fn checkpoint(&self, path: &Path) -> Result<(), DbError> {
        self.pin_current_database().0.checkpoint(path)
    }

    /// Rewrites the files of a column family without deleted rows, and blocks until done.
    pub(crate) fn compact_files(&self, family: ColumnFamily) {
        self.pin_current_database().0.compact_files(family);
    }

    /// Opens a copy in another directory of the same disk, which can then [replace](Db::replace)
    /// this database.
    pub(crate) fn open_on_same_disk(&self, path: &Path) -> Result<Db, DbError> {
        self.pin_current_database()
            .0
            .open_on_same_disk(path)
            .map(Db::new)
    }

    /// Sets whether the database's directory is removed when its last reader is done.
    pub(crate) fn set_removed_on_close(&self, removed: bool) {
        self.pin_current_database().0.set_removed_on_close(removed);
    }

    /// Replaces the database by another one, and removes the old one after its last reader. Nothing
    /// may be written meanwhile: the log thread runs this between two batches.
    pub(crate) fn replace(&self, other: Db) {
        other.set_removed_on_close(false);
        self.set_removed_on_close(true);
        let old = std::mem::replace(&mut *self.engine.write(), other.engine.into_inner());
        self.pin_current_database().0.on_activated();
        // Closing the old database takes time, so it happens outside the lock.
        drop(old);
    }
}

/// A database that stays open for as long as this is held, even after it was replaced.
pub(crate) struct PinnedDb(Arc<ActiveEngine>);

impl PinnedDb {
    /// The current rows of a column family, up to `end` (exclusive).
    pub(crate) fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> Rows<'_> {
        self.0.rows(family, end)
    }

    /// A consistent view, which later writes do not change.
    pub(crate) fn view(&self) -> DbView<'_> {
        self.0.view()
    }
}

/// Writes that become readable and durable together.
pub(crate) struct WriteBatch {
    db: Arc<Db>,
    writes: Option<(Arc<ActiveEngine>, <ActiveEngine as StorageEngine>::Batch)>,
}

impl WriteBatch {
    fn writes(&mut self) -> (&ActiveEngine, &mut <ActiveEngine as StorageEngine>::Batch) {
        let (engine, writes) = self.writes.get_or_insert_with(|| {
            let PinnedDb(engine) = self.db.pin_current_database();
            let writes = engine.batch();
            (engine, writes)
        });
        (engine, writes)
    }

    pub(crate) fn put(
        &mut self,
        family: ColumnFamily,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) {
        let (engine, writes) = self.writes();
        engine.put(writes, family, key.as_ref(), value.as_ref());
    }

    pub(crate) fn delete(&mut self, family: ColumnFamily, key: impl AsRef<[u8]>) {
        let (engine, writes) = self.writes();
        engine.delete(writes, family, key.as_ref());
    }

    /// Deletes the rows in `start..end`.
    pub(crate) fn delete_range(
        &mut self,
        family: ColumnFamily,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) {
        let (engine, writes) = self.writes();
        engine.delete_range(writes, family, start.as_ref(), end.as_ref());
    }

    /// The approximate size of the batch in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let writes = self.writes.as_ref();
        writes.map_or(0, |(_, writes)| ActiveEngine::batch_bytes(writes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> Arc<Db> {
        Arc::new(Db::open(path, IfMissing::Create.into()).expect("it opens"))
    }

    fn put(db: &Arc<Db>, key: &str, value: &str) {
        let mut batch = db.batch();
        batch.put(ColumnFamily::Current, key, value);
        db.write(batch).expect("it is written");
    }

    fn get(db: &Db, key: &str) -> Option<Vec<u8>> {
        db.get(ColumnFamily::Current, key.as_bytes(), <[u8]>::to_vec)
            .expect("it is read")
    }

    #[test]
    fn a_checkpoint_replaces_the_database_and_readers_finish_on_the_old_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let db = open(&dir.path().join("one"));
        put(&db, "a", "checkpointed");
        db.checkpoint(&dir.path().join("two"))
            .expect("a checkpoint");
        put(&db, "a", "later");

        let old = db.pin_current_database();
        let view = old.view();
        let mut begun = db.batch();
        begun.put(ColumnFamily::Current, "a", "never");
        let untouched = db.batch();
        let other = db
            .open_on_same_disk(&dir.path().join("two"))
            .expect("it opens");
        db.replace(other);

        assert_eq!(get(&db, "a").as_deref(), Some(&b"checkpointed"[..]));
        let seen = view.get(ColumnFamily::Current, b"a", <[u8]>::to_vec);
        assert_eq!(seen.unwrap().as_deref(), Some(&b"later"[..]));
        assert!(
            db.write(begun).is_err(),
            "the batch belongs to the replaced database"
        );
        assert!(
            dir.path().join("one").exists(),
            "the old database still has a reader"
        );
        drop(view);
        drop(old);
        assert!(
            !dir.path().join("one").exists(),
            "the old database has no reader"
        );
        db.write(untouched).expect("an empty batch is accepted");
        put(&db, "b", "goes on");
        assert_eq!(get(&db, "b").as_deref(), Some(&b"goes on"[..]));
    }
}

//! Takes a backup of a running store, or of the data directory of a stopped one.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::{BackupError, BackupHeader, BackupRecord, BackupSummary, BackupWriter};
use crate::codec;
use crate::consensus::repair::check_synced_writes;
use crate::consensus::type_config::{Entry, LogId};
use crate::datadir::DataDir;
use crate::platform::now_ms;
use crate::storage::record::Record;
use crate::storage::state::AppliedState;
use crate::storage::torn_log::open_discarding_torn_writes;
use crate::storage::{ColumnFamily, Db, IfMissing, ReadView, RowIterator, keys};
use crate::{Bootstrap, OpenError, RaftStore, StoreError};

/// What a backup contains in addition to the store's keys and values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOptions {
    /// The program that writes the backup, with its version.
    pub program: String,
    /// Opaque bytes that are stored before the records. Kontiki stores the cluster's private keys
    /// here.
    pub section: Option<Bytes>,
}

impl RaftStore {
    /// Writes a consistent view of the applied state to the writer that `open_writer` returns for
    /// the header. Writes to the store continue meanwhile. This blocks and reads the whole state,
    /// so it must not run on an async runtime's threads.
    ///
    /// # Errors
    /// The state cannot be read, or the backup cannot be written.
    pub fn back_up<W: Write>(
        &self,
        options: &BackupOptions,
        open_writer: impl FnOnce(&BackupHeader) -> W,
    ) -> Result<BackupSummary, BackupError> {
        back_up(self.database(), self.cluster_id(), options, open_writer)
    }
}

fn back_up<W: Write>(
    db: &Db,
    cluster: &str,
    options: &BackupOptions,
    open_writer: impl FnOnce(&BackupHeader) -> W,
) -> Result<BackupSummary, BackupError> {
    let db = db.pin_current_database();
    let view = db.view();
    let applied = view
        .get(
            ColumnFamily::Meta,
            keys::META_APPLIED,
            codec::decode::<AppliedState>,
        )
        .map_err(|error| StoreError::storage("reading the revision", error))?
        .transpose()
        .map_err(|error| StoreError::storage("decoding the applied state", error))?
        .unwrap_or_default();
    let header = BackupHeader {
        cluster: cluster.to_owned(),
        revision: applied.progress.revision,
        time_ms: applied.progress.time_ms,
        created_ms: now_ms(),
        program: options.program.clone(),
    };
    let out = open_writer(&header);
    let mut writer = BackupWriter::begin(out, header, options.section.as_deref())?;
    let rows = view.rows_for_bulk_read(ColumnFamily::Current, None);
    for_each_record(rows, |key, record| {
        let key = Bytes::copy_from_slice(key);
        writer.put(BackupRecord { key, record })
    })?;
    writer.finish()
}

fn for_each_record(
    mut rows: impl RowIterator,
    mut visit: impl FnMut(&[u8], Record) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    rows.seek_to_first();
    while let Some((key, value)) = rows.item() {
        let record: Record = codec::decode(value)
            .map_err(|error| StoreError::storage("decoding a record", error))?;
        visit(key, record)?;
        rows.next();
    }
    Ok(rows
        .status()
        .map_err(|error| StoreError::storage("iterating", error))?)
}

/// The data directory of a stopped member.
pub struct StoppedStore {
    dir: DataDir,
    db: Arc<Db>,
}

impl StoppedStore {
    /// Locks the directory for this process.
    ///
    /// # Errors
    /// Fails if the directory holds no member, is in use, or is damaged.
    pub fn open(data_dir: &Path) -> Result<StoppedStore, OpenError> {
        // `None`: the directory may belong to any cluster.
        let dir = DataDir::open(data_dir, None, &Bootstrap::RefuseEmptyDirectory)?;
        if !dir.is_database_complete() {
            return Err(OpenError::Empty {
                path: data_dir.to_owned(),
            });
        }
        let db = open_discarding_torn_writes(&dir, Db::open)
            .map(Arc::new)
            .map_err(|error| corrupt_database_error(&dir.database_path(), &error))?;
        Ok(StoppedStore { dir, db })
    }

    /// Writes the state as it was when the member stopped.
    ///
    /// # Errors
    /// The state cannot be read or has lost synced writes, or the backup cannot be written.
    pub fn back_up<W: Write>(
        &self,
        options: &BackupOptions,
        open_writer: impl FnOnce(&BackupHeader) -> W,
    ) -> Result<BackupSummary, BackupError> {
        check_synced_writes(&self.dir, &self.db).map_err(|e| StoreError::storage("opening", e))?;
        back_up(
            &self.db,
            &self.dir.member_identity().cluster,
            options,
            open_writer,
        )
    }

    /// Passes each key and value to `visit`, in the order of keys.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8])) -> Result<(), BackupError> {
        let db = self.db.pin_current_database();
        let view = db.view();
        let rows = view.rows_for_bulk_read(ColumnFamily::Current, None);
        for_each_record(rows, |key, record| {
            visit(key, &record.value);
            Ok(())
        })
    }

    /// Returns the number of log entries that are not applied, because of a crash or because they
    /// were never committed. A backup does not contain their effects.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn unapplied_entries(&self) -> Result<u64, OpenError> {
        let path = self.dir.database_path();
        let applied = read_applied(&self.db, &path)?;
        let last = last_log_id(&self.db, &path)?;
        Ok(unapplied_entries(&applied, last))
    }

    pub(crate) fn into_parts(self) -> (DataDir, Arc<Db>) {
        (self.dir, self.db)
    }
}

/// How many entries are after the last applied one.
pub(crate) fn unapplied_entries(applied: &AppliedState, last: Option<LogId>) -> u64 {
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    next(last).saturating_sub(next(applied.last))
}

/// Opens the database.
pub(crate) fn open_database(path: &Path, if_missing: IfMissing) -> Result<Arc<Db>, OpenError> {
    Db::open(path, if_missing.into())
        .map(Arc::new)
        .map_err(|error| corrupt_database_error(path, &error))
}

pub(crate) fn read_applied(db: &Db, path: &Path) -> Result<AppliedState, OpenError> {
    let applied: Option<AppliedState> = db
        .get_meta(keys::META_APPLIED)
        .map_err(|error| corrupt_database_error(path, &error))?;
    Ok(applied.unwrap_or_default())
}

/// The id of the log's last entry. If all entries were purged, the id of the last purged one.
pub(crate) fn last_log_id(db: &Db, path: &Path) -> Result<Option<LogId>, OpenError> {
    let purged: Option<LogId> = db
        .get_meta(keys::META_PURGED)
        .map_err(|error| corrupt_database_error(path, &error))?;
    let db = db.pin_current_database();
    let mut rows = db.rows(ColumnFamily::Log, None);
    rows.seek_to_last();
    let last: Option<Entry> = rows
        .value()
        .map(codec::decode)
        .transpose()
        .map_err(|error| corrupt_database_error(path, &error))?;
    rows.status()
        .map_err(|error| corrupt_database_error(path, &error))?;
    Ok(last.map(|entry| entry.log_id).max(purged))
}

pub(crate) fn corrupt_database_error(path: &Path, reason: &dyn std::fmt::Display) -> OpenError {
    OpenError::CorruptDatabase {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

//! Replaces the member's database with a received snapshot.
//!
//! First this member's vote and its log entries after the snapshot replace the sender's in the
//! received database. That runs on the log thread, so that no vote or entry is written meanwhile.
//! Then the database is synced, and one rename activates it: a crash leaves either the old or the
//! new database.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{SnapshotTransfers, TemporaryDirectory};
use crate::consensus::type_config::{LogId, SnapshotMeta, Vote};
use crate::limits::APPLY_BATCH_BYTES_MAX;
use crate::storage::state::{AppliedState, StoredState};
use crate::storage::{ColumnFamily, Db, RowIterator, WriteBatch, keys};
use crate::{Revision, codec, datadir};

/// The single values that belong to a member, and not to the replicated state.
const OWN_ROWS: [&[u8]; 2] = [keys::META_VOTE, keys::META_SYNC_COUNT];

/// A received state, as a separate database. Its directory is removed on drop unless it was
/// installed.
pub(crate) struct ReceivedSnapshot {
    db: Arc<Db>,
    data_dir: PathBuf,
    /// The name of its directory in the data directory.
    name: String,
    applied: AppliedState,
    /// The revision up to which compacted history has been deleted from this database.
    garbage_collected_revision: Revision,
    last: LogId,
}

impl ReceivedSnapshot {
    /// Opens the database in a directory, and removes the sender's vote and log.
    pub(super) fn open(
        transfers: &SnapshotTransfers,
        directory: TemporaryDirectory,
    ) -> io::Result<ReceivedSnapshot> {
        let name = directory
            .path
            .file_name()
            .and_then(|name| name.to_str())
            .ok_or_else(|| io::Error::other("a snapshot's directory has no name"))?
            .to_owned();
        let db = transfers
            .db
            .open_on_same_disk(&directory.path)
            .map_err(io::Error::other)?;
        // From here on the directory is removed when the database is closed.
        db.set_removed_on_close(true);
        directory.keep();
        ReceivedSnapshot::prepare(db, transfers.data_dir.clone(), name)
    }

    fn prepare(db: Db, data_dir: PathBuf, name: String) -> io::Result<ReceivedSnapshot> {
        let db = Arc::new(db);
        // The sender copies its files without reading their rows, so it would pass its damage on.
        db.scrub(|| true).map_err(io::Error::other)?;
        let applied: Option<AppliedState> = db.get_meta(keys::META_APPLIED)?;
        let applied = applied.unwrap_or_default();
        let last = applied.last.ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "a snapshot of an empty state")
        })?;
        let collected: Option<Revision> = db.get_meta(keys::META_GARBAGE_COLLECTED_REVISION)?;
        let mut batch = db.batch();
        for key in OWN_ROWS {
            batch.delete(ColumnFamily::Meta, key);
        }
        batch.delete_range(ColumnFamily::Log, keys::log(0), keys::log(u64::MAX));
        batch.put(ColumnFamily::Meta, keys::META_PURGED, codec::encode(&last));
        db.write(batch).map_err(io::Error::other)?;
        Ok(ReceivedSnapshot {
            db,
            data_dir,
            name,
            applied,
            garbage_collected_revision: collected.unwrap_or_default(),
            last,
        })
    }

    /// The snapshot's log position. It may be newer than the position that Raft asked the sender to
    /// send.
    pub(super) fn meta(&self) -> SnapshotMeta {
        self.applied.snapshot_meta()
    }

    /// Refuses an entry of a later term than the sender's vote. A sender that was deposed between
    /// its vote and its checkpoint sends such a state.
    pub(super) fn check_term(&self, vote: &Vote) -> io::Result<()> {
        let (term, sender_term) = (self.last.leader_id.term, vote.leader_id.term);
        if term > sender_term {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "a snapshot with an entry of term {term} from the leader of term {sender_term}"
                ),
            ));
        }
        Ok(())
    }

    /// The last entry that is applied in the snapshot.
    pub(crate) fn last(&self) -> LogId {
        self.last
    }

    /// Makes the snapshot the active database. Only the log thread may call this.
    pub(crate) fn install(self, state: &StoredState) -> io::Result<AppliedState> {
        fail_point!("install-begun");
        self.copy_vote_and_log(&state.db)?;
        self.db.sync_blocking().map_err(io::Error::other)?;
        fail_point!("install-before-switch");
        datadir::set_active_database(&self.data_dir, &self.name)?;
        fail_point!("install-after-switch");
        let db = Arc::into_inner(self.db)
            .ok_or_else(|| io::Error::other("a received database is in use"))?;
        state.replace(
            db,
            self.applied.progress.compacted,
            self.garbage_collected_revision,
        );
        Ok(self.applied)
    }

    /// Copies this member's vote, and its log entries after the snapshot.
    fn copy_vote_and_log(&self, active_db: &Arc<Db>) -> io::Result<()> {
        let mut batch = self.db.batch();
        for key in OWN_ROWS {
            let copy = |row: &[u8]| batch.put(ColumnFamily::Meta, key, row);
            active_db
                .get(ColumnFamily::Meta, key, copy)
                .map_err(io::Error::other)?;
        }
        let active_db = active_db.pin_current_database();
        let mut rows = active_db.rows(ColumnFamily::Log, None);
        rows.seek(keys::log(self.last.index + 1));
        while let Some((key, value)) = rows.item() {
            batch.put(ColumnFamily::Log, key, value);
            if batch.bytes() >= APPLY_BATCH_BYTES_MAX {
                self.write(std::mem::replace(&mut batch, self.db.batch()))?;
            }
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        self.write(batch)
    }

    fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.db.write(batch).map_err(io::Error::other)
    }
}

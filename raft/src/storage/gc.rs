//! Deletes compacted history from the database, in small background steps. The history consists of
//! *change rows* (which key a revision changed) and *undo rows* (the record that the change
//! overwrote).
//!
//! Compacted history is no longer readable, so each master deletes it at its own pace.

use super::state::{ChangeRow, StoredState};
use super::{ColumnFamily, RowIterator, keys};
use crate::error::corruption_error;
use crate::{Revision, StoreError, codec};

impl StoredState {
    /// Removes about `rows_max` rows of compacted history.
    pub(crate) fn collect_garbage(&self, rows_max: usize) -> Result<(), StoreError> {
        let _collecting = self.gc_lock.lock();
        let compacted = self.compacted_revision();
        let collected = self.garbage_collected_revision();
        if collected >= compacted {
            return Ok(());
        }
        let mut batch = self.db.batch();
        let db = self.db.pin_current_database();
        let mut rows = db.rows(ColumnFamily::Changes, None);
        // The key of a change is its revision and its position in the transaction.
        rows.seek(keys::change(collected.next(), 0));
        let mut rows_read = 0;
        let mut upto = compacted;
        let mut last = Revision::ZERO;
        while let Some((row, value)) = rows.item() {
            let revision = keys::change_revision(row)
                .ok_or_else(|| corruption_error("a change row", &"its key is too short"))?;
            if revision > compacted {
                break;
            }
            if rows_read >= rows_max && revision > last {
                upto = last;
                break;
            }
            last = revision;
            rows_read += 1;
            let change: ChangeRow =
                codec::decode(value).map_err(|error| corruption_error("a change row", &error))?;
            batch.delete(ColumnFamily::Undo, keys::undo(&change.key, revision));
            rows.next();
        }
        rows.status()
            .map_err(|error| StoreError::storage("reading history to remove", error))?;
        batch.delete_range(
            ColumnFamily::Changes,
            keys::change(collected.next(), 0),
            keys::change(upto.next(), 0),
        );
        batch.put(
            ColumnFamily::Meta,
            keys::META_GARBAGE_COLLECTED_REVISION,
            codec::encode(&upto),
        );
        fail_point!("collect-before-write");
        self.db
            .write(batch)
            .map_err(|error| StoreError::storage("removing history", error))?;
        fail_point!("collect-after-write");
        self.set_garbage_collected_revision(upto);
        Ok(())
    }
}

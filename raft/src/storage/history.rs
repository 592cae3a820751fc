//! Reads the state from the database: at the current revision, at an earlier one, and as a sequence
//! of changes.
//!
//! The state of a key at revision R is the record that the first change after R overwrote, or the
//! current record if there was no such change. So history keeps only overwritten records (*undo*
//! rows), under the revision that overwrote them.
//!
//! Each read first *pins* the database, which keeps it open even if it is replaced meanwhile.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::state::{ChangeRow, StoreProgress, StoredState, decode_record, read_progress};
use super::{ColumnFamily, DbView, PinnedDb, ReadView, RowIterator, Rows, keys};
use crate::codec;
use crate::error::corruption_error;
use crate::limits::PAGE_BYTES_MAX;
use crate::observers::{History, ScanCallback, StatePart};
use crate::storage::record::Record;
use crate::{ChangePage, KeyValue, Range, RangePage, Revision, StoreChange, StoreError};

impl StoredState {
    pub(crate) fn get_at(&self, key: &[u8], at: Revision) -> Result<Option<Record>, StoreError> {
        let db = self.db.pin_current_database();
        let view = self.view(&db)?;
        view.check_readable(at)?;
        view.record_at(key, at)
    }

    pub(crate) fn range(
        &self,
        range: &Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        let db = self.db.pin_current_database();
        let view = self.view(&db)?;
        let revision = at.unwrap_or(view.revision);
        let mut page = RangePage::new(revision);
        view.visit(range, revision, &mut page.filler(limit))?;
        Ok(page)
    }

    pub(crate) fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError> {
        let db = self.db.pin_current_database();
        let view = self.view(&db)?;
        let mut count = 0;
        view.visit(range, at.unwrap_or(view.revision), &mut |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// A consistent view, with its own revisions: the database may have been replaced, or
    /// compacted, since the last applied entry.
    fn view<'a>(&self, db: &'a PinnedDb) -> Result<RevisionView<'a>, StoreError> {
        let snapshot = db.view();
        let StoreProgress {
            revision,
            compacted,
            ..
        } = read_progress(&snapshot)?;
        Ok(RevisionView {
            snapshot,
            revision,
            compacted,
        })
    }
}

/// Gets the key-values of a range, until it breaks.
type Visitor<'a> = &'a mut dyn FnMut(KeyValue) -> ControlFlow<()>;

struct RevisionView<'a> {
    snapshot: DbView<'a>,
    revision: Revision,
    compacted: Revision,
}

impl RevisionView<'_> {
    fn check_readable(&self, at: Revision) -> Result<(), StoreError> {
        StoreError::check_readable(at, self.revision, self.compacted)
    }

    fn current(&self, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.snapshot
            .get(ColumnFamily::Current, key, decode_record)
            .map_err(|error| StoreError::storage("reading a key", error))?
            .transpose()
    }

    fn record_at(&self, key: &[u8], at: Revision) -> Result<Option<Record>, StoreError> {
        let record = match self.first_overwritten_after(key, at)? {
            Some(overwritten) => Some(overwritten),
            None => self.current(key)?,
        };
        Ok(record.filter(|record| record.mod_revision <= at))
    }

    /// The record that the first change of the key after `at` overwrote.
    fn first_overwritten_after(
        &self,
        key: &[u8],
        at: Revision,
    ) -> Result<Option<Record>, StoreError> {
        let mut undo = self.rows(ColumnFamily::Undo, None);
        undo.seek(keys::undo(key, at.next()));
        record_at_position(&undo, &keys::undo_prefix(key))
    }

    fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> Rows<'_> {
        self.snapshot.rows(family, end)
    }

    fn visit(&self, range: &Range, at: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
        self.check_readable(at)?;
        if range.is_empty() {
            Ok(())
        } else if at == self.revision {
            self.visit_current(range, visit)
        } else {
            self.visit_at(range, at, visit)
        }
    }

    fn visit_current(&self, range: &Range, visit: Visitor<'_>) -> Result<(), StoreError> {
        let mut rows = self.rows(
            ColumnFamily::Current,
            range.end.as_ref().map(|end| end.to_vec()),
        );
        rows.seek(&range.start);
        while let Some(kv) = next_kv(&mut rows)? {
            if visit(kv).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn visit_at(&self, range: &Range, at: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
        let mut current = self.rows(
            ColumnFamily::Current,
            range.end.as_ref().map(|end| end.to_vec()),
        );
        let mut undo = self.rows(
            ColumnFamily::Undo,
            range.end.as_ref().map(|end| keys::undo_prefix(end)),
        );
        current.seek(&range.start);
        undo.seek(keys::undo_prefix(&range.start));
        loop {
            let undo_key = match undo.key() {
                Some(row) => Some(
                    keys::store_key_of_undo_row(row)
                        .ok_or_else(|| corruption_error("an undo row", &"its key is malformed"))?,
                ),
                None => None,
            };
            let key = match (current.key(), undo_key.as_deref()) {
                (None, None) => break,
                (Some(key), None) | (None, Some(key)) => key.to_vec(),
                (Some(current_key), Some(undo_key)) => current_key.min(undo_key).to_vec(),
            };
            let mut record = None;
            if undo_key.as_deref() == Some(key.as_slice()) {
                let prefix = keys::undo_prefix(&key);
                undo.seek(keys::undo(&key, at.next()));
                record = record_at_position(&undo, &prefix)?;
                while undo.key().is_some_and(|row| row.starts_with(&prefix)) {
                    undo.seek(keys::undo(&key, Revision(u64::MAX)));
                }
            }
            if let Some((_, value)) = current
                .item()
                .filter(|(current_key, _)| *current_key == key)
            {
                if record.is_none() {
                    record = Some(decode_record(value)?);
                }
                current.next();
            }
            if let Some(record) = record.filter(|record| record.mod_revision <= at)
                && visit(record.into_key_value(Bytes::from(key))).is_break()
            {
                break;
            }
        }
        check_status(&current)?;
        check_status(&undo)
    }

    fn change(&self, revision: Revision, row: ChangeRow) -> Result<StoreChange, StoreError> {
        let previous = self
            .snapshot
            .get(
                ColumnFamily::Undo,
                &keys::undo(&row.key, revision),
                decode_record,
            )
            .map_err(|error| StoreError::storage("reading history", error))?
            .transpose()?;
        let new = if row.put {
            let record = self
                .record_at(&row.key, revision)?
                .filter(|record| record.mod_revision == revision)
                .ok_or_else(|| {
                    corruption_error(
                        "history",
                        &format!("revision {revision} has no stored value"),
                    )
                })?;
            Some(record)
        } else {
            None
        };
        let create_revision = new
            .as_ref()
            .or(previous.as_ref())
            .map_or(Revision::ZERO, |record| record.create_revision);
        Ok(StoreChange {
            revision,
            value: new.map(|record| record.value),
            previous: previous.map(|record| record.into_key_value(row.key.clone())),
            key: row.key,
            create_revision,
        })
    }
}

/// The record at the position of an undo iterator, if the row belongs to the key with this prefix.
fn record_at_position(undo: &Rows<'_>, prefix: &[u8]) -> Result<Option<Record>, StoreError> {
    match undo.item() {
        Some((row, value)) if row.starts_with(prefix) => decode_record(value).map(Some),
        Some(_) => Ok(None),
        None => check_status(undo).map(|()| None),
    }
}

fn check_status(rows: &Rows<'_>) -> Result<(), StoreError> {
    rows.status()
        .map_err(|error| StoreError::storage("iterating", error))
}

/// Returns the key-value at the position of an iterator over the current state, and advances the
/// iterator.
fn next_kv(rows: &mut Rows<'_>) -> Result<Option<KeyValue>, StoreError> {
    let Some((key, value)) = rows.item() else {
        return check_status(rows).map(|()| None);
    };
    let kv = decode_record(value)?.into_key_value(Bytes::copy_from_slice(key));
    rows.next();
    Ok(Some(kv))
}

impl History for StoredState {
    fn scan(&self, range: &Range, scan: &mut ScanCallback<'_>) -> Result<(), StoreError> {
        let db = self.db.pin_current_database();
        let view = self.view(&db)?;
        let split_keys = view
            .snapshot
            .parallel_read_boundaries(ColumnFamily::Current);
        let mut split_keys =
            split_keys.map_err(|error| StoreError::storage("listing files", error))?;
        split_keys.retain(|key| range.contains(key));
        let starts = [range.start.to_vec()].into_iter().chain(split_keys.clone());
        let ends = split_keys.into_iter().map(Some);
        let ends = ends.chain([range.end.as_ref().map(|end| end.to_vec())]);
        let failure = Mutex::new(None);
        let parts = starts.zip(ends).map(|(start, end)| {
            let mut rows = view.snapshot.rows_for_bulk_read(ColumnFamily::Current, end);
            rows.seek(&start);
            let failure = &failure;
            let part: StatePart<'_> = Box::new(std::iter::from_fn(move || {
                let kv = next_kv(&mut rows).transpose()?;
                kv.map_err(|error| *failure.lock() = Some(error)).ok()
            }));
            part
        });
        let parts = if range.is_empty() {
            Vec::new()
        } else {
            parts.collect()
        };
        scan(parts, view.revision);
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
        rows_max: usize,
    ) -> Result<ChangePage, StoreError> {
        let db = self.db.pin_current_database();
        let view = self.view(&db)?;
        if from <= view.compacted {
            return Err(StoreError::Compacted {
                requested: from,
                compacted: view.compacted,
            });
        }
        view.check_readable(to)?;
        let mut rows = view.rows(
            ColumnFamily::Changes,
            Some(keys::change(to.next(), 0).to_vec()),
        );
        // The key of a change is its revision and its position in the transaction.
        rows.seek(keys::change(from, 0));
        let mut changes = Vec::new();
        let (mut rows_read, mut bytes) = (0, 0);
        let mut last = from;
        while let Some((row, value)) = rows.item() {
            let revision = keys::change_revision(row)
                .ok_or_else(|| corruption_error("a change row", &"its key is too short"))?;
            if (rows_read >= rows_max || bytes >= PAGE_BYTES_MAX) && revision > last {
                return Ok(ChangePage {
                    changes,
                    next: revision,
                });
            }
            last = revision;
            rows_read += 1;
            let change: ChangeRow =
                codec::decode(value).map_err(|error| corruption_error("a change row", &error))?;
            if range.contains(&change.key) {
                let change = view.change(revision, change)?;
                let previous = change.previous.as_ref().map(|kv| &kv.value);
                bytes += change
                    .value
                    .iter()
                    .chain(previous)
                    .map(Bytes::len)
                    .sum::<usize>();
                changes.push(Arc::new(change));
            }
            rows.next();
        }
        check_status(&rows)?;
        Ok(ChangePage {
            changes,
            next: to.next(),
        })
    }
}

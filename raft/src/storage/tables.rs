//! Column families in memory, for simulated disks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::engine::{ColumnFamily, DbError, RowIterator};

/// One write to a column family.
#[derive(Debug, Clone)]
pub(crate) enum TableWrite {
    /// Writes a row: its key, then its value.
    Put(ColumnFamily, Bytes, Bytes),
    Delete(ColumnFamily, Bytes),
    /// Deletes the rows from the first key (inclusive) to the second (exclusive).
    DeleteRange(ColumnFamily, Bytes, Bytes),
}

impl TableWrite {
    pub(super) fn bytes(&self) -> usize {
        match self {
            TableWrite::Delete(_, key) => key.len(),
            TableWrite::Put(_, key, value) | TableWrite::DeleteRange(_, key, value) => {
                key.len() + value.len()
            }
        }
    }
}

type ColumnFamilyRows = BTreeMap<Bytes, Bytes>;

/// All column families. Clones share their rows until one is written to.
#[derive(Clone, Default)]
pub(crate) struct ColumnFamilies([Arc<ColumnFamilyRows>; ColumnFamily::ALL.len()]);

/// All rows, as they are stored in a checkpoint.
#[derive(Serialize, Deserialize)]
pub(crate) struct TableContents(Vec<Vec<(Bytes, Bytes)>>);

impl ColumnFamilies {
    pub(crate) fn family(&self, family: ColumnFamily) -> &BTreeMap<Bytes, Bytes> {
        &self.0[family as usize]
    }

    pub(super) fn get(&self, family: ColumnFamily, key: &[u8]) -> Option<&Bytes> {
        self.family(family).get(key)
    }

    pub(super) fn rows(&self, family: ColumnFamily, end: Option<Vec<u8>>) -> TableRows {
        TableRows {
            table: Arc::clone(&self.0[family as usize]),
            end,
            row: None,
        }
    }

    pub(crate) fn write(&mut self, writes: &[TableWrite]) {
        for write in writes {
            match write {
                TableWrite::Put(family, key, value) => {
                    self.table(*family).insert(key.clone(), value.clone());
                }
                TableWrite::Delete(family, key) => {
                    self.table(*family).remove(key);
                }
                TableWrite::DeleteRange(family, start, end) => {
                    if start < end {
                        let table = self.table(*family);
                        let mut deleted = table.split_off(start);
                        let mut kept = deleted.split_off(end);
                        table.append(&mut kept);
                    }
                }
            }
        }
    }

    fn table(&mut self, family: ColumnFamily) -> &mut ColumnFamilyRows {
        Arc::make_mut(&mut self.0[family as usize])
    }

    pub(crate) fn contents(&self) -> TableContents {
        let rows = |table: &Arc<ColumnFamilyRows>| {
            table
                .iter()
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        };
        TableContents(self.0.iter().map(rows).collect())
    }
}

impl From<TableContents> for ColumnFamilies {
    fn from(contents: TableContents) -> ColumnFamilies {
        let mut tables = ColumnFamilies::default();
        for (table, rows) in tables.0.iter_mut().zip(contents.0) {
            *table = Arc::new(rows.into_iter().collect());
        }
        tables
    }
}

/// Iterates over the rows of one column family.
pub(crate) struct TableRows {
    table: Arc<ColumnFamilyRows>,
    end: Option<Vec<u8>>,
    row: Option<(Bytes, Bytes)>,
}

impl TableRows {
    /// Moves to the first row from `start` on, unless that is at or past the end.
    fn move_to(&mut self, start: Bound<&[u8]>) {
        let mut rows = self.table.range::<[u8], _>((start, Bound::Unbounded));
        let row = rows
            .next()
            .filter(|(key, _)| self.end.as_ref().is_none_or(|end| key[..] < end[..]));
        self.row = row.map(|(key, value)| (key.clone(), value.clone()));
    }
}

impl RowIterator for TableRows {
    fn seek(&mut self, key: impl AsRef<[u8]>) {
        self.move_to(Bound::Included(key.as_ref()));
    }

    fn seek_to_first(&mut self) {
        self.move_to(Bound::Unbounded);
    }

    fn seek_to_last(&mut self) {
        let end = match &self.end {
            Some(end) => Bound::Excluded(end.as_slice()),
            None => Bound::Unbounded,
        };
        let mut rows = self.table.range::<[u8], _>((Bound::Unbounded, end));
        let row = rows.next_back();
        self.row = row.map(|(key, value)| (key.clone(), value.clone()));
    }

    fn next(&mut self) {
        if let Some((key, _)) = self.row.take() {
            self.move_to(Bound::Excluded(&key));
        }
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.row.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }

    fn status(&self) -> Result<(), DbError> {
        Ok(())
    }
}

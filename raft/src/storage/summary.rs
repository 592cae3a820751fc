//! [`StateSummary`]: the hash and the size of the current state. Both are sums over its rows, so a
//! write updates them without reading other rows, and a scan of the rows gives the same values.

use serde::{Deserialize, Serialize};

use super::{ColumnFamily, DbView, ReadView, RowIterator, keys};
use crate::error::corruption_error;
use crate::{Revision, StoreError, codec};

/// The hash and the size of all current keys with their records. Members that have applied the same
/// entries have the same summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StateSummary {
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
}

impl StateSummary {
    /// Counts a key with its encoded record.
    pub(crate) fn add(&mut self, key: &[u8], row: &[u8]) {
        self.hash = self.hash.wrapping_add(row_hash(key, row));
        self.bytes += (key.len() + row.len()) as u64;
    }

    /// Reverts [`StateSummary::add`].
    pub(crate) fn remove(&mut self, key: &[u8], row: &[u8]) {
        self.hash = self.hash.wrapping_sub(row_hash(key, row));
        self.bytes = self.bytes.saturating_sub((key.len() + row.len()) as u64);
    }

    /// The summary that was written with this revision. A restored database has none.
    pub(super) fn stored(
        view: &DbView<'_>,
        revision: Revision,
    ) -> Result<Option<StateSummary>, StoreError> {
        let decode = codec::decode::<(Revision, StateSummary)>;
        let stored = view
            .get(ColumnFamily::Meta, keys::META_SUMMARY, decode)
            .map_err(|error| StoreError::storage("reading the state's hash", error))?
            .transpose()
            .map_err(|error| corruption_error("the state's hash", &error))?;
        Ok(stored.and_then(|(at, summary)| (at == revision).then_some(summary)))
    }

    /// The summary of a state at its newest revision: the stored one, or else that of its rows.
    pub(crate) fn load(view: &DbView<'_>, revision: Revision) -> Result<StateSummary, StoreError> {
        if let Some(stored) = StateSummary::stored(view, revision)? {
            return Ok(stored);
        }
        let mut summary = StateSummary::default();
        let mut rows = view.rows_for_bulk_read(ColumnFamily::Current, None);
        rows.seek_to_first();
        while let Some((key, row)) = rows.item() {
            summary.add(key, row);
            rows.next();
        }
        rows.status()
            .map_err(|error| StoreError::storage("hashing the state", error))?;
        Ok(summary)
    }
}

/// The two checksums, mixed by the finalizer of SplitMix64: sums of plain CRCs could cancel out.
/// Members compare the result, so it must never change.
fn row_hash(key: &[u8], row: &[u8]) -> u64 {
    let mut hash = u64::from(crc32fast::hash(key)) << 32 | u64::from(crc32fast::hash(row));
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(rows: &[(&str, &str)]) -> StateSummary {
        let mut summary = StateSummary::default();
        for (key, row) in rows {
            summary.add(key.as_bytes(), row.as_bytes());
        }
        summary
    }

    #[test]
    fn the_summary_depends_on_the_rows_and_not_on_their_history() {
        let expected = summary(&[("a", "1"), ("b", "2")]);
        let mut rewritten = summary(&[("b", "2"), ("a", "old"), ("a", "1")]);
        rewritten.remove(b"a", b"old");
        assert_eq!(rewritten, expected);
        assert_ne!(summary(&[("a", "2"), ("b", "1")]).hash, expected.hash);
        assert_eq!((expected.hash, expected.bytes), (0x0bf0_33a4_8a1f_3e3a, 4));
    }
}

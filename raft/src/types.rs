//! The types of the store's interface: revisions, key-values, transactions, changes and ranges.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Bytes of values after which a page of keys or changes ends.
pub const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A version of the whole store. Every transaction that changes something gets the next revision,
/// so revisions have no gaps.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// The empty store. As the modification revision of a key it means that the key does not exist.
    pub const ZERO: Revision = Revision(0);

    /// The next revision.
    #[must_use]
    pub const fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A key with its value at some revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key. It changes if the key is deleted and created again.
    pub create_revision: Revision,
    /// The revision that wrote this value.
    pub mod_revision: Revision,
}

/// A condition on the state that a transaction is applied to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// The key was last written by this revision. With [`Revision::ZERO`] it must not exist.
    ModRevision {
        /// The key.
        key: Bytes,
        /// The revision.
        revision: Revision,
    },
    /// The key exists.
    Exists {
        /// The key.
        key: Bytes,
    },
    /// The key does not exist.
    Absent {
        /// The key.
        key: Bytes,
    },
}

impl Precondition {
    /// The key of the condition.
    pub fn key(&self) -> &Bytes {
        match self {
            Precondition::ModRevision { key, .. }
            | Precondition::Exists { key }
            | Precondition::Absent { key } => key,
        }
    }
}

/// One write of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Writes a value, and creates the key if it does not exist.
    Put {
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// The time to live, counted from this write. A later put replaces it as well.
        ttl: Option<Duration>,
    },
    /// Deletes a key. If it does not exist, nothing changes.
    Delete {
        /// The key.
        key: Bytes,
    },
}

impl Op {
    /// The key that the operation writes.
    pub fn key(&self) -> &Bytes {
        match self {
            Op::Put { key, .. } | Op::Delete { key } => key,
        }
    }
}

/// Operations that are applied atomically if all preconditions hold. A transaction writes each key
/// at most once.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// The preconditions, which are checked in order when the transaction is applied.
    pub preconditions: Vec<Precondition>,
    /// The operations.
    pub ops: Vec<Op>,
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOutcome {
    /// The transaction was applied.
    Committed {
        /// The revision of the transaction, or the current one if nothing changed.
        revision: Revision,
    },
    /// A precondition did not hold, and nothing was written.
    PreconditionFailed {
        /// The index of the first precondition that did not hold.
        index: usize,
        /// The current value of its key.
        current: Option<KeyValue>,
        /// The store's revision at that time.
        revision: Revision,
    },
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreChange {
    /// The revision of the transaction.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key was deleted or has expired.
    pub value: Option<Bytes>,
    /// The previous value.
    pub previous: Option<KeyValue>,
    /// The revision that created the key, also of a deleted one.
    pub create_revision: Revision,
}

/// The keys from `start` up to `end`, which is not included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    /// The first key in the range.
    pub start: Bytes,
    /// The end; `None` for all later keys.
    pub end: Option<Bytes>,
}

impl Range {
    /// Every key.
    pub fn all() -> Range {
        Range {
            start: Bytes::new(),
            end: None,
        }
    }

    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Range {
        let start = prefix.into();
        let end = prefix_end(&start);
        Range { start, end }
    }

    /// The keys from `start` up to `end`, which is not included.
    pub fn between(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Range {
        Range {
            start: start.into(),
            end: Some(end.into()),
        }
    }

    /// The part of this range after `key`, which is the last one of a page.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Range {
        let mut start = Vec::with_capacity(key.len() + 1);
        start.extend_from_slice(key);
        start.push(0);
        Range {
            start: Bytes::from(start).max(self.start.clone()),
            end: self.end.clone(),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && self.end.as_ref().is_none_or(|end| key < end.as_ref())
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// The smallest key that is greater than every key with this prefix, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(Bytes::from(end))
}

/// A page of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangePage {
    /// The key-values, in key order.
    pub kvs: Vec<KeyValue>,
    /// The revision that was read. Further pages have to be read at the same one.
    pub revision: Revision,
    /// Whether there are keys after this page.
    pub more: bool,
}

impl RangePage {
    pub(crate) fn new(revision: Revision) -> RangePage {
        RangePage {
            kvs: Vec::new(),
            revision,
            more: false,
        }
    }

    /// A function that adds a key-value, and breaks at the first one that does not fit.
    pub(crate) fn filler(&mut self, limit: usize) -> impl FnMut(KeyValue) -> ControlFlow<()> {
        let mut bytes = 0;
        move |kv| {
            self.more = limit > 0 && (self.kvs.len() == limit || bytes >= PAGE_BYTES_MAX);
            if self.more {
                return ControlFlow::Break(());
            }
            bytes += kv.value.len();
            self.kvs.push(kv);
            ControlFlow::Continue(())
        }
    }
}

/// A page of the changes of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePage {
    /// The changes in the order of their revisions. A page contains all changes of a transaction.
    pub changes: Vec<Arc<StoreChange>>,
    /// The first revision of the next page.
    pub next: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_after_its_last_key() {
        assert_eq!(prefix_end(b"/a/"), Some(Bytes::from_static(b"/a0")));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(prefix_end(b"\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }

    #[test]
    fn a_range_contains_its_start_and_not_its_end() {
        let range = Range::between("b", "d");
        assert!(!range.contains(b"a"));
        assert!(range.contains(b"b"));
        assert!(range.contains(b"czz"));
        assert!(!range.contains(b"d"));
        assert!(Range::prefix("\u{7f}").contains(b"\x7f\xff"));
        assert!(Range::all().contains(b""));
    }

    #[test]
    fn the_next_page_starts_after_the_last_key() {
        let range = Range::prefix("/a/").after(b"/a/x");
        assert!(!range.contains(b"/a/x"));
        assert!(range.contains(b"/a/x\0"));
        assert!(!range.contains(b"/b"));
        assert_eq!(Range::prefix("/b/").after(b"/a/x").start, "/b/");
    }
}

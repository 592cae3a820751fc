//! Writes and observes single keys of the store, such as the fence and the records of keys.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_raft::{Observer, Op, Precondition, Revision, StatePart, StoreChange, Txn};
use tokio::sync::Notify;

/// The transaction that writes a value.
pub fn put(key: Bytes, value: Bytes) -> Txn {
    let (preconditions, ttl) = (Vec::new(), None);
    let ops = vec![Op::Put { key, value, ttl }];
    Txn { preconditions, ops }
}

/// The transaction that writes a value if its key still has this revision; zero if it is absent.
pub fn put_if_unchanged(key: Bytes, revision: Revision, value: Bytes) -> Txn {
    let mut txn = put(key.clone(), value);
    txn.preconditions = vec![Precondition::ModRevision { key, revision }];
    txn
}

/// Notifies a waiting task of every change.
#[derive(Debug)]
pub struct NotifyingObserver(pub Arc<Notify>);

impl Observer for NotifyingObserver {
    fn replace_state(&self, _: Vec<StatePart<'_>>, _: Revision) {
        self.0.notify_one();
    }

    fn apply_changes(&self, _: &[Arc<StoreChange>]) {
        self.0.notify_one();
    }
}

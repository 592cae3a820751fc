//! The interface of the store, which the in-memory and the replicated store implement: Kontiki's
//! replacement for etcd's key-value API.
//!
//! A *master* is a control plane node; each runs one store. An *observer* is an in-process
//! subscriber to changes, such as the watch cache.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;

use crate::observers::{Observer, ObserverRegistration};
use crate::{
    ChangePage, KeyValue, Leadership, Range, RangePage, Revision, StoreError, StoreMetrics, Txn,
    TxnOutcome,
};

/// A revisioned byte store.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Applies a transaction and returns its outcome, which is then durable, visible to reads on
    /// this master, and delivered to the observers.
    ///
    /// # Errors
    /// [`StoreError::write_certainty`] says whether the transaction may have been applied in spite
    /// of the error.
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError>;

    /// Waits until this master has applied and delivered to observers everything that was committed
    /// at the time of the call, and returns its revision.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] or [`StoreError::NotLeader`] if no quorum confirms the leader.
    async fn read_index(&self) -> Result<Revision, StoreError>;

    /// The newest revision that this master has applied and given to its observers.
    fn applied_revision(&self) -> Revision;

    /// The newest compacted revision: its changes and all earlier ones are gone. The state at it
    /// can still be read.
    fn compacted_revision(&self) -> Revision;

    /// Reads a key from this master's applied state, or from its state at an earlier revision.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] or [`StoreError::FutureRevision`] if this master does not have
    /// that state.
    fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError>;

    /// Reads the first `limit` keys of a range (0: all) from this master's applied state, or from
    /// its state at an earlier revision. With a limit, the page also ends when it has
    /// [`PAGE_BYTES_MAX`](crate::limits::PAGE_BYTES_MAX).
    ///
    /// # Errors
    /// [`StoreError::Compacted`] or [`StoreError::FutureRevision`] if this master does not have
    /// that state.
    fn range(
        &self,
        range: Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError>;

    /// Counts the keys of a range, which takes as long as reading them.
    ///
    /// # Errors
    /// As [`Store::range`].
    fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError>;

    /// Reads the changes of a range in the revisions `from..=to`, one page of them. The next page
    /// starts at [`ChangePage::next`]; the last one was read when that is greater than `to`.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] if the changes of `from` are gone, [`StoreError::FutureRevision`]
    /// if `to` has not been applied.
    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
    ) -> Result<ChangePage, StoreError>;

    /// Registers an observer for a range. When this returns, the observer has the current state of
    /// the range. Then it receives every change until the registration is dropped or the store
    /// closes.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] if history was compacted before the observer had read it.
    fn observe(
        &self,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError>;

    /// Removes the history up to a revision; the state at it stays readable. Compacting again to an
    /// earlier revision has no effect.
    ///
    /// # Errors
    /// [`StoreError::FutureRevision`] if the revision has not been applied.
    async fn compact(&self, to: Revision) -> Result<(), StoreError>;

    /// Watches the leadership. Leader-only tasks run while [`Leadership::is_leader`] is true.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Why the state must not grow: it has reached its quota, the disks of a quorum are full, or
    /// the memory of a master is.
    /// The store still accepts transactions, because only callers know which ones are essential.
    fn growth_refusal(&self) -> Option<String> {
        None
    }

    /// The id of another cluster whose members take this one for their peer, as those from before
    /// a restore or recovery do while they run.
    fn calling_cluster(&self) -> Option<String> {
        None
    }

    /// The names of the members as this one last knew them, which needs no other member.
    async fn member_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// The store's metrics.
    fn metrics(&self) -> StoreMetrics;

    /// Stops the store. Pending writes return, and the applied state can still be read. The files
    /// are closed when the store is dropped.
    async fn shutdown(&self);
}

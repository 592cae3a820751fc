//! [`SyncState`]: how current an informer is. It does not depend on the view, so that its code is
//! compiled once.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The progress of the watch, and the writes of this process that the watch has not delivered yet.
#[derive(Default)]
pub(super) struct WatchProgress {
    /// The cache has every change up to this revision.
    pub(super) observed_revision: u64,
    /// Revisions of own writes (`Informer::cache_write_response`) that the watch has not reached.
    pub(super) own_writes: HashMap<(String, String), u64>,
}

impl WatchProgress {
    fn advance_to(&mut self, revision: u64) {
        self.observed_revision = self.observed_revision.max(revision);
        self.own_writes.retain(|_, written| *written > revision);
    }
}

#[derive(Default)]
pub(super) struct SyncState {
    pub(super) synced: watch::Sender<bool>,
    pub(super) progress: Mutex<WatchProgress>,
    /// The handlers have been called for every change up to this revision.
    pub(super) delivered_revision: watch::Sender<u64>,
    /// Notified when a caller waits for a revision: a failed list or watch is then retried without
    /// delay.
    pub(super) retry_now: Notify,
    /// Since when callers have waited for a revision without any being delivered.
    awaited_since: Mutex<Option<Instant>>,
}

impl SyncState {
    pub(super) async fn wait_for_sync(&self) {
        // This cannot fail: the sender is a field of the informer.
        let _ = self.synced.subscribe().wait_for(|s| *s).await;
    }

    pub(super) async fn wait_for_revision(&self, revision: u64) {
        if *self.delivered_revision.borrow() < revision {
            self.retry_now.notify_one();
        }
        self.wait_for_sync().await;
        let _ = self
            .delivered_revision
            .subscribe()
            .wait_for(|t| *t >= revision)
            .await;
    }

    pub(super) async fn wait_for_revision_at_most(&self, revision: u64, limit: Duration) -> bool {
        let since = *self.awaited_since.lock().get_or_insert_with(Instant::now);
        let waited = tokio::time::timeout_at(since + limit, self.wait_for_revision(revision));
        let is_current = waited.await.is_ok();
        if is_current {
            *self.awaited_since.lock() = None;
        }
        is_current
    }

    /// Whether `Informer::cache_write_response` has stored a newer state of this object than this
    /// revision of the watch.
    pub(super) fn is_outdated(&self, key: &(String, String), revision: u64) -> bool {
        let mut progress = self.progress.lock();
        progress.observed_revision = progress.observed_revision.max(revision);
        match progress.own_writes.get(key) {
            Some(written) if *written > revision => true,
            Some(_) => {
                progress.own_writes.remove(key);
                false
            }
            None => false,
        }
    }

    /// Records that every change up to a revision was applied and delivered.
    pub(super) fn advance_to(&self, revision: u64) {
        self.progress.lock().advance_to(revision);
        *self.awaited_since.lock() = None;
        self.delivered_revision.send_if_modified(|t| {
            let is_newer = revision > *t;
            *t = revision.max(*t);
            is_newer
        });
    }
}

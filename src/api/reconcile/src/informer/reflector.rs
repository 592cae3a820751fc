//! Keeps an informer current: lists the resource, and then watches it (client-go's `Reflector`).
//!
//! A revision is *delivered* when the event handlers have been called for every change up to it;
//! `advance_to` records that. A caller that waits for a revision notifies `retry_now`, which ends
//! the delay after a failure.
//!
//! The binary has about a hundred views, so only [`Store`] is compiled for each of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kontiki_api::{ApiError, Reason, Resource};
use kontiki_base::{Backoff, Tasks, error_chain};

use super::sync_state::SyncState;
use super::{Informer, Selection, View, cache_key};
use crate::api::{Api, CallError, ListParams, WatchEvent, WatchParams};
use crate::decode::{ObjectIdentity, decode};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
const LIST_PAGE_OBJECTS: usize = 500;
/// A watch that ends earlier than this without an event counts as a failure.
const WATCH_TIME_MIN: Duration = Duration::from_secs(1);
/// After this many refusals in a row, a watch is given up for a list, because the revision may be
/// the reason.
const WATCH_REFUSALS_MAX: u32 = 5;
/// How often a resource that the server does not serve is requested again.
const ABSENT_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The namespace and the name of an object.
type Key = (String, String);

/// The part of an informer that depends on its view.
trait Store: Send + Sync {
    fn sync_state(&self) -> &SyncState;
    /// Decodes and stores the object of a watch event, and sets `revision` to its revision.
    fn apply(&self, resource: &'static Resource, object: &[u8], revision: &mut String);
    fn apply_deletion(&self, key: &Key, revision: u64);
    fn keys_other_than(&self, existing: &BTreeSet<Key>) -> Vec<Key>;
    fn begin_list(&self) -> Box<dyn PendingList + '_>;
}

/// The decoded objects of a list, which are stored when all pages have arrived.
trait PendingList: Send {
    /// Returns the key of the object, if it is to be in the cache.
    fn push(&mut self, resource: &'static Resource, object: &[u8]) -> Option<Key>;
    fn apply(self: Box<Self>);
}

impl<V: View> Store for Informer<V> {
    fn sync_state(&self) -> &SyncState {
        &self.0.sync
    }

    fn apply(&self, resource: &'static Resource, object: &[u8], revision: &mut String) {
        match decode::<V>(resource, object) {
            Ok(view) => {
                revision.clone_from(&view.metadata().resource_version);
                self.apply_watch_event(view);
            }
            // The last decodable state is kept, as the object still exists.
            Err(identity) => *revision = identity.resource_version,
        }
    }

    fn apply_deletion(&self, key: &Key, revision: u64) {
        self.apply_watch_deletion(key, revision);
    }

    fn keys_other_than(&self, existing: &BTreeSet<Key>) -> Vec<Key> {
        let objects = self.0.objects.read();
        objects
            .keys()
            .filter(|k| !existing.contains(*k))
            .cloned()
            .collect()
    }

    fn begin_list(&self) -> Box<dyn PendingList + '_> {
        Box::new(PendingViews(self, Vec::new()))
    }
}

struct PendingViews<'a, V>(&'a Informer<V>, Vec<V>);

impl<V: View> PendingList for PendingViews<'_, V> {
    fn push(&mut self, resource: &'static Resource, object: &[u8]) -> Option<Key> {
        match decode::<V>(resource, object) {
            Ok(view) => {
                let key = cache_key(view.metadata());
                self.1.push(view);
                Some(key)
            }
            // The last decodable state is kept if it belongs to the same object (by uid).
            Err(identity) => {
                let cached = self.0.get(&identity.namespace, &identity.name)?;
                let is_same = cached.metadata().uid == identity.uid;
                is_same.then_some((identity.namespace, identity.name))
            }
        }
    }

    fn apply(self: Box<Self>) {
        for view in self.1 {
            self.0.apply_watch_event(view);
        }
    }
}

impl<V: View> Informer<V> {
    /// Lists and watches a resource until the group of tasks ends.
    pub fn run(
        &self,
        tasks: &Tasks,
        api: &Arc<dyn Api>,
        resource: &'static Resource,
        selection: Selection,
    ) {
        let reflector = Reflector {
            store: Box::new(self.clone()),
            api: api.clone(),
            resource,
            selection,
            is_ownership_only: V::IS_OWNERSHIP_ONLY,
        };
        reflector.spawn(tasks);
    }
}

struct Reflector {
    store: Box<dyn Store>,
    api: Arc<dyn Api>,
    resource: &'static Resource,
    selection: Selection,
    is_ownership_only: bool,
}

impl Reflector {
    fn spawn(self, tasks: &Tasks) {
        let name = format!("informer-{}", self.resource.plural);
        let (reflector, token) = (Arc::new(self), tasks.token().clone());
        tasks.spawn_restarting(name, move || {
            let (reflector, token) = (reflector.clone(), token.clone());
            async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = reflector.list_and_watch() => {}
                }
            }
        });
    }

    async fn list_and_watch(&self) {
        let sync = self.store.sync_state();
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut revision = String::new();
        let mut refusals = 0;
        loop {
            let (started, previous) = (tokio::time::Instant::now(), revision.clone());
            let result = if revision.is_empty() {
                self.relist().await.map(|r| revision = r)
            } else {
                self.watch(&mut revision).await
            };
            let is_refused = previous == revision && result.as_ref().is_err_and(is_lasting_refusal);
            refusals = if is_refused { refusals + 1 } else { 0 };
            match result {
                // A server that is shutting down ends watches at once. The backoff prevents a busy
                // loop.
                Ok(()) if previous == revision && started.elapsed() < WATCH_TIME_MIN => {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                // Only a watch resets the backoff, or an informer whose watches are refused would
                // list at the highest rate.
                Ok(()) if previous.is_empty() => {}
                Ok(()) => backoff.reset(),
                Err(e) => {
                    let expired = e
                        .api_error()
                        .is_some_and(|e| matches!(e.reason(), Reason::Expired | Reason::Gone));
                    if expired || refusals >= WATCH_REFUSALS_MAX {
                        revision.clear();
                    }
                    tracing::debug!(
                        resource = self.resource.plural,
                        error = error_chain(&e),
                        "list and watch failed; retrying"
                    );
                    let delay = if self.selection.tolerate_unserved && e.is_not_found() {
                        // Only a list resets `delivered_revision` when the resource is served
                        // again.
                        revision.clear();
                        sync.synced.send_replace(true);
                        // A resource that is not served has no changes, so waits for any revision
                        // return at once.
                        sync.delivered_revision.send_replace(u64::MAX);
                        ABSENT_RETRY_INTERVAL
                    } else {
                        backoff.next_delay()
                    };
                    tokio::select! {
                        () = sync.retry_now.notified() => {}
                        () = tokio::time::sleep(delay) => {}
                    }
                }
            }
        }
    }

    async fn relist(&self) -> Result<String, CallError> {
        let selection = &self.selection;
        let sync = self.store.sync_state();
        let mut params = ListParams {
            namespace: selection.namespace.clone(),
            label_selector: selection.label_selector.clone(),
            field_selector: selection.field_selector.clone(),
            // Pages after the first are read from the store, with all fields.
            limit: if selection.is_reduced {
                0
            } else {
                LIST_PAGE_OBJECTS
            },
            continue_token: String::new(),
            is_reduced: selection.is_reduced,
            is_ownership_only: self.is_ownership_only,
        };
        // The list has all earlier writes, unless a restore has undone them.
        sync.progress.lock().own_writes.clear();
        let (mut observed, mut existing) = (self.store.begin_list(), BTreeSet::new());
        let revision = loop {
            let page = self.api.list(self.resource, params.clone()).await?;
            for item in &page.items {
                existing.extend(observed.push(self.resource, item));
            }
            if page.continue_token.is_empty() {
                break page.resource_version;
            }
            params.continue_token = page.continue_token;
        };
        let removed = self.store.keys_other_than(&existing);
        let list_revision = revision.parse().unwrap_or(0);
        // Revisions go back if a master gets an earlier copy of its disk.
        {
            let mut progress = sync.progress.lock();
            progress.observed_revision = progress.observed_revision.min(list_revision);
        }
        // While the resource was not served, every revision counted as delivered.
        sync.delivered_revision.send_if_modified(|delivered| {
            let was_absent = *delivered == u64::MAX;
            if was_absent {
                *delivered = 0;
            }
            was_absent
        });
        for key in removed {
            self.store.apply_deletion(&key, list_revision);
        }
        observed.apply();
        sync.advance_to(list_revision);
        sync.synced.send_replace(true);
        Ok(revision)
    }

    async fn watch(&self, revision: &mut String) -> Result<(), CallError> {
        let selection = &self.selection;
        let params = WatchParams {
            namespace: selection.namespace.clone(),
            label_selector: selection.label_selector.clone(),
            field_selector: selection.field_selector.clone(),
            resource_version: revision.clone(),
            is_reduced: selection.is_reduced,
            is_ownership_only: self.is_ownership_only,
        };
        let mut stream = self.api.watch(self.resource, params).await?;
        while let Some(event) = stream.next().await {
            match event {
                WatchEvent::Added(b) | WatchEvent::Modified(b) => {
                    self.store.apply(self.resource, &b, revision);
                }
                WatchEvent::Deleted(b) => {
                    let identity = ObjectIdentity::from_json(&b);
                    let deleted_revision = identity.resource_version.parse().unwrap_or(0);
                    self.store
                        .apply_deletion(&(identity.namespace, identity.name), deleted_revision);
                    *revision = identity.resource_version;
                }
                WatchEvent::Bookmark(r) => {
                    self.store.sync_state().advance_to(r.parse().unwrap_or(0));
                    *revision = r;
                }
                WatchEvent::Error(e) => return Err(CallError::Refused(e)),
            }
        }
        Ok(())
    }
}

/// Whether the server has refused a call for another reason than overload or a missing leader, both
/// of which a list would make worse.
fn is_lasting_refusal(error: &CallError) -> bool {
    let reason = error.api_error().map(ApiError::reason);
    reason.is_some_and(|r| !matches!(r, Reason::TooManyRequests | Reason::ServiceUnavailable))
}

//! Keeps an informer current: lists the resource, and then watches it (client-go's `Reflector`).
//!
//! A revision is *delivered* when the event handlers have been called for every change up to it;
//! `advance_to` records that. A caller that waits for a revision notifies `retry_now`, which ends
//! the delay after a failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kontiki_api::{ApiError, Reason, Resource};
use kontiki_base::{Backoff, Tasks, error_chain};

use super::{Informer, Selection, View};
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

impl<V: View> Informer<V> {
    /// Lists and watches a resource until the group of tasks ends.
    pub fn run(
        &self,
        tasks: &Tasks,
        api: &Arc<dyn Api>,
        resource: &'static Resource,
        selection: Selection,
    ) {
        let (informer, api, token) = (self.clone(), api.clone(), tasks.token().clone());
        tasks.spawn_restarting(format!("informer-{}", resource.plural), move || {
            let (informer, api, token, selection) = (
                informer.clone(),
                api.clone(),
                token.clone(),
                selection.clone(),
            );
            async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = informer.list_and_watch(&*api, resource, &selection) => {}
                }
            }
        });
    }

    async fn list_and_watch(
        &self,
        api: &dyn Api,
        resource: &'static Resource,
        selection: &Selection,
    ) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut revision = String::new();
        let mut refusals = 0;
        loop {
            let (started, previous) = (tokio::time::Instant::now(), revision.clone());
            let result = if revision.is_empty() {
                self.relist(api, resource, selection)
                    .await
                    .map(|r| revision = r)
            } else {
                self.watch(api, resource, selection, &mut revision).await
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
                        resource = resource.plural,
                        error = error_chain(&e),
                        "list and watch failed; retrying"
                    );
                    let delay = if selection.tolerate_unserved && e.is_not_found() {
                        // Only a list resets `delivered_revision` when the resource is served
                        // again.
                        revision.clear();
                        self.0.synced.send_replace(true);
                        // A resource that is not served has no changes, so waits for any revision
                        // return at once.
                        self.0.delivered_revision.send_replace(u64::MAX);
                        ABSENT_RETRY_INTERVAL
                    } else {
                        backoff.next_delay()
                    };
                    tokio::select! {
                        () = self.0.retry_now.notified() => {}
                        () = tokio::time::sleep(delay) => {}
                    }
                }
            }
        }
    }

    async fn relist(
        &self,
        api: &dyn Api,
        resource: &'static Resource,
        selection: &Selection,
    ) -> Result<String, CallError> {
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
        };
        // The list has all earlier writes, unless a restore has undone them.
        self.0.progress.lock().own_writes.clear();
        let (mut observed, mut existing) = (Vec::new(), BTreeSet::new());
        let revision = loop {
            let page = api.list(resource, params.clone()).await?;
            for item in &page.items {
                match decode::<V>(resource, item) {
                    Ok(v) => {
                        let m = v.metadata();
                        existing.insert((m.namespace.clone(), m.name.clone()));
                        observed.push(v);
                    }
                    // The last decodable state is kept if it belongs to the same object (by uid).
                    Err(identity) => {
                        let cached = self.get(&identity.namespace, &identity.name);
                        if cached.is_some_and(|v| v.metadata().uid == identity.uid) {
                            existing.insert((identity.namespace, identity.name));
                        }
                    }
                }
            }
            if page.continue_token.is_empty() {
                break page.resource_version;
            }
            params.continue_token = page.continue_token;
        };
        let removed: Vec<_> = self
            .0
            .objects
            .read()
            .keys()
            .filter(|k| !existing.contains(*k))
            .cloned()
            .collect();
        let list_revision = revision.parse().unwrap_or(0);
        // Revisions go back if a master gets an earlier copy of its disk.
        {
            let mut progress = self.0.progress.lock();
            progress.observed_revision = progress.observed_revision.min(list_revision);
        }
        // While the resource was not served, every revision counted as delivered.
        self.0.delivered_revision.send_if_modified(|delivered| {
            let was_absent = *delivered == u64::MAX;
            if was_absent {
                *delivered = 0;
            }
            was_absent
        });
        for key in removed {
            self.apply_watch_deletion(&key, list_revision);
        }
        for v in observed {
            self.apply_watch_event(v);
        }
        self.advance_to(list_revision);
        self.0.synced.send_replace(true);
        Ok(revision)
    }

    async fn watch(
        &self,
        api: &dyn Api,
        resource: &'static Resource,
        selection: &Selection,
        revision: &mut String,
    ) -> Result<(), CallError> {
        let params = WatchParams {
            namespace: selection.namespace.clone(),
            label_selector: selection.label_selector.clone(),
            field_selector: selection.field_selector.clone(),
            resource_version: revision.clone(),
            is_reduced: selection.is_reduced,
        };
        let mut stream = api.watch(resource, params).await?;
        while let Some(event) = stream.next().await {
            match event {
                WatchEvent::Added(b) | WatchEvent::Modified(b) => match decode::<V>(resource, &b) {
                    Ok(v) => {
                        revision.clone_from(&v.metadata().resource_version);
                        self.apply_watch_event(v);
                    }
                    // The last decodable state is kept, as the object still exists.
                    Err(identity) => *revision = identity.resource_version,
                },
                WatchEvent::Deleted(b) => {
                    let identity = ObjectIdentity::from_json(&b);
                    let deleted_revision = identity.resource_version.parse().unwrap_or(0);
                    self.apply_watch_deletion(
                        &(identity.namespace, identity.name),
                        deleted_revision,
                    );
                    *revision = identity.resource_version;
                }
                WatchEvent::Bookmark(r) => {
                    self.advance_to(r.parse().unwrap_or(0));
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

//! Starts watches with events from the store's history, which reaches further back than the watch
//! cache and survives restarts.
//!
//! Reading and decoding one change costs as much as serving a hundred cached objects, and after a
//! network fault all clients resume at once. A replay therefore runs outside the async runtime, one
//! at a time, and is abandoned when a list would be cheaper. The client then gets `410 Gone` and
//! lists again, as it does upstream for any revision that has left the watch cache.
//!
//! After a restart the cache has no events, and every watch of every node needs the same ones. They
//! are read once, into the cache, for as long as it has room.

use std::sync::Arc;
use std::time::Duration;

use kontiki_raft::{Range, Revision, Store};
use tokio::sync::Semaphore;

use crate::storage::cache::{
    Cache, CacheEvent, CacheFilter, Subscription, WatchStart, WatcherEvent,
};

/// The most revisions, of all resources, that one replay scans.
const REVISIONS_MAX: u64 = 100_000;
/// The revisions whose events are added to the cache in one step.
const STEP_REVISIONS: u64 = 1024;
/// The most events that one replay delivers.
const EVENTS_MAX: usize = 10_000;
/// The most changes that one replay decodes although the watch's selectors do not match them.
const UNSELECTED_MAX: usize = 256;
/// How long a watch waits for the replays of other watches.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Runs the replays of an API server.
pub(in crate::engine) struct WatchReplayer {
    store: Arc<dyn Store>,
    replay_permits: Arc<Semaphore>,
}

impl WatchReplayer {
    pub(in crate::engine) fn new(store: Arc<dyn Store>) -> WatchReplayer {
        WatchReplayer {
            store,
            replay_permits: Arc::new(Semaphore::new(1)),
        }
    }

    /// Registers a watcher whose backlog has all events after the revision `after`. The cache is
    /// complete up to `current_revision`. Returns `None` if the history is compacted, or if a limit
    /// is reached.
    pub(super) async fn subscribe(
        &self,
        cache: &Arc<Cache>,
        filter: &CacheFilter,
        after: u64,
        current_revision: u64,
    ) -> Option<Subscription> {
        let revisions = cache.history_starts_after().saturating_sub(after);
        // A watch of one node's pods would discard nearly all replayed changes, while listing them
        // from the cache's index is cheap.
        let is_list_cheaper = filter.selects_node() && revisions > UNSELECTED_MAX as u64;
        if after < self.store.compacted_revision().0
            || revisions > REVISIONS_MAX
            || (is_list_cheaper && !cache.has_room_for_history())
        {
            return None;
        }
        let permit = tokio::time::timeout(WAIT_MAX, self.replay_permits.clone().acquire_owned());
        let permit = permit.await;
        let (store, cache, filter) = (self.store.clone(), cache.clone(), filter.clone());
        let subscribe = move |cache: &Arc<Cache>, filter: &CacheFilter, after| {
            cache
                .subscribe(filter.clone(), WatchStart::After(after), current_revision)
                .ok()
        };
        // Another watch may have read the events meanwhile.
        if let Some(subscription) = subscribe(&cache, &filter, after) {
            return Some(subscription);
        }
        let permit = permit.ok()?.ok()?;
        let replay = move || {
            let _running = permit;
            if extend_history(&*store, &cache, after).is_none() && is_list_cheaper {
                return None;
            }
            let until = cache.history_starts_after().max(after);
            let mut subscription = subscribe(&cache, &filter, until)?;
            let mut events = read_selected_events(&*store, &cache, &filter, after, until)?;
            events.append(&mut subscription.backlog);
            subscription.backlog = events;
            Some(subscription)
        };
        tokio::task::spawn_blocking(replay).await.ok()?
    }
}

/// Adds older events to the cache, the newest first, until it has all after the revision `after`.
/// Returns `None` if they do not fit or are compacted.
fn extend_history(store: &dyn Store, cache: &Cache, after: u64) -> Option<()> {
    let range = Range::prefix(cache.prefix().to_owned());
    loop {
        let until = cache.history_starts_after();
        if until <= after {
            return Some(());
        } else if !cache.has_room_for_history() {
            return None;
        }
        let step_after = until.saturating_sub(STEP_REVISIONS).max(after);
        let events = read_events(store, cache, &range, step_after, until);
        cache.prepend_history(step_after, until, events)?;
    }
}

/// Reads the events of one watch after the revision `after`, up to and including `until`.
fn read_selected_events(
    store: &dyn Store,
    cache: &Cache,
    filter: &CacheFilter,
    after: u64,
    until: u64,
) -> Option<Vec<WatcherEvent>> {
    let range = Range::prefix(format!("{}{}", cache.prefix(), filter.key_prefix()));
    let (mut events, mut unselected) = (Vec::new(), 0);
    for event in read_events(store, cache, &range, after, until) {
        match filter.event_for_watcher(&event?) {
            Some(delivery) => events.push(delivery),
            None => unselected += 1,
        }
        if events.len() > EVENTS_MAX || unselected > UNSELECTED_MAX {
            return None;
        }
    }
    Some(events)
}

/// The events after the revision `after`, up to and including `until`. They are read and decoded as
/// they are taken. The last item is `None` if the history cannot be read.
fn read_events(
    store: &dyn Store,
    cache: &Cache,
    range: &Range,
    after: u64,
    until: u64,
) -> impl Iterator<Item = Option<Arc<CacheEvent>>> {
    let mut next = Some(Revision(after + 1));
    let pages = std::iter::from_fn(move || {
        let first = next.take().filter(|first| first.0 <= until)?;
        let page = store.changes(range, first, Revision(until)).ok();
        next = page.as_ref().map(|page| page.next);
        Some(page)
    });
    pages.flat_map(|page| {
        let failure = page.is_none().then_some(None);
        let changes = page.into_iter().flat_map(|page| page.changes);
        let events = changes.filter_map(|change| cache.event_from_history(&change));
        events.map(Some).chain(failure)
    })
}

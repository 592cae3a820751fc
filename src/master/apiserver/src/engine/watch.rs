//! The verb `watch`: parses its options, and streams events and bookmarks from the watch cache,
//! replaying older events from the store's history.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use kontiki_api::field::selector;
use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, Reason, labels};
use kontiki_raft::Store;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::Engine;
use super::list::{parse_revision, parse_selectors};
use crate::engine::options::refuse_if_invalid;
use crate::engine::request::RequestQuery;
use crate::kinds::kind::Kind;
use crate::storage::cache::{
    CacheFilter, Reduction, ResourceScope, Subscription, WatchStart, WatcherEvent,
};

mod conversion;
mod replay;

use conversion::WatchConversion;
pub(super) use replay::WatchReplayer;

/// Watches without `timeoutSeconds` end after a random time between this and its double, so that
/// not all end together.
const WATCH_TIME_MIN: Duration = Duration::from_secs(1800);
/// The interval of bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// The last bookmark is sent this long before the timeout, as upstream: a client can have the same
/// timeout, and resumes from that bookmark.
const LAST_BOOKMARK_LEAD: Duration = Duration::from_secs(2);

/// The options of a watch.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchOptions {
    pub(crate) labels: labels::Selector,
    pub(crate) fields: selector::Selector,
    /// `None` starts with the newest state.
    pub(crate) revision: Option<u64>,
    pub(crate) bookmarks: bool,
    /// `sendInitialEvents`; with `None` the revision decides.
    pub(crate) initial_events: Option<bool>,
    pub(crate) timeout: Option<Duration>,
    /// Leaves out the changes that this form does not show. It takes no field selector.
    pub(crate) reduction: Option<Reduction>,
    /// See [`super::ListOptions::is_ownership_only`].
    pub(crate) is_ownership_only: bool,
}

impl WatchOptions {
    /// Parses the options of a watch.
    pub(crate) fn from_query(query: &RequestQuery, kind: &Kind) -> Result<WatchOptions, ApiError> {
        query.integer("limit")?;
        let timeout_seconds = u64::try_from(query.integer("timeoutSeconds")?.unwrap_or(0));
        let mut errors = Vec::new();
        let mut matching = query.get("resourceVersionMatch");
        let path = Path::new("resourceVersionMatch");
        let mut initial = query
            .has("sendInitialEvents")
            .then(|| query.flag("sendInitialEvents"));
        // A watch without a revision is a streamed list, whose end a bookmark can mark.
        if initial.is_none()
            && matching.is_empty()
            && matches!(query.get("resourceVersion"), "" | "0")
        {
            initial = Some(true);
            matching = "NotOlderThan";
        }
        match initial {
            Some(_) if matching != "NotOlderThan" => {
                let detail =
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
                errors.push(Error::forbidden(&path, detail));
            }
            None if !matching.is_empty() => {
                let detail = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
                errors.push(Error::forbidden(&path, detail));
            }
            _ => {}
        }
        if !matches!(matching, "" | "NotOlderThan") {
            errors.push(Error::not_supported(&path, matching, &["NotOlderThan"]));
        }
        if !matching.is_empty() && !query.get("continue").is_empty() {
            let detail = "resourceVersionMatch is forbidden when continue is provided";
            errors.push(Error::forbidden(&path, detail));
        }
        refuse_if_invalid("ListOptions", &errors)?;
        let (labels, fields) = parse_selectors(query, kind)?;
        let timeout = timeout_seconds
            .ok()
            .filter(|s| *s > 0)
            .map(Duration::from_secs);
        Ok(WatchOptions {
            labels,
            fields,
            revision: parse_revision(query.get("resourceVersion"))?,
            bookmarks: query.flag("allowWatchBookmarks"),
            initial_events: initial,
            timeout,
            reduction: None,
            is_ownership_only: false,
        })
    }
}

/// An item of a watch.
pub(crate) enum WatchItem {
    /// An event as this watcher receives it: its type is adjusted for the watcher's selectors.
    Event(WatcherEvent),
    /// All events up to this revision have been sent.
    Bookmark {
        revision: u64,
        /// Whether it marks the end of the initial state.
        ends_initial_events: bool,
    },
    /// The watch has failed and ends.
    Error(ApiError),
}

impl WatchItem {
    fn bookmark(revision: u64) -> WatchItem {
        WatchItem::Bookmark {
            revision,
            ends_initial_events: false,
        }
    }
}

/// A running watch.
pub(crate) struct Watch {
    store: Arc<dyn Store>,
    subscription: Subscription,
    backlog: std::vec::IntoIter<WatcherEvent>,
    /// The conversion of events; set for custom resources only.
    conversion: Option<WatchConversion>,
    has_failed: bool,
    /// The revision of the bookmark that follows the initial events, until it is sent.
    initial_events_end_revision: Option<u64>,
    next_bookmark: Option<Pin<Box<Sleep>>>,
    deadline: Pin<Box<Sleep>>,
    /// The revision up to which events have been sent; bookmarks carry it.
    sent_revision: u64,
}

impl Engine {
    /// Starts a watch.
    pub(crate) async fn watch(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        options: WatchOptions,
    ) -> Result<Watch, ApiError> {
        let mut filter = CacheFilter::new(
            namespace,
            options.labels,
            options.fields,
            ResourceScope::of(kind.resource),
        );
        filter.reduction = options.reduction;
        let conversion = WatchConversion::new(&self.converter, kind, filter.clone());
        let mut conversion =
            conversion.filter(|_| !options.is_ownership_only || filter.has_selectors());
        if conversion.is_some() {
            // Labels and fields can differ between versions: objects are selected after their
            // conversion.
            filter = filter.namespace_and_name_only();
        }
        let current_revision = self.wait_for_revision(options.revision).await?;
        let start = match (options.revision, options.initial_events) {
            (_, Some(true)) | (None | Some(0), None) => WatchStart::InitialState,
            (None | Some(0), Some(false)) => WatchStart::After(current_revision),
            (Some(r), _) => WatchStart::After(r),
        };
        let mut subscription = match (
            kind.cache
                .subscribe(filter.clone(), start, current_revision),
            start,
        ) {
            (Err(e), WatchStart::After(after)) if e.reason() == Reason::Expired => {
                let replayed =
                    self.watch_replayer
                        .subscribe(&kind.cache, &filter, after, current_revision);
                replayed.await.ok_or(e)?
            }
            (other, _) => other?,
        };
        let mut backlog = std::mem::take(&mut subscription.backlog);
        if let (Some(conversion), WatchStart::InitialState) = (&mut conversion, start) {
            backlog = conversion.convert_initial_state(backlog).await?;
        }
        let backlog = backlog.into_iter();
        let timeout = options
            .timeout
            .unwrap_or_else(|| WATCH_TIME_MIN.mul_f64(1.0 + rand::random::<f64>()));
        let deadline = Box::pin(sleep(timeout));
        let next_bookmark = options.bookmarks.then(|| bookmark_timer(&deadline));
        let initial_events_end_revision = (options.initial_events == Some(true)
            && options.bookmarks)
            .then_some(subscription.revision);
        let sent_revision = subscription.revision;
        Ok(Watch {
            store: self.store.clone(),
            subscription,
            backlog,
            conversion,
            has_failed: false,
            initial_events_end_revision,
            next_bookmark: next_bookmark.flatten(),
            deadline,
            sent_revision,
        })
    }
}

/// The timer of the next bookmark of a watch with this deadline; `None` after the last one.
fn bookmark_timer(deadline: &Sleep) -> Option<Pin<Box<Sleep>>> {
    let now = Instant::now();
    let last = deadline.deadline().checked_sub(LAST_BOOKMARK_LEAD)?;
    (now < last).then(|| Box::pin(sleep_until(last.min(now + BOOKMARK_INTERVAL))))
}

impl Watch {
    /// Ends the watch after an event that cannot be sent.
    pub(crate) fn fail(&mut self) {
        self.has_failed = true;
    }

    /// The next item; `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<WatchItem> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The next item; a bookmark if there is none yet.
    pub(crate) async fn next_or_bookmark(&mut self) -> Option<WatchItem> {
        std::future::poll_fn(|cx| {
            // The revision is read before the queue is polled, so that a bookmark never overtakes
            // an event.
            let applied = self.store.applied_revision().0;
            let next = self.poll_next(cx);
            let is_converting = self
                .conversion
                .as_ref()
                .is_some_and(WatchConversion::is_pending);
            if next.is_pending() && !is_converting && self.is_queue_drained() {
                self.sent_revision = self.sent_revision.max(applied);
                return Poll::Ready(Some(WatchItem::bookmark(self.sent_revision)));
            }
            next
        })
        .await
    }

    /// The next item, without waiting.
    pub(crate) fn poll_next(&mut self, cx: &mut std::task::Context<'_>) -> Poll<Option<WatchItem>> {
        loop {
            let converted = match &mut self.conversion {
                Some(conversion) if conversion.is_pending() => match conversion.poll(cx) {
                    Poll::Ready(converted) => converted,
                    Poll::Pending => return self.deadline.as_mut().poll(cx).map(|()| None),
                },
                _ => match self.poll_unconverted(cx) {
                    Poll::Ready(Some(WatchItem::Event(stored))) => match &mut self.conversion {
                        Some(conversion) => match conversion.convert_now_or_start(stored) {
                            Some(converted) => Ok(converted),
                            None => continue,
                        },
                        None => return Poll::Ready(Some(WatchItem::Event(stored))),
                    },
                    other => return other,
                },
            };
            match converted {
                Ok(Some(delivery)) => return Poll::Ready(Some(WatchItem::Event(delivery))),
                // The selectors do not match.
                Ok(None) => {}
                Err(e) => {
                    self.has_failed = true;
                    return Poll::Ready(Some(WatchItem::Error(e)));
                }
            }
        }
    }

    /// Whether every event so far has been taken from the queue. A closed queue has missed events,
    /// although it is empty.
    fn is_queue_drained(&self) -> bool {
        let queue = &self.subscription.queue;
        queue.is_empty() && !queue.is_closed()
    }

    /// The next item, with an object as it is stored.
    fn poll_unconverted(&mut self, cx: &mut std::task::Context<'_>) -> Poll<Option<WatchItem>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        if let Some(d) = self.backlog.next() {
            return Poll::Ready(Some(WatchItem::Event(d)));
        }
        if let Some(revision) = self.initial_events_end_revision.take() {
            return Poll::Ready(Some(WatchItem::Bookmark {
                revision,
                ends_initial_events: true,
            }));
        }
        // Read before the queue: all events up to this revision are in the queue or were taken from
        // it.
        let applied = self.store.applied_revision().0;
        match self.subscription.queue.poll_recv(cx) {
            Poll::Ready(Some(d)) => {
                self.sent_revision = self.sent_revision.max(d.revision());
                return Poll::Ready(Some(WatchItem::Event(d)));
            }
            Poll::Ready(None) => return Poll::Ready(None),
            // The task has used up its cooperative budget and will be polled again: a bookmark must
            // not overtake events.
            Poll::Pending if !self.is_queue_drained() => return Poll::Pending,
            Poll::Pending => {}
        }
        if let Some(timer) = &mut self.next_bookmark
            && timer.as_mut().poll(cx).is_ready()
        {
            self.next_bookmark = bookmark_timer(&self.deadline);
            self.sent_revision = self.sent_revision.max(applied);
            return Poll::Ready(Some(WatchItem::bookmark(self.sent_revision)));
        }
        self.deadline.as_mut().poll(cx).map(|()| None)
    }
}

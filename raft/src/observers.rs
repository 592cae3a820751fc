//! Delivers applied changes to observers (such as the watch cache), and registers observers without
//! a missed or repeated change.
//!
//! A lock is held while changes are delivered and while an observer is added to the list, so that
//! every registration falls between two deliveries.
//!
//! A snapshot from another member replaces the whole state and skips many revisions
//! ([`Observers::catch_up_after_snapshot`]). If the history of the new state reaches back to the
//! old revision, observers receive the skipped changes from it. Otherwise they receive the whole
//! new state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::limits::HISTORY_PAGE_ROWS_MAX;
use crate::{ChangePage, KeyValue, Range, Revision, StoreChange, StoreError};

/// A part of a state, in key order.
pub type StatePart<'a> = Box<dyn Iterator<Item = KeyValue> + Send + 'a>;

/// A consumer that keeps a copy of the store's contents, for example a cache.
///
/// The thread that applies writes calls it, one call at a time, before the writes return. So
/// clients can read their own writes from such a cache. Implementations must be quick, and must not
/// call [`Store::observe`](crate::Store::observe) or wait for a write.
pub trait Observer: Send + Sync + 'static {
    /// Replaces the observer's copy with the state at `revision`: every key-value of the range, in
    /// key order, in parts that threads can read in parallel.
    ///
    /// This is always the first call. It is repeated when the store installs a snapshot whose
    /// history lacks the changes in between.
    fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision);

    /// Applies changes of the range, in the order of their revisions. One call has all changes of a
    /// transaction.
    fn apply_changes(&self, changes: &[Arc<StoreChange>]);
}

/// Receives all key-values of a range and their revision.
pub(crate) type ScanCallback<'a> = dyn FnMut(Vec<StatePart<'_>>, Revision) + 'a;

/// The state and its history, as observers need them.
pub(crate) trait History {
    /// Calls `scan` with all key-values of the range in one consistent state.
    fn scan(&self, range: &Range, scan: &mut ScanCallback<'_>) -> Result<(), StoreError>;

    /// The changes of the range in the revisions `from..=to`, whole transactions, from about
    /// `rows_max` rows of history.
    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
        rows_max: usize,
    ) -> Result<ChangePage, StoreError>;
}

struct RegisteredObserver {
    id: u64,
    range: Range,
    /// The first revision to deliver. Earlier changes are in the observer's initial state, even if
    /// they are published later.
    from: Revision,
    observer: Arc<dyn Observer>,
}

#[derive(Default)]
struct RegisteredObservers {
    closed: bool,
    next_id: u64,
    /// The history can be read up to this revision. It is ahead of the published revision only
    /// while observers catch up with a snapshot.
    readable_revision: Revision,
    entries: Vec<RegisteredObserver>,
}

/// The observers of a store.
#[derive(Default)]
pub(crate) struct Observers {
    registrations: Mutex<RegisteredObservers>,
    /// All observers have the changes up to this revision.
    published_revision: AtomicU64,
}

impl Observers {
    pub(crate) fn published_revision(&self) -> Revision {
        Revision(self.published_revision.load(Ordering::Acquire))
    }

    /// Delivers changes that can already be read from the store. `upto` is the revision of the last
    /// of them, or a later one without changes.
    pub(crate) fn publish(&self, changes: &[Arc<StoreChange>], upto: Revision) {
        let registrations = self.registrations.lock();
        for registration in &registrations.entries {
            registration.deliver(changes);
        }
        // Readers that see this revision rely on the observers having reached it.
        self.published_revision.store(upto.0, Ordering::Release);
    }

    /// Brings all observers to `upto` after a snapshot has replaced the state. Blocks until they
    /// are done; new observers can register meanwhile.
    pub(crate) fn catch_up_after_snapshot(
        &self,
        history: &dyn History,
        upto: Revision,
    ) -> Result<(), StoreError> {
        let from = self.published_revision().next();
        if upto < from {
            return Ok(());
        }
        self.registrations.lock().readable_revision = upto;
        match self.replay_to_all(history, from, upto) {
            Err(StoreError::Compacted { .. }) => self.replace_all(history)?,
            other => other?,
        }
        self.published_revision.store(upto.0, Ordering::Release);
        Ok(())
    }

    fn replay_to_all(
        &self,
        history: &dyn History,
        from: Revision,
        upto: Revision,
    ) -> Result<(), StoreError> {
        let mut next = from;
        while next <= upto {
            let page = history.changes(&Range::all(), next, upto, HISTORY_PAGE_ROWS_MAX)?;
            let registrations = self.registrations.lock();
            for registration in &registrations.entries {
                registration.deliver(&page.changes);
            }
            next = page.next;
            self.published_revision.store(next.0 - 1, Ordering::Release);
        }
        Ok(())
    }

    /// Passes the whole state to every observer. The caller is the only publisher, so the lock is
    /// released for new registrations.
    fn replace_all(&self, history: &dyn History) -> Result<(), StoreError> {
        let observers: Vec<(u64, Range, Arc<dyn Observer>)> = self
            .registrations
            .lock()
            .entries
            .iter()
            .map(|r| (r.id, r.range.clone(), Arc::clone(&r.observer)))
            .collect();
        for (id, range, observer) in observers {
            let from = send_state(history, &range, observer.as_ref())?;
            let mut registrations = self.registrations.lock();
            if let Some(registration) = registrations.entries.iter_mut().find(|r| r.id == id) {
                registration.from = from;
            }
        }
        Ok(())
    }

    /// Drops all observers.
    pub(crate) fn close(&self) {
        let dropped = {
            let mut registrations = self.registrations.lock();
            registrations.closed = true;
            std::mem::take(&mut registrations.entries)
        };
        // An observer may own other registrations, so it is dropped without the lock.
        drop(dropped);
    }

    pub(crate) fn register(
        self: &Arc<Self>,
        history: &dyn History,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError> {
        let mut next = send_state(history, &range, observer.as_ref())?;
        // Later changes are replayed without the lock, so that writers are not blocked. Only the
        // last few are replayed under the lock.
        while self.published_revision() >= next {
            next = replay_page(
                history,
                &range,
                observer.as_ref(),
                next,
                self.published_revision(),
            )?;
        }
        let mut registrations = self.registrations.lock();
        if registrations.closed {
            return Err(StoreError::Closed);
        }
        loop {
            let upto = self
                .published_revision()
                .max(registrations.readable_revision);
            if upto < next {
                break;
            }
            next = replay_page(history, &range, observer.as_ref(), next, upto)?;
        }
        registrations.next_id += 1;
        let id = registrations.next_id;
        registrations.entries.push(RegisteredObserver {
            id,
            range,
            from: next,
            observer,
        });
        drop(registrations);
        Ok(ObserverRegistration {
            observers: Arc::clone(self),
            id,
        })
    }
}

impl RegisteredObserver {
    fn deliver(&self, changes: &[Arc<StoreChange>]) {
        let matches = |change: &&Arc<StoreChange>| {
            change.revision >= self.from && self.range.contains(&change.key)
        };
        let count = changes.iter().filter(matches).count();
        if count == 0 {
            return;
        }
        if count == changes.len() {
            self.observer.apply_changes(changes);
        } else {
            let matching: Vec<Arc<StoreChange>> =
                changes.iter().filter(matches).map(Arc::clone).collect();
            self.observer.apply_changes(&matching);
        }
    }
}

/// Gives the whole state to an observer, and returns the revision of the next change.
fn send_state(
    history: &dyn History,
    range: &Range,
    observer: &dyn Observer,
) -> Result<Revision, StoreError> {
    let mut next = Revision::ZERO;
    history.scan(range, &mut |parts, revision| {
        observer.replace_state(parts, revision);
        next = revision.next();
    })?;
    Ok(next)
}

/// Gives one page of the history to an observer, and returns the revision of the next change.
fn replay_page(
    history: &dyn History,
    range: &Range,
    observer: &dyn Observer,
    from: Revision,
    to: Revision,
) -> Result<Revision, StoreError> {
    let page = history.changes(range, from, to, HISTORY_PAGE_ROWS_MAX)?;
    if !page.changes.is_empty() {
        observer.apply_changes(&page.changes);
    }
    Ok(page.next)
}

/// The registration of an observer, which ends when this is dropped.
#[must_use = "dropping it ends the registration"]
pub struct ObserverRegistration {
    observers: Arc<Observers>,
    id: u64,
}

impl Drop for ObserverRegistration {
    fn drop(&mut self) {
        let dropped = {
            let entries = &mut self.observers.registrations.lock().entries;
            let index = entries.iter().position(|r| r.id == self.id);
            index.map(|index| entries.remove(index))
        };
        // An observer may own other registrations, so it is dropped without the lock.
        drop(dropped);
    }
}

impl std::fmt::Debug for ObserverRegistration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObserverRegistration")
            .field("id", &self.id)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use parking_lot::RwLock;

    use super::*;

    /// A history with one new key per revision.
    #[derive(Default)]
    struct FakeHistory {
        revision: RwLock<Revision>,
        compacted: RwLock<Revision>,
    }

    fn change(revision: u64) -> Arc<StoreChange> {
        Arc::new(StoreChange {
            revision: Revision(revision),
            key: key(revision),
            value: Some(Bytes::from_static(b"x")),
            previous: None,
            create_revision: Revision(revision),
        })
    }

    /// Even revisions write `even/…`, odd ones `odd/…`.
    fn key(revision: u64) -> Bytes {
        let parity = if revision.is_multiple_of(2) {
            "even"
        } else {
            "odd"
        };
        format!("{parity}/{revision:08}").into()
    }

    impl History for FakeHistory {
        fn scan(&self, range: &Range, scan: &mut ScanCallback<'_>) -> Result<(), StoreError> {
            let upto = *self.revision.read();
            let kvs = (1..=upto.0)
                .filter(|revision| range.contains(&key(*revision)))
                .map(|revision| KeyValue {
                    key: key(revision),
                    value: Bytes::from_static(b"x"),
                    create_revision: Revision(revision),
                    mod_revision: Revision(revision),
                });
            scan(vec![Box::new(kvs)], upto);
            Ok(())
        }

        fn changes(
            &self,
            range: &Range,
            from: Revision,
            to: Revision,
            rows_max: usize,
        ) -> Result<ChangePage, StoreError> {
            let compacted = *self.compacted.read();
            if from <= compacted {
                return Err(StoreError::Compacted {
                    requested: from,
                    compacted,
                });
            }
            let last = to.0.min(from.0 + rows_max as u64 - 1);
            Ok(ChangePage {
                changes: (from.0..=last)
                    .filter(|revision| range.contains(&key(*revision)))
                    .map(change)
                    .collect(),
                next: Revision(last + 1),
            })
        }
    }

    #[derive(Default)]
    struct RecordingObserver {
        /// The number of keys in each state, and its revision.
        states: Mutex<Vec<(usize, Revision)>>,
        changes: Mutex<Vec<u64>>,
    }

    impl Observer for RecordingObserver {
        fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
            let count = parts.into_iter().flatten().count();
            self.states.lock().push((count, revision));
        }

        fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
            let revisions = changes.iter().map(|change| change.revision.0);
            self.changes.lock().extend(revisions);
        }
    }

    struct Fixture {
        observers: Arc<Observers>,
        history: FakeHistory,
    }

    impl Fixture {
        fn new(revision: u64) -> Fixture {
            let observers = Arc::new(Observers::default());
            let history = FakeHistory::default();
            *history.revision.write() = Revision(revision);
            observers.publish(&[], Revision(revision));
            Fixture { observers, history }
        }

        fn publish(&self, revision: u64) {
            *self.history.revision.write() = Revision(revision);
            self.observers
                .publish(&[change(revision)], Revision(revision));
        }

        /// Replaces the state by a newer one whose history begins after `compacted`.
        fn replace_state(&self, upto: u64, compacted: u64) {
            *self.history.revision.write() = Revision(upto);
            *self.history.compacted.write() = Revision(compacted);
            self.observers
                .catch_up_after_snapshot(&self.history, Revision(upto))
                .unwrap();
        }

        fn observe(&self, range: Range) -> (Arc<RecordingObserver>, ObserverRegistration) {
            let observer = Arc::new(RecordingObserver::default());
            let registration = self
                .observers
                .register(&self.history, range, observer.clone());
            (observer, registration.unwrap())
        }
    }

    /// More revisions than a page has.
    const DISTANT_REVISION: u64 = 3 * HISTORY_PAGE_ROWS_MAX as u64;

    #[test]
    fn skipped_changes_are_replayed_if_the_snapshot_has_their_history() {
        let fixture = Fixture::new(10);
        let (all, _all) = fixture.observe(Range::all());
        let (odd, _odd) = fixture.observe(Range::prefix("odd/"));
        fixture.publish(11);
        fixture.replace_state(DISTANT_REVISION, 11);
        let (late, _late) = fixture.observe(Range::all());
        fixture.publish(DISTANT_REVISION + 1);

        assert_eq!(
            *all.changes.lock(),
            (11..=DISTANT_REVISION + 1).collect::<Vec<_>>()
        );
        assert_eq!(*all.states.lock(), [(10, Revision(10))]);
        let odd_revisions: Vec<u64> = (11..=DISTANT_REVISION + 1)
            .filter(|at| at % 2 == 1)
            .collect();
        assert_eq!(*odd.changes.lock(), odd_revisions);
        assert_eq!(*late.changes.lock(), [DISTANT_REVISION + 1]);
        assert_eq!(
            fixture.observers.published_revision(),
            Revision(DISTANT_REVISION + 1)
        );
    }

    #[test]
    fn the_whole_state_is_replaced_if_the_skipped_changes_are_compacted() {
        let fixture = Fixture::new(10);
        let (odd, _odd) = fixture.observe(Range::prefix("odd/"));
        fixture.publish(11);
        fixture.replace_state(100, 50);
        fixture.publish(101);

        assert_eq!(*odd.states.lock(), [(5, Revision(10)), (50, Revision(100))]);
        assert_eq!(*odd.changes.lock(), [11, 101]);
        assert_eq!(fixture.observers.published_revision(), Revision(101));
    }

    /// An observer that blocks while its state is replaced the second time.
    struct BlockingObserver {
        entered: std::sync::mpsc::SyncSender<()>,
        released: Mutex<std::sync::mpsc::Receiver<()>>,
    }

    impl Observer for BlockingObserver {
        fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
            parts.into_iter().flatten().for_each(drop);
            if revision > Revision(10) {
                self.entered.send(()).unwrap();
                self.released.lock().recv().unwrap();
            }
        }

        fn apply_changes(&self, _changes: &[Arc<StoreChange>]) {}
    }

    #[test]
    fn an_observer_that_registers_while_states_are_replaced_misses_no_change() {
        let fixture = Fixture::new(10);
        let (entered, has_entered) = std::sync::mpsc::sync_channel(1);
        let (release, released) = std::sync::mpsc::sync_channel(1);
        let blocking = Arc::new(BlockingObserver {
            entered,
            released: Mutex::new(released),
        });
        let _blocking = fixture
            .observers
            .register(&fixture.history, Range::all(), blocking)
            .unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| fixture.replace_state(100, 50));
            has_entered.recv().unwrap();
            // The new revision is not published before the blocking observer has the state.
            assert_eq!(fixture.observers.published_revision(), Revision(10));
            let (late, _late) = fixture.observe(Range::all());
            assert_eq!(*late.states.lock(), [(100, Revision(100))]);
            release.send(()).unwrap();
            while fixture.observers.published_revision() < Revision(100) {
                std::thread::yield_now();
            }
            fixture.publish(101);
            assert_eq!(*late.changes.lock(), [101]);
        });
    }

    #[test]
    fn a_new_state_with_the_same_revision_changes_nothing() {
        let fixture = Fixture::new(10);
        let (observer, _registration) = fixture.observe(Range::all());
        fixture.replace_state(10, 10);
        fixture.publish(11);
        assert_eq!(*observer.changes.lock(), [11]);
        assert_eq!(observer.states.lock().len(), 1);
    }
}

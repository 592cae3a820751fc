//! [`ReconcileThrottle`]: limits how often a work queue key with many objects, such as a Job with
//! thousands of pods, is reconciled.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Keys with fewer objects are reconciled at once.
const OBJECTS_MIN: usize = 100;
/// The length of the interval per object. Reconciling one object takes a small part of this time.
const INTERVAL_PER_OBJECT: Duration = Duration::from_micros(100);
/// How many objects a selector rejects in the time in which one object is reconciled.
const REJECTED_PER_OBJECT: usize = 50;
/// The longest interval (upstream's `syncJobBatchPeriod`).
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The time at which each key may be reconciled again.
///
/// A reconciliation reads all objects of its key. If each event of thousands of pods caused a
/// reconciliation, the cost would be quadratic. Events that arrive during the interval are handled
/// together.
pub(crate) struct ReconcileThrottle<K>(Mutex<HashMap<K, Interval>>);

/// The time during which a key is not reconciled.
struct Interval {
    end: Instant,
    /// The number of objects that the last reconciliation of the key has read.
    object_count: usize,
}

impl<K> Default for ReconcileThrottle<K> {
    fn default() -> Self {
        ReconcileThrottle(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash> ReconcileThrottle<K> {
    /// Keeps the selected objects, and begins the interval after their reconciliation.
    pub(crate) fn select<T>(
        &self,
        key: &K,
        objects: &mut Vec<T>,
        is_selected: impl Fn(&T) -> bool,
    ) {
        let all = objects.len();
        objects.retain(is_selected);
        let rejected = all - objects.len();
        self.delay_next_reconcile(key, objects.len() + rejected / REJECTED_PER_OBJECT);
    }

    /// Begins an interval after a reconciliation that has read this number of objects.
    pub(crate) fn delay_next_reconcile(&self, key: &K, objects: usize) {
        if objects >= OBJECTS_MIN {
            let (now, mut intervals) = (Instant::now(), self.0.lock());
            intervals.retain(|other, interval| other != key && interval.end > now);
            // All waiting keys count, so that the controller's share of the CPU does not grow with
            // their number.
            let total_objects = intervals.values().map(|interval| interval.object_count);
            let total_objects = u32::try_from(total_objects.fold(objects, usize::saturating_add))
                .unwrap_or(u32::MAX);
            let end = now
                + INTERVAL_PER_OBJECT
                    .saturating_mul(total_objects)
                    .min(INTERVAL_MAX);
            intervals.insert(
                key.clone(),
                Interval {
                    end,
                    object_count: objects,
                },
            );
        }
    }

    /// The rest of the interval of a key, if it has not ended.
    pub(crate) fn remaining_delay(&self, key: &K) -> Option<Duration> {
        let now = Instant::now();
        let mut intervals = self.0.lock();
        intervals.retain(|_, interval| interval.end > now);
        intervals.get(key).map(|interval| interval.end - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_keys_with_many_objects_wait() {
        let intervals = ReconcileThrottle::default();
        for (key, objects) in [("small", 99), ("large", 5000), ("huge", 1 << 40)] {
            intervals.delay_next_reconcile(&key, objects);
        }
        let remaining = |key| intervals.remaining_delay(&key);
        assert_eq!(remaining("small"), None);
        assert_eq!(remaining("large"), Some(Duration::from_millis(500)));
        assert_eq!(remaining("huge"), Some(INTERVAL_MAX));
        tokio::time::advance(Duration::from_millis(600)).await;
        assert_eq!(remaining("large"), None);
        assert_eq!(intervals.0.lock().len(), 1, "ended intervals are dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn the_interval_grows_with_the_objects_of_all_waiting_keys() {
        let intervals = ReconcileThrottle::default();
        for key in 1..=3 {
            intervals.delay_next_reconcile(&key, 1000);
        }
        assert_eq!(
            intervals.remaining_delay(&3),
            Some(Duration::from_millis(300))
        );
        tokio::time::advance(Duration::from_millis(300)).await;
        intervals.delay_next_reconcile(&3, 1000);
        assert_eq!(
            intervals.remaining_delay(&3),
            Some(Duration::from_millis(100))
        );
    }
}

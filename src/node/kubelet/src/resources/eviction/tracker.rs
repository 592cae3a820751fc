//! Tracks the eviction signals over time: which thresholds are met, for how long, and which
//! conditions the node reports. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::threshold::{Pressure, Threshold};
use kontiki_config::{Signal, ThresholdValue};

/// The available amount and the capacity of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The available amount.
    pub available: i64,
    /// The total amount.
    pub capacity: i64,
}

/// The observed signals. A signal that cannot be read is missing, and its thresholds are ignored.
pub type Observations = BTreeMap<Signal, Observation>;

/// The result of evaluating the latest observations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assessment {
    /// The conditions that the node reports.
    pub pressure: BTreeSet<Pressure>,
    /// The thresholds for which the node has to act now, the most urgent first.
    pub thresholds_to_enforce: Vec<Threshold>,
}

/// The history of the thresholds.
#[derive(Debug, Default)]
pub struct ThresholdTracker {
    /// Met thresholds, and since when.
    met_since: Vec<(Threshold, Instant)>,
    /// When each condition was last caused by a threshold.
    last_seen: BTreeMap<Pressure, Instant>,
    /// The thresholds that stay active until their minimum reclaim is reached.
    thresholds_to_enforce: Vec<Threshold>,
}

/// Returns the thresholds that the observations meet.
pub(super) fn thresholds_met(
    thresholds: &[Threshold],
    observations: &Observations,
) -> Vec<Threshold> {
    thresholds_met_with_margin(thresholds, observations, |_| None)
}

/// Returns the thresholds that the observations meet, or whose minimum reclaim is not reached yet.
pub fn thresholds_not_reclaimed(
    thresholds: &[Threshold],
    observations: &Observations,
) -> Vec<Threshold> {
    thresholds_met_with_margin(thresholds, observations, |t| t.min_reclaim)
}

fn thresholds_met_with_margin(
    thresholds: &[Threshold],
    observations: &Observations,
    margin_of: impl Fn(&Threshold) -> Option<ThresholdValue>,
) -> Vec<Threshold> {
    let is_met = |t: &Threshold| {
        let Some(o) = observations.get(&t.signal) else {
            return false;
        };
        let margin = margin_of(t).map_or(0, |m| m.amount_for_capacity(o.capacity));
        t.value
            .amount_for_capacity(o.capacity)
            .saturating_add(margin)
            > o.available
    };
    thresholds.iter().copied().filter(is_met).collect()
}

impl ThresholdTracker {
    /// The thresholds that the last observation has enforced.
    pub fn enforced(&self) -> &[Threshold] {
        &self.thresholds_to_enforce
    }

    /// Ends a condition with the next observation, unless that meets one of its thresholds.
    pub fn skip_transition_period(&mut self, pressure: Pressure) {
        self.last_seen.remove(&pressure);
    }

    /// Records observations. A condition stays set for `transition_period` after its threshold was
    /// last met.
    pub fn observe(
        &mut self,
        thresholds: &[Threshold],
        transition_period: Duration,
        observations: &Observations,
        now: Instant,
    ) -> Assessment {
        let mut current = thresholds_met(thresholds, observations);
        // A threshold that is being enforced stays met until its minimum reclaim is reached.
        for t in thresholds_not_reclaimed(&self.thresholds_to_enforce, observations) {
            if !current.contains(&t) {
                current.push(t);
            }
        }
        let since = |t: &Threshold| {
            let entry = self.met_since.iter().find(|(entry, _)| entry == t);
            entry.map_or(now, |(_, since)| *since)
        };
        self.met_since = current.iter().map(|t| (*t, since(t))).collect();
        let caused = current.iter().map(|t| (Pressure::of(t.signal), now));
        self.last_seen.extend(caused);
        self.last_seen
            .retain(|_, seen| *seen == now || now.duration_since(*seen) < transition_period);
        let is_due =
            |(t, since): &&(Threshold, Instant)| now.duration_since(*since) >= t.grace_period;
        self.thresholds_to_enforce = self
            .met_since
            .iter()
            .filter(is_due)
            .map(|(t, _)| *t)
            .collect();
        self.thresholds_to_enforce.sort_by_key(|t| t.signal);
        Assessment {
            pressure: self.last_seen.keys().copied().collect(),
            thresholds_to_enforce: self.thresholds_to_enforce.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(300);

    fn threshold(signal: Signal, value: i64, grace_seconds: u64) -> Threshold {
        Threshold {
            signal,
            value: ThresholdValue::Quantity(value),
            grace_period: Duration::from_secs(grace_seconds),
            min_reclaim: Some(ThresholdValue::Share(0.1)),
        }
    }

    fn memory(available: i64) -> Observations {
        let o = Observation {
            available,
            capacity: 1000,
        };
        [(Signal::MemoryAvailable, o)].into()
    }

    #[test]
    fn a_condition_stays_for_the_transition_period_and_eviction_continues_until_min_reclaim() {
        let all = [threshold(Signal::MemoryAvailable, 100, 0)];
        let mut tracker = ThresholdTracker::default();
        let start = Instant::now();
        let mut pressure_and_enforced_counts_at = |seconds, available| {
            let now = start + Duration::from_secs(seconds);
            let a = tracker.observe(&all, PERIOD, &memory(available), now);
            (a.pressure.len(), a.thresholds_to_enforce.len())
        };
        assert_eq!(
            pressure_and_enforced_counts_at(0, 100),
            (0, 0),
            "as much as the threshold is enough"
        );
        assert_eq!(pressure_and_enforced_counts_at(10, 99), (1, 1));
        assert_eq!(
            pressure_and_enforced_counts_at(20, 199),
            (1, 1),
            "a tenth more has to be reclaimed"
        );
        assert_eq!(pressure_and_enforced_counts_at(30, 200), (1, 0));
        assert_eq!(
            pressure_and_enforced_counts_at(40, 150),
            (1, 0),
            "the threshold itself is not met again"
        );
        assert_eq!(pressure_and_enforced_counts_at(319, 200), (1, 0));
        assert_eq!(pressure_and_enforced_counts_at(320, 200), (0, 0));
    }

    #[test]
    fn a_soft_threshold_has_to_be_met_for_its_grace_period_without_a_break() {
        let all = [threshold(Signal::MemoryAvailable, 100, 60)];
        let mut tracker = ThresholdTracker::default();
        let start = Instant::now();
        let mut pressure_and_enforced_counts_at = |seconds, available| {
            let now = start + Duration::from_secs(seconds);
            let a = tracker.observe(&all, PERIOD, &memory(available), now);
            (a.pressure.len(), a.thresholds_to_enforce.len())
        };
        assert_eq!(
            pressure_and_enforced_counts_at(0, 50),
            (1, 0),
            "the condition is reported at once"
        );
        assert_eq!(pressure_and_enforced_counts_at(50, 100), (1, 0));
        assert_eq!(pressure_and_enforced_counts_at(61, 50), (1, 0));
        assert_eq!(pressure_and_enforced_counts_at(121, 50), (1, 1));
    }

    #[test]
    fn memory_pressure_is_handled_first() {
        let all = [
            threshold(Signal::PidAvailable, 1, 0),
            threshold(Signal::NodeFsAvailable, 1, 0),
            threshold(Signal::MemoryAvailable, 1, 0),
        ];
        let observations = all.iter().map(|t| (t.signal, Observation::default()));
        let mut tracker = ThresholdTracker::default();
        let a = tracker.observe(&all, PERIOD, &observations.collect(), Instant::now());
        let signals: Vec<Signal> = a.thresholds_to_enforce.iter().map(|t| t.signal).collect();
        let want = [
            Signal::MemoryAvailable,
            Signal::NodeFsAvailable,
            Signal::PidAvailable,
        ];
        assert_eq!(signals, want);
        assert_eq!(a.pressure.len(), 3);
    }
}

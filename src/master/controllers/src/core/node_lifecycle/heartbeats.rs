//! [`Heartbeats`]: decides when a silent node counts as lost. Silence that the masters are likely to
//! have caused does not count. No I/O.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::plan::NODE_MONITOR_GRACE_PERIOD;

/// A longer time between two ticks means that the process or its machine was paused.
const TICK_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A node that was silent for this long has missed a renewal of its Lease.
const SILENCE_MIN: Duration = Duration::from_secs(20);
/// While this many nodes arrive within [`ARRIVAL_WINDOW`], others are likely to wait for their
/// turn.
const ARRIVALS_MIN: usize = 10;
const ARRIVAL_WINDOW: Duration = Duration::from_secs(10);
/// The grace period while nodes arrive.
const EXTENDED_GRACE_PERIOD: Duration = Duration::from_secs(150);

/// The heartbeats of all nodes, by the local clock. The times that nodes write are not used.
#[derive(Default)]
pub(super) struct Heartbeats {
    last: HashMap<String, Instant>,
    /// When nodes last registered, or ended a silence; at most [`ARRIVALS_MIN`], the oldest first.
    arrivals: VecDeque<Instant>,
    last_tick: Option<Instant>,
}

impl Heartbeats {
    /// Starts the grace period of a node that is new, or new to this leader.
    pub(super) fn add(&mut self, node: &str, now: Instant) {
        self.tick(now);
        self.last.insert(node.to_owned(), now);
        self.record_arrival(now);
    }

    pub(super) fn remove(&mut self, node: &str) {
        self.last.remove(node);
    }

    /// Records a heartbeat, unless the node is not known.
    pub(super) fn observe(&mut self, node: &str, now: Instant) {
        self.tick(now);
        if let Some(last) = self.last.get_mut(node)
            && now - std::mem::replace(last, now) >= SILENCE_MIN
        {
            self.record_arrival(now);
        }
    }

    fn record_arrival(&mut self, now: Instant) {
        if self.arrivals.len() == ARRIVALS_MIN {
            self.arrivals.pop_front();
        }
        self.arrivals.push_back(now);
    }

    /// Records that the process runs. It has to be called every few seconds: the time of a longer
    /// gap does not count as silence.
    pub(super) fn tick(&mut self, now: Instant) {
        let gap = now - self.last_tick.replace(now).unwrap_or(now);
        if gap > TICK_INTERVAL_MAX {
            self.last.values_mut().for_each(|last| *last += gap);
        }
    }

    /// The time until a node without a further heartbeat may count as lost.
    pub(super) fn remaining_grace_period(&mut self, node: &str, now: Instant) -> Duration {
        self.tick(now);
        let silence = now - self.last.get(node).copied().unwrap_or(now);
        let oldest_arrival = self
            .arrivals
            .front()
            .filter(|_| self.arrivals.len() == ARRIVALS_MIN);
        let extension = oldest_arrival.map_or(Duration::ZERO, |at| *at + ARRIVAL_WINDOW - now);
        let extension = extension.min(EXTENDED_GRACE_PERIOD.saturating_sub(silence));
        NODE_MONITOR_GRACE_PERIOD
            .saturating_sub(silence)
            .max(extension)
    }
}

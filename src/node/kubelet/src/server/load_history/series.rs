//! [`Series`]: the recent intervals of some counters.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::load::{Counters, Interval};

/// Older intervals are dropped.
pub(super) const AGE_MAX: Duration = Duration::from_mins(15);

#[derive(Clone, Debug)]
pub(super) struct Series<T> {
    read_at: Instant,
    reading: T,
    /// The start, the end and the growth, the newest first.
    closed: VecDeque<(Instant, Instant, T)>,
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(super) fn interval<T>(
    (start, end, counters): (Instant, Instant, T),
    now: Instant,
) -> Interval<T> {
    Interval {
        age_ms: milliseconds(now - end),
        duration_ms: milliseconds(end - start),
        counters,
    }
}

impl<T: Counters> Series<T> {
    pub(super) fn new(reading: T, now: Instant) -> Series<T> {
        Series {
            read_at: now,
            reading,
            closed: VecDeque::new(),
        }
    }

    /// Ends the open interval, and keeps it if its growth is notable.
    pub(super) fn record(&mut self, reading: T, now: Instant, is_notable: impl Fn(&T) -> bool) {
        let growth = reading.since(&self.reading);
        if is_notable(&growth) {
            self.closed.push_front((self.read_at, now, growth));
        }
        self.reading = reading;
        self.skip_to(now);
    }

    /// Starts the open interval anew, for counters that have hardly grown.
    pub(super) fn skip_to(&mut self, now: Instant) {
        self.read_at = now;
        self.closed.retain(|(_, end, _)| now - *end < AGE_MAX);
        if self.closed.is_empty() {
            self.closed = VecDeque::new();
        }
    }

    /// The open interval up to a present reading, and then the closed ones.
    pub(super) fn intervals(&self, reading: &T, now: Instant) -> Vec<Interval<T>> {
        let open = (self.read_at, now, reading.since(&self.reading));
        let all = std::iter::once(open).chain(self.closed.iter().copied());
        all.map(|closed| interval(closed, now)).collect()
    }
}

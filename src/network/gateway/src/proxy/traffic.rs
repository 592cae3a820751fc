//! [`RecentTraffic`]: the latency and the errors of a source's backends in the last half hour.

use std::collections::VecDeque;
use std::time::Duration;

use crate::observations::{LATENCY_BOUNDS_MS, TrafficSlot};

/// Older slots are dropped.
const AGE_MAX_MS: u64 = 30 * 60_000;

/// The slots with traffic, each with its start, the newest first.
#[derive(Debug, Default)]
pub(super) struct RecentTraffic(VecDeque<(u64, TrafficSlot)>);

impl RecentTraffic {
    fn slot(&mut self, now_ms: u64) -> &mut TrafficSlot {
        let newest_ms = self.0.front().map(|(start_ms, _)| *start_ms);
        if newest_ms.is_none_or(|start_ms| now_ms >= start_ms + TrafficSlot::LENGTH_MS) {
            self.0
                .retain(|(start_ms, _)| now_ms < start_ms + AGE_MAX_MS);
            self.0.push_front((now_ms, TrafficSlot::default()));
        }
        &mut self.0[0].1
    }

    pub(super) fn count_request(&mut self, now_ms: u64, latency: Duration, is_error: bool) {
        let latency_ms = latency.as_millis().try_into().unwrap_or(u64::MAX);
        let slot = self.slot(now_ms);
        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound| *bound <= latency_ms);
        slot.by_latency[bucket] += 1;
        slot.latency_sum_ms += latency_ms;
        slot.errors += u32::from(is_error);
    }

    pub(super) fn count_connect_failure(&mut self, now_ms: u64) {
        self.slot(now_ms).connect_failures += 1;
    }

    pub(super) fn slots(&self, now_ms: u64) -> Vec<TrafficSlot> {
        let slots = self.0.iter().map(|(start_ms, slot)| TrafficSlot {
            age_ms: now_ms.saturating_sub(*start_ms),
            ..*slot
        });
        slots.filter(|slot| slot.age_ms < AGE_MAX_MS).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_traffic_keeps_half_an_hour() {
        let mut traffic = RecentTraffic::default();
        for second in 0..7200 {
            let latency = Duration::from_millis(if second < 7185 { 99 } else { 1000 });
            traffic.count_request(second * 1000, latency, second == 7199);
        }
        assert_eq!(traffic.0.len(), 120);
        let slots = traffic.slots(7_200_000);
        let summary = |s: &TrafficSlot| (s.age_ms, s.requests(), s.slower_than(1000), s.errors);
        assert_eq!(summary(&slots[0]), (15_000, 15, 15, 1));
        assert_eq!(summary(&slots[1]), (30_000, 15, 0, 0));
        assert_eq!(
            (slots[1].slower_than(50), slots[1].slower_than(100)),
            (15, 0)
        );
        assert!(traffic.slots(9_000_000).is_empty());
    }
}

//! Whether the backends of an Ingress or a route have been slow, or have failed, and since when.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use kontiki_gateway::observations::TrafficSlot;

use crate::inquiry::{Finding, Symptom};
use crate::text;

/// Slow requests of this age count, unless faster ones have followed.
const SLOW_RECENT_MS: u64 = 5 * 60_000;
const ERRORS_RECENT_MS: u64 = 60_000;
/// A fifth of the requests with this latency is slow by itself.
const SLOW_MS: u64 = 1000;
/// Half of them with this latency is slow for a route that was much faster.
const SLOWER_MS: u64 = 250;
const SLOWDOWN_MIN: u64 = 4;
/// Fewer errors, failed connections or slower requests can be chance.
const REQUESTS_MIN: u64 = 3;
const ERRORS_PERCENT_MIN: u64 = 5;
/// Good requests can follow a change for this long, as its rollout takes time.
const ROLLOUT_TIME: SignedDuration = SignedDuration::from_mins(2);
const SLOW_REMEDY: &str = "No limit or shortage of the cluster was found to explain that. Check the application's logs, and what it waits for.";

/// A time in which requests were slow, or have failed.
pub(crate) struct Incident {
    pub(crate) finding: Finding,
    /// When it has begun, if the gateway has seen better requests before.
    pub(crate) start: Option<RangeInclusive<Timestamp>>,
}

fn sum(slots: &[TrafficSlot]) -> TrafficSlot {
    slots.iter().fold(TrafficSlot::default(), |mut sum, slot| {
        sum.age_ms = sum.age_ms.max(slot.age_ms);
        sum.latency_sum_ms += slot.latency_sum_ms;
        sum.errors += slot.errors;
        sum.connect_failures += slot.connect_failures;
        std::iter::zip(&mut sum.by_latency, slot.by_latency).for_each(|(sum, count)| *sum += count);
        sum
    })
}

fn average_ms(slot: &TrafficSlot) -> u64 {
    slot.latency_sum_ms / slot.requests().max(1)
}

/// Joins the slots of several nodes; the newest first.
fn merge(slots: &[TrafficSlot]) -> Vec<TrafficSlot> {
    let mut by_age: BTreeMap<u64, Vec<TrafficSlot>> = BTreeMap::new();
    for slot in slots.iter().filter(|slot| slot.requests() > 0) {
        let age = slot.age_ms / TrafficSlot::LENGTH_MS;
        by_age.entry(age).or_default().push(*slot);
    }
    by_age.values().map(|slots| sum(slots)).collect()
}

/// The newest slots while they are bad, and those before them.
fn split(
    slots: &[TrafficSlot],
    recent_ms: u64,
    is_bad: impl Fn(&TrafficSlot) -> bool,
) -> Option<(TrafficSlot, &[TrafficSlot])> {
    // A slot that has just begun has too few requests to end an incident.
    let is_young = |slot: &TrafficSlot| {
        slot.age_ms < TrafficSlot::LENGTH_MS / 3 && slot.requests() < REQUESTS_MIN
    };
    let skipped = usize::from(
        slots
            .first()
            .is_some_and(|slot| is_young(slot) && !is_bad(slot)),
    );
    let slots = &slots[skipped..];
    let (bad, earlier) = slots.split_at(slots.iter().take_while(|slot| is_bad(slot)).count());
    (bad.first()?.age_ms < recent_ms).then(|| (sum(bad), earlier))
}

fn incident(finding: Finding, bad: &TrafficSlot, last_good: Option<&TrafficSlot>) -> Incident {
    let latest = text::ago(bad.age_ms.saturating_sub(TrafficSlot::LENGTH_MS));
    Incident {
        finding: finding.since(text::ago(bad.age_ms)),
        start: last_good.map(|good| text::ago(good.age_ms) - ROLLOUT_TIME..=latest),
    }
}

fn slowness(slots: &[TrafficSlot]) -> Option<Incident> {
    [(SLOW_MS, 20), (SLOWER_MS, 50)]
        .into_iter()
        .find_map(|(latency_ms, percent_min)| {
            let is_slow = |s: &TrafficSlot| {
                text::percent(s.slower_than(latency_ms), s.requests()) >= percent_min
            };
            let (slow, earlier) = split(slots, SLOW_RECENT_MS, is_slow)?;
            let before = sum(earlier);
            let was_faster =
                !earlier.is_empty() && average_ms(&before) * SLOWDOWN_MIN <= average_ms(&slow);
            if latency_ms < SLOW_MS && !(was_faster && slow.requests() >= REQUESTS_MIN) {
                return None;
            }
            let mut message = format!(
                "the backends have taken {} on average to answer {}",
                text::milliseconds(average_ms(&slow)),
                text::count(slow.requests() as usize, "request")
            );
            if was_faster {
                message += &format!(", and {} before", text::milliseconds(average_ms(&before)));
            }
            let finding = Finding::unknown(message)
                .slow()
                .with_symptom(Symptom::Slowness);
            Some(incident(
                finding.with_remedy(SLOW_REMEDY),
                &slow,
                earlier.first().filter(|_| was_faster),
            ))
        })
}

fn errors(slots: &[TrafficSlot]) -> Option<Incident> {
    let is_failing =
        |s: &TrafficSlot| text::percent(s.errors.into(), s.requests()) >= ERRORS_PERCENT_MIN;
    let (failing, earlier) = split(slots, ERRORS_RECENT_MS, is_failing)?;
    let count = u64::from(failing.errors);
    if count < REQUESTS_MIN.min(failing.requests()) {
        return None;
    }
    let message = format!(
        "{count} of {} requests have got a status of 500 or above",
        failing.requests()
    );
    let finding = Finding::unknown(message).with_symptom(Symptom::Errors);
    Some(incident(
        finding.with_remedy("Check the logs of its pods."),
        &failing,
        earlier.first(),
    ))
}

/// `slots` are those of all nodes.
pub(crate) fn judge(slots: &[TrafficSlot]) -> Option<Incident> {
    let slots = merge(slots);
    slowness(&slots).or_else(|| errors(&slots))
}

/// The recent failed connections, if they are more than a rollout brings.
pub(crate) fn connect_failures(slots: &[TrafficSlot]) -> Option<u64> {
    let recent = slots.iter().filter(|slot| slot.age_ms < ERRORS_RECENT_MS);
    Some(recent.map(|slot| u64::from(slot.connect_failures)).sum()).filter(|n| *n >= REQUESTS_MIN)
}

#[cfg(test)]
pub(crate) mod tests {
    use kontiki_gateway::observations::LATENCY_BOUNDS_MS;

    use super::*;

    /// Ten requests with one latency.
    pub(crate) fn slot(age_seconds: u64, latency_ms: u64, errors: u32) -> TrafficSlot {
        let mut slot = TrafficSlot {
            age_ms: age_seconds * 1000,
            latency_sum_ms: 10 * latency_ms,
            errors,
            ..TrafficSlot::default()
        };
        slot.by_latency[LATENCY_BOUNDS_MS.partition_point(|bound| *bound <= latency_ms)] = 10;
        slot
    }

    #[test]
    fn only_the_newest_requests_decide() {
        for (slots, want) in [
            (vec![slot(10, 20, 0)], ""),
            (vec![slot(10, 400, 0), slot(60, 300, 0)], ""),
            (vec![slot(10, 20, 0), slot(60, 5000, 9)], ""),
            (vec![slot(900, 5000, 0)], ""),
            (vec![slot(10, 20, 1)], ""),
            (
                vec![slot(10, 5000, 0)],
                "5.0 s on average to answer 10 requests",
            ),
            (
                vec![slot(10, 400, 0), slot(60, 20, 0)],
                "10 requests, and 20 ms before",
            ),
            (
                vec![slot(10, 20, 2), slot(11, 20, 2)],
                "4 of 20 requests have got a status of 500 or above",
            ),
        ] {
            let message = judge(&slots).map_or_default(|incident| incident.finding.message);
            assert!(
                message.ends_with(want) && message.is_empty() == want.is_empty(),
                "{message} for {slots:?}"
            );
        }
    }
}

//! Whether the backends of an Ingress or a route have been slow, or have failed, and since when.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kontiki_gateway::observations::{LATENCY_BOUNDS_MS, TrafficSlot};

use crate::inquiry::{Finding, Symptom};
use crate::text;

/// Slow requests of this age count, unless faster ones have followed.
const SLOW_RECENT_MS: u64 = 5 * 60_000;
const ERRORS_RECENT_MS: u64 = 60_000;
/// A latency, the share of the requests that have it, and how many times faster the route must
/// have been for that to be slow.
const SLOW_LEVELS: [(u64, u64, u64); 4] = [
    (SLOW_MS, 20, 0),
    (250, 20, 4),
    (100, 50, 10),
    (SLOW_MS, 5, 0),
];
const SLOW_MS: u64 = 1000;
/// A route has become slow if it was so many times faster.
const SLOWDOWN_MIN: u64 = 4;
/// A busy machine can slow a fast route down by less than this factor, and to less than this time.
const CLEAR_SLOWDOWN_MIN: u64 = 8;
const CLEAR_SLOW_MS: u64 = 200;
/// No request with less is slow.
const FAST_MS: u64 = 100;
/// Fewer errors, failed connections or slower requests can be chance.
const REQUESTS_MIN: u64 = 3;
const ERRORS_PERCENT_MIN: u64 = 5;
const SLOW_REMEDY: &str = "No limit or shortage of the cluster was found to explain that. Check the application's logs, and what it waits for.";

/// The time in which good requests have turned into bad ones.
#[derive(Clone, Copy)]
pub(crate) struct Onset {
    /// Good requests have been answered after this time.
    pub(crate) last_good: Timestamp,
    /// Bad ones have been answered before this time.
    pub(crate) first_bad: Timestamp,
}

/// How well the start of an incident is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    /// No good request was seen before, so the onset is a guess.
    Unseen,
    /// The bad requests are as few, or as mild, as a rollout or a busy machine can bring.
    Faint,
    Clear,
}

/// A time in which requests were slow, or have failed.
pub(crate) struct Incident {
    pub(crate) finding: Finding,
    pub(crate) onset: Onset,
    pub(crate) timing: Timing,
}

/// What a change has done to the latency.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    Unclear,
    /// With the figures.
    Slower(String),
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

/// The newest slots while they are bad, and the good ones before them.
fn split(
    slots: &[TrafficSlot],
    recent_ms: u64,
    is_bad: impl Fn(&TrafficSlot) -> bool,
) -> Option<(&[TrafficSlot], &[TrafficSlot])> {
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
    let good = &earlier[..earlier.iter().take_while(|slot| !is_bad(slot)).count()];
    (bad.first()?.age_ms < recent_ms).then_some((bad, good))
}

/// The oldest slot, if it has good requests while nearly all later ones are bad.
fn turning_slot(
    bad: &[TrafficSlot],
    count_good: impl Fn(&TrafficSlot) -> u64,
) -> Option<&TrafficSlot> {
    let (oldest, later) = bad.split_last()?;
    let later = sum(later);
    let is_pure = later.requests() >= 2 && text::percent(count_good(&later), later.requests()) < 10;
    (is_pure && count_good(oldest) >= 2).then_some(oldest)
}

/// `count` of the requests in the slots `bad` are bad.
fn incident(
    finding: Finding,
    (bad, count): (&[TrafficSlot], u64),
    last_good: Option<&TrafficSlot>,
    is_strong: bool,
) -> Incident {
    /// Without good requests, changes of this time before the bad ones are worth naming.
    const LEAD_TIME: SignedDuration = SignedDuration::from_mins(5);
    let all = sum(bad);
    let since = text::ago(all.age_ms);
    let is_lasting = count >= 2 && (bad.len() > 1 || count * 2 >= all.requests());
    Incident {
        finding: finding.since(since),
        onset: Onset {
            last_good: last_good.map_or(since - LEAD_TIME, |good| text::ago(good.age_ms)),
            first_bad: text::ago(all.age_ms.saturating_sub(TrafficSlot::LENGTH_MS)),
        },
        timing: match last_good {
            None => Timing::Unseen,
            Some(_) if is_lasting && is_strong => Timing::Clear,
            Some(_) => Timing::Faint,
        },
    }
}

fn describe_latency(slot: &TrafficSlot) -> String {
    format!(
        "the backends have taken {} on average to answer {}",
        text::milliseconds(average_ms(slot)),
        text::count(slot.requests() as usize, "request")
    )
}

fn slowness(slots: &[TrafficSlot], level: (u64, u64, u64)) -> Option<Incident> {
    let (latency_ms, percent_min, slowdown_min) = level;
    let is_slow =
        |s: &TrafficSlot| text::percent(s.slower_than(latency_ms), s.requests()) >= percent_min;
    let (bad, good) = split(slots, SLOW_RECENT_MS, is_slow)?;
    let slow = sum(bad);
    let (slow_ms, count) = (average_ms(&slow), slow.slower_than(latency_ms));
    // The last good slot may have the first slow requests.
    let good_ms = [good, good.get(1..).unwrap_or_default()].into_iter();
    let good_ms = good_ms
        .filter(|slots| !slots.is_empty())
        .map(|slots| average_ms(&sum(slots)));
    let before = match good_ms.min() {
        Some(ms) => Some((&good[0], ms, "")),
        None => LATENCY_BOUNDS_MS.into_iter().find_map(|bound| {
            let slot = turning_slot(bad, |s| s.requests() - s.slower_than(bound))?;
            Some((slot, bound, "less than "))
        }),
    };
    let before = before.filter(|(_, ms, _)| ms * slowdown_min.max(SLOWDOWN_MIN) <= slow_ms);
    let is_blatant = slowdown_min == 0 && text::percent(count, slow.requests()) >= 20;
    if slowdown_min > 0 && before.is_none() || !is_blatant && count < REQUESTS_MIN {
        return None;
    }
    let mut message = describe_latency(&slow);
    if let Some((_, ms, bound)) = before {
        message += &format!(", and {bound}{} before", text::milliseconds(ms));
    }
    if count * 2 <= slow.requests() {
        message += &format!(
            ". Only {count} of them have taken {} or more, as if one pod or one path were slow",
            text::milliseconds(latency_ms)
        );
    }
    let is_strong = latency_ms >= SLOW_MS
        || slow_ms >= CLEAR_SLOW_MS
            && before.is_some_and(|(_, ms, _)| ms * CLEAR_SLOWDOWN_MIN <= slow_ms);
    let finding = Finding::unknown(message)
        .slow()
        .with_symptom(Symptom::Slowness);
    let turning = turning_slot(bad, |s| s.requests() - s.slower_than(latency_ms));
    let last_good = before.map(|(slot, ..)| turning.unwrap_or(slot));
    Some(incident(
        finding.with_remedy(SLOW_REMEDY),
        (bad, count),
        last_good,
        is_strong,
    ))
}

fn errors(slots: &[TrafficSlot]) -> Option<Incident> {
    let is_failing =
        |s: &TrafficSlot| text::percent(s.errors.into(), s.requests()) >= ERRORS_PERCENT_MIN;
    let (bad, good) = split(slots, ERRORS_RECENT_MS, is_failing)?;
    let failing = sum(bad);
    let count = u64::from(failing.errors);
    if count < REQUESTS_MIN.min(failing.requests()) {
        return None;
    }
    let message = format!(
        "{count} of {} requests have got a status of 500 or above",
        failing.requests()
    );
    let finding = Finding::unknown(message).with_symptom(Symptom::Errors);
    let count_good = |s: &TrafficSlot| s.requests().saturating_sub(s.errors.into());
    let last_good = turning_slot(bad, count_good).or(good.first());
    let finding = finding.with_remedy("Check the logs of its pods.");
    Some(incident(finding, (bad, count), last_good, true))
}

/// Whether the requests of the last half minute were fast and have succeeded.
pub(crate) fn is_healthy(slots: &[TrafficSlot]) -> bool {
    let mut slots = merge(slots);
    slots.retain(|slot| slot.age_ms < 2 * TrafficSlot::LENGTH_MS);
    let all = sum(&slots);
    all.requests() >= REQUESTS_MIN && all.errors == 0 && all.slower_than(FAST_MS) == 0
}

/// Compares the requests after a time with those before it.
pub(crate) fn effect(slots: &[TrafficSlot], time: Timestamp) -> Effect {
    let slots = merge(slots);
    let (after, before) = slots.split_at(slots.partition_point(|s| text::ago(s.age_ms) >= time));
    let is_recent = after.first().is_some_and(|s| s.age_ms < SLOW_RECENT_MS);
    let after = sum(after);
    if !is_recent || after.requests() < REQUESTS_MIN {
        return Effect::Unclear;
    }
    // The slot of the change has requests of both times, which can only hide a slowdown.
    let has_ended =
        |s: &TrafficSlot| text::ago(s.age_ms.saturating_sub(TrafficSlot::LENGTH_MS)) <= time;
    let ended = &before[before.partition_point(|s| !has_ended(s))..];
    let [ended_ms, before_ms] = [ended, before].map(|slots| {
        Some(sum(slots))
            .filter(|sum| sum.requests() >= REQUESTS_MIN)
            .map(|sum| average_ms(&sum))
    });
    let after_ms = average_ms(&after);
    match ended_ms.or(before_ms) {
        Some(ms) if after_ms >= (ms * 17 / 10).max(ms + FAST_MS) => Effect::Slower(format!(
            "{}, and {} before",
            describe_latency(&after),
            text::milliseconds(ms)
        )),
        _ if after_ms < FAST_MS || ended_ms.is_some_and(|ms| after_ms <= ms * 5 / 4) => {
            Effect::None
        }
        _ => Effect::Unclear,
    }
}

/// `slots` are those of all nodes.
pub(crate) fn judge(slots: &[TrafficSlot]) -> Option<Incident> {
    let slots = merge(slots);
    let mut levels = SLOW_LEVELS.into_iter();
    (levels.find_map(|level| slowness(&slots, level))).or_else(|| errors(&slots))
}

/// The recent failed connections, if they are more than a rollout brings.
pub(crate) fn connect_failures(slots: &[TrafficSlot]) -> Option<u64> {
    let recent = slots.iter().filter(|slot| slot.age_ms < ERRORS_RECENT_MS);
    Some(recent.map(|slot| u64::from(slot.connect_failures)).sum()).filter(|n| *n >= REQUESTS_MIN)
}

#[cfg(test)]
pub(crate) mod tests {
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
    fn the_start_of_an_incident_is_clear_only_after_good_requests() {
        let mixed = |age, fast: usize| {
            let mut all = vec![slot(age, 20, 0); fast];
            all.push(slot(age, 2000, 0));
            sum(&all)
        };
        for (slots, want) in [
            (vec![slot(10, 2000, 0)], Timing::Unseen),
            (vec![slot(10, 2000, 0), slot(40, 20, 0)], Timing::Clear),
            (vec![slot(10, 2000, 0), mixed(25, 1)], Timing::Clear),
            (vec![mixed(10, 1), mixed(25, 1)], Timing::Unseen),
            (vec![mixed(10, 2), slot(40, 20, 0)], Timing::Faint),
            (
                vec![mixed(10, 9), mixed(25, 9), slot(40, 20, 0)],
                Timing::Clear,
            ),
            (vec![slot(10, 300, 0), slot(40, 60, 0)], Timing::Faint),
            (vec![slot(10, 220, 0), slot(40, 10, 0)], Timing::Clear),
            (vec![slot(10, 20, 3), slot(40, 20, 0)], Timing::Faint),
            (vec![slot(10, 20, 10), slot(25, 20, 5)], Timing::Clear),
        ] {
            assert_eq!(judge(&slots).map(|i| i.timing), Some(want), "{slots:?}");
        }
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

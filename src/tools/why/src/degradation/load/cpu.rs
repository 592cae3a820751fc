//! A CPU limit that throttles a container, and a node whose CPUs are taken.

use jiff::SignedDuration;
use kontiki_kubelet::load::{ContainerCounters, Counters};

use super::{
    Episode, Judgement, LIMIT_RECENT_MS, Measured, SHORTAGE_RECENT_MS, Shortage, Sign, WORK_US_MIN,
    episode, present,
};
use crate::inquiry::Finding;
use crate::suspects::{Edit, Suspect};
use crate::text::{self, percent};

/// The period of a CPU limit.
pub(super) const PERIOD_MS: u64 = 100;
/// Less throttling in an interval is not noticed.
const THROTTLED_PERIODS_MIN: u64 = 15;
/// A container that reaches its limit for so long has more work than it may do.
const SATURATED_PERIODS_MIN: u64 = 50;
const SLOW_START_PERIODS_MIN: u64 = 30;
const CONTINUOUS_PERCENT_MIN: u64 = 70;
const MILD_PERCENT_MIN: u64 = 10;
const WAIT_US_MIN: u64 = 2_000_000;
/// A node that is so busy has no CPU left.
pub(super) const BUSY_PERCENT_MIN: u64 = 85;
const STEAL_PERCENT_MIN: u64 = 20;
const UNMEASURED_RECENT_MS: u64 = 30_000;
const SHARE_REMEDY: &str = "Raise its CPU request, which sets its share. Or limit or move what takes the CPUs, or add a node.";
/// Fewer replicas show in the others within this time.
const SCALING_TIME: SignedDuration = SignedDuration::from_mins(1);

/// Bursts that last a period or two are throttled in less than half of the periods, and are
/// delayed by little.
fn is_severe(c: &ContainerCounters) -> bool {
    let share = percent(c.throttled_periods, c.periods);
    let delay = percent(c.throttled_us, c.cpu_us.max(1));
    share >= 50 && delay >= 200
        || share >= 30 && delay >= 1000
        || share >= 80 && delay >= 40 && c.throttled_periods >= SATURATED_PERIODS_MIN
}

fn throttling_sign(c: &ContainerCounters, _duration_ms: u64) -> Sign {
    let is_bad = is_severe(c) && c.throttled_periods >= THROTTLED_PERIODS_MIN;
    let is_mostly_free = percent(c.throttled_periods, c.periods) < 50;
    Sign::of(
        is_bad,
        !is_severe(c) && is_mostly_free && c.cpu_us >= WORK_US_MIN,
    )
}

fn limit_text(measured: &Measured<'_>) -> String {
    let mut containers = measured.pod.containers();
    let container = containers.find(|c| c.name().get() == measured.load.name);
    let own = container.and_then(|c| c.resources().limits().entry("cpu").opt());
    let limit = own.or(measured.pod.spec().resources().limits().entry("cpu").opt());
    limit.map_or("its CPU limit".into(), |limit| {
        format!("its CPU limit of {limit}")
    })
}

fn at_limit(measured: &Measured<'_>, finding: Finding) -> Finding {
    finding.about_limit(measured.pod, &measured.load.name, "cpu")
}

/// Whether a start that was throttled throughout has gone on into the next interval, and ended
/// there.
fn is_end_of_start(measured: &Measured<'_>, episode: &Episode<ContainerCounters>) -> bool {
    let is_continuous = |c: &ContainerCounters, duration_ms| {
        percent(c.throttled_periods * PERIOD_MS, duration_ms) >= CONTINUOUS_PERCENT_MIN
    };
    let first = measured.load.intervals.last();
    measured
        .load
        .start
        .zip(first)
        .is_some_and(|(start, first)| {
            is_continuous(&start.counters, start.duration_ms)
                && (first.age_ms + first.duration_ms).abs_diff(start.age_ms) < PERIOD_MS
                && episode.counters == first.counters
                && !is_continuous(&first.counters, first.duration_ms)
        })
}

pub(super) fn throttling(measured: &Measured<'_>) -> Option<Judgement> {
    let Some(episode) = episode(&measured.intervals, LIMIT_RECENT_MS, throttling_sign) else {
        let c = measured
            .intervals
            .iter()
            .find(|i| i.counters.cpu_us >= WORK_US_MIN)?;
        let share = percent(c.counters.throttled_periods, c.counters.periods);
        return (share >= MILD_PERCENT_MIN && c.age_ms < SHORTAGE_RECENT_MS).then(|| {
            let subject = measured.subject();
            let limit = limit_text(measured);
            Judgement::Note(format!("{subject} reaches {limit} in {share} % of the periods in which it runs, and waits little for it"))
        });
    };
    if is_end_of_start(measured, &episode) {
        return None;
    }
    let c = &episode.counters;
    let mut message = format!(
        "{} is throttled by {} in {} % of the periods in which it runs, and has waited {} for {} of CPU time",
        measured.subject(),
        limit_text(measured),
        percent(c.throttled_periods, c.periods),
        text::milliseconds(c.throttled_us / 1000),
        text::milliseconds(c.cpu_us / 1000)
    );
    if episode.age_ms >= 60_000 {
        message += &format!(
            "; it has had little work for {}",
            text::milliseconds(episode.age_ms)
        );
    }
    let remedy =
        "Raise or remove its CPU limit. If many requests share it, more replicas help too.";
    let mut finding = Finding::cause(message, remedy).slow().since(episode.since);
    finding.evidence.more_load_within =
        Some(episode.since - SCALING_TIME..=episode.since + SCALING_TIME);
    let slowdown = 100 + percent(c.throttled_us, c.cpu_us.max(1));
    Some(Judgement::Finding(
        at_limit(measured, finding),
        slowdown,
        None,
    ))
}

pub(super) fn slow_start(measured: &Measured<'_>) -> Option<Judgement> {
    let start = measured
        .load
        .start
        .filter(|start| start.age_ms < SHORTAGE_RECENT_MS)?;
    let c = &start.counters;
    let mut later = measured.intervals.iter();
    let has_worked = later.any(|i| throttling_sign(&i.counters, i.duration_ms) == Sign::Good);
    if !is_severe(c) || c.throttled_periods < SLOW_START_PERIODS_MIN || has_worked {
        return None;
    }
    let message = format!(
        "{} was throttled by {} for {} of its first {}",
        measured.subject(),
        limit_text(measured),
        text::milliseconds(c.throttled_periods * PERIOD_MS),
        text::milliseconds(start.duration_ms)
    );
    let finding = match start.age_ms < super::PRESENT_MS_MIN {
        true => Finding::waiting(message),
        false => Finding::unknown(message),
    };
    let remedy =
        "Raise or remove its CPU limit if requests are slow too. Send some, and ask again.";
    let finding = finding.slow().with_remedy(remedy);
    Some(Judgement::SlowStart(at_limit(measured, finding)))
}

/// The wait for a CPU that no limit explains.
pub(super) fn unthrottled_wait_us(c: &ContainerCounters) -> u64 {
    c.cpu_wait_us.saturating_sub(c.throttled_us)
}

fn contention_sign(c: &ContainerCounters, duration_ms: u64) -> Sign {
    let wait_us = unthrottled_wait_us(c);
    let share = percent(wait_us, duration_ms * 1000);
    let is_long = share >= 20 && wait_us >= c.cpu_us || share >= 5 && wait_us >= 3 * c.cpu_us;
    Sign::of(
        is_long && wait_us >= WAIT_US_MIN,
        c.cpu_us >= WORK_US_MIN && wait_us < c.cpu_us / 2,
    )
}

/// With cgroup v1, the waits of short-lived processes are lost.
pub(super) fn unmeasured_contention(measured: &Measured<'_>) -> Option<Judgement> {
    let recent = measured
        .intervals
        .iter()
        .filter(|i| i.age_ms < UNMEASURED_RECENT_MS);
    let c = recent.fold(ContainerCounters::default(), |sum, i| sum.plus(&i.counters));
    let (node, _) = present(&measured.pod_load.node);
    let busy = percent(node.busy_us, node.capacity_us);
    if busy < BUSY_PERCENT_MIN || c.unwatched_cpu_us < WORK_US_MIN.max(c.cpu_us / 2) {
        return None;
    }
    let mut finding = Finding::unknown(format!(
        "{} probably waits for a CPU: the CPUs of its node {} are {busy} % busy. The waits of its short-lived processes cannot be measured with cgroup v1",
        measured.subject(),
        measured.pod.node_name()
    ));
    let busy_time = episode(&measured.pod_load.node, SHORTAGE_RECENT_MS, |c, _| {
        Sign::of(percent(c.busy_us, c.capacity_us) >= BUSY_PERCENT_MIN, true)
    });
    // A node that was busy in all intervals does not show when that began.
    let known_ms = measured.pod_load.node.iter().map(|i| i.duration_ms).sum();
    let onset = busy_time.filter(|episode| episode.duration_ms < known_ms);
    finding.evidence.since = onset.map(|episode| episode.since);
    finding.evidence.is_wait_unmeasured = true;
    Some(Judgement::Finding(
        finding.slow().with_remedy(SHARE_REMEDY),
        100,
        Some(Shortage::Cpu),
    ))
}

pub(super) fn contention(measured: &Measured<'_>) -> Option<Judgement> {
    let episode = episode(&measured.intervals, SHORTAGE_RECENT_MS, contention_sign)?;
    let c = &episode.counters;
    let (node, node_ms) = present(&measured.pod_load.node);
    let busy = percent(node.busy_us, node.capacity_us);
    let node_name = measured.pod.node_name();
    let waited = format!(
        "{} has waited {} for a CPU, and got {}",
        measured.subject(),
        text::milliseconds(unthrottled_wait_us(c) / 1000),
        text::milliseconds(c.cpu_us / 1000)
    );
    let own_share = percent(
        c.per_second(episode.duration_ms).cpu_us,
        node.per_second(node_ms).busy_us,
    );
    let steal = percent(node.steal_us, node.capacity_us);
    let finding = if busy < BUSY_PERCENT_MIN {
        if episode.age_ms >= super::PRESENT_MS_MIN {
            return Some(Judgement::Note(format!(
                "{waited}, but its node {node_name} has CPU time left again"
            )));
        }
        Finding::unknown(format!("{waited}, although its node {node_name} is only {busy} % busy"))
            .with_remedy("The load may have just begun, or the container may be bound to a few CPUs. Ask again in a minute.")
    } else if steal >= STEAL_PERCENT_MIN {
        Finding::cause(
            format!(
                "{waited}: the hypervisor gives {steal} % of the CPU time of its node {node_name} to other machines"
            ),
            "Use a machine type with dedicated CPUs, or check the machine's CPU credits.",
        )
    } else if own_share >= 50 {
        let message = format!(
            "{waited}: it uses most of the CPUs of its node {node_name} itself, and has work for more"
        );
        let finding = Finding::unknown(message).slow().since(episode.since);
        let remedy = "If it is too slow, add replicas on other nodes, or use a larger node.";
        return Some(Judgement::Finding(finding.with_remedy(remedy), 100, None));
    } else {
        Finding::cause(
            format!("{waited}: the CPUs of its node {node_name} are {busy} % busy"),
            SHARE_REMEDY,
        )
    };
    let request = Suspect::container(
        measured.pod,
        &measured.load.name,
        &["resources.requests.cpu"],
    );
    let finding = finding
        .slow()
        .since(episode.since)
        .suspecting([request.with(Edit::Reduced)]);
    let slowdown = 100 + percent(unthrottled_wait_us(c), c.cpu_us.max(1));
    Some(Judgement::Finding(finding, slowdown, Some(Shortage::Cpu)))
}

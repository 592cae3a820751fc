//! Judges what a kubelet has measured: whether a limit or a shortage slows a container down.
//!
//! Only the container's own waits count. A busy node alone is no finding.

mod cpu;
mod disk;
mod memory;
pub(crate) mod neighbours;
mod network;
#[cfg(test)]
pub(crate) mod tests;

use jiff::Timestamp;
use kontiki_kubelet::load::{ContainerCounters, ContainerLoad, Counters, Interval, PodLoad};

use crate::inquiry::Finding;
use crate::objects::Pod;
use crate::text;

/// A limit stays, so its effect counts for long. A shortage passes.
const LIMIT_RECENT_MS: u64 = 5 * 60_000;
const SHORTAGE_RECENT_MS: u64 = 90_000;
/// A container that has used this much CPU time without waiting is not held up.
const WORK_US_MIN: u64 = 200_000;
/// The present state of a node covers at least this time.
const PRESENT_MS_MIN: u64 = 3000;

/// What the pods of a node compete for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Cpu,
    Memory,
    Disk,
}

/// What an interval shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    Bad,
    Good,
    /// Too little has happened to tell.
    Quiet,
}

impl Sign {
    fn of(is_bad: bool, is_good: bool) -> Sign {
        match (is_bad, is_good) {
            (true, _) => Sign::Bad,
            (false, true) => Sign::Good,
            (false, false) => Sign::Quiet,
        }
    }
}

/// The sum of the bad intervals since the last good one.
struct Episode<T> {
    counters: T,
    duration_ms: u64,
    /// The time since the end of the newest.
    age_ms: u64,
    since: Timestamp,
}

/// `None` if a good interval has followed the last bad one, or that is older than `recent_ms`.
fn episode<T: Counters>(
    intervals: &[Interval<T>],
    recent_ms: u64,
    judge: impl Fn(&T, u64) -> Sign,
) -> Option<Episode<T>> {
    let mut found: Option<Episode<T>> = None;
    let mut start_age_ms = 0;
    for interval in intervals {
        let sign = judge(&interval.counters, interval.duration_ms);
        if sign == Sign::Good || interval.age_ms > start_age_ms + recent_ms {
            break;
        }
        if sign == Sign::Bad {
            start_age_ms = interval.age_ms + interval.duration_ms;
            let newer = found.as_ref();
            found = Some(Episode {
                counters: newer
                    .map_or_default(|e| e.counters)
                    .plus(&interval.counters),
                duration_ms: newer.map_or(0, |e| e.duration_ms) + interval.duration_ms,
                age_ms: newer.map_or(interval.age_ms, |e| e.age_ms),
                since: text::ago(start_age_ms),
            });
        }
    }
    found
}

/// The growth in the newest intervals, with their length.
fn present<T: Counters>(intervals: &[Interval<T>]) -> (T, u64) {
    let mut sum = (T::default(), 0);
    for interval in intervals.iter().take_while(|i| i.age_ms < PRESENT_MS_MIN) {
        sum = (sum.0.plus(&interval.counters), sum.1 + interval.duration_ms);
    }
    sum
}

/// What the load of a container shows.
pub(crate) enum Judgement {
    /// With how many times slower the container is for it, in percent, and what others have a share
    /// in.
    Finding(Finding, u64, Option<Shortage>),
    /// The CPU limit has held up the container's first seconds, which may have had requests.
    SlowStart(Finding),
    /// It is the cause if a change accounts for it.
    Guess(Finding),
    Note(String),
}

/// A container with its load.
struct Measured<'a> {
    pod: &'a Pod,
    pod_load: &'a PodLoad,
    load: &'a ContainerLoad,
    /// Those after its start.
    intervals: Vec<Interval<ContainerCounters>>,
}

impl Measured<'_> {
    fn subject(&self) -> String {
        format!(
            "the container {} of the pod {}",
            self.load.name, self.pod.metadata.name
        )
    }
}

/// The intervals that lie mostly after the pod has first become ready.
fn after_start(pod: &Pod, load: &ContainerLoad) -> Vec<Interval<ContainerCounters>> {
    let has_been_ready_before = !load.readiness_loss_ages_ms.is_empty();
    let ready_since = pod
        .readiness_changed_at()
        .filter(|_| pod.is_ready() && !has_been_ready_before);
    let ready_ms = ready_since.map(|since| Timestamp::now().duration_since(since).as_millis());
    let ready_ms = ready_ms.map_or(u64::MAX, |ms| ms.try_into().unwrap_or(0));
    let is_after = |i: &&Interval<ContainerCounters>| {
        let unready_ms = (i.age_ms + i.duration_ms).saturating_sub(ready_ms);
        let throttled_ms = i.counters.throttled_periods * cpu::PERIOD_MS;
        unready_ms == 0
            || unready_ms * 2 <= i.duration_ms
                && (throttled_ms == 0 || throttled_ms > unready_ms * 2)
    };
    load.intervals.iter().filter(is_after).copied().collect()
}

/// For each container, the first finding and the notes before it.
pub(crate) fn judge(pod: &Pod, pod_load: &PodLoad) -> Vec<Judgement> {
    let mut all = Vec::new();
    for load in &pod_load.containers {
        let measured = Measured {
            pod,
            pod_load,
            load,
            intervals: after_start(pod, load),
        };
        // A lack of memory brings I/O, and throttling counts as a wait for a CPU. A guess comes
        // after all that was measured.
        let rules = [
            memory::kills,
            memory::thrashing,
            cpu::throttling,
            disk::limit,
            disk::latency,
            cpu::contention,
            memory::fullness,
            memory::uncached_reads,
            disk::blocked,
            cpu::slow_start,
            network::backlog,
            cpu::unmeasured_contention,
        ];
        for judgement in rules.into_iter().filter_map(|rule| rule(&measured)) {
            let is_note = matches!(judgement, Judgement::Note(_));
            all.push(judgement);
            if !is_note {
                break;
            }
        }
    }
    all
}

//! A container at its memory limit, and a node that lacks memory.

use kontiki_kubelet::load::ContainerCounters;

use super::{
    Judgement, LIMIT_RECENT_MS, Measured, SHORTAGE_RECENT_MS, Shortage, Sign, WORK_US_MIN, episode,
    present,
};
use crate::inquiry::Finding;
use crate::text::{self, percent};

const RAISE_LIMIT: &str = "Raise its memory limit and request, or make it use less.";
/// The shares of the limit from which memory that cannot be reclaimed is a note, a doubt and a
/// cause. Caches fill any limit, and do not count.
const FULL_PERCENT_MIN: [u64; 3] = [80, 90, 95];
const REFAULT_BYTES_PER_SECOND_MIN: u64 = 2 << 20;
const REFAULT_BYTES_MIN: u64 = 32 << 20;
pub(super) const STALL_PERCENT_MIN: u64 = 10;
const STALL_US_MIN: u64 = 1_000_000;

fn at_limit(measured: &Measured<'_>, finding: Finding, slowdown: u64) -> Judgement {
    let finding = finding.about_limit(measured.pod, &measured.load.name, "memory");
    Judgement::Finding(finding, slowdown, None)
}

/// The limit, if memory and caches fill it.
fn reached_limit(measured: &Measured<'_>) -> Option<u64> {
    let load = measured.load;
    load.memory_limit_bytes.filter(|limit| {
        percent(load.memory_bytes, *limit).max(load.pod_memory_percent) >= FULL_PERCENT_MIN[1]
    })
}

/// With cgroup v1, the container goes on if the kernel kills another than its first process.
pub(super) fn kills(measured: &Measured<'_>) -> Option<Judgement> {
    let has_kills = |c: &ContainerCounters, _| Sign::of(c.oom_kills > 0, false);
    let all = Vec::from_iter(
        measured
            .load
            .intervals
            .iter()
            .copied()
            .chain(measured.load.start),
    );
    let episode = episode(&all, LIMIT_RECENT_MS, has_kills)?;
    let limit = measured.load.memory_limit_bytes;
    let message = format!(
        "{} runs, but the kernel has killed {} of its processes for lack of memory; {}",
        measured.subject(),
        episode.counters.oom_kills,
        limit.map_or("it has no limit".into(), |limit| format!(
            "its limit is {}",
            text::bytes(limit)
        ))
    );
    Some(at_limit(
        measured,
        Finding::cause(message, RAISE_LIMIT).since(episode.since),
        u64::MAX,
    ))
}

fn thrashing_sign(c: &ContainerCounters, duration_ms: u64) -> Sign {
    let rereads = c.per_second(duration_ms).refault_bytes >= REFAULT_BYTES_PER_SECOND_MIN;
    let stalls = percent(c.memory_wait_us, duration_ms * 1000) >= STALL_PERCENT_MIN;
    Sign::of(
        rereads && c.refault_bytes >= REFAULT_BYTES_MIN
            || stalls && c.memory_wait_us >= STALL_US_MIN,
        c.cpu_us >= WORK_US_MIN && !rereads && !stalls,
    )
}

pub(super) fn thrashing(measured: &Measured<'_>) -> Option<Judgement> {
    let episode = episode(&measured.intervals, SHORTAGE_RECENT_MS, thrashing_sign)?;
    let rates = episode.counters.per_second(episode.duration_ms);
    let effect = match rates.refault_bytes >= REFAULT_BYTES_PER_SECOND_MIN {
        true => format!(
            "reads {} a second again that the kernel has had to drop",
            text::bytes(rates.refault_bytes)
        ),
        false => format!(
            "waits for memory {} % of the time",
            percent(rates.memory_wait_us, 1_000_000)
        ),
    };
    let subject = measured.subject();
    if let Some(limit) = reached_limit(measured) {
        let message = format!(
            "{subject} is at its memory limit of {}, and {effect}",
            text::bytes(limit)
        );
        let finding = Finding::cause(message, RAISE_LIMIT)
            .slow()
            .since(episode.since);
        return Some(at_limit(measured, finding, 1000));
    }
    let (node, node_ms) = present(&measured.pod_load.node);
    (percent(node.memory_stall_us, node_ms * 1000) >= STALL_PERCENT_MIN).then(|| {
        let finding = Finding::cause(
            format!(
                "{subject} {effect}: its node {} lacks memory",
                measured.pod.node_name()
            ),
            "Give the pods memory requests that match their use, move some away, or add memory.",
        );
        Judgement::Finding(
            finding.slow().since(episode.since),
            1000,
            Some(Shortage::Memory),
        )
    })
}

/// The kernel counts no refaults of a file whose inode it has dropped too. Then only the reads
/// show, and they look like those of a container that reads more data once than any cache holds.
pub(super) fn uncached_reads(measured: &Measured<'_>) -> Option<Judgement> {
    let limit = reached_limit(measured)?;
    let episode = episode(&measured.intervals, SHORTAGE_RECENT_MS, |c, duration_ms| {
        let reads = c.per_second(duration_ms).cache_miss_bytes() >= REFAULT_BYTES_PER_SECOND_MIN;
        Sign::of(reads, c.cpu_us >= WORK_US_MIN)
    })?;
    if episode.counters.cache_miss_bytes() < REFAULT_BYTES_MIN.max(2 * limit) {
        return None;
    }
    let message = format!(
        "{} is at its memory limit of {}, and reads {} a second from disks that do not stay in its cache",
        measured.subject(),
        text::bytes(limit),
        text::bytes((episode.counters.per_second(episode.duration_ms)).cache_miss_bytes())
    );
    let remedy = "If it reads the same files again and again, raise its memory limit and request.";
    let finding = Finding::unknown(message).with_remedy(remedy);
    let finding = finding.slow().since(episode.since);
    let finding = finding.about_limit(measured.pod, &measured.load.name, "memory");
    Some(Judgement::Guess(finding))
}

pub(super) fn fullness(measured: &Measured<'_>) -> Option<Judgement> {
    let limit = measured.load.memory_limit_bytes?;
    let share = percent(measured.load.unreclaimable_bytes, limit);
    let message = format!(
        "{} uses {share} % of its memory limit of {} without caches, and is killed if it needs more than that",
        measured.subject(),
        text::bytes(limit)
    );
    let finding = match FULL_PERCENT_MIN.iter().filter(|min| share >= **min).count() {
        0 => return None,
        1 => return Some(Judgement::Note(message)),
        2 => Finding::unknown(message).with_remedy(RAISE_LIMIT),
        _ => Finding::cause(message, RAISE_LIMIT),
    };
    Some(at_limit(measured, finding.at_risk(), 0))
}

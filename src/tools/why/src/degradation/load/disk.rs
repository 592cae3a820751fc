//! A slow disk under a container, and a limit of its I/O.

use kontiki_kubelet::load::{
    ContainerCounters, Counters, DiskCounters, DiskLoad, IoLimit, IoLimitKind,
};

use super::{
    Episode, Judgement, LIMIT_RECENT_MS, Measured, SHORTAGE_RECENT_MS, Shortage, Sign, episode,
    present,
};
use crate::inquiry::Finding;
use crate::text::{self, percent};

/// An operation takes this long only on a disk that is slow or overloaded.
const SLOW_MS: u64 = 50;
/// The same without the wait for other operations. A rotating disk needs about 10 ms.
const SLOW_ALONE_MS: u64 = 25;
/// The same for a disk that is always busy, if the container is seen to wait.
const CROWDED_MS: u64 = 10;
/// Less waiting in an interval is not noticed.
const WAIT_MS_MIN: u64 = 2000;
/// Under lower limits, each single request is slow.
const TIGHT_OPERATIONS: u64 = 1000 / SLOW_MS;
const TIGHT_BYTES: u64 = 1 << 20;
const LIMIT_USED_PERCENT_MIN: u64 = 70;
/// The least that an operation reads or writes.
const BLOCK_BYTES: u64 = 4096;
const BLOCKED_PERCENT_MIN: u64 = 50;
const STALLED_PERCENT_MIN: u64 = 80;
const IO_WAIT_PERCENT_MIN: u64 = 20;

/// Whether the container waits for I/O now.
fn is_waiting(measured: &Measured<'_>) -> bool {
    let (c, duration_ms) = present(&measured.intervals);
    measured.load.blocked_percent >= BLOCKED_PERCENT_MIN
        || percent(c.io_wait_us, duration_ms * 1000) >= IO_WAIT_PERCENT_MIN
}

fn describe_disk(measured: &Measured<'_>, device: &str) -> String {
    let disk = measured.pod_load.disks.iter().find(|d| d.device == device);
    let node = measured.pod.node_name();
    match disk.map_or_default(|d| d.volumes.join(" and ")) {
        volumes if volumes.is_empty() => format!("the disk {device} of the node {node}"),
        volumes => format!("the disk {device} of the node {node}, which has its volume {volumes}"),
    }
}

fn limit_episode(
    measured: &Measured<'_>,
    limit: &IoLimit,
) -> Option<(Episode<ContainerCounters>, &'static str)> {
    let (count, unit, tight): (fn(&ContainerCounters) -> u64, _, _) = match limit.kind {
        IoLimitKind::Reads => (|c| c.reads, "reads", TIGHT_OPERATIONS),
        IoLimitKind::Writes => (|c| c.writes, "writes", TIGHT_OPERATIONS),
        IoLimitKind::ReadBytes => (|c| c.read_bytes, "read", TIGHT_BYTES),
        IoLimitKind::WrittenBytes => (|c| c.written_bytes, "written", TIGHT_BYTES),
    };
    let is_waiting = is_waiting(measured);
    let judge = |c: &ContainerCounters, duration_ms| {
        let needed_ms = count(c).saturating_mul(1000) / limit.per_second.max(1);
        let used = percent(needed_ms, duration_ms);
        // The limit may have come, or the work begun, within the interval.
        let is_held =
            used >= LIMIT_USED_PERCENT_MIN || limit.per_second <= tight || is_waiting && used >= 20;
        Sign::of(
            needed_ms >= WAIT_MS_MIN && is_held,
            needed_ms >= WAIT_MS_MIN,
        )
    };
    let mut intervals = measured.intervals.clone();
    // What has far exceeded the limit was not under it: it has come later, or counts another disk.
    let exceeds = |c: &ContainerCounters, ms| count(&c.per_second(ms)) > limit.per_second * 3;
    intervals.retain(|i| !exceeds(&i.counters, i.duration_ms) || is_waiting && i.age_ms == 0);
    Some((episode(&intervals, LIMIT_RECENT_MS, judge)?, unit))
}

pub(super) fn limit(measured: &Measured<'_>) -> Option<Judgement> {
    let mut limits = measured.load.io_limits.iter();
    let (limit, (episode, unit)) = limits.find_map(|l| Some((l, limit_episode(measured, l)?)))?;
    let amount = match limit.kind {
        IoLimitKind::Reads | IoLimitKind::Writes => limit.per_second.to_string(),
        IoLimitKind::ReadBytes | IoLimitKind::WrittenBytes => text::bytes(limit.per_second),
    };
    let finding = Finding::cause(
        format!(
            "the I/O of {} is throttled: it reaches its cgroup's limit of {amount} {unit} a second on {}",
            measured.subject(),
            describe_disk(measured, &limit.device)
        ),
        "Raise or remove the limit on the node: io.max of the cgroup, or blkio.throttle with cgroup v1. Kontiki sets none; a block I/O class of the runtime, systemd or a tool does.",
    );
    Some(Judgement::Finding(
        finding.slow_disk().since(episode.since),
        1000,
        None,
    ))
}

/// A disk that completes nothing has only its busy time.
pub(super) fn latency_ms(c: &DiskCounters) -> u64 {
    c.wait_ms.max(c.busy_ms) / c.operations.max(1)
}

/// `is_waited_for` also finds a disk that is always busy.
pub(super) fn slow_episode(disk: &DiskLoad, is_waited_for: bool) -> Option<Episode<DiskCounters>> {
    episode(&disk.intervals, SHORTAGE_RECENT_MS, |c, duration_ms| {
        let busy = percent(c.busy_ms, duration_ms);
        // In a short burst, operations wait for one another on any disk.
        let is_slow = c.busy_ms / c.operations.max(1) >= SLOW_ALONE_MS
            || busy >= 50 && latency_ms(c) >= SLOW_MS
            || busy >= 80 && latency_ms(c) >= CROWDED_MS && is_waited_for;
        Sign::of(
            is_slow && c.busy_ms >= WAIT_MS_MIN,
            c.operations >= 10 && latency_ms(c) < CROWDED_MS,
        )
    })
}

pub(super) fn latency(measured: &Measured<'_>) -> Option<Judgement> {
    let is_waiting = is_waiting(measured);
    let recent = measured
        .intervals
        .iter()
        .filter(|i| i.age_ms < SHORTAGE_RECENT_MS);
    let own = recent.fold(ContainerCounters::default(), |sum, i| sum.plus(&i.counters));
    let disks = measured.pod_load.disks.iter();
    let slow = disks.filter_map(|disk| Some((disk, slow_episode(disk, is_waiting)?)));
    let (disk, episode) =
        slow.max_by_key(|(disk, e)| (!disk.volumes.is_empty(), latency_ms(&e.counters)))?;
    let c = &episode.counters;
    let operations = match own.reads + own.writes {
        // Without counts for each disk, only its volumes say which one it has used.
        0 if !disk.volumes.is_empty() => own.disk_bytes() / BLOCK_BYTES,
        operations => operations,
    };
    if operations * latency_ms(c) < WAIT_MS_MIN && !is_waiting {
        return None;
    }
    let finding = Finding::cause(
        format!(
            "{} waits for {}: an operation takes {} on average, and the disk is busy {} % of the time",
            measured.subject(),
            describe_disk(measured, &disk.device),
            text::milliseconds(latency_ms(c)),
            percent(c.busy_ms, episode.duration_ms).min(100)
        ),
        "Move what else uses the disk, or move the volume to a faster one. In a cloud, check the disk's limits and burst credits.",
    );
    Some(Judgement::Finding(
        finding.slow_disk().since(episode.since),
        1000,
        Some(Shortage::Disk),
    ))
}

/// Whether the container is blocked nearly all the time, and none of its disks has much to do.
fn is_blocked_above_disks(measured: &Measured<'_>) -> bool {
    let is_idle = |disk: &DiskLoad| {
        let (c, duration_ms) = present(&disk.intervals);
        percent(c.busy_ms, duration_ms) < IO_WAIT_PERCENT_MIN
    };
    let disks = &measured.pod_load.disks;
    measured.load.blocked_percent >= STALLED_PERCENT_MIN
        && !disks.is_empty()
        && disks.iter().all(is_idle)
}

/// A container that is blocked for a reason that its disks do not show.
pub(super) fn blocked(measured: &Measured<'_>) -> Option<Judgement> {
    let (c, duration_ms) = present(&measured.intervals);
    let subject = measured.subject();
    let state = if measured.load.blocked_percent >= 100 && !c.has_io() && duration_ms > 0 {
        "completes no I/O, as with a file server or a disk that does not answer"
    } else if c.has_io() && is_blocked_above_disks(measured) {
        "waits for its storage while its disks are idle, as with a slow file server or a frozen file system"
    } else {
        let note = || {
            Judgement::Note(format!(
                "{subject} spends much of its time in I/O, on disks that answer quickly"
            ))
        };
        return (is_waiting(measured) && c.has_io()).then(note);
    };
    let finding = Finding::unknown(format!("{subject} is blocked in the kernel and {state}"));
    let remedy = "Check the storage behind its volumes, and `dmesg` on its node.";
    Some(Judgement::Finding(
        finding.slow_disk().with_remedy(remedy),
        100,
        None,
    ))
}

//! Finds the pods that use most of a scarce resource, and whether a node is overloaded.

use kontiki_kubelet::load::{ContainerCounters, NodeLoad, PodRates};

use super::{Shortage, cpu, disk, memory, present};
use crate::inquiry::Finding;
use crate::text::{self, percent};

const NAMED_MAX: usize = 3;
/// A pod with a smaller share of what all use is not named.
const SHARE_PERCENT_MIN: u64 = 15;
/// An operation loads a disk about as much as so many bytes.
const BYTES_PER_OPERATION: u64 = 32 << 10;
const DISK_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// A pod that waits so long in each second lacks CPU time.
const WAIT_US_MIN: u64 = 200_000;

fn amount(pod: &PodRates, shortage: Shortage) -> u64 {
    let c = &pod.per_second;
    match shortage {
        Shortage::Cpu => c.cpu_us,
        Shortage::Memory => pod.unreclaimable_bytes,
        Shortage::Disk => c.disk_bytes() + (c.reads + c.writes) * BYTES_PER_OPERATION,
    }
}

fn cpus(us_per_second: u64) -> String {
    format!("{:.1} CPUs", us_per_second as f64 / 1e6)
}

/// Names the largest users, other than the pod `own`.
pub(crate) fn describe(load: &NodeLoad, shortage: Shortage, own: (&str, &str)) -> Option<String> {
    let of_pods: u64 = load.pods.iter().map(|pod| amount(pod, shortage)).sum();
    let (node, node_ms) = present(&load.node);
    let total = match shortage {
        Shortage::Cpu => of_pods.max(node.per_second(node_ms).busy_us),
        Shortage::Memory => of_pods,
        Shortage::Disk => of_pods.max(DISK_BYTES_PER_SECOND_MIN * 100 / SHARE_PERCENT_MIN),
    };
    let mut others = Vec::from_iter(load.pods.iter().filter(|pod| {
        (&*pod.namespace, &*pod.name) != own
            && percent(amount(pod, shortage), total) >= SHARE_PERCENT_MIN
    }));
    others.sort_by_key(|pod| std::cmp::Reverse(amount(pod, shortage)));
    let mut parts = Vec::from_iter(others.iter().take(NAMED_MAX).map(|pod| {
        let c = &pod.per_second;
        let usage = match shortage {
            Shortage::Cpu => format!("uses {}", cpus(c.cpu_us)),
            Shortage::Memory => format!("uses {}", text::bytes(pod.unreclaimable_bytes)),
            Shortage::Disk => format!("reads and writes {} a second", text::bytes(c.disk_bytes())),
        };
        format!("the pod {}/{} {usage}", pod.namespace, pod.name)
    }));
    if shortage == Shortage::Cpu && of_pods < total / 2 {
        parts.push(format!(
            "processes outside of pods use {}",
            cpus(total - of_pods)
        ));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Whether other pods than `own` use most of the CPU time that the node spends.
pub(crate) fn take_most_cpus(load: &NodeLoad, own: (&str, &str)) -> bool {
    let others = load
        .pods
        .iter()
        .filter(|pod| (&*pod.namespace, &*pod.name) != own);
    let (node, node_ms) = present(&load.node);
    let used_us: u64 = others.map(|pod| pod.per_second.cpu_us).sum();
    percent(used_us, node.per_second(node_ms).busy_us) >= 50
}

/// A shortage from which the pods of a node suffer.
pub(crate) fn judge_node(name: &str, load: &NodeLoad) -> Option<Finding> {
    let (node, node_ms) = present(&load.node);
    let busy = percent(node.busy_us, node.capacity_us);
    let stall = percent(node.memory_stall_us, node_ms * 1000);
    let rates = || load.pods.iter().map(|pod| &pod.per_second);
    let waiting = rates().filter(|c| cpu::unthrottled_wait_us(c) >= WAIT_US_MIN.max(c.cpu_us));
    let waiting = waiting.count();
    let slow_disk = load
        .disks
        .iter()
        .find_map(|d| Some((d, disk::slow_episode(d, false)?)));
    let (shortage, message, remedy) = if stall >= memory::STALL_PERCENT_MIN && node_ms > 0 {
        (
            Shortage::Memory,
            format!("all work on the node {name} waits for memory {stall} % of the time"),
            "Raise the limit of a container that is at it, move pods away, or add memory.",
        )
    } else if busy >= cpu::BUSY_PERCENT_MIN && waiting > 0 {
        (
            Shortage::Cpu,
            format!(
                "the CPUs of the node {name} are {busy} % busy, which holds up {}",
                text::count(waiting, "pod")
            ),
            "Limit or move what takes the CPUs, or add a node.",
        )
    } else {
        let (disk, episode) = slow_disk.filter(|_| rates().any(ContainerCounters::has_io))?;
        let latency = text::milliseconds(disk::latency_ms(&episode.counters));
        (
            Shortage::Disk,
            format!(
                "an operation on the disk {} of the node {name} takes {latency} on average",
                disk.device
            ),
            "Move what loads the disk, or use a faster one.",
        )
    };
    let users = describe(load, shortage, ("", "")).map_or_default(|users| format!("; {users}"));
    Some(Finding::cause(message + &users, remedy).slow())
}

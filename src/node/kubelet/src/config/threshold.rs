//! The eviction thresholds that the settings give, and what their signals stand for. No I/O.

use std::fmt;
use std::time::Duration;

use kontiki_config::{KubeletSettings, Signal, ThresholdValue};

/// A condition of the node that signals cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are core/v1's")]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

/// The resource whose usage ranks pods for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StarvedResource {
    /// Memory.
    Memory,
    /// Space on a disk.
    Storage,
    /// Inodes of a disk.
    Inodes,
    /// Processes and threads.
    Pids,
}

impl StarvedResource {
    /// The resource that pods are evicted for at a signal.
    pub fn of(signal: Signal) -> StarvedResource {
        match signal {
            Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => StarvedResource::Memory,
            Signal::NodeFsAvailable | Signal::ImageFsAvailable => StarvedResource::Storage,
            Signal::NodeFsInodesFree | Signal::ImageFsInodesFree => StarvedResource::Inodes,
            Signal::PidAvailable => StarvedResource::Pids,
        }
    }
}

impl Pressure {
    /// The node condition that a signal causes.
    pub fn of(signal: Signal) -> Pressure {
        match StarvedResource::of(signal) {
            StarvedResource::Memory => Pressure::Memory,
            StarvedResource::Storage | StarvedResource::Inodes => Pressure::Disk,
            StarvedResource::Pids => Pressure::Pid,
        }
    }

    /// The type of the node's condition.
    pub fn condition(self) -> &'static str {
        match self {
            Pressure::Memory => "MemoryPressure",
            Pressure::Disk => "DiskPressure",
            Pressure::Pid => "PIDPressure",
        }
    }
}

impl fmt::Display for StarvedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StarvedResource::Memory => "memory",
            StarvedResource::Storage => "ephemeral-storage",
            StarvedResource::Inodes => "inodes",
            StarvedResource::Pids => "pids",
        })
    }
}

/// An eviction threshold: the minimum available amount of a resource.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    /// The resource.
    pub signal: Signal,
    /// The minimum amount that has to be available.
    pub value: ThresholdValue,
    /// How long the threshold must be met before pods are evicted; zero for a hard threshold.
    pub grace_period: Duration,
    /// The amount above `value` that is reclaimed once eviction has begun.
    pub min_reclaim: Option<ThresholdValue>,
}

impl Threshold {
    /// Whether pods are evicted immediately, without their own grace period.
    pub fn is_hard(&self) -> bool {
        self.grace_period.is_zero()
    }

    /// The thresholds that are in effect, the hard ones first.
    pub fn all(settings: &KubeletSettings) -> Vec<Threshold> {
        let hard = settings.eviction_hard.iter().map(|t| (t, None));
        let periods = &settings.eviction_soft_grace_period;
        let soft = settings.eviction_soft.iter().map(|t| (t, periods.get(t.0)));
        let in_effect = hard.chain(soft).filter(|((_, v), _)| v.is_in_effect());
        let mut all = Vec::from_iter(in_effect.map(|((&signal, &value), period)| Threshold {
            signal,
            value,
            grace_period: period.copied().unwrap_or_default(),
            min_reclaim: settings.eviction_minimum_reclaim.get(&signal).copied(),
        }));
        // The kernel enforces the memory limit of the cgroup of all pods, so pods have to be
        // evicted before it is reached.
        let memory = all
            .iter()
            .find(|t| t.signal == Signal::MemoryAvailable && t.is_hard());
        all.extend(memory.map(|t| Threshold {
            signal: Signal::AllocatableMemoryAvailable,
            ..*t
        }));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_have_their_grace_periods_and_reclaims() {
        let (disk, memory) = (Signal::NodeFsAvailable, Signal::MemoryAvailable);
        let (amount, period) = (ThresholdValue::Quantity(500), Duration::from_secs(90));
        let off = (Signal::ImageFsAvailable, ThresholdValue::Share(0.0));
        let all = Threshold::all(&KubeletSettings {
            eviction_hard: [(disk, amount), off].into(),
            eviction_soft: [(memory, amount)].into(),
            eviction_soft_grace_period: [(memory, period), (disk, period)].into(),
            eviction_minimum_reclaim: [(disk, amount)].into(),
            ..KubeletSettings::default()
        });
        let all = Vec::from_iter(
            all.iter()
                .map(|t| (t.signal, t.grace_period, t.min_reclaim)),
        );
        assert_eq!(
            all,
            [(disk, Duration::ZERO, Some(amount)), (memory, period, None)]
        );
    }

    #[test]
    fn the_memory_of_all_pods_has_the_threshold_of_the_nodes_memory() {
        let all = Threshold::all(&KubeletSettings::default());
        let last = all.last().map(|t| (t.signal, t.value));
        let value = ThresholdValue::Quantity(100 << 20);
        assert_eq!(last, Some((Signal::AllocatableMemoryAvailable, value)));
        assert_eq!(all.len(), 7);
    }
}

//! The answers of `/stats/load` and `/stats/load/{namespace}/{pod}`: what the node and its
//! containers have used and waited for in the last minutes, for `kontiki why`.
//!
//! Times are ages, so that the clocks of the node and of the reader need not agree.

use serde::{Deserialize, Serialize};

/// The path of [`NodeLoad`].
pub const NODE_LOAD_PATH: &str = "/stats/load";

/// Values that only grow.
pub trait Counters: Copy + Default + PartialEq {
    /// The growth since an earlier reading; 0 for a counter that has fallen.
    #[must_use]
    fn since(&self, earlier: &Self) -> Self;

    /// The growth in two intervals together.
    #[must_use]
    fn plus(&self, other: &Self) -> Self;
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: u64,)*
        }

        impl $name {
            /// The growth in a second, if this is that of so many milliseconds.
            #[must_use]
            pub fn per_second(&self, duration_ms: u64) -> $name {
                $name { $($field: self.$field.saturating_mul(1000) / duration_ms.max(1),)* }
            }
        }

        impl Counters for $name {
            fn since(&self, earlier: &$name) -> $name {
                $name { $($field: self.$field.saturating_sub(earlier.$field),)* }
            }

            fn plus(&self, other: &$name) -> $name {
                $name { $($field: self.$field.saturating_add(other.$field),)* }
            }
        }
    )*};
}

counters! {
    /// The counters of a container. Those that the kernel lacks are 0.
    ContainerCounters {
        /// CPU time.
        cpu_us,
        /// The periods of the CPU limit in which it ran.
        periods,
        /// Those in which it reached the limit.
        throttled_periods,
        /// The wait for the next period, summed over the CPUs.
        throttled_us,
        /// The wait for a CPU, which includes throttling. With cgroup v1, it is the sum over the
        /// threads that still exist.
        cpu_wait_us,
        /// The CPU time of the threads whose wait is not in that sum.
        unwatched_cpu_us,
        /// The wait for memory; only with cgroup v2.
        memory_wait_us,
        /// The wait for disks; only with cgroup v2.
        io_wait_us,
        /// Memory that was reclaimed, and then read again.
        refault_bytes,
        /// Processes that were killed for lack of memory.
        oom_kills,
        /// Read operations on disks.
        reads,
        /// Write operations.
        writes,
        /// Bytes read.
        read_bytes,
        /// Bytes written.
        written_bytes,
        /// What its processes have read from disks; only with cgroup v1, where newer kernels count
        /// the four above only on a device that has had a limit.
        process_read_bytes,
        /// What they have written to files on disks; likewise.
        process_written_bytes,
        /// Memory that was charged to it; only with cgroup v1, which loses the two above for
        /// processes that are not waited for.
        charged_bytes,
        /// One page for each of its page faults; likewise.
        faulted_bytes,
    }
    /// The counters of the machine.
    NodeCounters {
        /// The time of all CPUs, idle or not.
        capacity_us,
        /// The part that was not idle.
        busy_us,
        /// The part of that which a hypervisor has given to other machines.
        steal_us,
        /// The time in which all processes that were not idle waited for memory.
        memory_stall_us,
    }
    /// The counters of a block device.
    DiskCounters {
        /// Completed reads and writes.
        operations,
        /// The sum of their durations.
        wait_ms,
        /// The time in which any was in flight.
        busy_ms,
    }
}

impl ContainerCounters {
    /// Whether it has read or written.
    pub fn has_io(&self) -> bool {
        self.reads + self.writes + self.disk_bytes() > 0
    }

    /// The bytes that it has read from disks, by whichever count the kernel keeps.
    pub fn disk_read_bytes(&self) -> u64 {
        self.read_bytes.max(self.process_read_bytes)
    }

    /// The same, or what has entered its page cache without being written, if that is more.
    pub fn cache_miss_bytes(&self) -> u64 {
        let otherwise = self.faulted_bytes + self.written_bytes.max(self.process_written_bytes);
        (self.disk_read_bytes()).max(self.charged_bytes.saturating_sub(otherwise))
    }

    /// The bytes that it has read from disks, or written.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_read_bytes() + self.written_bytes.max(self.process_written_bytes)
    }
}

/// The growth of counters between two readings. Lists have the newest first, and lack the
/// intervals in which next to nothing has happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval<T> {
    /// The time since its end.
    pub age_ms: u64,
    /// Its length.
    pub duration_ms: u64,
    /// The growth.
    pub counters: T,
}

/// What a limit of I/O counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are the fields of `ContainerCounters`")]
pub enum IoLimitKind {
    Reads,
    Writes,
    ReadBytes,
    WrittenBytes,
}

/// A limit of I/O in the cgroup of a container, or in one above it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimit {
    /// The device, as in `sda`.
    pub device: String,
    /// What is limited.
    pub kind: IoLimitKind,
    /// The limit.
    pub per_second: u64,
}

/// The load of a running container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerLoad {
    /// Its name in the pod.
    pub name: String,
    /// False until it has been read twice, as after a restart of the kubelet.
    pub is_measured: bool,
    /// Its first seconds, if they are recent.
    pub start: Option<Interval<ContainerCounters>>,
    /// The time after those, and after the last raise of its limits.
    pub intervals: Vec<Interval<ContainerCounters>>,
    /// Its memory with caches.
    pub memory_bytes: u64,
    /// The part that the kernel cannot reclaim.
    pub unreclaimable_bytes: u64,
    /// The limit of its cgroup.
    pub memory_limit_bytes: Option<u64>,
    /// How much of its limit the pod's cgroup uses, which also has what earlier containers left.
    pub pod_memory_percent: u64,
    /// The limits on the devices that it has used.
    pub io_limits: Vec<IoLimit>,
    /// In how many of a few samples during the request a thread was in uninterruptible sleep.
    pub blocked_percent: u64,
    /// The ages of the times at which its pod has stopped being ready while it ran.
    pub readiness_loss_ages_ms: Vec<u64>,
}

/// The load of a block device.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskLoad {
    /// As in `sda1`.
    pub device: String,
    /// The names of the pod's volumes on it.
    pub volumes: Vec<String>,
    /// The I/O of all its users.
    pub intervals: Vec<Interval<DiskCounters>>,
}

/// The load of a pod. Of the node, it has only what any container can read in `/proc`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodLoad {
    /// Those that run.
    pub containers: Vec<ContainerLoad>,
    /// The devices that they use.
    pub disks: Vec<DiskLoad>,
    /// In how many of a few samples during the request a connection had a backlog of data to send.
    /// It is 0 in the network of the host.
    pub sending_percent: u64,
    /// The machine.
    pub node: Vec<Interval<NodeCounters>>,
}

/// What a pod has used in the last seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodRates {
    /// The pod's namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The growth of its containers' counters in a second.
    pub per_second: ContainerCounters,
    /// Their memory without caches.
    pub unreclaimable_bytes: u64,
}

/// The load of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// The pods that run.
    pub pods: Vec<PodRates>,
    /// The devices that were in use.
    pub disks: Vec<DiskLoad>,
    /// The machine.
    pub node: Vec<Interval<NodeCounters>>,
}

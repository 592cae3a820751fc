//! Reads what the load history needs beyond a cgroup's usage from `/proc` and `/sys/fs/cgroup`.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use kontiki_host::cgroups::{CgroupUsage, KernelCgroups, Pressure};

use crate::load::{ContainerCounters, DiskCounters, IoLimitKind, NodeCounters};
use crate::node::host_stats::proc_field;

/// The threads of a container that has more are not read.
const THREADS_MAX: usize = 256;
/// Larger pages make refaults look smaller.
const PAGE_BYTES_MIN: u64 = 4096;
/// The unit of times in `/proc/stat` (`USER_HZ`).
const MICROS_PER_TICK: u64 = 10_000;
/// The limits of I/O, with their files in cgroup v1 and their keys in v2.
const IO_LIMITS: [(IoLimitKind, &str, &str); 4] = [
    (IoLimitKind::Reads, "read_iops", "riops="),
    (IoLimitKind::Writes, "write_iops", "wiops="),
    (IoLimitKind::ReadBytes, "read_bps", "rbps="),
    (IoLimitKind::WrittenBytes, "write_bps", "wbps="),
];

/// Tells in two small files whether a container has worked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    pub(super) cpu_us: u64,
    pub(super) io_hash: u64,
}

/// A line of `/proc/diskstats`.
pub(super) struct BlockDevice {
    /// As in `8:0`.
    pub(super) number: String,
    pub(super) name: String,
    pub(super) counters: DiskCounters,
}

/// A mount of a process.
pub(super) struct ProcessMount {
    pub(super) path: String,
    /// As in `8:0`. Btrfs has numbers of its own, and names its device in `source`.
    pub(super) number: String,
    pub(super) source: String,
}

#[derive(Clone, Debug)]
pub(super) struct KernelFiles {
    cgroups: PathBuf,
    proc: PathBuf,
    is_cgroup_v2: bool,
}

/// A file that is missing counts as empty, as processes and cgroups end at any time.
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

impl KernelFiles {
    /// `root` has the directories `proc` and `sys`.
    pub(super) fn new(root: &Path) -> KernelFiles {
        let cgroups = root.join("sys/fs/cgroup");
        KernelFiles {
            is_cgroup_v2: KernelCgroups::with_root(&cgroups).is_cgroup_v2(),
            cgroups,
            proc: root.join("proc"),
        }
    }

    fn of_cgroup(&self, cgroup: &str, (controller_v1, file_v1): (&str, &str), v2: &str) -> String {
        let cgroup = cgroup.trim_start_matches('/');
        read(match self.is_cgroup_v2 {
            true => self.cgroups.join(cgroup).join(v2),
            false => self.cgroups.join(controller_v1).join(cgroup).join(file_v1),
        })
    }

    pub(super) fn activity(&self, cgroup: &str) -> Activity {
        let cpu = self.of_cgroup(cgroup, ("cpuacct", "cpuacct.usage"), "cpu.stat");
        let io = ("blkio", "blkio.throttle.io_serviced_recursive");
        let mut hasher = DefaultHasher::new();
        self.of_cgroup(cgroup, io, "io.stat").hash(&mut hasher);
        Activity {
            cpu_us: match self.is_cgroup_v2 {
                true => proc_field(&cpu, "usage_usec "),
                false => cpu.trim().parse().unwrap_or(0) / 1000,
            },
            io_hash: hasher.finish(),
        }
    }

    /// The files of this name of a cgroup's threads.
    fn of_threads(&self, cgroup: &str, file: &'static str) -> impl Iterator<Item = String> {
        let ids = self.of_cgroup(cgroup, ("cpu", "tasks"), "cgroup.threads");
        let mut ids = Vec::from_iter(ids.lines().map(str::to_owned));
        // A changing selection of threads would look like growing counters.
        if ids.len() > THREADS_MAX {
            ids.clear();
        }
        ids.into_iter()
            .map(move |id| read(self.proc.join(&id).join("task").join(id).join(file)))
    }

    /// The bytes read and written. A process includes its threads, and the children that it has
    /// waited for.
    fn process_io_bytes(&self, cgroup: &str) -> [u64; 2] {
        if self.is_cgroup_v2 {
            return [0; 2];
        }
        let ids = self.of_cgroup(cgroup, ("cpu", "cgroup.procs"), "");
        if ids.lines().count() > THREADS_MAX {
            return [0; 2];
        }
        let files = Vec::from_iter(ids.lines().map(|id| read(self.proc.join(id).join("io"))));
        ["read_bytes:", "write_bytes:"].map(|key| files.iter().map(|io| proc_field(io, key)).sum())
    }

    /// Whether a thread is in uninterruptible sleep, as during I/O.
    pub(super) fn is_blocked(&self, cgroup: &str) -> bool {
        // The name of the program, which precedes the state, can have parentheses.
        self.of_threads(cgroup, "stat")
            .any(|stat| stat.rsplit_once(") ").is_some_and(|s| s.1.starts_with('D')))
    }

    /// Whether a TCP connection in the network of a process has much data that waits for the
    /// network. With a peer that does not read, another timer runs (proc_net_tcp.rst).
    pub(super) fn is_sending(&self, pid: u32) -> bool {
        const RETRANSMIT_TIMER: &str = "01:";
        // Less is in flight at any time in a pod with many requests.
        const QUEUE_BYTES_MIN: u64 = 32 << 10;
        let is_waiting = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
            [_, _, _, _, queues, timer, ..] if timer.starts_with(RETRANSMIT_TIMER) => {
                let sent = queues.split(':').next().unwrap_or_default();
                u64::from_str_radix(sent, 16).is_ok_and(|bytes| bytes >= QUEUE_BYTES_MIN)
            }
            _ => false,
        };
        let tables = ["net/tcp", "net/tcp6"].map(|f| self.proc.join(pid.to_string()).join(f));
        tables
            .iter()
            .any(|table| read(table).lines().any(is_waiting))
    }

    pub(super) fn container_counters(
        &self,
        cgroup: &str,
        usage: &CgroupUsage,
    ) -> ContainerCounters {
        let Pressure { cpu, memory, io } = usage.pressure;
        let cpu_us = usage.cpu_nanos / 1000;
        let of_living_threads = || {
            let (mut run_nanos, mut wait_nanos) = (0, 0);
            for text in self.of_threads(cgroup, "schedstat") {
                let mut numbers = text
                    .split(' ')
                    .map(|n| n.parse::<u64>().unwrap_or_default());
                run_nanos += numbers.next().unwrap_or_default();
                wait_nanos += numbers.next().unwrap_or_default();
            }
            (wait_nanos / 1000, cpu_us.saturating_sub(run_nanos / 1000))
        };
        let (cpu_wait_us, unwatched_cpu_us) =
            cpu.map_or_else(of_living_threads, |p| (p.some.total_us, 0));
        let stat = self.of_cgroup(cgroup, ("memory", "memory.stat"), "memory.stat");
        let refaults = ["workingset_refault_file ", "workingset_refault_anon "];
        let refaults: u64 = refaults.iter().map(|name| proc_field(&stat, name)).sum();
        let devices = || usage.io.values();
        let [process_read_bytes, process_written_bytes] = self.process_io_bytes(cgroup);
        ContainerCounters {
            cpu_us,
            periods: usage.cpu_periods,
            throttled_periods: usage.cpu_throttled_periods,
            throttled_us: usage.cpu_throttled_nanos / 1000,
            cpu_wait_us,
            unwatched_cpu_us,
            memory_wait_us: memory.map_or(0, |p| p.some.total_us),
            io_wait_us: io.map_or(0, |p| p.some.total_us),
            // Older kernels count no refaults in cgroup v1.
            refault_bytes: match stat.contains("workingset_refault_file") {
                true => refaults,
                false => usage.major_page_faults,
            } * PAGE_BYTES_MIN,
            oom_kills: usage.oom_kills,
            reads: devices().map(|d| d.reads).sum(),
            writes: devices().map(|d| d.writes).sum(),
            read_bytes: devices().map(|d| d.read_bytes).sum(),
            written_bytes: devices().map(|d| d.written_bytes).sum(),
            process_read_bytes,
            process_written_bytes,
            charged_bytes: proc_field(&stat, "pgpgin ") * PAGE_BYTES_MIN,
            faulted_bytes: match self.is_cgroup_v2 {
                true => 0,
                false => proc_field(&stat, "pgfault ") * PAGE_BYTES_MIN,
            },
        }
    }

    /// The limits of a cgroup and of those above it: the device's number, the kind and the rate.
    pub(super) fn io_limits(&self, cgroup: &str) -> Vec<(String, IoLimitKind, u64)> {
        let mut limits = Vec::new();
        for cgroup in Path::new(cgroup).ancestors().filter_map(Path::to_str) {
            for (kind, name_v1, key_v2) in IO_LIMITS {
                let file_v1 = format!("blkio.throttle.{name_v1}_device");
                let text = self.of_cgroup(cgroup, ("blkio", &file_v1), "io.max");
                let key = if self.is_cgroup_v2 { key_v2 } else { "" };
                limits.extend(text.lines().filter_map(|line| {
                    let (device, values) = line.split_once(' ')?;
                    let rate = values.split(' ').find_map(|v| v.strip_prefix(key))?;
                    Some((device.to_owned(), kind, rate.parse().ok()?))
                }));
            }
        }
        limits
    }

    pub(super) fn node_counters(&self) -> NodeCounters {
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal.
        let stat = read(self.proc.join("stat"));
        let columns = stat.lines().next().unwrap_or_default().split_whitespace();
        let mut columns = columns.skip(1).map(|n| n.parse().unwrap_or(0));
        let times = [(); 8].map(|()| columns.next().unwrap_or(0) * MICROS_PER_TICK);
        let capacity_us = times.iter().sum();
        let pressure = read(self.proc.join("pressure/memory"));
        let stall = pressure
            .rsplit_once("total=")
            .map(|(_, n)| n.trim().parse());
        NodeCounters {
            capacity_us,
            busy_us: capacity_us - times[3] - times[4],
            steal_us: times[7],
            memory_stall_us: stall.and_then(Result::ok).unwrap_or(0),
        }
    }

    /// The devices that have ever been used.
    pub(super) fn block_devices(&self) -> Vec<BlockDevice> {
        let device = |line: &str| {
            let fields = Vec::from_iter(line.split_whitespace());
            // The numbers are those of the kernel's iostats.rst.
            let field = |number: usize| fields.get(number + 2)?.parse::<u64>().ok();
            let counters = DiskCounters {
                operations: field(1)? + field(5)?,
                wait_ms: field(4)? + field(8)?,
                busy_ms: field(10)?,
            };
            (counters.operations > 0).then(|| BlockDevice {
                number: format!("{}:{}", fields[0], fields[1]),
                name: fields[2].to_owned(),
                counters,
            })
        };
        let text = read(self.proc.join("diskstats"));
        text.lines().filter_map(device).collect()
    }

    /// The topmost mount of each path. Unlike `stat`, this does not wait for a file server.
    pub(super) fn mounts(&self, pid: u32) -> Vec<ProcessMount> {
        let mount = |line: &str| {
            let (mount, file_system) = line.split_once(" - ")?;
            let fields = Vec::from_iter(mount.split(' '));
            let mount = ProcessMount {
                path: fields.get(4)?.replace("\\040", " "),
                number: fields[2].to_owned(),
                source: file_system.split(' ').nth(1)?.to_owned(),
            };
            Some((mount.path.clone(), mount))
        };
        let text = read(self.proc.join(pid.to_string()).join("mountinfo"));
        let by_path = BTreeMap::from_iter(text.lines().filter_map(mount));
        by_path.into_values().collect()
    }
}

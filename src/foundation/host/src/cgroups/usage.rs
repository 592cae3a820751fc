//! Reads the resource usage of a cgroup (CPU time, memory, processes, disk I/O) from its files, for
//! cgroup v1 and v2.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::{KernelCgroups, Pressure};

/// The unit of `cpuacct.stat` (`USER_HZ`), which is the same on all architectures.
const NANOS_PER_TICK: u64 = 10_000_000;

/// In v1, a limit of at least this value means unlimited: `i64::MAX`, rounded down to pages of up
/// to 64 KiB.
const UNLIMITED_V1_MIN: u64 = 0x7fff_ffff_ffff_0000;

/// The resource usage of a cgroup and its children. Counters start at the cgroup's creation. Values
/// that the kernel does not track are 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CgroupUsage {
    /// CPU time.
    pub cpu_nanos: u64,
    /// CPU time in user mode.
    pub cpu_user_nanos: u64,
    /// CPU time in the kernel.
    pub cpu_system_nanos: u64,
    /// The number of CPU quota periods in which processes were runnable.
    pub cpu_periods: u64,
    /// Periods in which the quota was used up.
    pub cpu_throttled_periods: u64,
    /// The time for which processes waited for the next period.
    pub cpu_throttled_nanos: u64,
    /// Memory, page cache included.
    pub memory_bytes: u64,
    /// The highest value of `memory_bytes`.
    pub memory_peak_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
    /// Page cache.
    pub cache_bytes: u64,
    /// Files that are mapped into memory.
    pub mapped_file_bytes: u64,
    /// Page cache that was used recently.
    pub active_file_bytes: u64,
    /// Page cache that the kernel reclaims first.
    pub inactive_file_bytes: u64,
    /// The kernel's caches of inodes and directory entries. cgroup v1 counts them with all other
    /// memory of the kernel.
    pub kernel_cache_bytes: u64,
    /// Swap space.
    pub swap_bytes: u64,
    /// Page faults.
    pub page_faults: u64,
    /// Page faults that have read from a disk.
    pub major_page_faults: u64,
    /// How long processes have waited for resources. Only cgroup v2 has that.
    pub pressure: Pressure,
    /// How often the memory limit was hit.
    pub memory_limit_hits: u64,
    /// Processes that were killed for lack of memory.
    pub oom_kills: u64,
    /// Processes and threads.
    pub tasks: u64,
    /// The memory limit, if there is one.
    pub memory_limit_bytes: Option<u64>,
    /// The limit of swap space, if there is one.
    pub swap_limit_bytes: Option<u64>,
    /// CPU time in each period, if it is limited.
    pub cpu_quota_us: Option<u64>,
    /// The length of the period.
    pub cpu_period_us: u64,
    /// I/O by block device, as in `8:0`.
    pub io: BTreeMap<String, IoUsage>,
}

/// The I/O of a cgroup on one device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoUsage {
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Read operations.
    pub reads: u64,
    /// Write operations.
    pub writes: u64,
}

impl CgroupUsage {
    /// The memory that cannot be reclaimed at once, as Kubernetes defines the working set.
    pub fn working_set_bytes(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.inactive_file_bytes)
    }

    /// The memory without caches, which fill any limit and which the kernel reclaims at that limit.
    pub fn unreclaimable_bytes(&self) -> u64 {
        let caches = self.active_file_bytes + self.kernel_cache_bytes;
        self.working_set_bytes().saturating_sub(caches)
    }
}

/// Reads a file with one number. A missing file counts as 0.
fn read_number(path: &Path) -> u64 {
    read_limit(path).unwrap_or(0)
}

/// Reads a file with a limit. Returns `None` for unlimited, which is `max` in v2, and -1 or the
/// largest number of pages in v1.
pub(super) fn read_limit(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.trim().parse().ok().filter(|n| *n < UNLIMITED_V1_MIN)
}

/// A file with a name and a number in each line.
struct KeyedValues(String);

impl KeyedValues {
    fn read(path: &Path) -> KeyedValues {
        KeyedValues(fs::read_to_string(path).unwrap_or_default())
    }

    fn get(&self, name: &str) -> u64 {
        let mut lines = self.0.lines().filter_map(|l| l.split_once(' '));
        let found = lines.find(|(n, _)| *n == name);
        found.and_then(|(_, v)| v.trim().parse().ok()).unwrap_or(0)
    }
}

impl KernelCgroups {
    /// The usage of a group; `None` if it does not exist.
    pub(super) fn read_usage(&self, path: &str) -> Option<CgroupUsage> {
        let relative = path.trim_start_matches('/');
        if self.unified {
            let dir = self.root.join(relative);
            return dir.is_dir().then(|| usage_v2(&dir));
        }
        let dir = |controller: &str| self.root.join(controller).join(relative);
        dir("memory").is_dir().then(|| usage_v1(&dir))
    }

    /// Returns the PID of any process directly in the cgroup, excluding its children.
    pub(super) fn read_any_pid(&self, path: &str) -> Option<u32> {
        self.directories_in_all_hierarchies(path)
            .iter()
            .find_map(|dir| {
                let procs = fs::read_to_string(dir.join("cgroup.procs")).ok()?;
                // 0 stands for a process of another PID namespace.
                let mut pids = procs.lines().filter_map(|l| u32::from_str(l).ok());
                pids.find(|pid| *pid > 0)
            })
    }
}

fn usage_v2(dir: &Path) -> CgroupUsage {
    let cpu = KeyedValues::read(&dir.join("cpu.stat"));
    let memory = KeyedValues::read(&dir.join("memory.stat"));
    let events = KeyedValues::read(&dir.join("memory.events"));
    let nanos = |name: &str| cpu.get(name).saturating_mul(1000);
    let cpu_max = fs::read_to_string(dir.join("cpu.max")).unwrap_or_default();
    let (quota, period) = cpu_max.trim().split_once(' ').unwrap_or_default();
    CgroupUsage {
        cpu_nanos: nanos("usage_usec"),
        cpu_user_nanos: nanos("user_usec"),
        cpu_system_nanos: nanos("system_usec"),
        cpu_periods: cpu.get("nr_periods"),
        cpu_throttled_periods: cpu.get("nr_throttled"),
        cpu_throttled_nanos: nanos("throttled_usec"),
        memory_bytes: read_number(&dir.join("memory.current")),
        memory_peak_bytes: read_number(&dir.join("memory.peak")),
        rss_bytes: memory.get("anon"),
        cache_bytes: memory.get("file"),
        mapped_file_bytes: memory.get("file_mapped"),
        active_file_bytes: memory.get("active_file"),
        inactive_file_bytes: memory.get("inactive_file"),
        kernel_cache_bytes: memory.get("slab_reclaimable"),
        swap_bytes: read_number(&dir.join("memory.swap.current")),
        page_faults: memory.get("pgfault"),
        major_page_faults: memory.get("pgmajfault"),
        pressure: Pressure::of_cgroup(dir),
        memory_limit_hits: events.get("max"),
        oom_kills: events.get("oom_kill"),
        tasks: read_number(&dir.join("pids.current")),
        memory_limit_bytes: read_limit(&dir.join("memory.max")),
        swap_limit_bytes: read_limit(&dir.join("memory.swap.max")),
        cpu_quota_us: quota.parse().ok(),
        cpu_period_us: period.parse().unwrap_or(0),
        io: io_v2(&fs::read_to_string(dir.join("io.stat")).unwrap_or_default()),
    }
}

/// Parses lines such as `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`.
fn io_v2(text: &str) -> BTreeMap<String, IoUsage> {
    let device = |line: &str| {
        let (device, values) = line.split_once(' ')?;
        let value = |name: &str| {
            let mut pairs = values.split(' ').filter_map(|v| v.split_once('='));
            let found = pairs.find(|(n, _)| *n == name);
            found.and_then(|(_, v)| v.parse().ok()).unwrap_or(0)
        };
        let usage = IoUsage {
            read_bytes: value("rbytes"),
            written_bytes: value("wbytes"),
            reads: value("rios"),
            writes: value("wios"),
        };
        Some((device.to_owned(), usage))
    };
    text.lines().filter_map(device).collect()
}

fn usage_v1(dir: &dyn Fn(&str) -> PathBuf) -> CgroupUsage {
    let cpu = KeyedValues::read(&dir("cpu").join("cpu.stat"));
    let time = KeyedValues::read(&dir("cpuacct").join("cpuacct.stat"));
    let memory_dir = dir("memory");
    let memory = KeyedValues::read(&memory_dir.join("memory.stat"));
    let events = KeyedValues::read(&memory_dir.join("memory.oom_control"));
    let memory_limit_bytes = read_limit(&memory_dir.join("memory.limit_in_bytes"));
    let file = |name: &str| {
        let path = dir("blkio").join(format!("blkio.throttle.{name}_recursive"));
        fs::read_to_string(path).unwrap_or_default()
    };
    CgroupUsage {
        cpu_nanos: read_number(&dir("cpuacct").join("cpuacct.usage")),
        cpu_user_nanos: time.get("user").saturating_mul(NANOS_PER_TICK),
        cpu_system_nanos: time.get("system").saturating_mul(NANOS_PER_TICK),
        cpu_periods: cpu.get("nr_periods"),
        cpu_throttled_periods: cpu.get("nr_throttled"),
        cpu_throttled_nanos: cpu.get("throttled_time"),
        memory_bytes: read_number(&memory_dir.join("memory.usage_in_bytes")),
        memory_peak_bytes: read_number(&memory_dir.join("memory.max_usage_in_bytes")),
        rss_bytes: memory.get("total_rss"),
        cache_bytes: memory.get("total_cache"),
        mapped_file_bytes: memory.get("total_mapped_file"),
        active_file_bytes: memory.get("total_active_file"),
        inactive_file_bytes: memory.get("total_inactive_file"),
        kernel_cache_bytes: read_number(&memory_dir.join("memory.kmem.usage_in_bytes")),
        swap_bytes: memory.get("total_swap"),
        page_faults: memory.get("total_pgfault"),
        major_page_faults: memory.get("total_pgmajfault"),
        pressure: Pressure::default(),
        memory_limit_hits: read_number(&memory_dir.join("memory.failcnt")),
        oom_kills: events.get("oom_kill"),
        tasks: read_number(&dir("pids").join("pids.current")),
        memory_limit_bytes,
        // v1 limits the sum of memory and swap space.
        swap_limit_bytes: read_limit(&memory_dir.join("memory.memsw.limit_in_bytes"))
            .zip(memory_limit_bytes)
            .map(|(both, memory)| both.saturating_sub(memory)),
        cpu_quota_us: read_limit(&dir("cpu").join("cpu.cfs_quota_us")),
        cpu_period_us: read_number(&dir("cpu").join("cpu.cfs_period_us")),
        io: io_v1(&file("io_service_bytes"), &file("io_serviced")),
    }
}

/// Parses lines such as `8:0 Read 4096`.
fn io_v1(bytes: &str, operations: &str) -> BTreeMap<String, IoUsage> {
    let mut out: BTreeMap<String, IoUsage> = BTreeMap::new();
    for (text, is_bytes) in [(bytes, true), (operations, false)] {
        for line in text.lines() {
            let [device, kind @ ("Read" | "Write"), value] =
                line.split(' ').collect::<Vec<_>>()[..]
            else {
                continue;
            };
            let usage = out.entry(device.to_owned()).or_default();
            let field = match (kind, is_bytes) {
                ("Read", true) => &mut usage.read_bytes,
                ("Read", false) => &mut usage.reads,
                (_, true) => &mut usage.written_bytes,
                (_, false) => &mut usage.writes,
            };
            *field = value.parse().unwrap_or(0);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().expect("has a parent")).expect("created");
        fs::write(path, text).expect("written");
    }

    const IO: IoUsage = IoUsage {
        read_bytes: 4096,
        written_bytes: 8192,
        reads: 1,
        writes: 2,
    };

    #[test]
    fn both_versions_of_cgroups_give_the_same_usage() {
        let v1 = tempfile::tempdir().expect("a directory");
        let v2 = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("cpuacct/p/cpuacct.usage", "5000000\n"),
            ("cpuacct/p/cpuacct.stat", "user 3\nsystem 1\n"),
            (
                "cpu/p/cpu.stat",
                "nr_periods 4\nnr_throttled 2\nthrottled_time 7000\n",
            ),
            ("cpu/p/cpu.cfs_quota_us", "-1\n"),
            ("cpu/p/cpu.cfs_period_us", "100000\n"),
            ("memory/p/memory.limit_in_bytes", "2000\n"),
            ("memory/p/memory.usage_in_bytes", "1000\n"),
            (
                "memory/p/memory.stat",
                "rss 1\ntotal_rss 300\ntotal_cache 600\ntotal_inactive_file 400\n",
            ),
            (
                "memory/p/memory.oom_control",
                "oom_kill_disable 0\noom_kill 1\n",
            ),
            ("memory/p/cgroup.procs", "0\n42\n"),
            ("pids/p/pids.current", "6\n"),
            (
                "blkio/p/blkio.throttle.io_service_bytes_recursive",
                "8:0 Read 4096\n8:0 Write 8192\n8:0 Sync 1\nTotal 12288\n",
            ),
            (
                "blkio/p/blkio.throttle.io_serviced_recursive",
                "8:0 Read 1\n8:0 Write 2\n",
            ),
        ] {
            write(&v1.path().join(file), text);
        }
        for (file, text) in [
            ("cgroup.controllers", "cpu memory"),
            (
                "p/cpu.stat",
                "usage_usec 5000\nuser_usec 30000\nsystem_usec 10000\nnr_periods 4\nnr_throttled 2\nthrottled_usec 7\n",
            ),
            ("p/cpu.max", "max 100000\n"),
            ("p/memory.max", "2000\n"),
            ("p/memory.current", "1000\n"),
            ("p/memory.stat", "anon 300\nfile 600\ninactive_file 400\n"),
            ("p/memory.events", "low 0\nmax 0\noom_kill 1\n"),
            ("p/pids.current", "6\n"),
            (
                "p/io.stat",
                "8:0 rbytes=4096 wbytes=8192 rios=1 wios=2 dbytes=0 dios=0\n",
            ),
            ("p/cgroup.procs", "42\n"),
        ] {
            write(&v2.path().join(file), text);
        }
        let want = CgroupUsage {
            cpu_nanos: 5_000_000,
            cpu_user_nanos: 30_000_000,
            cpu_system_nanos: 10_000_000,
            cpu_periods: 4,
            cpu_throttled_periods: 2,
            cpu_throttled_nanos: 7000,
            memory_bytes: 1000,
            rss_bytes: 300,
            cache_bytes: 600,
            inactive_file_bytes: 400,
            oom_kills: 1,
            tasks: 6,
            memory_limit_bytes: Some(2000),
            cpu_period_us: 100_000,
            io: [("8:0".to_owned(), IO)].into(),
            ..CgroupUsage::default()
        };
        assert_eq!(want.working_set_bytes(), 600);
        for root in [&v1, &v2] {
            let groups = KernelCgroups::with_root(root.path());
            assert_eq!(groups.read_usage("/p"), Some(want.clone()));
            assert_eq!(groups.read_usage("/gone"), None);
            assert_eq!(groups.read_any_pid("/p"), Some(42));
        }
    }
}

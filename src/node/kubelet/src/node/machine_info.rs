//! Detects the node's hardware and operating system from `/proc`, `/sys` and `/etc`, for the Node
//! object and for admission.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_base::Architecture;
use kontiki_host::cgroups::CgroupLimits;

use crate::config::KubeletConfig;
use crate::node::host_stats::{HostStats, KernelStats, proc_field};
use crate::pod::view::resources::milli_cpu_to_shares;
use crate::resources::cpu_manager::CpuTopology;
use crate::resources::huge_pages::HugePagePools;
use kontiki_config::{ReservedResource, Signal, SwapBehavior};

const CPUS_DIR: &str = "/sys/devices/system/cpu";

/// Facts about the machine that do not change until a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineInfo {
    /// The number of processors that are online.
    pub cpus: u32,
    /// Bytes of memory.
    pub memory_bytes: i64,
    /// Bytes of swap space when the kubelet started.
    pub swap_bytes: i64,
    /// The huge pages when the kubelet started. They are part of `memory_bytes`.
    pub huge_pages: HugePagePools,
    /// Whether the kernel enforces AppArmor profiles.
    pub has_apparmor: bool,
    /// Whether SELinux is enabled.
    pub has_selinux: bool,
    /// Whether the kubelet runs in another user namespace than the initial one.
    pub is_in_user_namespace: bool,
    /// Bytes of the file system with the pods' files.
    pub disk_bytes: i64,
    /// The maximum number of processes and threads.
    pub pids_max: u64,
    /// The CPU architecture, as Go names it.
    pub architecture: &'static str,
    /// The kernel version.
    pub kernel: String,
    /// The name of the OS distribution.
    pub os_image: String,
    /// The machine ID.
    pub machine_id: String,
    /// The firmware's system UUID.
    pub system_uuid: String,
    /// The id of this boot.
    pub boot_id: String,
    /// Files with the processors' thermal throttling counters, from which containers could infer
    /// the load of others.
    pub thermal_throttle_paths: Vec<String>,
}

fn read_trimmed(path: &str) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// The initial user namespace maps all ids to themselves. A kernel without user namespaces has no
/// map.
fn is_nested_uid_map(map: &str) -> bool {
    !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"])
}

impl MachineInfo {
    /// Reads the facts of this machine. `root_dir` is the kubelet's directory for the pods' files;
    /// it need not exist yet.
    pub fn detect(root_dir: &Path) -> MachineInfo {
        let existing = root_dir
            .ancestors()
            .find(|p| p.exists())
            .unwrap_or(Path::new("/"));
        let disk =
            rustix::fs::statvfs(existing).map_or(0, |s| s.f_blocks.saturating_mul(s.f_frsize));
        let meminfo = read_trimmed("/proc/meminfo");
        let release = read_trimmed("/etc/os-release");
        let pretty = release
            .lines()
            .find_map(|l| l.strip_prefix("PRETTY_NAME="))
            .unwrap_or("Linux");
        // Pods also run on processors that the affinity or the cgroup of the kubelet excludes.
        let cpus = CpuTopology::detect(Path::new(CPUS_DIR)).cpus();
        MachineInfo {
            cpus: u32::try_from(cpus.len().max(1)).unwrap_or(u32::MAX),
            memory_bytes: memory_bytes(&meminfo, "MemTotal:"),
            swap_bytes: memory_bytes(&meminfo, "SwapTotal:"),
            huge_pages: HugePagePools::detect(Path::new("/sys/kernel/mm/hugepages")),
            has_apparmor: read_trimmed("/sys/module/apparmor/parameters/enabled") == "Y",
            has_selinux: kontiki_host::selinux::labels_containers(),
            is_in_user_namespace: is_nested_uid_map(&read_trimmed("/proc/self/uid_map")),
            disk_bytes: i64::try_from(disk).unwrap_or(i64::MAX),
            pids_max: KernelStats.processes().max,
            architecture: Architecture::CURRENT.name(),
            kernel: read_trimmed("/proc/sys/kernel/osrelease"),
            os_image: pretty.trim_matches('"').to_owned(),
            machine_id: read_trimmed("/etc/machine-id"),
            system_uuid: read_trimmed("/sys/class/dmi/id/product_uuid"),
            boot_id: read_trimmed("/proc/sys/kernel/random/boot_id"),
            thermal_throttle_paths: thermal_throttle_paths(Path::new(CPUS_DIR)),
        }
    }

    /// The labels that the node registers with.
    pub(crate) fn node_labels(&self, config: &KubeletConfig) -> BTreeMap<String, String> {
        let mut out: BTreeMap<String, String> = [
            ("kubernetes.io/hostname", config.node_name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", self.architecture),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", self.architecture),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .into();
        out.extend(config.node_labels.iter().cloned());
        out
    }

    /// The CPU that pods can request, in thousandths of a core.
    pub fn allocatable_cpu_millis(&self, config: &KubeletConfig) -> i64 {
        (i64::from(self.cpus) * 1000 - config.reserved().cpu_millis).max(0)
    }

    /// The allocatable memory: the capacity minus the reservations and the hard eviction threshold.
    pub fn allocatable_memory_bytes(&self, config: &KubeletConfig) -> i64 {
        let threshold = config
            .settings
            .hard_threshold(Signal::MemoryAvailable, self.memory_bytes);
        (self.memory_bytes
            - self.huge_pages.total_bytes()
            - config.reserved().memory_bytes
            - threshold)
            .max(0)
    }

    /// The local storage that pods can request.
    pub fn allocatable_storage_bytes(&self, config: &KubeletConfig) -> i64 {
        let threshold = config
            .settings
            .hard_threshold(Signal::NodeFsAvailable, self.disk_bytes);
        (self.disk_bytes - config.reserved().storage_bytes - threshold).max(0)
    }

    /// The PID limit of one pod, so that a fork bomb cannot starve other pods.
    pub fn pod_pids_max(&self, config: &KubeletConfig) -> Option<u64> {
        let max = config
            .settings
            .pod_pids_limit
            .map_or(self.pids_max / 4, u64::from);
        Some(max).filter(|max| *max > 0)
    }

    /// The limits of the parent cgroup of all pods. Those that depend on the default reservation
    /// stay as they are until it is known.
    pub fn pods_cgroup_limits(&self, config: &KubeletConfig) -> CgroupLimits {
        let reserved = config.reserved();
        let has_default = config.reserved_by_default.lock().is_some();
        let is_known = |resource| has_default || reserved.has(resource);
        let memory = u64::try_from(self.memory_bytes - reserved.memory_bytes).unwrap_or(0);
        let pids = self.pids_max.saturating_sub(reserved.pids.unsigned_abs());
        let shares = milli_cpu_to_shares(self.allocatable_cpu_millis(config));
        CgroupLimits {
            cpu_shares: u64::try_from(shares).ok(),
            memory_max_bytes: (memory > 0 && is_known(ReservedResource::Memory)).then_some(memory),
            // The limit of a container does not cover files in memory that outlive it.
            may_swap: Some(config.settings.swap_behavior != SwapBehavior::NoSwap),
            pids_max: (pids > 0 && is_known(ReservedResource::Pids)).then_some(pids),
            ..CgroupLimits::default()
        }
    }
}

fn thermal_throttle_paths(cpus: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(cpus).into_iter().flatten().flatten();
    let mut paths: Vec<String> = entries
        .map(|e| e.path().join("thermal_throttle"))
        .filter(|p| p.exists())
        .map(|p| p.to_string_lossy().into_owned())
        .collect();
    paths.sort();
    paths
}

fn memory_bytes(meminfo: &str, field: &str) -> i64 {
    i64::try_from(proc_field(meminfo, field) * 1024).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_processors_memory_and_a_disk() {
        let machine = MachineInfo::detect(Path::new("/nonexistent/x"));
        assert!(
            machine.cpus > 0 && machine.memory_bytes > 1 << 20 && machine.disk_bytes > 0,
            "{machine:?}"
        );
        assert_eq!(
            memory_bytes("MemFree: 1 kB\nMemTotal:       2 kB\n", "MemTotal:"),
            2048
        );
    }

    #[test]
    fn only_processors_with_thermal_throttling_are_listed() {
        let dir = tempfile::tempdir().expect("a directory");
        let with = dir.path().join("cpu1/thermal_throttle");
        std::fs::create_dir_all(&with).expect("made");
        std::fs::create_dir_all(dir.path().join("cpu0")).expect("made");
        assert_eq!(
            thermal_throttle_paths(dir.path()),
            [with.to_string_lossy().into_owned()]
        );
    }

    #[test]
    fn only_a_partial_uid_map_is_that_of_a_nested_user_namespace() {
        let maps = ["", "0          0 4294967295", "0       1000          1"];
        assert_eq!(maps.map(is_nested_uid_map), [false, false, true]);
    }

    #[test]
    fn processors_that_the_kubelet_may_not_use_count() {
        let cpus = || MachineInfo::detect(Path::new("/")).cpus;
        let confined = std::thread::spawn(move || {
            let mut one = rustix::thread::CpuSet::new();
            one.set(rustix::thread::sched_getcpu());
            rustix::thread::sched_setaffinity(None, &one).expect("it runs there");
            cpus()
        });
        assert_eq!(confined.join().expect("no panic"), cpus());
    }
}

//! Creates, limits and removes the cgroups of pods under `/sys/fs/cgroup`, for cgroup v1 and v2.
//!
//! Paths follow the cgroupfs driver, as in `/kubepods/burstable/pod<uid>`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::files::ignore_not_found;
use parking_lot::Mutex;

mod freezer;
mod own;
mod pressure;
mod swap_guard;
mod usage;

pub use freezer::Freezer;
pub use pressure::{Pressure, ResourcePressure, StallTime};
pub use swap_guard::SwapGuard;
pub use usage::{CgroupUsage, IoUsage};

/// The mount point of cgroup hierarchies.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The v1 hierarchies in which limits are set. The container runtime creates its cgroups in the
/// other hierarchies itself.
const CONTROLLERS_V1: [&str; 4] = ["cpu", "hugetlb", "memory", "pids"];
/// The v2 controllers that are enabled for child groups.
const CONTROLLERS_V2: [&str; 6] = ["cpuset", "cpu", "hugetlb", "io", "memory", "pids"];
const CPU_SHARES_MIN: u64 = 2;
const CPU_SHARES_MAX: u64 = 262_144;

/// A cgroup could not be created, limited or removed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {}", path.display())]
pub struct CgroupError {
    /// The failed action, as in `write`.
    pub what: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The cause.
    #[source]
    pub source: io::Error,
}

/// The limits of a cgroup. `None` keeps the kernel's value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CgroupLimits {
    /// CPU weight in v1 shares, 2 to 262144.
    pub cpu_shares: Option<u64>,
    /// CPU time per period.
    pub cpu_quota_us: Option<u64>,
    /// The length of the period; required with a quota.
    pub cpu_period_us: u64,
    /// The memory limit.
    pub memory_max_bytes: Option<u64>,
    /// Whether the group and its children may use swap space. With cgroup v1, `false` applies to
    /// new children, and yields when the whole machine runs out of memory.
    pub may_swap: Option<bool>,
    /// The limit of processes and threads.
    pub pids_max: Option<u64>,
    /// The limits of huge pages in bytes, by the bytes of a page.
    pub huge_pages_max_bytes: BTreeMap<u64, u64>,
}

/// The size of a huge page as the files of cgroups and container runtimes name it, as in `2MB`.
pub fn huge_page_size_name(page_bytes: u64) -> String {
    let units = [(30, "GB"), (20, "MB")];
    let unit = units.into_iter().find(|(bits, _)| page_bytes >> bits > 0);
    let (bits, unit) = unit.unwrap_or((10, "KB"));
    format!("{}{unit}", page_bytes >> bits)
}

/// The capabilities of the kernel's memory controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryController {
    /// Whether the controller is cgroup v2's.
    pub is_cgroup_v2: bool,
    /// Whether the controller accounts for and limits swap. Kernels can be built or booted without
    /// that.
    pub supports_swap_limit: bool,
}

/// The cgroups of the host.
pub trait Cgroups: Freezer + Send + Sync + 'static {
    /// Creates the group if it does not exist, and sets its limits.
    ///
    /// # Errors
    /// The kernel refused.
    fn apply(&self, path: &str, limits: &CgroupLimits) -> Result<(), CgroupError>;

    /// Removes the group and its children, and kills their processes. Until the processes have
    /// exited this is an error, and the call has to be repeated.
    ///
    /// # Errors
    /// The kernel refused, usually because the group is busy.
    fn remove(&self, path: &str) -> Result<(), CgroupError>;

    /// Removes the group if it has no processes and no children.
    fn remove_if_empty(&self, path: &str);

    /// The names of the direct children of a group.
    fn children(&self, path: &str) -> Vec<String>;

    /// Returns the resource usage of a cgroup and its children; `None` if it does not exist.
    fn usage(&self, path: &str) -> Option<CgroupUsage>;

    /// Returns the PID of any process directly in the cgroup, excluding its children.
    fn any_pid(&self, path: &str) -> Option<u32>;

    /// The memory controller of an existing group other than the root.
    fn memory_controller(&self, path: &str) -> MemoryController;
}

/// The cgroups of the kernel.
#[derive(Clone, Debug)]
pub struct KernelCgroups {
    root: PathBuf,
    unified: bool,
}

impl Default for KernelCgroups {
    fn default() -> Self {
        KernelCgroups::with_root(Path::new(CGROUP_ROOT))
    }
}

fn cgroup_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CgroupError {
    let path = path.to_owned();
    move |source| CgroupError { what, path, source }
}

impl KernelCgroups {
    /// The hierarchies that are mounted below this directory.
    pub fn with_root(root: &Path) -> KernelCgroups {
        KernelCgroups {
            root: root.to_owned(),
            unified: root.join("cgroup.controllers").exists(),
        }
    }

    /// Whether the host has the unified hierarchy of cgroup v2.
    pub fn is_cgroup_v2(&self) -> bool {
        self.unified
    }

    /// The directories of a group: one in v2, one for each hierarchy that contains it in v1.
    fn directories_in_all_hierarchies(&self, path: &str) -> Vec<PathBuf> {
        let relative = path.trim_start_matches('/');
        if self.unified {
            return vec![self.root.join(relative)];
        }
        let Ok(entries) = fs::read_dir(&self.root) else {
            return Vec::new();
        };
        let mut dirs: Vec<PathBuf> = entries
            .flatten()
            // Skip symbolic links: `cpu` links to the mount `cpu,cpuacct`.
            .filter(|e| e.file_type().is_ok_and(|t| t.is_dir()))
            .map(|e| e.path().join(relative))
            .filter(|d| d.is_dir())
            .collect();
        dirs.sort();
        dirs
    }

    fn apply_v1(&self, path: &str, limits: &CgroupLimits) -> Result<(), CgroupError> {
        let relative = path.trim_start_matches('/');
        let dir = |c: &str| self.root.join(c).join(relative);
        for c in CONTROLLERS_V1.iter().filter(|c| self.root.join(c).is_dir()) {
            fs::create_dir_all(dir(c)).map_err(cgroup_error("create the cgroup", &dir(c)))?;
        }
        for (controller, file, value) in files_v1(limits) {
            if self.root.join(controller).is_dir() {
                write(&dir(controller).join(file), &value)?;
            }
        }
        limit_huge_pages(&dir("hugetlb"), "limit_in_bytes", limits)
    }

    fn apply_v2(&self, path: &str, limits: &CgroupLimits) -> Result<(), CgroupError> {
        let mut dir = self.root.clone();
        for part in path.split('/').filter(|p| !p.is_empty()) {
            enable_controllers(&dir);
            dir.push(part);
            if !dir.is_dir() {
                fs::create_dir(&dir).map_err(cgroup_error("create the cgroup", &dir))?;
            }
        }
        enable_controllers(&dir);
        for (file, value) in files_v2(limits) {
            let file = dir.join(file);
            // A controller that is not enabled has no file. Its limit then applies to the
            // containers only.
            if file.exists() {
                write(&file, &value)?;
            }
        }
        limit_huge_pages(&dir, "max", limits)
    }
}

/// Writes the limits of huge pages to the files with this suffix, if the kernel has the controller.
fn limit_huge_pages(dir: &Path, suffix: &str, limits: &CgroupLimits) -> Result<(), CgroupError> {
    for (page_bytes, max_bytes) in &limits.huge_pages_max_bytes {
        let size = huge_page_size_name(*page_bytes);
        let file = dir.join(format!("hugetlb.{size}.{suffix}"));
        if file.exists() {
            write(&file, &max_bytes.to_string())?;
        }
    }
    Ok(())
}

/// Enables the controllers of a group for its children. Each is written separately, because the
/// kernel applies all or none of a write.
fn enable_controllers(dir: &Path) {
    let available = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    for c in CONTROLLERS_V2
        .iter()
        .filter(|c| available.split_whitespace().any(|a| a == **c))
    {
        let file = dir.join("cgroup.subtree_control");
        if let Err(e) = fs::write(&file, format!("+{c}")) {
            tracing::debug!(file = %file.display(), controller = c, error = %e, "cannot enable a cgroup controller");
        }
    }
}

fn write(file: &Path, value: &str) -> Result<(), CgroupError> {
    fs::write(file, value).map_err(cgroup_error("write", file))
}

fn files_v1(limits: &CgroupLimits) -> Vec<(&'static str, &'static str, String)> {
    let mut out = Vec::new();
    if let Some(shares) = limits.cpu_shares {
        out.push(("cpu", "cpu.shares", shares.to_string()));
    }
    if let Some(quota) = limits.cpu_quota_us {
        out.push(("cpu", "cpu.cfs_period_us", limits.cpu_period_us.to_string()));
        out.push(("cpu", "cpu.cfs_quota_us", quota.to_string()));
    }
    if let Some(bytes) = limits.memory_max_bytes {
        out.push(("memory", "memory.limit_in_bytes", bytes.to_string()));
    }
    if limits.may_swap == Some(false) {
        out.push(("memory", "memory.swappiness", "0".to_owned()));
    }
    if let Some(pids) = limits.pids_max {
        out.push(("pids", "pids.max", pids.to_string()));
    }
    out
}

fn files_v2(limits: &CgroupLimits) -> Vec<(&'static str, String)> {
    let mut out = Vec::new();
    if let Some(shares) = limits.cpu_shares {
        out.push(("cpu.weight", weight_of_shares(shares).to_string()));
    }
    if let Some(quota) = limits.cpu_quota_us {
        out.push(("cpu.max", format!("{quota} {}", limits.cpu_period_us)));
    }
    if let Some(bytes) = limits.memory_max_bytes {
        out.push(("memory.max", bytes.to_string()));
    }
    if let Some(may_swap) = limits.may_swap {
        let limit = if may_swap { "max" } else { "0" };
        out.push(("memory.swap.max", limit.to_owned()));
    }
    if let Some(pids) = limits.pids_max {
        out.push(("pids.max", pids.to_string()));
    }
    out
}

/// Converts v1 shares (2 to 262144) to a v2 weight (1 to 10000) with the formula of OCI runtimes.
pub fn weight_of_shares(shares: u64) -> u64 {
    let shares = shares.clamp(CPU_SHARES_MIN, CPU_SHARES_MAX);
    1 + (shares - CPU_SHARES_MIN) * 9_999 / (CPU_SHARES_MAX - CPU_SHARES_MIN)
}

impl Cgroups for KernelCgroups {
    fn apply(&self, path: &str, limits: &CgroupLimits) -> Result<(), CgroupError> {
        if self.unified {
            self.apply_v2(path, limits)
        } else {
            self.apply_v1(path, limits)
        }
    }

    fn remove(&self, path: &str) -> Result<(), CgroupError> {
        for dir in self.directories_in_all_hierarchies(path) {
            remove_tree(&dir)?;
        }
        Ok(())
    }

    fn remove_if_empty(&self, path: &str) {
        for dir in self.directories_in_all_hierarchies(path) {
            // The kernel refuses to remove a group that is in use.
            let _ = fs::remove_dir(dir);
        }
    }

    fn children(&self, path: &str) -> Vec<String> {
        let mut names: Vec<String> = self
            .directories_in_all_hierarchies(path)
            .iter()
            .filter_map(|d| fs::read_dir(d).ok())
            .flat_map(|entries| {
                entries
                    .flatten()
                    .filter(|e| e.file_type().is_ok_and(|t| t.is_dir()))
            })
            .filter_map(|e| e.file_name().into_string().ok())
            .collect();
        names.sort();
        names.dedup();
        names
    }

    fn usage(&self, path: &str) -> Option<CgroupUsage> {
        self.read_usage(path)
    }

    fn any_pid(&self, path: &str) -> Option<u32> {
        self.read_any_pid(path)
    }

    fn memory_controller(&self, path: &str) -> MemoryController {
        let has_limit = |dir: &PathBuf| {
            let files = ["memory.swap.max", "memory.memsw.limit_in_bytes"];
            files.iter().any(|f| dir.join(f).exists())
        };
        MemoryController {
            is_cgroup_v2: self.unified,
            supports_swap_limit: self
                .directories_in_all_hierarchies(path)
                .iter()
                .any(has_limit),
        }
    }
}

fn remove_tree(dir: &Path) -> Result<(), CgroupError> {
    let Ok(entries) = fs::read_dir(dir) else {
        return Ok(());
    };
    // In v1, killed processes do not exit while they are frozen.
    if dir.join("freezer.state").exists() {
        write(&dir.join("freezer.state"), "THAWED")?;
    }
    for e in entries
        .flatten()
        .filter(|e| e.file_type().is_ok_and(|t| t.is_dir()))
    {
        remove_tree(&e.path())?;
    }
    for pid in fs::read_to_string(dir.join("cgroup.procs"))
        .unwrap_or_default()
        .lines()
    {
        if let Some(pid) = pid.parse().ok().and_then(rustix::process::Pid::from_raw) {
            // The process may have exited since the list was read.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }
    ignore_not_found(fs::remove_dir(dir)).map_err(cgroup_error("remove the cgroup", dir))
}

/// Cgroups in memory, for tests.
#[derive(Debug, Default)]
pub struct FakeCgroups {
    groups: Mutex<BTreeMap<String, CgroupLimits>>,
    usage: Mutex<BTreeMap<String, CgroupUsage>>,
    frozen: Mutex<Vec<String>>,
}

impl FakeCgroups {
    /// The limits of a group, if it exists.
    pub fn limits(&self, path: &str) -> Option<CgroupLimits> {
        self.groups.lock().get(path).cloned()
    }

    /// Sets the resource usage of a cgroup.
    pub fn set_usage(&self, path: &str, usage: CgroupUsage) {
        self.usage.lock().insert(path.to_owned(), usage);
    }
}

impl Cgroups for FakeCgroups {
    fn apply(&self, path: &str, limits: &CgroupLimits) -> Result<(), CgroupError> {
        self.groups.lock().insert(path.to_owned(), limits.clone());
        Ok(())
    }

    fn remove(&self, path: &str) -> Result<(), CgroupError> {
        self.groups
            .lock()
            .retain(|p, _| !Path::new(p).starts_with(path));
        Ok(())
    }

    fn remove_if_empty(&self, path: &str) {
        if self.children(path).is_empty() {
            self.groups.lock().remove(path);
        }
    }

    fn children(&self, path: &str) -> Vec<String> {
        let groups = self.groups.lock();
        let child_name = |p: &String| {
            Some(
                Path::new(p)
                    .strip_prefix(path)
                    .ok()?
                    .to_str()?
                    .split('/')
                    .next()?
                    .to_owned(),
            )
        };
        let mut names: Vec<String> = groups
            .keys()
            .filter_map(child_name)
            .filter(|n| !n.is_empty())
            .collect();
        names.dedup();
        names
    }

    fn usage(&self, path: &str) -> Option<CgroupUsage> {
        self.usage.lock().get(path).cloned()
    }

    fn any_pid(&self, _: &str) -> Option<u32> {
        None
    }

    fn memory_controller(&self, _: &str) -> MemoryController {
        MemoryController {
            is_cgroup_v2: true,
            supports_swap_limit: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_converted_to_weights() {
        assert_eq!(weight_of_shares(2), 1);
        assert_eq!(weight_of_shares(1024), 39);
        assert_eq!(weight_of_shares(262_144), 10_000);
        assert_eq!(weight_of_shares(0), 1);
    }

    #[test]
    fn v2_groups_are_created_with_their_limits_and_removed() {
        let root = tempfile::tempdir().expect("a directory");
        fs::write(root.path().join("cgroup.controllers"), "cpu memory").expect("written");
        let groups = KernelCgroups::with_root(root.path());
        assert!(groups.is_cgroup_v2());
        let pod = root.path().join("kubepods/podx");
        fs::create_dir_all(&pod).expect("made");
        fs::write(pod.join("cpu.max"), "").expect("written");
        let limits = CgroupLimits {
            cpu_quota_us: Some(50_000),
            cpu_period_us: 100_000,
            ..CgroupLimits::default()
        };
        groups.apply("/kubepods/podx", &limits).expect("applied");
        assert_eq!(
            fs::read_to_string(pod.join("cpu.max")).expect("there"),
            "50000 100000"
        );
        assert_eq!(groups.children("/kubepods"), ["podx"]);
        // The kernel removes the files of a real group with its directory.
        fs::remove_file(pod.join("cpu.max")).expect("removed");
        let _ = fs::remove_file(root.path().join("kubepods/cgroup.subtree_control"));
        groups.remove("/kubepods/podx").expect("removed");
        assert!(!pod.exists());
    }

    #[test]
    fn v1_limits_are_written_to_the_files_of_their_controllers() {
        let l = CgroupLimits {
            cpu_shares: Some(102),
            memory_max_bytes: Some(1 << 20),
            ..CgroupLimits::default()
        };
        let want = [
            ("cpu", "cpu.shares", "102".to_owned()),
            ("memory", "memory.limit_in_bytes", "1048576".to_owned()),
        ];
        assert_eq!(files_v1(&l), want);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_kernel_group_is_created_limited_and_removed() {
        let groups = KernelCgroups::default();
        let path = format!("/kontiki-test-{}/podx", std::process::id());
        groups
            .apply(
                &path,
                &CgroupLimits {
                    pids_max: Some(100),
                    ..CgroupLimits::default()
                },
            )
            .expect("applied");
        let parent = path.rsplit_once('/').expect("has a parent").0;
        assert_eq!(groups.children(parent), ["podx"]);
        groups.remove(parent).expect("removed");
        assert!(groups.directories_in_all_hierarchies(parent).is_empty());
    }

    #[test]
    fn sizes_of_huge_pages_have_the_names_of_the_kernel() {
        let names = [64 << 10, 2 << 20, 1 << 30].map(huge_page_size_name);
        assert_eq!(names, ["64KB", "2MB", "1GB"]);
    }
}

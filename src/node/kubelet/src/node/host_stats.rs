//! Reads statistics of the node's memory, file systems and processes from `/proc` and `statvfs`,
//! behind a trait with a fake.

use std::path::Path;

use kontiki_host::DiskUsage;

/// Memory of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryStats {
    /// The total memory.
    pub total_bytes: u64,
    /// The memory that processes can allocate without swapping or OOM kills: free memory and page
    /// cache.
    pub available_bytes: u64,
    /// Used swap space.
    pub swap_used_bytes: u64,
}

/// A file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSystemStats {
    /// The device number, which identifies the file system on this node.
    pub device: u64,
    /// The total size.
    pub capacity_bytes: u64,
    /// The space available to users other than root.
    pub available_bytes: u64,
    /// The total number of inodes; 0 if there is no limit.
    pub inodes: u64,
    /// Free inodes.
    pub inodes_free: u64,
}

/// Processes and threads of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessStats {
    /// The number of existing processes and threads.
    pub running: u64,
    /// The maximum number of processes and threads.
    pub max: u64,
}

/// Reads the state of the node.
pub trait HostStats: Send + Sync + 'static {
    /// Returns the memory statistics.
    fn memory(&self) -> MemoryStats;

    /// The file system of a path; `None` if the path does not exist.
    fn file_system(&self, path: &Path) -> Option<FileSystemStats>;

    /// Returns the process statistics.
    fn processes(&self) -> ProcessStats;

    /// Returns the disk usage of a directory; zero if it does not exist. This can be slow.
    fn disk_usage(&self, dir: &Path) -> DiskUsage;
}

/// The statistics of the real kernel.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelStats;

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

impl HostStats for KernelStats {
    fn memory(&self) -> MemoryStats {
        parse_memory(&read("/proc/meminfo"))
    }

    fn file_system(&self, path: &Path) -> Option<FileSystemStats> {
        let device = rustix::fs::stat(path).ok()?.st_dev;
        let stats = rustix::fs::statvfs(path).ok()?;
        Some(FileSystemStats {
            device,
            capacity_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            available_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            inodes: stats.f_files,
            inodes_free: stats.f_ffree,
        })
    }

    fn processes(&self) -> ProcessStats {
        let limit = |name: &str| -> Option<u64> {
            let text = read(&format!("/proc/sys/kernel/{name}"));
            text.trim().parse().ok()
        };
        let limits = [limit("pid_max"), limit("threads-max")];
        ProcessStats {
            running: parse_running(&read("/proc/loadavg")),
            max: limits.into_iter().flatten().min().unwrap_or(0),
        }
    }

    fn disk_usage(&self, dir: &Path) -> DiskUsage {
        kontiki_host::disk_usage(dir).unwrap_or_default()
    }
}

/// The value of a line such as `MemTotal:  16 kB`, or of `btime 123`.
pub(crate) fn proc_field(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|l| l.strip_prefix(name));
    let value = line.and_then(|l| l.split_whitespace().next()?.parse().ok());
    value.unwrap_or(0)
}

fn parse_memory(meminfo: &str) -> MemoryStats {
    let bytes = |name| proc_field(meminfo, name) * 1024;
    MemoryStats {
        total_bytes: bytes("MemTotal:"),
        available_bytes: bytes("MemAvailable:"),
        swap_used_bytes: bytes("SwapTotal:").saturating_sub(bytes("SwapFree:")),
    }
}

/// The second number of `3/159` in `3.69 3.02 3.13 3/159 14340`.
fn parse_running(loadavg: &str) -> u64 {
    let field = loadavg.split(' ').nth(3);
    let count = field.and_then(|f| f.split_once('/')?.1.parse().ok());
    count.unwrap_or(0)
}

/// A node in memory, for tests.
#[cfg(test)]
#[derive(Debug, Default)]
pub struct FakeStats {
    pub(crate) node: parking_lot::Mutex<FakeNode>,
}

#[cfg(test)]
impl FakeStats {
    /// Returns a node without resource pressure.
    pub fn without_pressure() -> FakeStats {
        const GIB: u64 = 1 << 30;
        let disk = FileSystemStats {
            device: 1,
            capacity_bytes: 100 * GIB,
            available_bytes: 90 * GIB,
            inodes: 1 << 20,
            inodes_free: 1 << 20,
        };
        let node = parking_lot::Mutex::new(FakeNode {
            memory: MemoryStats {
                total_bytes: 32 * GIB,
                available_bytes: 30 * GIB,
                swap_used_bytes: 0,
            },
            file_systems: [("/".into(), disk)].into(),
            processes: ProcessStats {
                running: 100,
                max: 1 << 15,
            },
            usage_by_directory_name: std::collections::BTreeMap::new(),
        });
        FakeStats { node }
    }
}

/// The state of a [`FakeStats`].
#[cfg(test)]
#[derive(Clone, Debug, Default)]
pub(crate) struct FakeNode {
    pub(crate) memory: MemoryStats,
    /// The file systems by path. Other paths have the file system of their nearest ancestor.
    pub(crate) file_systems: std::collections::BTreeMap<std::path::PathBuf, FileSystemStats>,
    pub(crate) processes: ProcessStats,
    /// The disk usage of directories, by the last component of the path.
    pub(crate) usage_by_directory_name: std::collections::BTreeMap<String, DiskUsage>,
}

#[cfg(test)]
impl HostStats for FakeStats {
    fn memory(&self) -> MemoryStats {
        self.node.lock().memory
    }

    fn file_system(&self, path: &Path) -> Option<FileSystemStats> {
        let node = self.node.lock();
        let mut all = path.ancestors();
        all.find_map(|p| node.file_systems.get(p).copied())
    }

    fn processes(&self) -> ProcessStats {
        self.node.lock().processes
    }

    fn disk_usage(&self, dir: &Path) -> DiskUsage {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let node = self.node.lock();
        node.usage_by_directory_name
            .get(&*name)
            .copied()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_memory_processes_and_a_disk() {
        let memory = KernelStats.memory();
        assert!(memory.available_bytes > 0 && memory.available_bytes < memory.total_bytes);
        let processes = KernelStats.processes();
        assert!(processes.running > 0 && processes.running < processes.max);
        let disk = KernelStats.file_system(Path::new("/")).expect("there");
        assert!(disk.available_bytes <= disk.capacity_bytes && disk.capacity_bytes > 0);
        assert_eq!(KernelStats.file_system(Path::new("/nonexistent")), None);
        assert_eq!(parse_running("3.69 3.02 3.13 3/159 14340\n"), 159);
    }
}

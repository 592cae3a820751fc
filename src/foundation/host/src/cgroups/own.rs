//! The cgroup of this process.

use std::fs;
use std::path::{Path, PathBuf};

use super::usage::read_limit;
use super::{CgroupError, KernelCgroups, cgroup_error, enable_controllers, write};

impl KernelCgroups {
    /// The directory of the group of this process; `None` with cgroup v1.
    fn own_dir(&self) -> Option<PathBuf> {
        let text = fs::read_to_string("/proc/self/cgroup").ok()?;
        let path = text.lines().find_map(|line| line.strip_prefix("0::/"))?;
        self.unified.then(|| self.root.join(path))
    }

    /// Moves this process into a child of the root group. The root itself takes no protection.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn enter_top_level_group(&self, name: &str) -> Result<(), CgroupError> {
        enable_controllers(&self.root);
        let dir = self.root.join(name);
        fs::create_dir_all(&dir).map_err(cgroup_error("create the cgroup", &dir))?;
        write(&dir.join("cgroup.procs"), "0")
    }

    /// Keeps the kernel from reclaiming this much of the memory of this process's group, and from
    /// swapping any of it. Does nothing without the memory controller of cgroup v2.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn protect_own_memory(&self, bytes: u64) -> Result<(), CgroupError> {
        let Some(dir) = self.own_dir() else {
            return Ok(());
        };
        let files = [("memory.min", bytes), ("memory.swap.max", 0)];
        let files = files.map(|(name, value)| (dir.join(name), value.to_string()));
        let mut present = files.iter().filter(|(file, _)| file.exists());
        present.try_for_each(|(file, value)| write(file, value))
    }

    /// The memory that this process can get: that of the machine, or the lowest limit of its group
    /// and those above it.
    pub fn own_memory_limit_bytes(&self) -> u64 {
        let machine = rustix::system::sysinfo();
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let limit = memory_limit(&self.root, self.unified, &groups);
        (machine.totalram * u64::from(machine.mem_unit)).min(limit.unwrap_or(u64::MAX))
    }

    /// Whether the group of this process, or one above it, may use no swap space.
    pub fn is_own_swap_forbidden(&self) -> bool {
        self.own_dir()
            .is_some_and(|dir| is_swap_forbidden(&self.root, &dir))
    }
}

/// `groups` is the text of `/proc/self/cgroup`. A container may see its own group as the root.
fn memory_limit(root: &Path, is_unified: bool, groups: &str) -> Option<u64> {
    let (root, controller, file) = match is_unified {
        true => (root.to_owned(), "", "memory.max"),
        false => (root.join("memory"), "memory", "memory.limit_in_bytes"),
    };
    let path = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        (controllers.split(',').any(|name| name == controller)).then_some(path)
    })?;
    let limits = Path::new(path).ancestors();
    limits
        .filter_map(|group| read_limit(&root.join(group).join(file)))
        .min()
}

fn is_swap_forbidden(root: &Path, dir: &Path) -> bool {
    let groups = dir.ancestors().take_while(|dir| dir.starts_with(root));
    let mut limits = groups.filter_map(|dir| fs::read_to_string(dir.join("memory.swap.max")).ok());
    limits.any(|limit| limit.trim() == "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_memory_limit_above_a_process_counts() {
        let root = tempfile::tempdir().expect("a directory");
        for (file, limit) in [
            ("a/memory.max", "2000\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "3000\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().expect("a directory")).expect("created");
            fs::write(file, limit).expect("written");
        }
        let groups = "5:cpu,cpuacct:/\n4:memory:/docker/1\n0::/a/b\n";
        assert_eq!(memory_limit(root.path(), true, groups), Some(2000));
        assert_eq!(memory_limit(root.path(), false, groups), Some(3000));
        assert_eq!(memory_limit(root.path(), true, "0::/\n"), None);
    }

    #[test]
    fn the_swap_limit_of_a_slice_holds_for_its_services() {
        let root = tempfile::tempdir().expect("a directory");
        let (slice, service) = (root.path().join("a"), root.path().join("a/b"));
        fs::create_dir_all(&service).expect("created");
        fs::write(service.join("memory.swap.max"), "max\n").expect("written");
        assert!(!is_swap_forbidden(root.path(), &service));
        fs::write(slice.join("memory.swap.max"), "0\n").expect("written");
        assert!(is_swap_forbidden(root.path(), &service));
    }
}

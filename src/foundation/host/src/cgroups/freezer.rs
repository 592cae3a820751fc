//! [`Freezer`]: suspends all processes of a cgroup and its children with the kernel's cgroup
//! freezer, which they cannot observe.

use std::fs;
use std::path::PathBuf;

use super::{CgroupError, FakeCgroups, KernelCgroups, cgroup_error};

/// Freezes and thaws cgroups.
pub trait Freezer {
    /// Starts freezing a cgroup, or thaws it. A missing cgroup is not an error.
    ///
    /// # Errors
    /// The kernel refused, or has no freezer.
    fn set_frozen(&self, path: &str, is_frozen: bool) -> Result<(), CgroupError>;

    /// Whether processes in the cgroup can run: the cgroup exists and is not yet completely frozen.
    fn exists_and_is_not_frozen(&self, path: &str) -> bool;
}

impl KernelCgroups {
    fn freezer_dir(&self, path: &str) -> PathBuf {
        let hierarchy = if self.unified { "" } else { "freezer" };
        self.root.join(hierarchy).join(path.trim_start_matches('/'))
    }
}

impl Freezer for KernelCgroups {
    fn set_frozen(&self, path: &str, is_frozen: bool) -> Result<(), CgroupError> {
        let hierarchy = self.freezer_dir("");
        fs::metadata(&hierarchy).map_err(cgroup_error("find the freezer", &hierarchy))?;
        let (name, value) = match (self.unified, is_frozen) {
            (true, true) => ("cgroup.freeze", "1"),
            (true, false) => ("cgroup.freeze", "0"),
            (false, true) => ("freezer.state", "FROZEN"),
            (false, false) => ("freezer.state", "THAWED"),
        };
        let dir = self.freezer_dir(path);
        let file = dir.join(name);
        match fs::write(&file, value) {
            Err(e) if dir.exists() => Err(cgroup_error("write", &file)(e)),
            _ => Ok(()),
        }
    }

    fn exists_and_is_not_frozen(&self, path: &str) -> bool {
        let (name, frozen) = if self.unified {
            ("cgroup.events", "frozen 1")
        } else {
            ("freezer.state", "FROZEN")
        };
        let state = fs::read_to_string(self.freezer_dir(path).join(name));
        state.is_ok_and(|text| text.lines().all(|line| line != frozen))
    }
}

// A fake cgroup exists if `limits` returns `Some` for its path.
impl Freezer for FakeCgroups {
    fn set_frozen(&self, path: &str, is_frozen: bool) -> Result<(), CgroupError> {
        let mut frozen = self.frozen.lock();
        frozen.retain(|p| p != path);
        if is_frozen && self.limits(path).is_some() {
            frozen.push(path.to_owned());
        }
        Ok(())
    }

    fn exists_and_is_not_frozen(&self, path: &str) -> bool {
        self.limits(path).is_some() && !self.frozen.lock().iter().any(|p| p == path)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use super::super::Cgroups;
    use kontiki_base::testing::Wait;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_frozen_group_cannot_run_and_can_still_be_removed() {
        let groups = KernelCgroups::default();
        let path = format!("/kontiki-freezer-{}", std::process::id());
        groups
            .set_frozen(&path, true)
            .expect("a missing group is no error");
        assert!(!groups.exists_and_is_not_frozen(&path));
        let container = groups.freezer_dir(&path).join("container");
        fs::create_dir_all(&container).expect("created");
        let mut child = Command::new("sleep").arg("600").spawn().expect("started");
        fs::write(container.join("cgroup.procs"), child.id().to_string()).expect("moved");
        let wait = Wait::at_most(Duration::from_secs(30));
        for is_frozen in [true, false, true] {
            assert_eq!(groups.exists_and_is_not_frozen(&path), is_frozen);
            groups.set_frozen(&path, is_frozen).expect("written");
            wait.until_blocking("the state of the process", || {
                groups.exists_and_is_not_frozen(&path) != is_frozen
            });
        }
        wait.until_blocking("the state of the process", || groups.remove(&path).is_ok());
        assert!(!child.wait().expect("it was killed").success());
    }
}

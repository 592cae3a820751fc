//! Reads and writes kernel settings (sysctls) under `/proc/sys`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;

/// A sysctl could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the kernel setting {name}")]
pub struct SysctlError {
    /// `read` or `write`.
    pub action: &'static str,
    /// The name, as in `net/ipv4/ip_forward`.
    pub name: String,
    /// The cause.
    #[source]
    pub source: std::io::Error,
}

impl SysctlError {
    /// Whether the kernel has no such sysctl, for instance because a module is not loaded.
    pub fn is_missing(&self) -> bool {
        self.source.kind() == std::io::ErrorKind::NotFound
    }
}

/// Reads and writes sysctls. Names are paths, as in `net/ipv4/ip_forward`, because link names may
/// contain dots.
pub trait Sysctls: Send + Sync + 'static {
    /// The value without surrounding white space.
    ///
    /// # Errors
    /// The sysctl does not exist or cannot be read.
    fn get(&self, name: &str) -> Result<String, SysctlError>;

    /// Writes the value unless it is already set: in a container `/proc/sys` may be read-only and
    /// correct.
    ///
    /// # Errors
    /// The sysctl does not exist or cannot be written.
    fn set(&self, name: &str, value: &str) -> Result<(), SysctlError>;
}

/// Enables IPv6 on a link, whatever the default of the host is. Its addresses are usable at once,
/// without duplicate address detection.
///
/// # Errors
/// The kernel has no IPv6, or the link does not exist.
pub fn enable_ipv6(sysctls: &dyn Sysctls, link: &str) -> Result<(), SysctlError> {
    for name in ["accept_dad", "accept_ra", "disable_ipv6"] {
        sysctls.set(&format!("net/ipv6/conf/{link}/{name}"), "0")?;
    }
    Ok(())
}

/// What the kubelet sets, and the limits that many pods and nodes need.
const NODE_MINIMUMS: [(&str, u64); 10] = [
    // The scheduler and eviction divide the memory.
    ("vm/overcommit_memory", 1),
    // A machine whose kernel has failed restarts, after so many seconds.
    ("kernel/panic", 10),
    ("kernel/panic_on_oops", 1),
    // Each container has a keyring.
    ("kernel/keys/root_maxkeys", 1_000_000),
    ("kernel/keys/root_maxbytes", 25_000_000),
    // With cgroup v2, containerd takes an instance for each container.
    ("fs/inotify/max_user_instances", 8192),
    ("fs/inotify/max_user_watches", 524_288),
    // The namespaces of all pods share these tables with the host.
    ("net/ipv4/neigh/default/gc_thresh2", 8192),
    (FIRST_NAMESPACE_ONLY, 16_384),
    ("net/ipv6/neigh/default/gc_thresh3", 16_384),
];
/// A sysctl that only the machine's own network namespace has.
const FIRST_NAMESPACE_ONLY: &str = "net/ipv4/neigh/default/gc_thresh3";

/// Raises the settings of the whole machine to what a node needs, and lowers none. A node in a
/// container or a lab leaves them to its host. A failure is logged.
pub fn raise_to_node_minimums(sysctls: &dyn Sysctls) {
    if sysctls.get(FIRST_NAMESPACE_ONLY).is_err() {
        return;
    }
    for (name, minimum) in NODE_MINIMUMS {
        let current = sysctls.get(name).ok().and_then(|text| text.parse().ok());
        if current.is_some_and(|current: u64| current < minimum)
            && let Err(e) = sysctls.set(name, &minimum.to_string())
        {
            let error = kontiki_base::error_chain(&e);
            tracing::warn!(
                error,
                minimum,
                "a kernel setting is lower than a node needs"
            );
        }
    }
}

/// The sysctls of the kernel.
#[derive(Clone, Debug)]
pub struct ProcSys {
    root: PathBuf,
}

impl Default for ProcSys {
    fn default() -> Self {
        ProcSys {
            root: "/proc/sys".into(),
        }
    }
}

impl Sysctls for ProcSys {
    fn get(&self, name: &str) -> Result<String, SysctlError> {
        std::fs::read_to_string(self.root.join(name))
            .map(|s| s.trim().to_owned())
            .map_err(|source| SysctlError {
                action: "read",
                name: name.to_owned(),
                source,
            })
    }

    fn set(&self, name: &str, value: &str) -> Result<(), SysctlError> {
        if self.get(name)? == value {
            return Ok(());
        }
        std::fs::write(self.root.join(name), value).map_err(|source| SysctlError {
            action: "write",
            name: name.to_owned(),
            source,
        })
    }
}

/// Sysctls in memory, for tests. All names exist with an empty value.
#[derive(Debug, Default)]
pub struct FakeSysctls(Mutex<BTreeMap<String, String>>);

impl Sysctls for FakeSysctls {
    fn get(&self, name: &str) -> Result<String, SysctlError> {
        Ok(self.0.lock().get(name).cloned().unwrap_or_default())
    }

    fn set(&self, name: &str, value: &str) -> Result<(), SysctlError> {
        self.0.lock().insert(name.to_owned(), value.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_value_is_not_written() {
        let dir = std::env::temp_dir().join(format!("kontiki-sysctl-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("net")).expect("a directory");
        std::fs::write(dir.join("net/x"), "1\n").expect("a file");
        let sysctls = ProcSys { root: dir.clone() };
        sysctls.set("net/x", "1").expect("nothing to do");
        assert_eq!(
            std::fs::read_to_string(dir.join("net/x")).expect("there"),
            "1\n"
        );
        sysctls.set("net/x", "0").expect("writable");
        assert_eq!(sysctls.get("net/x").expect("there"), "0");
        assert!(
            sysctls
                .set("net/none", "0")
                .expect_err("no such setting")
                .is_missing()
        );
        std::fs::remove_dir_all(dir).expect("clean up");
    }

    #[test]
    fn only_lower_settings_are_raised_and_only_on_a_machine_of_its_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, value: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            std::fs::write(path, value).expect("written");
        };
        let names = [
            "fs/inotify/max_user_instances",
            "kernel/panic",
            "vm/overcommit_memory",
        ];
        for (name, value) in names.into_iter().zip(["128\n", "-1\n", "2\n"]) {
            write(name, value);
        }
        let sysctls = ProcSys {
            root: dir.path().into(),
        };
        let raised = || {
            raise_to_node_minimums(&sysctls);
            names.map(|name| sysctls.get(name).expect("read"))
        };
        assert_eq!(raised(), ["128", "-1", "2"]);
        write(FIRST_NAMESPACE_ONLY, "1024\n");
        assert_eq!(raised(), ["8192", "-1", "2"]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_further_network_namespace_is_told_from_the_first() {
        let namespace = crate::testing::NetworkNamespace::new("sysctl");
        let found = namespace.run_inside(|| ProcSys::default().get(FIRST_NAMESPACE_ONLY));
        assert!(found.is_err_and(|e| e.is_missing()));
    }
}

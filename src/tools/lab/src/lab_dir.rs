//! The directory of a lab (a local test cluster): its paths, and reading and writing its
//! configuration and supervisor files.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kontiki_base::files;
use kontiki_base::{DualStack, IpFamily};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::Error;
use crate::process::ProcessIdentity;
use crate::topology::NodeConfig;

/// The default directory.
pub const DEFAULT_DIR: &str = "/var/lib/kontiki-lab";
/// The format version of the files.
const VERSION: u32 = 1;
/// Nodes mount other file systems at these paths, so a lab there would be hidden from them.
const PATHS_HIDDEN_FROM_NODES: [&str; 6] = ["/run", "/var/run", "/proc", "/sys", "/dev", "/etc"];
/// The length of `sun_path` without the terminating zero.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The paths of a lab.
#[derive(Clone, Debug)]
pub(crate) struct LabDir(PathBuf);

/// The configuration of a lab, from its first start until it is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LabConfig {
    version: u32,
    /// An ID that is unique among the labs of the machine.
    id: String,
    #[serde(rename = "members")]
    pub(crate) nodes: Vec<NodeConfig>,
    /// The port on 127.0.0.1 that is forwarded to any running master; 0 until it is assigned.
    pub(crate) port: u16,
    /// The size of each node's disk.
    pub(crate) disk_mib: u64,
    pub(crate) log_level: Option<String>,
    /// The number of nodes that only run a kubelet over a container runtime in memory.
    pub(crate) fake_nodes: u32,
    pub(crate) api_virtual_ip: Option<IpAddr>,
    pub(crate) load_balancer_pool: Option<ipnet::IpNet>,
}

impl LabConfig {
    pub(crate) fn new(
        nodes: Vec<NodeConfig>,
        fake_nodes: u32,
        disk_mib: u64,
        log_level: Option<String>,
    ) -> LabConfig {
        LabConfig {
            version: VERSION,
            id: new_lab_id(),
            nodes,
            port: 0,
            disk_mib,
            log_level,
            fake_nodes,
            api_virtual_ip: None,
            load_balancer_pool: None,
        }
    }

    /// The address families of the lab.
    pub(crate) fn families(&self) -> DualStack<IpFamily> {
        self.nodes.first().map_or_default(|n| n.address.families())
    }

    /// The parent of the workers' cgroup roots.
    pub(crate) fn cgroup_root(&self) -> String {
        format!("/kontiki-lab-{}", self.id)
    }
}

/// A unique id from the time and the process.
fn new_lab_id() -> String {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{:x}-{:x}", since.as_nanos(), std::process::id())
}

impl LabDir {
    /// Validates the path. The directory need not exist yet.
    ///
    /// # Errors
    /// The path is unsuitable for a lab.
    pub(crate) fn new(path: &Path) -> Result<LabDir, Error> {
        let path = std::path::absolute(path).map_err(Error::file("find", path))?;
        if let Some(hidden) = PATHS_HIDDEN_FROM_NODES.iter().find(|h| path.starts_with(h)) {
            return Err(Error::Refused(format!(
                "a lab cannot be kept in {}: each node mounts its own {hidden}, which would hide it; choose another --dir",
                path.display()
            )));
        }
        let dir = LabDir(path);
        if dir.socket().as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(Error::Refused(format!(
                "{} is too long for the path of a socket; choose a shorter --dir",
                dir.0.display()
            )));
        }
        Ok(dir)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    fn config_file(&self) -> PathBuf {
        self.0.join("lab.json")
    }

    fn supervisor_file(&self) -> PathBuf {
        self.0.join("supervisor.json")
    }

    /// The Unix socket of the supervisor, the process that runs the lab's nodes.
    pub(crate) fn socket(&self) -> PathBuf {
        self.0.join("control.sock")
    }

    pub(crate) fn supervisor_log(&self) -> PathBuf {
        self.0.join("supervisor.log")
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.0.join("kubeconfig")
    }

    pub(crate) fn nodes_dir(&self) -> PathBuf {
        self.0.join("nodes")
    }

    pub(crate) fn node_dir(&self, name: &str) -> PathBuf {
        self.nodes_dir().join(name)
    }

    pub(crate) fn node_log(&self, name: &str) -> PathBuf {
        self.node_dir(name).join("log")
    }

    pub(crate) fn node_disk(&self, name: &str) -> PathBuf {
        self.node_dir(name).join("disk.img")
    }

    /// The files of a lab outside of the nodes' directories. No other files are ever removed.
    pub(crate) fn files_outside_node_dirs(&self) -> [PathBuf; 5] {
        [
            self.supervisor_file(),
            self.socket(),
            self.supervisor_log(),
            self.kubeconfig(),
            // This file is removed last, because it identifies the directory as a lab.
            self.config_file(),
        ]
    }

    pub(crate) fn config(&self) -> Result<Option<LabConfig>, Error> {
        let config: Option<LabConfig> = read(&self.config_file())?;
        match config {
            Some(p) if p.version != VERSION => Err(Error::Refused(format!(
                "the lab in {} was made by another version of kontiki; use that version to remove it",
                self.0.display()
            ))),
            other => Ok(other),
        }
    }

    pub(crate) fn write_config(&self, config: &LabConfig) -> Result<(), Error> {
        write(&self.config_file(), config)
    }

    pub(crate) fn supervisor_process(&self) -> Result<Option<ProcessIdentity>, Error> {
        read(&self.supervisor_file())
    }

    pub(crate) fn write_supervisor_process(&self, process: &ProcessIdentity) -> Result<(), Error> {
        write(&self.supervisor_file(), process)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| Error::file("understand", path)(e.into())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::file("read", path)(e)),
    }
}

/// Replaces a file atomically.
fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), Error> {
    let text = serde_json::to_vec_pretty(value).expect("plain data");
    files::replace(path, text, 0o644).map_err(Error::file("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology;

    #[test]
    fn the_configuration_round_trips() {
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = LabDir::new(tmp.path()).expect("usable");
        assert_eq!(dir.config().expect("readable"), None);
        // Three masters and two workers.
        let nodes = topology::node_configs(3, 2, DualStack::default()).expect("valid");
        let mut config = LabConfig::new(nodes, 100, 4096, None);
        dir.write_config(&config).expect("written");
        assert_eq!(dir.config().expect("readable"), Some(config.clone()));
        config.version = 2;
        dir.write_config(&config).expect("written");
        assert!(dir.config().is_err());
    }

    #[test]
    fn paths_that_are_hidden_from_nodes_are_refused() {
        for bad in [
            "/run/lab".to_owned(),
            "/etc".to_owned(),
            format!("/tmp/{}", "x".repeat(120)),
        ] {
            assert!(LabDir::new(Path::new(&bad)).is_err(), "{bad}");
        }
    }
}

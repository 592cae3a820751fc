//! Starts a lab (a local test cluster): writes its configuration and starts the supervisor process,
//! which starts the nodes.

use std::fs::File;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use kontiki_base::{DualStack, IpFamily};

use crate::client::Lab;
use crate::error::Error;
use crate::fake_nodes::FAKE_NODES_MAX;
use crate::lab_dir::{LabConfig, LabDir};
use crate::process::ProcessIdentity;
use crate::programs::current_exe;
use crate::protocol::{LabRequest, LabStatus};
use crate::topology::node_configs;

/// How long the supervisor may take to listen on its socket.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The minimum disk size, which an empty store needs.
const DISK_MIB_MIN: u64 = 256;

/// The options of a new lab.
#[derive(Clone, Debug)]
pub struct LabOptions {
    /// The directory of the lab.
    pub dir: PathBuf,
    /// The number of masters, which is odd.
    pub masters: u32,
    /// The number of workers.
    pub workers: u32,
    /// The number of nodes that only run a kubelet over a container runtime in memory.
    pub fake_nodes: u32,
    /// The size of each node's disk, which is a sparse file.
    pub disk_mib: u64,
    /// The log level of the nodes.
    pub log_level: Option<String>,
    /// The virtual IP of the API server, in the network of the lab.
    pub api_virtual_ip: Option<IpAddr>,
    /// The addresses for LoadBalancer Services, in the network of the lab.
    pub load_balancer_pool: Option<ipnet::IpNet>,
    /// The address families of the lab's network and of its cluster.
    pub ip_families: DualStack<IpFamily>,
}

/// Creates and starts a lab, or restarts a lab that was not removed, and waits until all nodes are
/// ready. `progress` is called with messages.
///
/// # Errors
/// The directory has a running lab or a lab with other nodes; a required program or root privileges
/// are missing; a node does not become ready.
pub fn up(options: &LabOptions, progress: &mut dyn FnMut(&str)) -> Result<LabStatus, Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::Refused(
            "a lab requires root to create its namespaces; use sudo".into(),
        ));
    }
    if options.disk_mib < DISK_MIB_MIN {
        return Err(Error::Refused(format!(
            "a disk of {} MiB is too small; the minimum is {DISK_MIB_MIN} MiB",
            options.disk_mib
        )));
    }
    if options.fake_nodes > FAKE_NODES_MAX {
        return Err(Error::Refused(format!(
            "a lab has at most {FAKE_NODES_MAX} fake nodes, not {}",
            options.fake_nodes
        )));
    }
    let dir = LabDir::new(&options.dir)?;
    prepare(&dir, options)?;
    let lab = Lab::open(dir.path())?;
    if lab.supervisor_process().is_some() {
        return Err(Error::Refused(format!(
            "a lab is already running in {}; `kontiki lab status` shows it, `kontiki lab down` removes it",
            dir.path().display()
        )));
    }
    let mut supervisor = start_supervisor(&dir)?;
    wait_for_socket(&dir, &mut supervisor)?;
    lab.request(&LabRequest::Up, progress)?;
    lab.status()
}

/// Writes the configuration, or checks that the existing one has the same nodes.
fn prepare(dir: &LabDir, options: &LabOptions) -> Result<(), Error> {
    let nodes = node_configs(options.masters, options.workers, options.ip_families)?;
    if let Some(config) = dir.config()? {
        let is_same = config
            .nodes
            .iter()
            .map(|m| &m.name)
            .eq(nodes.iter().map(|m| &m.name))
            && config.fake_nodes == options.fake_nodes
            && config.families() == options.ip_families;
        if !is_same {
            return Err(Error::Refused(format!(
                "{} contains a lab with different nodes or address families; remove it with `kontiki lab down`, or choose another --dir",
                dir.path().display()
            )));
        }
        return Ok(());
    }
    let path = dir.path();
    std::fs::create_dir_all(path).map_err(Error::file("make", path))?;
    let mut entries = std::fs::read_dir(path).map_err(Error::file("read", path))?;
    if entries.next().is_some() {
        return Err(Error::Refused(format!(
            "{} contains files that do not belong to a lab; choose another --dir",
            path.display()
        )));
    }
    let mut config = LabConfig::new(
        nodes,
        options.fake_nodes,
        options.disk_mib,
        options.log_level.clone(),
    );
    config.api_virtual_ip = options.api_virtual_ip;
    config.load_balancer_pool = options.load_balancer_pool;
    dir.write_config(&config)
}

fn start_supervisor(dir: &LabDir) -> Result<Child, Error> {
    // A stale socket would look like a running supervisor.
    let _not_there = std::fs::remove_file(dir.socket());
    let log_path = dir.supervisor_log();
    let log = File::options()
        .create(true)
        .append(true)
        .open(&log_path)
        .map_err(Error::file("write", &log_path))?;
    let errors = log.try_clone().map_err(Error::file("write", &log_path))?;
    let network = Path::new("/proc/self/ns/net");
    let namespace = File::open(network).map_err(Error::file("open", network))?;
    let mut command = Command::new(current_exe());
    command
        .arg0("kontiki")
        .args(["lab", "supervise", "--dir"])
        .arg(dir.path())
        // The supervisor gets its own network namespace. Its stdin is a handle of the machine's, in
        // which it listens for API clients.
        .stdin(namespace)
        .stdout(log)
        .stderr(errors);
    let child = kontiki_host::namespaces::run_in_new_namespaces(|| command.spawn())
        .and_then(std::convert::identity)
        .map_err(Error::system("start the lab's supervisor"))?;
    let process =
        ProcessIdentity::of(child.id()).map_err(Error::system("identify the lab's supervisor"))?;
    dir.write_supervisor_process(&process)?;
    Ok(child)
}

fn wait_for_socket(dir: &LabDir, supervisor: &mut Child) -> Result<(), Error> {
    let start = Instant::now();
    while std::os::unix::net::UnixStream::connect(dir.socket()).is_err() {
        let ended = !matches!(supervisor.try_wait(), Ok(None));
        if ended || start.elapsed() > SUPERVISOR_TIMEOUT {
            let log = dir.supervisor_log();
            let output = std::fs::read_to_string(&log).unwrap_or_default();
            let last = output.lines().last().unwrap_or("it logged nothing");
            return Err(Error::Supervisor(format!(
                "the lab's supervisor is not running ({last}); see its log {}",
                log.display()
            )));
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
    Ok(())
}

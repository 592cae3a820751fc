//! Removes a lab (a local test cluster): its processes, cgroups and files. Other files in its
//! directory are kept. The supervisor is the process that runs the lab's nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use kontiki_host::cgroups::{Cgroups, KernelCgroups};
use kontiki_host::filesystem::MountedFilesystem;
use rustix::process::Signal;

use crate::Error;
use crate::client::Lab;
use crate::disk::MOUNT_POINT;
use crate::fake_nodes;
use crate::lab_dir::{LabConfig, LabDir};
use crate::process::ProcessHandle;
use crate::process::with_descendants;
use crate::protocol::LabRequest;

/// How long the supervisor may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Stops and removes a lab, if there is one.
///
/// # Errors
/// A process does not stop, or a file cannot be removed.
pub fn down(path: &Path) -> Result<(), Error> {
    let dir = LabDir::new(path)?;
    let Some(config) = dir.config()? else {
        return Ok(());
    };
    let lab = Lab::open(path)?;
    if let Some(supervisor) = lab.supervisor_process() {
        let stopped = lab.execute(&LabRequest::Down);
        if stopped.is_err() || !supervisor.ends_within(STOP_TIMEOUT) {
            kill(&supervisor);
        }
        if !supervisor.ends_within(STOP_TIMEOUT) {
            return Err(Error::Supervisor(format!(
                "the lab's process {} did not exit",
                supervisor.pid
            )));
        }
    }
    remove_cgroups(&config)?;
    remove_files(&dir, &config)
}

/// Kills a supervisor that does not respond. The kernel kills all nodes with it.
fn kill(supervisor: &ProcessHandle) {
    // The supervisor simulates a slow disk by repeatedly freezing its file system. It gets SIGSTOP
    // first, so that it cannot freeze a disk after the thaw below.
    supervisor.signal(Signal::STOP);
    let disks: Vec<MountedFilesystem> = with_descendants(vec![supervisor.pid])
        .into_iter()
        .map(|pid| PathBuf::from(format!("/proc/{pid}/root{MOUNT_POINT}")))
        .filter_map(|path| MountedFilesystem::open(&path).ok())
        .collect();
    supervisor.signal(Signal::KILL);
    for disk in &disks {
        // A process that is blocked by a frozen file system cannot be killed.
        let _not_frozen = disk.thaw();
    }
}

/// Cgroups are the only kernel objects that do not belong to a namespace of the lab.
fn remove_cgroups(config: &LabConfig) -> Result<(), Error> {
    let cgroups = KernelCgroups::default();
    cgroups
        .remove(&config.cgroup_root())
        .map_err(|e| Error::File {
            what: "remove the control groups",
            path: e.path.clone(),
            source: e.source,
        })
}

fn remove_files(dir: &LabDir, config: &LabConfig) -> Result<(), Error> {
    let remove_file = |path: &Path| {
        ignore_not_found(std::fs::remove_file(path)).map_err(Error::file("remove", path))
    };
    let remove_dir = |path: &Path| {
        ignore_not_found(std::fs::remove_dir(path)).map_err(Error::file("remove", path))
    };
    for node in &config.nodes {
        remove_file(&dir.node_log(&node.name))?;
        remove_file(&dir.node_disk(&node.name))?;
        remove_file(&dir.node_disk(&node.name).with_extension("copy"))?;
        // The temporary name of a disk image whose creation was interrupted.
        remove_file(&dir.node_disk(&node.name).with_extension("new"))?;
        remove_dir(&dir.node_dir(&node.name))?;
    }
    // All fake nodes share one directory.
    let fake_nodes = dir.node_dir(fake_nodes::NAME);
    ignore_not_found(std::fs::remove_dir_all(&fake_nodes))
        .map_err(Error::file("remove", &fake_nodes))?;
    remove_dir(&dir.nodes_dir())?;
    for path in dir.files_outside_node_dirs() {
        remove_file(&path)?;
    }
    // The directory is kept if there are other files.
    let _not_empty = std::fs::remove_dir(dir.path());
    Ok(())
}

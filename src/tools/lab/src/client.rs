//! [`Lab`]: the client of a running lab (a local test cluster), for the CLI and for tests. It sends
//! requests to the Unix socket of the lab's supervisor, the process that runs the nodes.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::Error;
use crate::lab_dir::LabDir;
use crate::process::{ProcessHandle, children};
use crate::protocol::{DiskDamage, LabRequest, LabStatus, ResponseLine, TrafficDirection};

/// A running lab.
#[derive(Clone, Debug)]
pub struct Lab {
    dir: LabDir,
}

impl Lab {
    /// Opens the lab in a directory.
    ///
    /// # Errors
    /// The directory has no lab.
    pub fn open(dir: &Path) -> Result<Lab, Error> {
        let dir = LabDir::new(dir)?;
        if dir.config()?.is_none() {
            return Err(Error::Refused(format!(
                "there is no lab in {}; start one with `kontiki lab up`, or name its directory with --dir",
                dir.path().display()
            )));
        }
        Ok(Lab { dir })
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.kubeconfig()
    }

    /// The cgroup below which the lab's pods run, and which [`down`](crate::down) removes.
    ///
    /// # Errors
    /// The lab was removed.
    pub fn cgroup_root(&self) -> Result<String, Error> {
        let config = self.dir.config()?.ok_or_else(|| self.not_running())?;
        Ok(config.cgroup_root())
    }

    /// The state of all nodes.
    ///
    /// # Errors
    /// The lab does not run.
    pub fn status(&self) -> Result<LabStatus, Error> {
        self.request(&LabRequest::Status, &mut |_| ())?
            .ok_or_else(|| Error::Supervisor("the supervisor sent no status".into()))
    }

    /// Simulates a simultaneous power failure of nodes. Writes that were not synced are lost.
    ///
    /// # Errors
    /// There is no such node, or it did not stop.
    pub fn kill(&self, nodes: &[String]) -> Result<(), Error> {
        let nodes = nodes.to_vec();
        self.execute(&LabRequest::Kill { nodes })
    }

    /// Starts a node. After [`Lab::wipe`] it joins the cluster again. Does not wait until it is
    /// ready.
    ///
    /// # Errors
    /// There is no such node, it cannot be started, or there is no master to join.
    pub fn start(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::Start { node })
    }

    /// Restarts a node's `kontiki` process with SIGTERM.
    ///
    /// # Errors
    /// There is no such node, or it is not running.
    pub fn restart(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::Restart { node })
    }

    /// Kills a node and removes its disk.
    ///
    /// # Errors
    /// There is no such node.
    pub fn wipe(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::Wipe { node })
    }

    /// Stops the processes of a node with SIGSTOP.
    ///
    /// # Errors
    /// There is no such node, or it does not run.
    pub fn pause(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::Pause { node })
    }

    /// Continues the processes of a node with SIGCONT.
    ///
    /// # Errors
    /// There is no such node.
    pub fn resume(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::Resume { node })
    }

    /// Drops packets between a node and the nodes in `from`, or all other nodes if `from` is empty.
    ///
    /// # Errors
    /// There is no such node.
    pub fn partition(
        &self,
        node: &str,
        from: &[String],
        direction: TrafficDirection,
    ) -> Result<(), Error> {
        let (node, from) = (node.to_owned(), from.to_vec());
        self.execute(&LabRequest::Cut {
            node,
            from,
            direction,
        })
    }

    /// Delays writes to a node's disk by up to `latency`.
    ///
    /// # Errors
    /// There is no such node, or it does not run.
    pub fn slow_disk(&self, node: &str, latency: Duration) -> Result<(), Error> {
        let latency_ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        let node = node.to_owned();
        self.execute(&LabRequest::SlowDisk { node, latency_ms })
    }

    /// Fills a node's disk.
    ///
    /// # Errors
    /// There is no such node, or it does not run.
    pub fn fill_disk(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::FillDisk { node })
    }

    /// Copies a node's disk, for [`DiskDamage::Rollback`].
    ///
    /// # Errors
    /// There is no such node, or the copy cannot be written.
    pub fn copy_disk(&self, node: &str) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::CopyDisk { node })
    }

    /// Kills a node. It finds this damage when it is started again.
    ///
    /// # Errors
    /// There is no such node, or no copy to roll back to.
    pub fn damage_disk(&self, node: &str, damage: DiskDamage) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::DamageDisk { node, damage })
    }

    /// Sets the wall clock of a node's program ahead or back. The first call restarts the program.
    ///
    /// # Errors
    /// There is no such node, it does not run, or libfaketime is not installed.
    pub fn set_clock(&self, node: &str, offset_seconds: i64) -> Result<(), Error> {
        let node = node.to_owned();
        self.execute(&LabRequest::SetClock {
            node,
            offset_seconds,
        })
    }

    /// Removes all faults of a node, or of all nodes, and starts killed nodes.
    ///
    /// # Errors
    /// There is no such node, or it cannot be started.
    pub fn heal(&self, node: Option<&str>) -> Result<(), Error> {
        let node = node.map(str::to_owned);
        self.execute(&LabRequest::Heal { node })
    }

    /// Waits until a node, or all nodes, are ready.
    ///
    /// # Errors
    /// The timeout has expired.
    pub fn wait_ready(&self, node: Option<&str>, timeout: Duration) -> Result<(), Error> {
        let (node, seconds) = (node.map(str::to_owned), timeout.as_secs());
        self.execute(&LabRequest::Ready { node, seconds })
    }

    /// The PID of a node's init process in the PID namespace of the caller.
    ///
    /// # Errors
    /// The node does not run.
    pub fn init_pid_on_host(&self, node: &str) -> Result<u32, Error> {
        let status = self.status()?;
        let supervisor = self
            .supervisor_process()
            .ok_or_else(|| self.not_running())?;
        let init_pid = status
            .nodes
            .iter()
            .find(|n| n.name == node)
            .and_then(|n| n.pid)
            .ok_or_else(|| Error::Refused(format!("{node} is not running")))?;
        let found = children(supervisor.pid)
            .into_iter()
            .find(|pid| namespaced_pid(*pid) == Some(init_pid));
        found.ok_or_else(|| Error::Refused(format!("{node} is not running")))
    }

    pub(crate) fn execute(&self, request: &LabRequest) -> Result<(), Error> {
        self.request(request, &mut |_| ()).map(drop)
    }

    /// Sends a request to the supervisor. `progress` is called with its messages until the final
    /// response.
    pub(crate) fn request(
        &self,
        request: &LabRequest,
        progress: &mut dyn FnMut(&str),
    ) -> Result<Option<LabStatus>, Error> {
        let socket = self.dir.socket();
        let stream = UnixStream::connect(&socket).map_err(|e| match e.kind() {
            std::io::ErrorKind::PermissionDenied => {
                Error::Refused("access to a lab requires root; use sudo".into())
            }
            _ => self.not_running(),
        })?;
        let failed = || Error::file("talk to the supervisor at", &socket);
        let mut text = serde_json::to_vec(request).expect("plain data");
        text.push(b'\n');
        (&stream).write_all(&text).map_err(failed())?;
        for line in BufReader::new(&stream).lines() {
            let line = line.map_err(failed())?;
            match serde_json::from_str(&line).map_err(|e| failed()(e.into()))? {
                ResponseLine::Progress(text) => progress(&text),
                ResponseLine::Done(status) => return Ok(status),
                ResponseLine::Failed(message) => return Err(Error::Supervisor(message)),
            }
        }
        Err(Error::Supervisor(format!(
            "the supervisor has exited; see {}",
            self.dir.supervisor_log().display()
        )))
    }

    pub(crate) fn supervisor_process(&self) -> Option<ProcessHandle> {
        self.dir
            .supervisor_process()
            .ok()
            .flatten()?
            .open_if_running()
    }

    fn not_running(&self) -> Error {
        Error::Refused(format!(
            "the lab in {} is not running; start it again with `kontiki lab up`, or remove it with `kontiki lab down`",
            self.dir.path().display()
        ))
    }
}

/// Returns the PID that a process has in the child PID namespace.
fn namespaced_pid(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix("NSpid:"))?;
    let numbers: Vec<u32> = line
        .split_whitespace()
        .filter_map(|n| n.parse().ok())
        .collect();
    let level = numbers.iter().position(|n| *n == pid)?;
    numbers.get(level + 1).copied()
}

//! A node of a lab (a local test cluster), as its supervisor manages it: starts, signals and kills
//! its processes, and injects disk faults.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_base::files::ignore_not_found;
use kontiki_host::filesystem::MountedFilesystem;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin};

use crate::disk::{FILLER_FILE, MOUNT_POINT, SlowDisk};
use crate::forward::ForwardedMaster;
use crate::lab_dir::LabDir;
use crate::node_init::{CONNECTED_MESSAGE, LabNodeSpec, MOUNTED_MESSAGE, PROGRAM_NAME};
use crate::process::{ProcessStat, children, command_name, namespace_processes};
use crate::programs::current_exe;
use crate::protocol::{DiskDamage, PowerState};
use crate::topology::{NodeConfig, NodeRole};
use crate::{Error, bridge, clock, disk};

/// How long the init process may take to set up the node.
const START_TIMEOUT_SECONDS: u64 = 20;
/// How long the processes of a killed node may take to end.
const KILL_TIMEOUT_SECONDS: u64 = 20;
/// The maximum number of SIGSTOP rounds. Each round stops the processes that were started during
/// the previous round.
const PAUSE_ROUNDS_MAX: u32 = 20;
/// How long a resumed init process runs alone.
const WATCHDOG_REACTION_TIME: Duration = Duration::from_millis(100);

/// A node of the lab.
pub(crate) struct LabNode {
    pub(crate) config: NodeConfig,
    /// The node as a target of the port forwarding from the machine's 127.0.0.1, which has to know
    /// whether the node is up.
    pub(crate) forward_backend: Arc<ForwardedMaster>,
    log_path: PathBuf,
    disk_image: PathBuf,
    running: Option<RunningNode>,
    paused: bool,
    pub(crate) damage_at_next_start: Option<DiskDamage>,
}

struct RunningNode {
    init: Child,
    pid: u32,
    started_at: Timestamp,
    disk: Arc<MountedFilesystem>,
    slow_disk: Option<SlowDisk>,
    is_disk_full: bool,
    clock_offset_seconds: i64,
    /// Kept open, because the init process treats the end of its input as the exit of the
    /// supervisor.
    _stdin: ChildStdin,
}

impl LabNode {
    pub(crate) fn new(dir: &LabDir, config: NodeConfig, backend: Arc<ForwardedMaster>) -> LabNode {
        LabNode {
            log_path: dir.node_log(&config.name),
            disk_image: dir.node_disk(&config.name),
            config,
            forward_backend: backend,
            running: None,
            paused: false,
            damage_at_next_start: None,
        }
    }

    pub(crate) fn is_master(&self) -> bool {
        self.config.role == NodeRole::Master
    }

    /// The PID of the node's init process, if it is running.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|r| r.pid)
    }

    /// The node's start time, if it is running.
    pub(crate) fn started_at(&self) -> Option<Timestamp> {
        self.running.as_ref().map(|r| r.started_at)
    }

    /// The node's root directory, if it is running.
    pub(crate) fn root_dir(&self) -> Option<PathBuf> {
        self.pid().map(|pid| format!("/proc/{pid}/root").into())
    }

    pub(crate) fn log_path(&self) -> &std::path::Path {
        &self.log_path
    }

    /// Whether the node is running, after a check of its init process.
    pub(crate) fn power_state(&mut self) -> PowerState {
        let ended = self
            .running
            .as_mut()
            .is_some_and(|r| !matches!(r.init.try_wait(), Ok(None)));
        if ended {
            tracing::warn!(
                node = self.config.name,
                "the init process of the node has ended"
            );
            self.running = None;
            self.set_off();
        }
        match (&self.running, self.paused) {
            (None, _) => PowerState::Off,
            (Some(_), true) => PowerState::Paused,
            (Some(_), false) => PowerState::On,
        }
    }

    /// Describes the faults of the node's disk and clock, such as `full disk`.
    pub(crate) fn machine_faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if let Some(r) = &self.running {
            if let Some(slow) = &r.slow_disk {
                faults.push(format!("slow disk ({} ms)", slow.latency.as_millis()));
            }
            if r.is_disk_full {
                faults.push("full disk".to_owned());
            }
            if r.clock_offset_seconds != 0 {
                faults.push(format!("clock ({:+} s)", r.clock_offset_seconds));
            }
        }
        faults
    }

    /// Starts the node, and creates its disk if it has none.
    pub(crate) async fn start(&mut self, spec: &LabNodeSpec, disk_mib: u64) -> Result<(), Error> {
        disk::create(&self.disk_image, disk_mib).await?;
        bridge::disconnect(&self.config).await;
        let since = Timestamp::now();
        let (mut init, pid) = self.spawn()?;
        let seconds = START_TIMEOUT_SECONDS;
        let setup = self.set_up(spec, &mut init, pid);
        match tokio::time::timeout(Duration::from_secs(seconds), setup).await {
            Ok(Ok((disk, stdin))) => {
                self.running = Some(RunningNode {
                    init,
                    pid,
                    started_at: since,
                    disk: Arc::new(disk),
                    slow_disk: None,
                    is_disk_full: false,
                    clock_offset_seconds: 0,
                    _stdin: stdin,
                });
                self.paused = false;
                self.forward_backend.mark_up();
                Ok(())
            }
            result => {
                let _ended = init.start_kill();
                let _ended = init.wait().await;
                bridge::disconnect(&self.config).await;
                Err(match result {
                    Ok(Err(e)) => e,
                    _ => self.timeout_error("was not set up", seconds),
                })
            }
        }
    }

    fn spawn(&self) -> Result<(Child, u32), Error> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log_path)
            .map_err(Error::file("write", &self.log_path))?;
        let mut command = std::process::Command::new(current_exe());
        command
            .arg0("kontiki")
            .args(["lab", "node"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log);
        let mut command = tokio::process::Command::from(command);
        let runtime = tokio::runtime::Handle::current();
        let name = &self.config.name;
        let child = kontiki_host::namespaces::run_in_new_namespaces(|| {
            // This thread is outside the async runtime, so it enters the runtime, which has to reap
            // the child.
            let _guard = runtime.enter();
            command.spawn()
        })
        .and_then(std::convert::identity)
        .map_err(Error::system(format!("start {name}")))?;
        let pid = child.id().expect("the child has not been waited for");
        Ok((child, pid))
    }

    async fn set_up(
        &self,
        spec: &LabNodeSpec,
        init: &mut Child,
        pid: u32,
    ) -> Result<(MountedFilesystem, ChildStdin), Error> {
        let name = &self.config.name;
        let failed = || Error::system(format!("set up {name}; see {}", self.log_path.display()));
        let mut stdin = init.stdin.take().expect("standard input is piped");
        let stdout = init.stdout.take().expect("standard output is piped");
        let text = serde_json::to_string(spec).expect("plain data");
        let mounted = async {
            stdin.write_all(format!("{text}\n").as_bytes()).await?;
            let mut line = String::new();
            BufReader::new(stdout).read_line(&mut line).await?;
            Ok(line)
        };
        let (line, connected) = tokio::join!(mounted, bridge::connect(&self.config, pid));
        if line.map_err(failed())?.trim() != MOUNTED_MESSAGE {
            return Err(failed()(std::io::Error::other("it ended")));
        }
        connected?;
        let mount_point = PathBuf::from(format!("/proc/{pid}/root{MOUNT_POINT}"));
        let disk =
            MountedFilesystem::open(&mount_point).map_err(Error::file("open", &mount_point))?;
        disk.remove_filler(FILLER_FILE)
            .map_err(Error::file("empty", &mount_point))?;
        let line = format!("{CONNECTED_MESSAGE}\n");
        stdin.write_all(line.as_bytes()).await.map_err(failed())?;
        Ok((disk, stdin))
    }

    /// Kills all processes. [`LabNode::wait_killed`] completes the power failure; separate calls
    /// allow simultaneous failures.
    pub(crate) fn kill(&mut self) {
        if let Some(r) = &mut self.running {
            // The slow-disk fault freezes the file system, and a process that waits for a frozen
            // one cannot be killed. Dropping the fault thaws it.
            r.slow_disk = None;
            let _ended = r.init.start_kill();
        }
    }

    /// Waits until the processes have ended, and discards writes that were not synced.
    pub(crate) async fn wait_killed(&mut self) -> Result<(), Error> {
        let Some(mut running) = self.running.take() else {
            return Ok(());
        };
        let name = self.config.name.clone();
        let killed = tokio::time::timeout(
            Duration::from_secs(KILL_TIMEOUT_SECONDS),
            running.init.wait(),
        );
        let result = match killed.await {
            Ok(_) => running
                .disk
                .simulate_power_failure()
                .map_err(Error::system(format!("cut the power of {name}'s disk"))),
            Err(_) => Err(self.timeout_error("was killed but did not exit", KILL_TIMEOUT_SECONDS)),
        };
        drop(running);
        self.set_off();
        bridge::disconnect(&self.config).await;
        result
    }

    fn set_off(&mut self) {
        self.paused = false;
        self.forward_backend.mark_down();
    }

    /// Sends SIGTERM to the node's `kontiki` process, which the init process then restarts.
    pub(crate) fn restart_kontiki_process(&mut self) -> Result<(), Error> {
        let pid = self.running_pid()?;
        // Orphans are children of the init process, too: the shims of containers, and containerd
        // after a restart.
        let is_program = |pid: &u32| command_name(*pid).as_deref() == Some(PROGRAM_NAME);
        for program in children(pid).into_iter().filter(is_program) {
            signal(program, Signal::TERM);
        }
        Ok(())
    }

    /// Stops all processes with SIGSTOP.
    pub(crate) fn pause(&mut self) -> Result<(), Error> {
        let init = self.running_pid()?;
        for _ in 0..PAUSE_ROUNDS_MAX {
            let unstopped: Vec<u32> = namespace_processes(init)
                .into_iter()
                .filter(|pid| {
                    ProcessStat::read(*pid).is_some_and(|s| !matches!(s.state, 'T' | 'Z'))
                })
                .collect();
            if unstopped.is_empty() {
                break;
            }
            for pid in unstopped {
                signal(pid, Signal::STOP);
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
        self.paused = true;
        self.forward_backend.mark_paused();
        Ok(())
    }

    /// Continues the processes of a paused node.
    pub(crate) fn resume(&mut self) {
        let Some(init) = self.pid() else { return };
        if !self.paused {
            return;
        }
        // A watchdog that has expired meanwhile turns the node off before its pods run again.
        signal(init, Signal::CONT);
        std::thread::park_timeout(WATCHDOG_REACTION_TIME);
        for pid in namespace_processes(init) {
            signal(pid, Signal::CONT);
        }
        self.paused = false;
        self.forward_backend.mark_up();
    }

    /// Delays writes to the node's disk by up to `latency`.
    pub(crate) fn slow_disk(&mut self, latency: Duration) -> Result<(), Error> {
        let name = self.config.name.clone();
        let running = self.running_mut()?;
        running.slow_disk = None;
        // A slow disk is simulated by freezing its file system repeatedly. One freeze runs here
        // first, so that its error can be returned to the client.
        let tried = running.disk.freeze().and_then(|()| running.disk.thaw());
        tried.map_err(Error::system(format!("slow the disk of {name} down")))?;
        running.slow_disk = Some(SlowDisk::start(running.disk.clone(), latency));
        Ok(())
    }

    /// Fills the node's disk.
    pub(crate) fn fill_disk(&mut self) -> Result<(), Error> {
        let name = self.config.name.clone();
        let running = self.running_mut()?;
        running.is_disk_full = true;
        running
            .disk
            .fill(FILLER_FILE)
            .map_err(Error::system(format!("fill the disk of {name}")))
    }

    fn disk_copy(&self) -> PathBuf {
        self.disk_image.with_extension("copy")
    }

    /// Copies the disk. The file system of a running node is frozen meanwhile.
    pub(crate) async fn copy_disk(&mut self) -> Result<(), Error> {
        let (image, copy) = (self.disk_image.clone(), self.disk_copy());
        let Some(running) = &mut self.running else {
            return disk::copy(&image, &copy).await;
        };
        running.slow_disk = None;
        running
            .disk
            .freeze()
            .map_err(Error::file("freeze", &image))?;
        let copied = disk::copy(&image, &copy).await;
        running.disk.thaw().map_err(Error::file("thaw", &image))?;
        copied
    }

    /// Checks that the disk can be damaged in this way.
    pub(crate) fn check_damage(&self, damage: DiskDamage) -> Result<(), Error> {
        let name = &self.config.name;
        match damage {
            DiskDamage::Rollback if self.disk_copy().exists() => Ok(()),
            DiskDamage::Rollback => Err(Error::Refused(format!(
                "there is no copy to roll back to; make one with `kontiki lab copy-disk {name}`"
            ))),
            _ if self.is_master() && self.config.has_joined => Ok(()),
            _ => Err(Error::Refused(format!(
                "{name} has no store to damage; name a master"
            ))),
        }
    }

    /// Damages the disk of a stopped node.
    pub(crate) async fn damage_disk(&mut self, damage: DiskDamage) -> Result<(), Error> {
        if damage == DiskDamage::Rollback {
            return disk::copy(&self.disk_copy(), &self.disk_image).await;
        }
        self.damage_at_next_start = Some(damage);
        Ok(())
    }

    /// Sets the offset of the clock, and restarts a program that was started without one.
    pub(crate) fn set_clock(&mut self, offset_seconds: i64) -> Result<(), Error> {
        let root = self.root_dir().ok_or_else(|| self.not_running())?;
        let needs_restart = !clock::was_set(&root);
        clock::set_offset(&root, offset_seconds)?;
        self.running_mut()?.clock_offset_seconds = offset_seconds;
        if needs_restart {
            self.restart_kontiki_process()?;
        }
        Ok(())
    }

    /// Resumes the node, and removes the faults of its disk and clock.
    pub(crate) fn remove_faults(&mut self) -> Result<(), Error> {
        self.resume();
        if self
            .running
            .as_ref()
            .is_some_and(|r| r.clock_offset_seconds != 0)
        {
            self.set_clock(0)?;
        }
        let name = self.config.name.clone();
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        running.slow_disk = None;
        if std::mem::take(&mut running.is_disk_full) {
            running
                .disk
                .remove_filler(FILLER_FILE)
                .map_err(Error::system(format!(
                    "remove the filler file from the disk of {name}"
                )))?;
        }
        Ok(())
    }

    /// Removes the disk of a stopped node.
    pub(crate) fn remove_disk(&mut self) -> Result<(), Error> {
        self.damage_at_next_start = None;
        ignore_not_found(std::fs::remove_file(&self.disk_image))
            .map_err(Error::file("remove", &self.disk_image))
    }

    pub(crate) fn timeout_error(&self, unmet_condition: &str, seconds: u64) -> Error {
        Error::Timeout {
            node: self.config.name.clone(),
            what: unmet_condition.to_owned(),
            seconds,
            log: self.log_path.clone(),
        }
    }

    fn running_pid(&self) -> Result<u32, Error> {
        self.pid().ok_or_else(|| self.not_running())
    }

    fn running_mut(&mut self) -> Result<&mut RunningNode, Error> {
        let not_running = self.not_running();
        self.running.as_mut().ok_or(not_running)
    }

    fn not_running(&self) -> Error {
        let name = &self.config.name;
        Error::Refused(format!(
            "{name} is not running; start it with `kontiki lab start {name}`"
        ))
    }
}

/// Signals a descendant of the supervisor. Its PID was read just before, and the kernel does not
/// reuse PIDs that soon.
fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ended = kill_process(pid, signal);
    }
}

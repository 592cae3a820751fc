//! Finds a process that has outlived the agent which started it, and takes over its sockets.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::{fs, io};

use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal,
};

/// The index of the start time among the fields of `/proc/PID/stat` that follow the name.
const START_TIME_FIELD: usize = 19;

/// The file with the PID and the start time of a process.
#[derive(Debug)]
pub struct PidFile(pub PathBuf);

/// A process that an earlier agent has started.
#[derive(Debug)]
pub struct Predecessor {
    pid: u32,
    started: String,
    pidfd: OwnedFd,
}

impl PidFile {
    /// Records a process.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, pid: u32) -> io::Result<()> {
        let started = start_time(pid).unwrap_or_default();
        fs::write(&self.0, format!("{pid} {started}\n"))
    }

    /// The process, if it still runs.
    pub fn running_process(&self) -> Option<Predecessor> {
        let text = fs::read_to_string(&self.0).ok()?;
        let (pid, started) = text.trim().split_once(' ')?;
        let pid: u32 = pid.parse().ok()?;
        let pidfd = pidfd_open(Pid::from_raw(pid.cast_signed())?, PidfdFlags::empty()).ok()?;
        // PIDs are reused, so the start time is compared. After that, the pidfd keeps referring to
        // the same process.
        let process = Predecessor {
            pid,
            started: started.to_owned(),
            pidfd,
        };
        process.is_running().then_some(process)
    }
}

/// The start time of a process, in clock ticks since boot; `None` once it has exited.
fn start_time(pid: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the program can have spaces and parentheses.
    let fields = &stat[stat.rfind(") ")? + 2..];
    let is_zombie = fields.starts_with('Z');
    let started = fields.split(' ').nth(START_TIME_FIELD)?;
    (!is_zombie).then(|| started.to_owned())
}

impl Predecessor {
    /// The ID of the process.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Whether the process has not exited yet.
    pub fn is_running(&self) -> bool {
        start_time(self.pid).is_some_and(|started| started == self.started)
    }

    /// Duplicates the file descriptors of the process, in the order of their numbers.
    pub fn duplicate_descriptors(&self) -> impl Iterator<Item = OwnedFd> {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid));
        descriptors.into_iter().flatten().filter_map(|entry| {
            let number = entry.ok()?.file_name().to_str()?.parse().ok()?;
            pidfd_getfd(&self.pidfd, number, PidfdGetfdFlags::empty()).ok()
        })
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        let _ = pidfd_send_signal(&self.pidfd, Signal::TERM);
    }

    /// Kills the process.
    pub fn kill(&self) {
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
    }
}

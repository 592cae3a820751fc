//! Finds processes in `/proc` and signals them safely. A process is identified by PID, start time
//! and boot ID, because PIDs are reused.

use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the kernel may take to load a program.
const EXEC_TIME_MAX: Duration = Duration::from_secs(10);
/// The kernel's flag of a process that has not completed an `execve` since its `fork`.
const PF_FORKNOEXEC: u32 = 0x40;

/// The identity of a process, which is never reused on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: u32,
    started_ticks: u64,
    boot_id: String,
}

impl ProcessIdentity {
    /// The identity of a running process.
    pub(crate) fn of(pid: u32) -> std::io::Result<ProcessIdentity> {
        // A zombie does not run any more.
        let stat = ProcessStat::read(pid)
            .filter(|s| s.state != 'Z')
            .ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotFound))?;
        Ok(ProcessIdentity {
            pid,
            started_ticks: stat.started_ticks,
            boot_id: boot_id()?,
        })
    }

    /// Opens the process, if it is still running.
    pub(crate) fn open_if_running(&self) -> Option<ProcessHandle> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw)?;
        // The identity is compared after `pidfd_open`, so that the descriptor cannot refer to
        // another process.
        let descriptor = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let current = ProcessIdentity::of(self.pid).ok()?;
        (current == *self).then_some(ProcessHandle {
            pid: self.pid,
            descriptor,
        })
    }
}

/// A handle of a process.
#[derive(Debug)]
pub(crate) struct ProcessHandle {
    pub(crate) pid: u32,
    descriptor: OwnedFd,
}

impl ProcessHandle {
    pub(crate) fn signal(&self, signal: Signal) {
        // Sending fails if the process has exited, which is harmless.
        let _ended = pidfd_send_signal(&self.descriptor, signal);
    }

    /// Waits until the process has ended; false after the timeout.
    pub(crate) fn ends_within(&self, timeout: Duration) -> bool {
        let start = Instant::now();
        loop {
            let ended = match ProcessStat::read(self.pid) {
                None => true,
                Some(s) => s.state == 'Z',
            };
            if ended {
                return true;
            }
            if start.elapsed() > timeout {
                return false;
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}

/// Fields of `/proc/PID/stat`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProcessStat {
    /// The state of proc(5), such as `T` for stopped and `Z` for a zombie.
    pub(crate) state: char,
    pub(crate) parent: u32,
    flags: u32,
    pub(crate) started_ticks: u64,
}

impl ProcessStat {
    pub(crate) fn read(pid: u32) -> Option<ProcessStat> {
        ProcessStat::parse(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(text: &str) -> Option<ProcessStat> {
        // The command name can contain parentheses and spaces.
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        Some(ProcessStat {
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            flags: fields.get(6)?.parse().ok()?,
            started_ticks: fields.get(19)?.parse().ok()?,
        })
    }
}

/// The PIDs of all processes in this PID namespace.
pub(crate) fn all_pids() -> Vec<u32> {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .filter_map(|e| e.ok()?.file_name().to_str()?.parse().ok())
        .collect()
}

/// The children of a process, without zombies.
pub(crate) fn children(parent: u32) -> Vec<u32> {
    let mut found: Vec<u32> = all_pids()
        .into_iter()
        .filter(|pid| ProcessStat::read(*pid).is_some_and(|s| s.parent == parent && s.state != 'Z'))
        .collect();
    found.sort_unstable();
    found
}

/// The first argument of a process, which is the name that it was started with; `None` for a
/// process that has ended, or that has no arguments.
pub(crate) fn command_name(pid: u32) -> Option<String> {
    let start = Instant::now();
    loop {
        // A parent continues before its child's `execve` has ended. Meanwhile the file has the
        // parent's arguments, and then none. A fork that sleeps is not in that call.
        let stat = ProcessStat::read(pid)?;
        let is_inherited = stat.flags & PF_FORKNOEXEC != 0 && matches!(stat.state, 'R' | 'D');
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let is_final = stat.state == 'Z' || start.elapsed() > EXEC_TIME_MAX;
        if is_final || !(is_inherited || command.is_empty()) {
            return command.split_terminator('\0').next().map(str::to_owned);
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// The processes in the PID namespace of `init` and all their descendants, such as containers,
/// beginning with `init`.
pub(crate) fn namespace_processes(init: u32) -> Vec<u32> {
    let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let Some(init_namespace) = namespace(init) else {
        return Vec::new();
    };
    let others = all_pids()
        .into_iter()
        .filter(|pid| *pid != init && namespace(*pid).as_ref() == Some(&init_namespace));
    with_descendants(std::iter::once(init).chain(others).collect())
}

/// These processes, followed by their descendants.
pub fn with_descendants(mut found: Vec<u32>) -> Vec<u32> {
    let others = all_pids().into_iter().filter(|pid| !found.contains(pid));
    let mut others =
        Vec::from_iter(others.filter_map(|pid| Some((pid, ProcessStat::read(pid)?.parent))));
    loop {
        let children = others.extract_if(.., |(_, parent)| found.contains(parent));
        let children = Vec::from_iter(children.map(|(pid, _)| pid));
        if children.is_empty() {
            return found;
        }
        found.extend(children);
    }
}

fn boot_id() -> std::io::Result<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_names_can_contain_parentheses() {
        let line = "7 (a) R (b) S 3 7 7 0 -1 4 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let want = ProcessStat {
            state: 'S',
            parent: 3,
            flags: 4,
            started_ticks: 4711,
        };
        assert_eq!(ProcessStat::parse(line), Some(want));
    }

    #[test]
    fn a_process_has_its_name_as_soon_as_it_is_spawned() {
        for _ in 0..200 {
            let mut child = std::process::Command::new("sleep")
                .arg("60")
                .spawn()
                .expect("started");
            let name = command_name(child.id());
            child.kill().expect("killed");
            child.wait().expect("waited for");
            assert_eq!(name.as_deref(), Some("sleep"));
        }
    }

    #[test]
    fn a_process_with_a_reused_pid_is_not_opened() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .expect("started");
        let identity = ProcessIdentity::of(child.id()).expect("it runs");
        let mut earlier = identity.clone();
        earlier.started_ticks -= 1;
        assert!(earlier.open_if_running().is_none());
        let process = identity.open_if_running().expect("the identity matches");
        assert_eq!(children(std::process::id()), [child.id()]);
        assert_eq!(command_name(child.id()).as_deref(), Some("sleep"));
        process.signal(Signal::KILL);
        assert!(process.ends_within(Duration::from_secs(5)));
        assert!(identity.open_if_running().is_none(), "it has ended");
        child.wait().expect("waited for");
        assert!(identity.open_if_running().is_none());
    }
}

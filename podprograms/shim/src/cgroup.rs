//! [`Cgroup`]: the cgroup of a container, in version 1 or 2.

use std::fs::{self, File};
use std::io::{self};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, eventfd};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::Interest;

use crate::bundle::Spec;
use crate::error::{Context, Error, Result};
use crate::fd::register;

const ROOT: &str = "/sys/fs/cgroup";
/// The hierarchies of version 1 in which a sandbox is counted, frozen and found. It has no use for
/// CPUs or devices of its own.
const SANDBOX_HIERARCHIES: [&str; 7] = [
    "memory", "cpu", "cpuacct", "pids", "freezer", "systemd", "unified",
];
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);
const REMOVE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Version 1 signals before the kernel has chosen its victim.
const KILL_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Cgroup {
    root: PathBuf,
    /// Relative to the root of a hierarchy.
    path: PathBuf,
    pub(crate) is_v2: bool,
}

/// The number after a key, in a file with a pair on each line.
pub(crate) fn value_of(text: &str, key: &str) -> u64 {
    let mut pairs = text.lines().filter_map(|line| line.split_once(' '));
    let value = pairs.find(|(name, _)| *name == key);
    value.map_or(0, |(_, value)| number(value))
}

pub(crate) fn number(text: &str) -> u64 {
    match text.trim() {
        "max" => u64::MAX,
        text => text.parse().unwrap_or(0),
    }
}

fn processes_in(dir: &Path, found: &mut Vec<u32>) {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    found.extend(text.lines().flat_map(str::parse::<u32>));
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            processes_in(&entry.path(), found);
        }
    }
}

impl Cgroup {
    pub(crate) fn of(spec: &Spec) -> Result<Cgroup> {
        match spec.linux.cgroups_path.trim_start_matches('/') {
            "" => Err(Error::Unsupported("a container without a cgroup")),
            path => Ok(Cgroup::new(Path::new(ROOT), path)),
        }
    }

    pub(crate) fn new(root: &Path, path: &str) -> Cgroup {
        Cgroup {
            root: root.to_owned(),
            path: path.into(),
            is_v2: root.join("cgroup.controllers").exists(),
        }
    }

    fn dir(&self, controller: &str) -> PathBuf {
        let hierarchy = if self.is_v2 { "" } else { controller };
        self.root.join(hierarchy).join(&self.path)
    }

    /// The text of a file; empty if the kernel lacks it. Its name begins with its controller.
    pub(crate) fn read(&self, file: &str) -> String {
        let controller = file.split('.').next().unwrap_or_default();
        fs::read_to_string(self.dir(controller).join(file)).unwrap_or_default()
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        let mut found = Vec::new();
        processes_in(&self.dir("cpu"), &mut found);
        found
    }

    fn sandbox_dirs(&self) -> Vec<PathBuf> {
        if self.is_v2 {
            return vec![self.dir("")];
        }
        let is_mounted = |name: &&str| self.root.join(name).join("cgroup.procs").exists();
        let hierarchies = SANDBOX_HIERARCHIES.into_iter().filter(is_mounted);
        hierarchies.map(|name| self.dir(name)).collect()
    }

    /// Creates the cgroup of a sandbox, and moves the calling process there, which has one thread.
    pub(crate) fn enter(&self) -> Result<()> {
        for dir in self.sandbox_dirs() {
            let action = format_args!("enter the cgroup {}", dir.display());
            fs::create_dir_all(&dir).to(action)?;
            // A thread moves without the kernel's global lock.
            let file = Some(dir.join("tasks")).filter(|file| file.exists());
            fs::write(file.unwrap_or_else(|| dir.join("cgroup.procs")), "0").to(action)?;
        }
        Ok(())
    }

    /// Kills a sandbox, and removes its cgroup. This blocks until it has exited.
    pub(crate) fn remove(&self) -> Result<()> {
        let deadline = Instant::now() + REMOVE_TIMEOUT;
        for dir in self.sandbox_dirs() {
            while let Err(error) = fs::remove_dir(&dir) {
                if error.kind() == io::ErrorKind::NotFound {
                    break;
                } else if Instant::now() > deadline {
                    return Err(error).to(format_args!("remove {}", dir.display()));
                }
                let pids = self.processes().into_iter();
                for pid in pids.filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
                    let _exited = kill_process(pid, Signal::KILL);
                }
                std::thread::park_timeout(REMOVE_POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn oom_file(&self) -> &'static str {
        ["memory.oom_control", "memory.events"][usize::from(self.is_v2)]
    }

    /// How many processes the kernel has killed for lack of memory.
    pub(crate) fn oom_kills(&self) -> u64 {
        value_of(&self.read(self.oom_file()), "oom_kill")
    }

    /// Calls a function whenever [`Cgroup::oom_kills`] may have changed, until the cgroup has gone.
    pub(crate) async fn follow_oom(&self, changed: impl Fn()) -> io::Result<()> {
        let dir = self.dir("memory");
        let file = File::open(dir.join(self.oom_file()))?;
        let (source, interest) = if self.is_v2 {
            (file.into(), Interest::PRIORITY)
        } else {
            let signal = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            let request = format!("{} {}", signal.as_raw_fd(), file.as_raw_fd());
            fs::write(dir.join("cgroup.event_control"), request)?;
            (signal, Interest::READABLE)
        };
        let source = register(source, interest)?;
        while dir.exists() {
            source.ready(interest).await?.clear_ready();
            // Only a read makes the file signal again.
            let _ = rustix::fs::seek(&source, rustix::fs::SeekFrom::Start(0));
            let _ = rustix::io::read(&source, &mut [0; 8]);
            // A cgroup at its limit signals all the time.
            tokio::time::sleep(KILL_DELAY).await;
            changed();
        }
        Ok(())
    }
}

//! Gives one process exclusive ownership of the run directory, by holding an `flock` on the PID
//! file in it.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::fs::FlockOperation;
use rustix::process::{Pid, Signal};

use crate::config::{CONTAINER_VARIABLE, KontikiConfig};

/// How long the process may take to stop after each signal.
const STOP_DEADLINE: Duration = Duration::from_secs(15);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The lock of a run directory. It is released, and the PID file removed, on drop.
#[derive(Debug)]
pub struct RunDirLock {
    file: File,
    path: PathBuf,
    volume: Option<File>,
}

/// The mount point of the volume in the container image.
pub const CONTAINER_VOLUME: &str = "/var";
/// Exists in a container whose process 1 has locked the volume.
pub const VOLUME_OWNER_FILE: &str = "/run/kontiki-volume";

/// Keeps other containers from the volume until the file is closed. They share it, and not `/run`.
///
/// # Errors
/// Another container has locked it.
pub fn lock_container_volume() -> Result<File> {
    let volume =
        File::open(CONTAINER_VOLUME).with_context(|| format!("cannot open {CONTAINER_VOLUME}"))?;
    match volume.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => bail!(
            "another container uses the volume at {CONTAINER_VOLUME}: stop it, or give this one a volume of its own"
        ),
        locked => locked.with_context(|| format!("cannot lock {CONTAINER_VOLUME}"))?,
    }
    Ok(volume)
}

fn is_in_container() -> bool {
    std::env::var_os(CONTAINER_VARIABLE).is_some()
}

/// The PID file, in the run directory.
pub(crate) const PID_FILE: &str = "kontiki.pid";
/// The settings of the node that holds the lock, beside the PID file.
pub(crate) const SETTINGS_FILE: &str = "settings.json";

/// The process that the PID file of a run directory names, which may have ended since.
pub(crate) fn holder(run_dir: &Path) -> std::io::Result<Option<Pid>> {
    let text = std::fs::read_to_string(run_dir.join(PID_FILE))?;
    Ok(text.trim().parse().ok().and_then(Pid::from_raw))
}

impl RunDirLock {
    /// Locks the run directory.
    ///
    /// # Errors
    /// Another process has locked it, or it cannot be created.
    pub fn acquire(run_dir: &Path) -> Result<RunDirLock> {
        RunDirLock::try_acquire(run_dir)?.with_context(|| {
            let remedy = match is_in_container() {
                true => "stop this container, and run the command in a new one with the same volume",
                false => "stop it with `systemctl stop kontiki` or SIGTERM, which keeps its pods running, or give this one directories of its own",
            };
            format!("a node is already running in {}; {remedy}", run_dir.display())
        })
    }

    /// Removes the node's service, stops the process that holds the lock, if there is one, with
    /// SIGTERM and then SIGKILL, and locks the run directory. The process cannot start again while
    /// the lock is held.
    ///
    /// # Errors
    /// The process does not stop.
    pub async fn stop_holder_and_acquire(config: &KontikiConfig) -> Result<RunDirLock> {
        crate::service::remove(config).await?;
        if let Some(lock) = RunDirLock::try_acquire(&config.run_dir)? {
            return Ok(lock);
        }
        let Some(pid) = holder(&config.run_dir)? else {
            let path = config.run_dir.join(PID_FILE);
            bail!("{} does not hold a process id", path.display())
        };
        for signal in [Signal::TERM, Signal::KILL] {
            // `kill` fails if the process has just exited, in which case the lock is free.
            let _ = rustix::process::kill_process(pid, signal);
            let deadline = tokio::time::Instant::now() + STOP_DEADLINE;
            while tokio::time::Instant::now() < deadline {
                if let Some(lock) = RunDirLock::try_acquire(&config.run_dir)? {
                    return Ok(lock);
                }
                tokio::time::sleep(STOP_POLL_INTERVAL).await;
            }
        }
        bail!("process {} does not end", pid.as_raw_nonzero())
    }

    /// Locks the run directory; `None` if another process has locked it.
    fn try_acquire(run_dir: &Path) -> Result<Option<RunDirLock>> {
        let needs_volume = is_in_container() && !Path::new(VOLUME_OWNER_FILE).exists();
        let mut volume = needs_volume.then(lock_container_volume).transpose()?;
        let path = run_dir.join(PID_FILE);
        std::fs::create_dir_all(run_dir)
            .with_context(|| format!("cannot make {}", run_dir.display()))?;
        loop {
            let file = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(&path)
                .with_context(|| format!("cannot open {}", path.display()))?;
            if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
                return Ok(None);
            }
            let mut lock = RunDirLock {
                file,
                path: path.clone(),
                volume: volume.take(),
            };
            // The previous holder may have removed the file between `open` and `flock`.
            if lock.is_current_file() {
                lock.remove_settings();
                lock.file.set_len(0)?;
                writeln!(lock.file, "{}", std::process::id())?;
                return Ok(Some(lock));
            }
            volume = lock.volume.take();
        }
    }

    fn remove_settings(&self) {
        // Only a node writes them.
        let _ = std::fs::remove_file(self.path.with_file_name(SETTINGS_FILE));
    }

    /// Whether the locked file is still the one at its path.
    fn is_current_file(&self) -> bool {
        let locked = self.file.metadata().map(|m| (m.dev(), m.ino()));
        let current = std::fs::metadata(&self.path).map(|m| (m.dev(), m.ino()));
        matches!((locked, current), (Ok(locked), Ok(current)) if locked == current)
    }
}

impl Drop for RunDirLock {
    fn drop(&mut self) {
        if self.is_current_file() {
            self.remove_settings();
            // A leftover file is not locked, and does not prevent a start.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_directory_has_one_owner_and_no_file_afterwards() {
        let dir = tempfile::tempdir().expect("a directory");
        let run_dir = dir.path().join("run");
        let config = KontikiConfig::fake(&format!("runDir: {}", run_dir.display()));
        let lock = RunDirLock::acquire(&config.run_dir).expect("it is free");
        let text = std::fs::read_to_string(config.run_dir.join(PID_FILE)).expect("there");
        assert_eq!(text.trim(), std::process::id().to_string());
        let e = RunDirLock::acquire(&config.run_dir).expect_err("it is locked");
        assert!(e.to_string().contains("a node is already running"), "{e}");
        drop(lock);
        assert!(!config.run_dir.join(PID_FILE).exists());
        // The PID file of a killed process is not locked.
        std::fs::write(config.run_dir.join(PID_FILE), "1").expect("written");
        let lock = RunDirLock::acquire(&config.run_dir).expect("it is free");
        // The file of the next holder is not removed.
        std::fs::remove_dir_all(&run_dir).expect("removed");
        let next = RunDirLock::acquire(&config.run_dir).expect("it is free");
        drop(lock);
        assert!(config.run_dir.join(PID_FILE).exists());
        drop(next);
    }
}

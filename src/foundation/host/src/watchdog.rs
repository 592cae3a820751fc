//! The kernel's software watchdog, as in
//! <https://docs.kernel.org/watchdog/watchdog-api.html>.
//!
//! Hardware watchdogs are left to process 1. They round their timeouts, and some stop when the
//! process that feeds them crashes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use parking_lot::Mutex;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use crate::command::HostProgram;

/// A FIFO that stands in for the device on a machine of a lab. It takes lines with a timeout in
/// seconds, or with [`MAGIC_CLOSE`].
pub const SIMULATED_WATCHDOG: &str = "/run/lab-watchdog";
/// Stops a watchdog.
pub const MAGIC_CLOSE: &str = "V";
/// WDIOC_SETTIMEOUT of linux/watchdog.h.
const SET_TIMEOUT: Opcode = opcode::read_write::<i32>(b'W', 6);
/// PROC_PID_INIT_INO of linux/proc_ns.h.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
const MODPROBE: HostProgram = HostProgram {
    name: "modprobe",
    package: "kmod",
};

/// Resets the machine unless it is fed.
pub trait Watchdog: Send + Sync + 'static {
    /// Starts the watchdog, or restarts its timeout. It goes on after the end of the process, which
    /// counts as one more feeding.
    ///
    /// # Errors
    /// The machine has none, or another process uses it.
    fn feed(&self, timeout: Duration) -> io::Result<()>;

    /// Stops the watchdog, if this or an earlier process has started it.
    ///
    /// # Errors
    /// Another process uses it.
    fn disarm(&self) -> io::Result<()>;
}

/// The watchdog of this machine. It is opened by its first feeding, because opening feeds it.
#[derive(Debug)]
pub struct KernelWatchdog {
    /// Points to the device while it runs, for later processes.
    link: PathBuf,
    file: Mutex<Option<File>>,
}

impl KernelWatchdog {
    /// The watchdog of the node that has this run directory.
    pub fn new(run_dir: &Path) -> KernelWatchdog {
        KernelWatchdog {
            link: run_dir.join("watchdog"),
            file: Mutex::default(),
        }
    }

    /// Whether this or an earlier process has started it.
    pub fn is_running(&self) -> bool {
        self.link.exists()
    }

    /// Loads the module. If that fails, [`Watchdog::feed`] reports it.
    pub async fn load_module() {
        if is_in_initial_namespace()
            && let Err(error) = MODPROBE.run(&["softdog"], b"").await
        {
            tracing::warn!(%error, "cannot load the module softdog");
        }
    }

    fn start(&self, timeout: Duration) -> io::Result<File> {
        let device = find_device()?;
        ignore_not_found(fs::remove_file(&self.link))?;
        symlink(&device, &self.link)?;
        let mut file = File::options().write(true).open(&device)?;
        if !is_simulated(&file)?
            && let Err(error) = set_timeout(&file, timeout)
        {
            writeln!(file, "{MAGIC_CLOSE}")?;
            return Err(error);
        }
        Ok(file)
    }
}

impl Watchdog for KernelWatchdog {
    fn feed(&self, timeout: Duration) -> io::Result<()> {
        let mut slot = self.file.lock();
        let file = match &mut *slot {
            Some(file) => file,
            None => slot.insert(self.start(timeout)?),
        };
        file.write_all(format!("{}\n", timeout.as_secs()).as_bytes())
    }

    fn disarm(&self) -> io::Result<()> {
        let mut file = match self.file.lock().take() {
            Some(file) => file,
            None if self.is_running() => File::options().write(true).open(&self.link)?,
            None => return Ok(()),
        };
        file.write_all(format!("{MAGIC_CLOSE}\n").as_bytes())?;
        ignore_not_found(fs::remove_file(&self.link))
    }
}

fn is_simulated(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.file_type().is_fifo())
}

fn is_in_initial_namespace() -> bool {
    fs::metadata("/proc/self/ns/pid").is_ok_and(|file| file.ino() == INITIAL_PID_NAMESPACE)
}

fn find_device() -> io::Result<PathBuf> {
    if Path::new(SIMULATED_WATCHDOG).exists() {
        return Ok(SIMULATED_WATCHDOG.into());
    }
    if !is_in_initial_namespace() {
        let why = "in a container it would reset the host; set fencing.enabled to false";
        return Err(io::Error::other(why));
    }
    let devices = fs::read_dir("/sys/class/watchdog").into_iter().flatten();
    for device in devices.flatten() {
        let read = |name| fs::read_to_string(device.path().join(name)).unwrap_or_default();
        if read("identity").trim() != "Software Watchdog" {
            continue;
        }
        return match read("nowayout").trim() {
            "1" => Err(io::Error::other(
                "it could never be stopped; load the module softdog with nowayout=0",
            )),
            _ => Ok(Path::new("/dev").join(device.file_name())),
        };
    }
    Err(io::Error::other(
        "the kernel has no software watchdog; install its module softdog, and restart Kontiki",
    ))
}

#[allow(unsafe_code, reason = "rustix has no safe wrapper for this call")]
fn set_timeout(device: &File, timeout: Duration) -> io::Result<()> {
    let mut seconds = i32::try_from(timeout.as_secs()).map_err(io::Error::other)?;
    // SAFETY: the call reads and writes one 32-bit integer behind the pointer, which `Updater`
    // provides.
    unsafe {
        ioctl(
            device.as_fd(),
            Updater::<SET_TIMEOUT, i32>::new(&mut seconds),
        )
    }?;
    Ok(())
}

#[cfg(test)]
mod in_vm {
    use super::*;

    fn attribute(name: &str) -> String {
        let text = fs::read_to_string(Path::new("/sys/class/watchdog/watchdog0").join(name));
        text.expect("it exists").trim().to_owned()
    }

    #[tokio::test]
    #[ignore = "needs a virtual machine"]
    async fn the_watchdog_outlives_its_process_until_another_disarms_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let (first, timeout) = (KernelWatchdog::new(dir.path()), Duration::from_secs(500));
        let missing = first.feed(timeout).expect_err("the module is not loaded");
        assert!(missing.to_string().contains("softdog"), "{missing}");
        KernelWatchdog::load_module().await;
        assert_eq!(attribute("state"), "inactive");
        first.feed(timeout).expect("fed");
        drop(first);
        assert_eq!(
            [attribute("state"), attribute("timeout")],
            ["active", "500"]
        );
        KernelWatchdog::new(dir.path()).disarm().expect("disarmed");
        assert_eq!(attribute("state"), "inactive");
    }
}

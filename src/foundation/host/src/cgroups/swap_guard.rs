//! [`SwapGuard`]: keeps the memory of this process, which has keys and Secrets, out of swap space.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::thread::CapabilitySet;

use crate::cgroups::KernelCgroups;

/// How often a machine without swap space is checked for new one.
const INTERVAL: Duration = Duration::from_secs(10);

/// Locks the memory of this process as soon as the machine has swap space that its cgroup may use.
/// Not earlier, because an allocator cannot give locked memory back.
#[derive(Debug)]
pub struct SwapGuard {
    /// `/proc/swaps`; `None` if nothing is left to do.
    swaps: Option<File>,
}

impl SwapGuard {
    /// Opens what the guard needs, so that the process can change its root directory afterwards.
    pub fn open() -> SwapGuard {
        let may_swap = !KernelCgroups::default().is_own_swap_forbidden();
        SwapGuard {
            swaps: File::open("/proc/swaps").ok().filter(|_| may_swap),
        }
    }

    /// Locks the memory if the machine has swap space now. A failure is logged.
    pub fn check(&mut self) {
        if self.swaps.take_if(|swaps| has_swap(swaps)).is_none() {
            return;
        }
        match lock_memory() {
            Ok(()) => tracing::info!("the machine has swap space; this process locks its memory"),
            Err(error) => tracing::error!(
                %error,
                "Secrets in the memory of this process can be swapped to disk; run it as root, or with `ulimit -l unlimited`"
            ),
        }
    }

    /// Checks periodically. It never returns.
    pub async fn run(mut self) {
        while self.swaps.is_some() {
            self.check();
            tokio::time::sleep(INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }
}

/// The first line has the names of the columns.
fn has_swap(swaps: &File) -> bool {
    let mut text = [0; 256];
    let length = swaps.read_at(&mut text, 0).unwrap_or(0);
    text[..length].trim_ascii().contains(&b'\n')
}

#[allow(
    unsafe_code,
    reason = "rustix has mlockall only with a further feature"
)]
fn lock_memory() -> io::Result<()> {
    // Below a limit, the call can succeed, and a later allocation fail.
    let capabilities = rustix::thread::capabilities(None)?.effective;
    if getrlimit(Resource::Memlock).current.is_some()
        && !capabilities.contains(CapabilitySet::IPC_LOCK)
    {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    // SAFETY: `mlockall` takes no pointers, and changes no contents of memory.
    match unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod in_vm;

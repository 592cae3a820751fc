//! [`ContainerMount`]: sets the options of a mount in the mount namespace of a container.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::{BindOptions, KernelMounts, MountError, Mounts, mount_error};

/// A bind mount of a container, and the options that it has to have.
#[derive(Clone, Debug)]
pub struct ContainerMount {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// The options.
    pub options: BindOptions,
}

fn identity(path: impl AsRef<Path>) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|found| (found.dev(), found.ino()))
}

impl ContainerMount {
    /// Sets the options in the namespace of a process. Returns false, and changes nothing, unless
    /// the process has a root directory of its own with this mount in it. It blocks.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn apply(&self, pid: u32) -> Result<bool, MountError> {
        let (Ok(namespace), Ok(source), Ok(host_root)) = (
            File::open(format!("/proc/{pid}/ns/mnt")),
            identity(&self.source),
            identity("/"),
        ) else {
            return Ok(false);
        };
        let remount = || {
            enter(&namespace)
                .map_err(|e| mount_error("enter the namespace of", &self.target, e))?;
            let is_mounted = identity("/").is_ok_and(|root| root != host_root)
                && identity(&self.target).is_ok_and(|target| target == source);
            if is_mounted {
                KernelMounts.remount(&self.target, self.options)?;
            }
            Ok(is_mounted)
        };
        // The thread cannot leave the namespace again.
        let ended = std::thread::scope(|scope| scope.spawn(remount).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

#[allow(unsafe_code, reason = "unshare is unsafe only with the flag FILES")]
fn enter(namespace: &File) -> io::Result<()> {
    // SAFETY: the table of file descriptors stays shared; FS separates only the thread's root and
    // working directories.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
    let kind = Some(LinkNameSpaceType::Mount);
    Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
}

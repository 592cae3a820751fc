//! Reads and sets the project quotas of XFS and ext4, which limit the size of directory trees. The
//! file system has to be mounted with `prjquota`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};

/// The ID of a quota project. Files without a project have 0.
pub type ProjectId = u32;

/// FS_IOC_FSGETXATTR of linux/fs.h.
const GET_ATTRIBUTES: Opcode = opcode::read::<FileAttributes>(b'X', 31);
/// FS_IOC_FSSETXATTR of linux/fs.h.
const SET_ATTRIBUTES: Opcode = opcode::write::<FileAttributes>(b'X', 32);
/// FS_XFLAG_PROJINHERIT: new files in the directory belong to its project.
const INHERIT_PROJECT: u32 = 0x200;
/// `QCMD(Q_SETQUOTA, PRJQUOTA)` of linux/quota.h.
const SET_PROJECT_QUOTA: libc::c_long = (0x80_0008 << 8) | 2;
/// QIF_BLIMITS: only the limits of blocks are set.
const BLOCK_LIMITS: u32 = 1;
/// The unit of the limits.
const BLOCK_BYTES: u64 = 1024;

/// `struct fsxattr` of linux/fs.h.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FileAttributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: ProjectId,
    cow_extent_size: u32,
    padding: [u8; 8],
}

/// `struct if_dqblk` of linux/quota.h.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Quota {
    blocks_hard_limit: u64,
    blocks_soft_limit: u64,
    used_bytes: u64,
    inodes_hard_limit: u64,
    inodes_soft_limit: u64,
    used_inodes: u64,
    blocks_grace_time: u64,
    inodes_grace_time: u64,
    valid: u32,
}

/// A quota could not be read or set.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    /// The file system has no project quotas, or is not mounted with them.
    #[error("the file system has no project quotas")]
    Unsupported,
    /// The kernel refused.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for QuotaError {
    fn from(e: io::Error) -> QuotaError {
        let unsupported = [
            libc::ENOTTY,
            libc::EOPNOTSUPP,
            libc::ENOSYS,
            libc::ESRCH,
            libc::ENODEV,
            // Returned by ext4 without the feature `project`, and by mounts that have no block
            // device.
            libc::EINVAL,
            libc::ENOTBLK,
        ];
        match e.raw_os_error() {
            Some(code) if unsupported.contains(&code) => QuotaError::Unsupported,
            _ => QuotaError::Io(e),
        }
    }
}

/// Projects of directories and their quotas.
pub trait ProjectQuotas: Send + Sync + 'static {
    /// The project of a directory.
    ///
    /// # Errors
    /// The directory does not exist, or its file system has no projects.
    fn project(&self, dir: &Path) -> Result<ProjectId, QuotaError>;

    /// Assigns an empty directory, and everything later created in it, to a project.
    ///
    /// # Errors
    /// As for [`ProjectQuotas::project`].
    fn set_project(&self, dir: &Path, project: ProjectId) -> Result<(), QuotaError>;

    /// Limits the space of all files of a project on the file system of this directory. 0 is no
    /// limit. ext4 does not limit processes with the capability `SYS_RESOURCE`.
    ///
    /// # Errors
    /// The file system has no project quotas, or is not mounted with them.
    fn set_limit(&self, dir: &Path, project: ProjectId, bytes: u64) -> Result<(), QuotaError>;
}

/// The quotas of the kernel.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelProjectQuotas;

#[allow(unsafe_code, reason = "rustix has no safe wrapper for these calls")]
impl KernelProjectQuotas {
    fn attributes(dir: &File) -> io::Result<FileAttributes> {
        // SAFETY: the call writes one `FileAttributes`.
        let read = unsafe { ioctl(dir.as_fd(), Getter::<GET_ATTRIBUTES, FileAttributes>::new()) };
        Ok(read?)
    }

    fn set_attributes(dir: &File, attributes: FileAttributes) -> io::Result<()> {
        // SAFETY: the call reads one `FileAttributes`.
        let written = unsafe {
            ioctl(
                dir.as_fd(),
                Setter::<SET_ATTRIBUTES, FileAttributes>::new(attributes),
            )
        };
        Ok(written?)
    }

    fn set_quota(dir: &File, project: ProjectId, quota: &Quota) -> io::Result<()> {
        // SAFETY: the call reads one `Quota`, which lives until it returns.
        let result = unsafe {
            libc::syscall(
                libc::SYS_quotactl_fd,
                libc::c_long::from(dir.as_raw_fd()),
                SET_PROJECT_QUOTA,
                libc::c_long::from(project),
                &raw const *quota,
            )
        };
        if result == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    }
}

impl ProjectQuotas for KernelProjectQuotas {
    fn project(&self, dir: &Path) -> Result<ProjectId, QuotaError> {
        Ok(Self::attributes(&File::open(dir)?)?.project)
    }

    fn set_project(&self, dir: &Path, project: ProjectId) -> Result<(), QuotaError> {
        let dir = File::open(dir)?;
        let mut attributes = Self::attributes(&dir)?;
        attributes.project = project;
        attributes.flags |= INHERIT_PROJECT;
        Ok(Self::set_attributes(&dir, attributes)?)
    }

    fn set_limit(&self, dir: &Path, project: ProjectId, bytes: u64) -> Result<(), QuotaError> {
        let blocks = bytes.div_ceil(BLOCK_BYTES);
        let quota = Quota {
            blocks_hard_limit: blocks,
            blocks_soft_limit: blocks,
            valid: BLOCK_LIMITS,
            ..Quota::default()
        };
        Ok(Self::set_quota(&File::open(dir)?, project, &quota)?)
    }
}

/// Quotas in memory, for tests.
#[derive(Debug, Default)]
pub struct FakeProjectQuotas {
    projects: Mutex<BTreeMap<PathBuf, ProjectId>>,
    limits: Mutex<BTreeMap<ProjectId, u64>>,
}

impl FakeProjectQuotas {
    /// The limit of a directory in bytes.
    pub fn limit(&self, dir: &Path) -> Option<u64> {
        let project = *self.projects.lock().get(dir)?;
        self.limits.lock().get(&project).copied()
    }
}

impl ProjectQuotas for FakeProjectQuotas {
    fn project(&self, dir: &Path) -> Result<ProjectId, QuotaError> {
        Ok(self.projects.lock().get(dir).copied().unwrap_or(0))
    }

    fn set_project(&self, dir: &Path, project: ProjectId) -> Result<(), QuotaError> {
        self.projects.lock().insert(dir.to_owned(), project);
        Ok(())
    }

    fn set_limit(&self, _: &Path, project: ProjectId, bytes: u64) -> Result<(), QuotaError> {
        self.limits.lock().insert(project, bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::*;
    use crate::reflink::reflink_tree;
    use crate::testing::loop_disk::LoopDisk;

    /// Writes this number of bytes as a user without the capability SYS_RESOURCE, which ext4
    /// exempts from quotas.
    fn try_write_unprivileged(path: &Path, bytes: &str) -> io::Result<bool> {
        let mut head = Command::new("head");
        head.args(["-c", bytes, "/dev/zero"]).uid(65534);
        let status = head.stdout(File::create(path)?).status()?;
        Ok(status.success())
    }

    /// Fills a directory beyond its limit, and again after the limit was raised.
    fn check_limit_is_enforced(volume: &Path) -> Result<(), QuotaError> {
        let quotas = KernelProjectQuotas;
        quotas.set_project(volume, 7)?;
        quotas.set_limit(volume, 7, 1 << 20)?;
        assert_eq!(quotas.project(volume)?, 7);
        let size = rustix::fs::statvfs(volume).map_err(io::Error::from)?;
        assert_eq!(size.f_blocks * size.f_frsize, 1 << 20);
        assert!(try_write_unprivileged(&volume.join("small"), "500000")?);
        assert!(
            !try_write_unprivileged(&volume.join("large"), "2000000")?,
            "it exceeds the limit"
        );
        quotas.set_limit(volume, 7, 4 << 20)?;
        assert!(try_write_unprivileged(&volume.join("large"), "2000000")?);
        Ok(())
    }

    /// `tests/vm` runs these on a kernel with quotas.
    mod in_vm {
        use super::*;

        #[test]
        #[ignore = "needs a virtual machine"]
        fn a_project_cannot_exceed_its_limit() {
            let ext4 = ["-O", "quota,project", "-E", "quotatype=prjquota"];
            for disk in [LoopDisk::ext4(&ext4, "prjquota"), LoopDisk::xfs("prjquota")] {
                let disk = disk.expect("the kernel has quotas");
                let volume = disk.path().join("volume");
                std::fs::create_dir(&volume).expect("created");
                check_limit_is_enforced(&volume).expect("limited");
            }
        }

        #[test]
        #[ignore = "needs a virtual machine"]
        fn a_copy_counts_for_its_own_project() {
            let disk = LoopDisk::xfs("prjquota").expect("the kernel has quotas");
            let (source, copy) = (disk.path().join("source"), disk.path().join("copy"));
            for (dir, project) in [(&source, 7), (&copy, 8)] {
                std::fs::create_dir(dir).expect("created");
                KernelProjectQuotas.set_project(dir, project).expect("set");
            }
            assert!(try_write_unprivileged(&source.join("old"), "3000000").expect("started"));
            // `None`: no deadline.
            reflink_tree(&source, &copy, None).expect("copied");
            KernelProjectQuotas
                .set_limit(&copy, 8, 4 << 20)
                .expect("set");
            assert!(try_write_unprivileged(&copy.join("small"), "500000").expect("started"));
            assert!(!try_write_unprivileged(&copy.join("large"), "2000000").expect("started"));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn mounts_without_the_option_have_no_quotas() {
        for disk in [LoopDisk::ext4(&[], ""), LoopDisk::xfs("")] {
            let disk = disk.expect("the kernel has the file system");
            let volume = disk.path().join("volume");
            std::fs::create_dir(&volume).expect("created");
            let refused = check_limit_is_enforced(&volume);
            assert!(
                matches!(refused, Err(QuotaError::Unsupported)),
                "{refused:?}"
            );
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn other_file_systems_have_no_quotas() {
        let quotas = KernelProjectQuotas;
        let refused = quotas.set_limit(Path::new("/proc"), 7, 1);
        assert!(
            matches!(refused, Err(QuotaError::Unsupported)),
            "{refused:?}"
        );
    }
}

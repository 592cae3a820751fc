//! Prepares the state disk: the only writable disk of the machine, mounted on `/var`.
//!
//! It is a partition or a whole disk. An empty disk is formatted, and a disk with unknown contents
//! is refused. The file system is checked at every boot, and grows with its disk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use kontiki_base::{error_chain, private_dir};
use kontiki_host::command::{CommandError, HostProgram};
use kontiki_host::mounts::{KernelMounts, MountError, Mounts};
use rustix::mount::{MountFlags, mount};

use crate::partitions::{self, GrowError};

/// The mount point of the state disk.
pub const MOUNT_POINT: &str = "/var";
/// The name of the state partition on disks of the node image.
pub const PARTITION: &str = "state";
const LABEL: &str = "kontiki-state";
/// Directories below the mount point that programs expect.
const DIRECTORIES: [&str; 6] = [
    "etc/cni/net.d",
    "lib/kontiki",
    "libexec/kubernetes",
    "log",
    "opt/cni/bin",
    "tmp",
];
/// The bind mount of the node's keys on the path that `kontiki` uses by default. Only root can read
/// them.
const KEYS_BIND_MOUNT: (&str, &str) = ("etc/kontiki", "/etc/kontiki");
/// How long to wait for the disk to appear.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum size: the store, images and logs of a small node.
const SIZE_BYTES_MIN: u64 = 1 << 30;
/// The number of zero bytes at the start of a disk that counts as empty.
const BLANK_BYTES: usize = 64 << 10;

const MKFS: HostProgram = e2fsprogs("mkfs.ext4");
const FSCK: HostProgram = e2fsprogs("e2fsck");
const RESIZE: HostProgram = e2fsprogs("resize2fs");

const fn e2fsprogs(name: &'static str) -> HostProgram {
    HostProgram {
        name,
        package: "e2fsprogs",
    }
}

/// The state disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateDiskError {
    /// The disk does not exist.
    #[error(
        "there is no state disk {0}; add a disk, or name another with `disks.state` in the machine config"
    )]
    Missing(String),
    /// The disk is too small.
    #[error("the state disk {} has {} MiB, and {} MiB are needed: enlarge it and reboot", device.display(), size_bytes >> 20, SIZE_BYTES_MIN >> 20)]
    TooSmall {
        /// The disk.
        device: PathBuf,
        /// The disk's size.
        size_bytes: u64,
    },
    /// The partition could not be enlarged.
    #[error(transparent)]
    Partition(#[from] GrowError),
    /// The disk is neither empty nor an ext4 file system.
    #[error("the disk {} has foreign contents; to use it as the state disk, overwrite its first MiB with zeros and reboot", .0.display())]
    UnknownContent(PathBuf),
    /// The disk cannot be read.
    #[error("cannot read the state disk {}", device.display())]
    Read {
        /// The disk.
        device: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file system could not be created or repaired.
    #[error("the state disk {} cannot be used", device.display())]
    Program {
        /// The disk.
        device: PathBuf,
        /// The cause.
        #[source]
        source: CommandError,
    },
    /// The file system could not be mounted.
    #[error("cannot mount the state disk {}", device.display())]
    Mount {
        /// The disk.
        device: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The directories could not be created.
    #[error("cannot create the directories of the state disk below {}", root.display())]
    Directories {
        /// The mount point of the state disk.
        root: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A bind mount failed.
    #[error(transparent)]
    Bind(#[from] MountError),
}

/// The contents of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskContent {
    Empty,
    /// A file system that this module or an administrator has created.
    Ext4 {
        size_bytes: u64,
    },
    Unknown,
}

/// Mounts the state disk and prepares its directories. `configured_device` is the path of its
/// device, by default the partition `state`. Existing mounts are kept.
///
/// # Errors
/// There is no such disk, or it cannot be used.
pub async fn prepare(configured_device: Option<&str>) -> Result<(), StateDiskError> {
    let (root, keys) = (Path::new(MOUNT_POINT), Path::new(KEYS_BIND_MOUNT.1));
    complete_mounts(
        root,
        keys,
        &KernelMounts,
        mount_disk(configured_device, root),
    )
    .await
}

/// Performs the steps that are still missing: a previous attempt may have failed after any of them.
async fn complete_mounts(
    root: &Path,
    keys_dir: &Path,
    mounts: &dyn Mounts,
    mount_root: impl Future<Output = Result<(), StateDiskError>>,
) -> Result<(), StateDiskError> {
    if !mounts.is_mounted(root)? {
        mount_root.await?;
    }
    let created = DIRECTORIES
        .iter()
        .try_for_each(|d| fs::create_dir_all(root.join(d)));
    created
        .and_then(|()| link_run_dir(root))
        .and_then(|()| private_dir::create_dir(&root.join(KEYS_BIND_MOUNT.0)))
        .map_err(|source| StateDiskError::Directories {
            root: root.to_owned(),
            source,
        })?;
    if !mounts.is_mounted(keys_dir)? {
        mounts.bind(&root.join(KEYS_BIND_MOUNT.0), keys_dir)?;
    }
    Ok(())
}

/// Makes `/var/run` a link to `/run`: add-ons use both names for one socket. With earlier versions
/// pods have created a directory there, whose files were meant to end with the boot.
fn link_run_dir(root: &Path) -> io::Result<()> {
    let link = root.join("run");
    if link.is_symlink() {
        return Ok(());
    }
    ignore_not_found(kontiki_host::remove_tree(&link))?;
    std::os::unix::fs::symlink("../run", &link)
}

async fn mount_disk(configured_device: Option<&str>, root: &Path) -> Result<(), StateDiskError> {
    let device = wait_for_device(configured_device).await?;
    if partitions::grow(&device)? {
        tracing::info!(partition = %device.display(), "extended the state partition to the end of its disk");
    }
    let read_error = |source| StateDiskError::Read {
        device: device.clone(),
        source,
    };
    let failed = |source| StateDiskError::Program {
        device: device.clone(),
        source,
    };
    let (content, size_bytes) = inspect(&device).map_err(read_error)?;
    let path = device.to_string_lossy();
    match content {
        DiskContent::Empty if size_bytes < SIZE_BYTES_MIN => {
            return Err(StateDiskError::TooSmall { device, size_bytes });
        }
        DiskContent::Empty => {
            tracing::info!(disk = %path, "the state disk is empty: creating a file system");
            // The kernel initialises the inode tables in the background.
            let extended = "lazy_itable_init=1,lazy_journal_init=1,nodiscard,quotatype=prjquota";
            let features = ["-O", "quota,project", "-E", extended];
            let args = [&features[..], &["-q", "-F", "-L", LABEL, "-m", "1", &path]].concat();
            MKFS.run(&args, b"").await.map_err(failed)?;
        }
        DiskContent::Ext4 { .. } => check_file_system(&path).await.map_err(failed)?,
        DiskContent::Unknown => return Err(StateDiskError::UnknownContent(device)),
    }
    let flags = MountFlags::NOATIME | MountFlags::NOSUID | MountFlags::NODEV;
    // Project quotas limit the sizes of local PersistentVolumes. A disk that an earlier version has
    // formatted has no quotas.
    let mounted = mount(&device, root, "ext4", flags, c"prjquota").or_else(|error| {
        tracing::warn!(disk = %path, %error, "no project quotas: the sizes of local volumes are not enforced");
        mount(&device, root, "ext4", flags, None)
    });
    mounted.map_err(|e| StateDiskError::Mount {
        device: device.clone(),
        source: e.into(),
    })?;
    if let DiskContent::Ext4 {
        size_bytes: file_system_bytes,
    } = content
        && file_system_bytes + (SIZE_BYTES_MIN >> 4) < size_bytes
    {
        tracing::info!(disk = %path, "the state disk has grown: extending its file system");
        // The node also works with the old size.
        if let Err(e) = RESIZE.run(&[&path], b"").await {
            tracing::error!(
                error = error_chain(&e),
                "cannot extend the file system; the next boot tries again"
            );
        }
    }
    Ok(())
}

/// Checks the file system and repairs what it can. Lost data is tolerable: the store verifies what
/// it reads.
async fn check_file_system(path: &str) -> Result<(), CommandError> {
    if let Err(CommandError::Failed { stderr, .. }) = FSCK.run(&["-p", path], b"").await {
        tracing::warn!(
            disk = path,
            stderr,
            "the state disk is damaged: repairing it"
        );
        // e2fsck also exits with an error after a complete repair; the mount shows whether the file
        // system is usable.
        match FSCK.run(&["-f", "-y", path], b"").await {
            Err(CommandError::Failed { .. }) | Ok(_) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

async fn wait_for_device(configured_device: Option<&str>) -> Result<PathBuf, StateDiskError> {
    let deadline = tokio::time::Instant::now() + DISK_TIMEOUT;
    loop {
        let device = match configured_device {
            Some(path) => Some(PathBuf::from(path)).filter(|p| p.exists()),
            None => partitions::find_by_name(PARTITION),
        };
        if let Some(device) = device {
            return Ok(device);
        }
        if tokio::time::Instant::now() > deadline {
            let name =
                configured_device.map_or_else(|| format!("partition {PARTITION}"), str::to_owned);
            return Err(StateDiskError::Missing(name));
        }
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
    }
}

/// The contents and the size of a disk.
fn inspect(device: &Path) -> io::Result<(DiskContent, u64)> {
    let mut file = File::open(device)?;
    let size_bytes = io::Seek::seek(&mut file, io::SeekFrom::End(0))?;
    let mut start = vec![0; BLANK_BYTES.min(usize::try_from(size_bytes).unwrap_or(BLANK_BYTES))];
    file.read_exact_at(&mut start, 0)?;
    Ok((classify(&start), size_bytes))
}

fn classify(start: &[u8]) -> DiskContent {
    /// The offsets of the ext4 superblock and its fields.
    const SUPERBLOCK: usize = 1024;
    const BLOCKS: usize = SUPERBLOCK + 4;
    const BLOCK_SIZE: usize = SUPERBLOCK + 24;
    const MAGIC: usize = SUPERBLOCK + 56;
    let number = |offset: usize| {
        let bytes = start.get(offset..offset + 4)?;
        Some(u32::from_le_bytes(bytes.try_into().ok()?))
    };
    if start.iter().all(|b| *b == 0) {
        return DiskContent::Empty;
    }
    match (number(MAGIC), number(BLOCKS), number(BLOCK_SIZE)) {
        (Some(magic), Some(blocks), Some(log_block_size @ 0..=6)) if magic & 0xffff == 0xef53 => {
            DiskContent::Ext4 {
                size_bytes: u64::from(blocks) << (10 + log_block_size),
            }
        }
        _ => DiskContent::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::mounts::FakeMounts;

    use super::*;

    #[tokio::test]
    async fn a_failed_attempt_is_completed_by_the_next_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, keys) = (dir.path().join("var"), dir.path().join("etc/kontiki"));
        fs::create_dir_all(root.join("run/cilium")).expect("created");
        let mounts = FakeMounts::default();
        let fails = async {
            mounts.bind(dir.path(), &root)?;
            Err(StateDiskError::Missing("left".into()))
        };
        let first = complete_mounts(&root, &keys, &mounts, fails).await;
        assert!(
            matches!(first, Err(StateDiskError::Missing(_))),
            "{first:?}"
        );
        for _ in 0..2 {
            let again = async { panic!("the disk is mounted already") };
            complete_mounts(&root, &keys, &mounts, again)
                .await
                .expect("done");
        }
        assert_eq!(
            mounts.mount_points_at_or_below(&keys).expect("listed"),
            [keys]
        );
        assert!(root.join("lib/kontiki").is_dir());
        assert_eq!(
            fs::read_link(root.join("run")).expect("a link"),
            Path::new("../run")
        );
    }

    #[tokio::test]
    async fn disk_contents_are_classified() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("disk");
        let file = File::create(&path).expect("made");
        file.set_len(64 << 20).expect("sized");
        let content = || inspect(&path).expect("readable");
        assert_eq!(content(), (DiskContent::Empty, 64 << 20));
        let args = ["-q", "-F", &path.to_string_lossy(), "32M"];
        MKFS.run(&args, b"").await.expect("a file system");
        let size_bytes = 32 << 20;
        assert_eq!(content(), (DiskContent::Ext4 { size_bytes }, 64 << 20));
        fs::write(&path, "a text file").expect("written");
        assert_eq!(content().0, DiskContent::Unknown);
    }
}

//! Prepares the state disk, which is mounted on `/var`, and the further disks for volumes.
//!
//! Each is a partition or a whole disk. An empty disk is formatted, and a disk with unknown
//! contents is refused. The file system grows with its disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use kontiki_base::private_dir;
use kontiki_config::machine::DisksConfig;
use kontiki_host::mounts::{KernelMounts, MountError, Mounts};

use crate::encryption::{self, EncryptionError};
use crate::file_system::{self, DiskContent};
use crate::partitions::{self, GrowError};
use crate::tpm;

/// The mount point of the state disk.
pub const MOUNT_POINT: &str = "/var";
/// The name of the state partition on disks of the node image.
pub const PARTITION: &str = "state";
const LOCAL_VOLUMES_DIR: &str = "/var/lib/kontiki/local-volumes";
const MOUNTS_DIR: &str = "/var/mnt";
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

/// A disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateDiskError {
    /// The disk does not exist.
    #[error("there is no disk {0}; add it, or name another in `disks` of the machine config")]
    Missing(String),
    /// The disk is too small.
    #[error("the disk {} has {} MiB, and {} MiB are needed: enlarge it and reboot", device.display(), size_bytes >> 20, SIZE_BYTES_MIN >> 20)]
    TooSmall {
        /// The disk.
        device: PathBuf,
        /// The disk's size.
        size_bytes: u64,
    },
    /// The partition could not be enlarged.
    #[error(transparent)]
    Partition(#[from] GrowError),
    /// The disk is not empty, and has no known file system.
    #[error("the disk {} has foreign contents; to use it, overwrite its first and its last MiB with zeros and reboot", .0.display())]
    UnknownContent(PathBuf),
    /// The disk has random contents.
    #[error("the disk {} has random contents; if it is a new volume, set `disks.randomIsEmpty`", .0.display())]
    RandomContent(PathBuf),
    /// The config asks for encryption, and the disk has a plain file system.
    #[error("the disk {} has data that is not encrypted; erase it, or remove `disks.encryption`", .0.display())]
    NotEncrypted(PathBuf),
    /// The disk cannot be encrypted or decrypted.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The disk cannot be read, formatted or mounted.
    #[error("the disk {} cannot be used", device.display())]
    Unusable {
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

/// Mounts the state disk and prepares its directories. Existing mounts are kept. Without a config
/// it is the partition `state`, which is not formatted.
///
/// # Errors
/// There is no such disk, or it cannot be used.
pub async fn prepare(config: Option<&DisksConfig>) -> Result<(), StateDiskError> {
    let (root, keys) = (Path::new(MOUNT_POINT), Path::new(KEYS_BIND_MOUNT.1));
    let mount_root = async {
        let device = wait_for_device(config.and_then(|c| c.state.as_deref())).await?;
        mount_disk(&device, encryption::STATE, root, config).await
    };
    let mounted = complete_mounts(root, keys, &KernelMounts, mount_root).await;
    // Without a config and a disk nothing will run, and a config may still arrive.
    if config.is_some() || mounted.is_ok() {
        tpm::close().map_err(EncryptionError::from)?;
    }
    mounted
}

/// Mounts the further disks of a config, after the state disk.
///
/// # Errors
/// One is missing, or cannot be used.
pub async fn mount_further_disks(config: &DisksConfig) -> Result<(), StateDiskError> {
    let local = config.local_volumes.iter();
    let local = local.map(|device| (device, "local-volumes".to_owned(), LOCAL_VOLUMES_DIR.into()));
    let named = config.mounts.iter();
    let named = named.map(|(name, device)| {
        (
            device,
            format!("mnt-{name}"),
            Path::new(MOUNTS_DIR).join(name),
        )
    });
    let all: Vec<(_, _, PathBuf)> = local.chain(named).collect();
    for (device, name, mount_point) in all {
        if !KernelMounts.is_mounted(&mount_point)? {
            let device = wait_for_device(Some(device)).await?;
            mount_disk(&device, &name, &mount_point, Some(config)).await?;
        }
    }
    Ok(())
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

/// Makes `/var/run` a link to `/run`: add-ons use both names for one socket. A directory there is
/// removed: its files were meant to end with the boot.
fn link_run_dir(root: &Path) -> io::Result<()> {
    let link = root.join("run");
    if link.is_symlink() {
        return Ok(());
    }
    ignore_not_found(kontiki_host::remove_tree(&link))?;
    std::os::unix::fs::symlink("../run", &link)
}

/// `name` is that of the decrypted device.
async fn mount_disk(
    device: &Path,
    name: &str,
    mount_point: &Path,
    config: Option<&DisksConfig>,
) -> Result<(), StateDiskError> {
    let unusable = |source| StateDiskError::Unusable {
        device: device.to_owned(),
        source,
    };
    let is_state = name == encryption::STATE;
    if is_state && partitions::grow(device)? {
        tracing::info!(partition = %device.display(), "extended the state partition to the end of its disk");
    }
    let (content, size_bytes) = file_system::inspect(device, !is_state).map_err(unusable)?;
    let content = match content {
        DiskContent::Random if config.is_some_and(|c| c.random_is_empty) => DiskContent::Empty,
        other => other,
    };
    // Not later, as the firmware of a machine in use may have a boot entry with the UUID.
    if is_state && content == DiskContent::Empty {
        partitions::make_esp_unique_beside(device);
    }
    if content != DiskContent::Encrypted {
        // An open disk must not stay beside another one, whose config could name other clients.
        encryption::close(name).await?;
    }
    let wants_encryption = config.is_some_and(|c| c.encryption.is_some());
    let (path, mapped) = (device.to_string_lossy(), encryption::mapped_device(name));
    let mut new_key = None;
    let plain = match content {
        DiskContent::Empty if config.is_none() => return Err(StateDiskError::Missing(path.into())),
        DiskContent::Empty if size_bytes < SIZE_BYTES_MIN => {
            let device = device.to_owned();
            return Err(StateDiskError::TooSmall { device, size_bytes });
        }
        DiskContent::Empty if wants_encryption => {
            let key = if is_state {
                encryption::new_recovery_key()
            } else {
                encryption::recovery_key()?
            };
            encryption::format(&path, name, &key).await?;
            new_key = Some(key);
            mapped.to_string_lossy()
        }
        DiskContent::Encrypted => {
            let key = (!is_state).then(encryption::recovery_key).transpose()?;
            encryption::open(&path, name, key.as_deref()).await?;
            mapped.to_string_lossy()
        }
        DiskContent::Random => return Err(StateDiskError::RandomContent(device.to_owned())),
        DiskContent::Unknown => return Err(StateDiskError::UnknownContent(device.to_owned())),
        _ if wants_encryption => return Err(StateDiskError::NotEncrypted(device.to_owned())),
        _ => path.clone(),
    };
    if content == DiskContent::Empty {
        tracing::info!(disk = %path, "the disk is empty: creating a file system");
        let created = file_system::create(&plain).await;
        created.map_err(|e| unusable(io::Error::other(e)))?;
    }
    if let Some(key) = new_key {
        encryption::complete(&path, name, &key).await?;
    }
    fs::create_dir_all(mount_point).map_err(unusable)?;
    let mounted = file_system::mount_and_grow(&plain, mount_point, is_state).await;
    mounted.map_err(unusable)
}

async fn wait_for_device(configured_device: Option<&Path>) -> Result<PathBuf, StateDiskError> {
    let deadline = tokio::time::Instant::now() + DISK_TIMEOUT;
    loop {
        let device = match configured_device {
            Some(path) => path.canonicalize().ok(),
            None => partitions::find_by_name(PARTITION),
        };
        if let Some(device) = device {
            return Ok(device);
        }
        if tokio::time::Instant::now() > deadline {
            let name = configured_device.map_or_else(
                || format!("with a partition {PARTITION}"),
                |p| p.display().to_string(),
            );
            return Err(StateDiskError::Missing(name));
        }
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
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
}

//! Local volumes: directories and block devices on this node that an administrator has prepared,
//! and the directories that Kontiki provisions.
//!
//! Neither kind is removed with the pod. The directory of a provisioned volume is created when a
//! pod first uses it, and removed when the volume is deleted ([`crate::volumes::local_volumes`]). A
//! project quota limits it to the size of the volume, if the file system supports project quotas.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::ObjectMeta;
use kontiki_api::local_volumes::{PROVISIONER, VolumeState, confirm_loss_command};
use kontiki_host::mounts::{BindOptions, Mounts};

use super::empty_dir;
use crate::blocking;
use crate::volumes::claims::{LocalSource, PersistentVolume, storage_quantity};
use crate::volumes::host_tools::HostTools;
use crate::volumes::locks::PathLocks;
use crate::volumes::ownership::{self, fs_group};
use crate::volumes::size_limits::{SizeLimit, SizeLimits};
use crate::volumes::{
    VolumeContext, VolumeError, VolumePlugin, deleted, dir_entry_names, disk_mount,
    existence_marker, file_error,
};

/// A local PersistentVolume as one pod uses it.
pub(in crate::volumes) struct LocalVolume {
    pub(in crate::volumes) source: LocalSource,
    pub(in crate::volumes) options: Vec<String>,
    pub(in crate::volumes) read_only: bool,
    pub(in crate::volumes) is_block: bool,
    /// `None` for a volume that an administrator has prepared.
    pub(in crate::volumes) provisioned: Option<Provisioned>,
}

/// A volume that Kontiki has provisioned.
#[derive(Clone)]
pub(in crate::volumes) struct Provisioned {
    pub(in crate::volumes) size_bytes: u64,
    pub(in crate::volumes) state: VolumeState,
    pub(in crate::volumes) claim: ObjectMeta,
}

impl Provisioned {
    /// Recovers or creates the directory unless it exists, and records it.
    fn ensure_dir(
        &self,
        limits: &SizeLimits,
        dir: &Path,
        group: Option<u32>,
    ) -> Result<(), VolumeError> {
        let is_missing = !dir.is_dir() && !deleted::recover(limits, dir)?;
        if is_missing || existence_marker::was_emptied(dir) {
            let remedy = match self.state {
                VolumeState::Used => {
                    let command = confirm_loss_command(&self.claim.namespace, &self.claim.name);
                    Some(format!("run `{command}`"))
                }
                // A restore has undone the record in the store, so the claim reports no loss.
                VolumeState::Unused if existence_marker::exists(dir)? => {
                    Some("delete the claim and this pod".to_owned())
                }
                VolumeState::Unused | VolumeState::LossConfirmed => None,
            };
            if let Some(remedy) = remedy {
                return Err(VolumeError::Invalid(format!(
                    "the data of the volume has vanished from {}: mount its disk or restore it from a backup; to start with an empty volume, {remedy}",
                    dir.display()
                )));
            }
        }
        if is_missing {
            create(limits, dir, group)?;
        }
        existence_marker::write(dir, Some(&self.claim.key()));
        Ok(())
    }
}

/// The local volumes of this node.
pub(in crate::volumes) struct LocalVolumes {
    pub(in crate::volumes) size_limits: Arc<SizeLimits>,
    mounts: Arc<dyn Mounts>,
    tools: Arc<dyn HostTools>,
    locks: PathLocks,
}

/// A local volume that containers can mount.
pub(in crate::volumes) struct PreparedVolume {
    pub(in crate::volumes) path: PathBuf,
    /// Whether the size of a provisioned volume is enforced.
    pub(in crate::volumes) size_limit: Option<SizeLimit>,
    /// The mount options that a directory cannot have.
    pub(in crate::volumes) unsupported_mount_options: Vec<String>,
}

impl PreparedVolume {
    fn from_path(path: PathBuf) -> Self {
        PreparedVolume {
            path,
            size_limit: None,
            unsupported_mount_options: Vec::new(),
        }
    }
}

impl PersistentVolume {
    /// The source of the volume, if it is a directory that Kontiki has provisioned.
    pub(in crate::volumes) fn provisioned_source(&self) -> Option<&LocalSource> {
        let annotations = &self.metadata.annotations;
        let provisioner = annotations.get("pv.kubernetes.io/provisioned-by")?;
        self.spec
            .local
            .as_ref()
            .filter(|_| provisioner == PROVISIONER)
    }

    /// The volume's capacity; 0 if it has none.
    pub(in crate::volumes) fn size_bytes(&self) -> u64 {
        let size = storage_quantity(&self.spec.capacity)
            .map_or(0, kontiki_api::Quantity::to_int_rounded_up);
        u64::try_from(size).unwrap_or(0)
    }
}

#[async_trait]
impl VolumePlugin for LocalVolumes {
    type Source = LocalVolume;
    type Output = PreparedVolume;

    const DIR_NAME: &'static str = "kubernetes.io~local-volume";

    /// Prepares a volume for a pod. A file system is mounted in the pod's directory, where backup
    /// programs such as Velero look for it.
    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        volume: &LocalVolume,
    ) -> Result<PreparedVolume, VolumeError> {
        let (source, read_only) = (&volume.source, volume.read_only);
        let mount_point = context.volume_dir::<Self>(name);
        let path = source.path.clone();
        let _locked = self.locks.lock(&source.path).await;
        let mut limit = None;
        if let Some(provisioned) = volume.provisioned.clone() {
            let size_bytes = provisioned.size_bytes;
            let (limits, dir) = (self.size_limits.clone(), path.clone());
            let group = fs_group(context.pod)?;
            blocking::run(move || provisioned.ensure_dir(&limits, &dir, group)).await?;
            limit = Some(self.apply_size_limit(source, size_bytes).await?);
        } else {
            // The path must exist: the runtime would create a missing directory, on a different
            // disk than intended.
            let found = fs::metadata(&path).map_err(file_error("find", &path))?;
            match (found.file_type().is_block_device(), volume.is_block) {
                (true, true) => return Ok(PreparedVolume::from_path(path)),
                (true, false) => {
                    self.mount_disk(source, &mount_point, &volume.options)
                        .await?;
                    if !read_only {
                        ownership::apply_fs_group_once(context.pod, &mount_point, &mount_point)
                            .await?;
                    }
                    return Ok(PreparedVolume::from_path(mount_point));
                }
                (false, false) if found.is_dir() => {}
                (false, is_block) => return Err(wrong_type(&path, is_block)),
            }
        }
        if !read_only {
            // Changes the group of `path`. A marker beside `mount_point` records that this was done
            // for the pod.
            ownership::apply_fs_group_once(context.pod, &path, &mount_point).await?;
        }
        let (options, unsupported) = BindOptions::parse(&volume.options);
        self.bind(&path, &mount_point, options)?;
        Ok(PreparedVolume {
            path: mount_point,
            size_limit: limit,
            unsupported_mount_options: unsupported.into_iter().map(str::to_owned).collect(),
        })
    }
}

impl LocalVolumes {
    pub(in crate::volumes) fn new(
        limits: SizeLimits,
        mounts: Arc<dyn Mounts>,
        tools: Arc<dyn HostTools>,
    ) -> LocalVolumes {
        LocalVolumes {
            size_limits: Arc::new(limits),
            mounts,
            tools,
            locks: PathLocks::default(),
        }
    }

    /// Records which volumes in `root` have files when their last pod releases them.
    pub(in crate::volumes) async fn record_release(&self, root: &Path, pods_dir: &Path, uid: &str) {
        for name in dir_entry_names(&mounts_of(pods_dir, uid)) {
            let dir = root.join(&name);
            let _locked = self.locks.lock(&dir).await;
            let (pods_dir, uid) = (pods_dir.to_owned(), uid.to_owned());
            blocking::run(move || {
                if !is_mounted_by_any_pod(&pods_dir, &name, Some(&uid)) {
                    existence_marker::record_release(&dir);
                }
            })
            .await;
        }
    }

    fn bind(&self, source: &Path, dir: &Path, options: BindOptions) -> Result<(), VolumeError> {
        fs::create_dir_all(dir).map_err(file_error("create", dir))?;
        // The mount of a directory that was deleted does not lead to its successor.
        if fs::metadata(dir).is_ok_and(|found| found.nlink() == 0) && self.mounts.is_mounted(dir)? {
            self.mounts.unmount(dir)?;
        }
        if !self.mounts.is_mounted(dir)? {
            self.mounts.bind(source, dir)?;
        }
        if options.is_empty() {
            return Ok(());
        }
        // The options are applied to an existing mount too: the kubelet may have stopped between
        // the bind mount and the remount.
        Ok(self.mounts.remount(dir, options)?)
    }

    /// Each pod has a mount of its own; the kernel shares the file system among them.
    async fn mount_disk(
        &self,
        source: &LocalSource,
        dir: &Path,
        options: &[String],
    ) -> Result<(), VolumeError> {
        fs::create_dir_all(dir).map_err(file_error("create", dir))?;
        if self.mounts.is_mounted(dir)? {
            return Ok(());
        }
        disk_mount::mount(&*self.tools, &source.path, dir, &source.fs_type, options).await
    }

    /// Limits a provisioned volume to a size.
    pub(in crate::volumes) async fn apply_size_limit(
        &self,
        source: &LocalSource,
        size_bytes: u64,
    ) -> Result<SizeLimit, VolumeError> {
        let (limits, dir) = (self.size_limits.clone(), source.path.clone());
        blocking::run(move || limits.set_limit(&dir, size_bytes)).await
    }
}

fn mounts_of(pods_dir: &Path, uid: &str) -> PathBuf {
    pods_dir
        .join(uid)
        .join("volumes")
        .join(LocalVolumes::DIR_NAME)
}

/// Whether a pod, other than the one with the uid `except`, has a local volume.
pub(in crate::volumes) fn is_mounted_by_any_pod(
    pods_dir: &Path,
    volume: &str,
    except: Option<&str>,
) -> bool {
    let mut pods = dir_entry_names(pods_dir).into_iter();
    pods.any(|uid| Some(&*uid) != except && has_mounted(pods_dir, &uid, volume))
}

/// Whether the pod with this uid has a local volume.
pub(in crate::volumes) fn has_mounted(pods_dir: &Path, uid: &str, volume: &str) -> bool {
    mounts_of(pods_dir, uid).join(volume).exists()
}

/// Creates a volume's directory. It gets its final name only after its quota project is assigned.
fn create(limits: &SizeLimits, dir: &Path, group: Option<u32>) -> Result<(), VolumeError> {
    let temporary = empty_dir::create_temporary_dir(dir, group)?;
    limits.assign_project(&temporary)?;
    limits.rename_durably(&temporary, dir)
}

fn wrong_type(path: &Path, is_block: bool) -> VolumeError {
    let path = path.display();
    VolumeError::Invalid(if is_block {
        format!("{path} is not a block device, which volumeMode: Block requires")
    } else {
        format!("{path} is neither a directory nor a block device")
    })
}

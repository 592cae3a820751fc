//! `emptyDir` volumes: creates a directory or mounts a tmpfs or huge pages, with the lifetime of
//! the pod.

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::core_v1::StorageMedium;
use kontiki_host::mounts::Mounts;

use crate::pod::view::resources::pod_limits;
use crate::pod::view::volume::EmptyDirSource;
use crate::resources::huge_pages;
use crate::volumes::ownership::fs_group;
use crate::volumes::{VolumeContext, VolumeError, VolumePlugin, ensure_mounted, file_error};

/// The plugin.
pub struct EmptyDirPlugin {
    mounts: Arc<dyn Mounts>,
}

impl EmptyDirPlugin {
    pub(in crate::volumes) fn new(mounts: Arc<dyn Mounts>) -> EmptyDirPlugin {
        EmptyDirPlugin { mounts }
    }
}

#[async_trait]
impl VolumePlugin for EmptyDirPlugin {
    type Source = EmptyDirSource;
    type Output = PathBuf;

    const DIR_NAME: &'static str = "kubernetes.io~empty-dir";

    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        source: &EmptyDirSource,
    ) -> Result<PathBuf, VolumeError> {
        let dir = context.volume_dir::<Self>(name);
        let group = fs_group(context.pod)?;
        let medium = &source.medium;
        match medium.variant() {
            None if medium.is_empty() && dir.is_dir() => {}
            None if medium.is_empty() => create(&dir, group)?,
            Some(StorageMedium::Memory) => {
                let mount = || self.mounts.tmpfs(&dir, tmpfs_bytes(context, source), group);
                ensure_mounted(&*self.mounts, &dir, mount)?;
            }
            _ => {
                let page_bytes = huge_pages::volume_page_bytes(context.pod, medium.as_str());
                let page_bytes = page_bytes.map_err(VolumeError::Invalid)?;
                fs::create_dir_all(&dir).map_err(file_error("create", &dir))?;
                if !self.mounts.is_mounted(&dir)? {
                    self.mounts.hugetlbfs(&dir, page_bytes, group)?;
                }
            }
        }
        Ok(dir)
    }
}

/// The size of a volume in memory: its own limit, that of its pod's memory or the allocatable
/// memory of the node, whichever is lowest.
fn tmpfs_bytes(context: &VolumeContext<'_>, source: &EmptyDirSource) -> Option<u64> {
    let size_limit = source
        .size_limit
        .as_ref()
        .map(|s| s.quantity().to_int_rounded_up());
    let limits = size_limit
        .into_iter()
        .chain([context.downward_api.node_allocatable_memory_bytes]);
    let limits = limits.filter_map(|bytes| u64::try_from(bytes).ok());
    let limits = limits.chain(pod_limits(context.pod).memory_max_bytes);
    limits.filter(|bytes| *bytes > 0).min()
}

/// Creates the directory under a temporary name, and renames it once its mode and group are set. An
/// existing directory is therefore complete, and the pod's later changes to it are kept.
fn create(dir: &Path, group: Option<u32>) -> Result<(), VolumeError> {
    fs::rename(create_temporary_dir(dir, group)?, dir).map_err(file_error("create", dir))
}

/// Creates a directory with its mode and group under a temporary name, and returns the temporary
/// path.
pub(in crate::volumes) fn create_temporary_dir(
    dir: &Path,
    group: Option<u32>,
) -> Result<PathBuf, VolumeError> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let temporary = dir.with_file_name(format!("..{name}"));
    fs::create_dir_all(&temporary).map_err(file_error("create", &temporary))?;
    lchown(&temporary, None, group).map_err(file_error("change the group of", &temporary))?;
    let mode = if group.is_some() { 0o2777 } else { 0o777 };
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))
        .map_err(file_error("change the mode of", &temporary))?;
    Ok(temporary)
}

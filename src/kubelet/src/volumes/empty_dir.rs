//! `emptyDir` volumes: creates a directory or mounts a tmpfs with the lifetime of the pod.

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_host::mounts::Mounts;

use super::ownership::fs_group;
use super::{VolumeContext, VolumeError, VolumePlugin, ensure_tmpfs, file_error};
use crate::pod::volume::EmptyDirSource;

/// The plugin.
pub struct EmptyDirPlugin {
    mounts: Arc<dyn Mounts>,
}

impl EmptyDirPlugin {
    pub(super) fn new(mounts: Arc<dyn Mounts>) -> EmptyDirPlugin {
        EmptyDirPlugin { mounts }
    }
}

#[async_trait]
impl VolumePlugin for EmptyDirPlugin {
    type Source = EmptyDirSource;

    const DIR_NAME: &'static str = "kubernetes.io~empty-dir";

    async fn set_up(
        &self,
        c: &VolumeContext<'_>,
        source: &EmptyDirSource,
    ) -> Result<PathBuf, VolumeError> {
        let group = fs_group(c.pod)?;
        if source.medium.as_deref() == Some("Memory") {
            let size = source.size_limit.as_ref().map(|s| s.quantity().units());
            let size = size.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0);
            ensure_tmpfs(&*self.mounts, &c.dir, size, group)?;
        } else if !c.dir.is_dir() {
            create(&c.dir, group)?;
        }
        Ok(c.dir.clone())
    }
}

/// Creates the directory under a temporary name, and renames it once its mode and group are set. An existing directory is therefore
/// complete, and the pod's later changes to it are kept.
fn create(dir: &Path, group: Option<u32>) -> Result<(), VolumeError> {
    fs::rename(create_unfinished(dir, group)?, dir).map_err(file_error("create", dir))
}

/// Creates a directory with its mode and group under a temporary name, and returns the temporary path.
pub(super) fn create_unfinished(dir: &Path, group: Option<u32>) -> Result<PathBuf, VolumeError> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let unfinished = dir.with_file_name(format!("..{name}"));
    fs::create_dir_all(&unfinished).map_err(file_error("create", &unfinished))?;
    lchown(&unfinished, None, group).map_err(file_error("change the group of", &unfinished))?;
    let mode = if group.is_some() { 0o2777 } else { 0o777 };
    fs::set_permissions(&unfinished, fs::Permissions::from_mode(mode))
        .map_err(file_error("change the mode of", &unfinished))?;
    Ok(unfinished)
}

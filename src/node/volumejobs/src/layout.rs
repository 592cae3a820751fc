//! [`Layout`]: the files of copies, in the directory of a node's volumes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kontiki_api::local_volumes::{VOLUME_NAME_PREFIX, is_volume_or_snapshot_name};
use kontiki_base::files::ignore_not_found;

use crate::error::{JobError, file_error};

/// Has the backups of other nodes' volumes.
pub const BACKUPS_DIR: &str = "backups";
/// Has a directory for each volume, with what is known of its copies. Without it, a volume is
/// copied anew.
const STATE_DIR: &str = "copies";
/// The directories that may become volumes are beside these, so that each has a quota project of
/// its own.
const STANDBY_PREFIX: &str = "standby-";
const RESTORED_PREFIX: &str = "restored-";
const INCOMING_PREFIX: &str = "incoming-";

/// The directory of a node's volumes.
#[derive(Clone, Debug)]
pub struct Layout(pub PathBuf);

/// The paths for one volume.
pub(crate) struct VolumePaths {
    pub(crate) directory: PathBuf,
    pub(crate) standby: PathBuf,
    pub(crate) restored: PathBuf,
    pub(crate) incoming: PathBuf,
    pub(crate) state: PathBuf,
}

pub(crate) fn remove_tree(path: &Path) -> Result<(), JobError> {
    ignore_not_found(fs::remove_dir_all(path)).map_err(file_error("remove", path))
}

pub(crate) fn remove_file(path: &Path) -> Result<(), JobError> {
    ignore_not_found(fs::remove_file(path)).map_err(file_error("remove", path))
}

pub(crate) fn entry_names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

fn is_volume_name(name: &str) -> bool {
    name.starts_with(VOLUME_NAME_PREFIX) && is_volume_or_snapshot_name(name)
}

impl Layout {
    pub(crate) fn of(&self, volume: &str) -> Result<VolumePaths, JobError> {
        let path = |prefix: &str| self.0.join(format!("{prefix}{volume}"));
        let paths = VolumePaths {
            directory: path(""),
            standby: path(STANDBY_PREFIX),
            restored: path(RESTORED_PREFIX),
            incoming: path(INCOMING_PREFIX),
            state: self.0.join(STATE_DIR).join(volume),
        };
        (is_volume_name(volume).then_some(paths)).ok_or_else(|| JobError::Name(volume.into()))
    }

    /// The directory of a repository with the name `GROUP/VOLUME`.
    pub(crate) fn repository(&self, name: &str) -> Result<PathBuf, JobError> {
        let is_valid = name.split_once('/').is_some_and(|(group, volume)| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            !group.is_empty() && group.bytes().all(is_allowed) && is_volume_name(volume)
        });
        let path = self.0.join(BACKUPS_DIR).join(name);
        (is_valid.then_some(path)).ok_or_else(|| JobError::Name(name.into()))
    }

    /// The names of the repositories.
    pub fn repositories(&self) -> impl Iterator<Item = String> + use<> {
        let root = self.0.join(BACKUPS_DIR);
        entry_names(&root).flat_map(move |group| {
            entry_names(&root.join(&group)).map(move |volume| format!("{group}/{volume}"))
        })
    }

    /// The volumes of which the node has or receives a second copy.
    pub fn second_copies(&self) -> BTreeSet<String> {
        let volume_of = |entry: String| {
            let prefixes = [STANDBY_PREFIX, RESTORED_PREFIX, INCOMING_PREFIX];
            let name = prefixes.iter().find_map(|p| entry.strip_prefix(p))?;
            is_volume_name(name).then(|| name.to_owned())
        };
        entry_names(&self.0).filter_map(volume_of).collect()
    }

    /// Removes what is known of the copies of a deleted volume.
    ///
    /// # Errors
    /// The files cannot be removed.
    pub fn forget(&self, volume: &str) -> Result<(), JobError> {
        self.of(volume)
            .map_or(Ok(()), |paths| remove_tree(&paths.state))
    }
}

impl VolumePaths {
    pub(crate) fn create_state(&self) -> Result<(), JobError> {
        fs::create_dir_all(&self.state).map_err(file_error("create", &self.state))
    }
}

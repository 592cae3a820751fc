//! Lists the local volumes and snapshots on the disk of a node. It needs no cluster, so a reset can
//! say what is at stake.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use kontiki_api::local_volumes::is_volume_or_snapshot_name;
use serde::{Deserialize, Serialize};

pub use super::existence_marker::records_dir;
use super::{deleted, dir_entry_names, existence_marker};

/// The directory of a volume or of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredVolume {
    /// The name of the PersistentVolume, or the handle of the snapshot.
    pub name: String,
    /// Its last claim, or that of the snapshot's source, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// When it was deleted.
    pub deleted_at: Option<Timestamp>,
    /// Where it is.
    pub path: PathBuf,
}

/// The directories in `root`, the deleted ones included, by claim. The call blocks.
pub fn list(root: &Path) -> Vec<StoredVolume> {
    let describe = |entry: String| {
        let (deleted_at, name) = match deleted::parse(&entry) {
            Some((seconds, name)) => (Timestamp::from_second(seconds).ok(), name),
            None => (None, is_volume_or_snapshot_name(&entry).then_some(&*entry)?),
        };
        let path = root.join(&entry);
        Some(StoredVolume {
            name: name.to_owned(),
            claim: existence_marker::claim(&path),
            deleted_at,
            path,
        })
    };
    let mut all = Vec::from_iter(dir_entry_names(root).into_iter().filter_map(describe));
    all.sort_by(|a, b| (&a.claim, &a.path).cmp(&(&b.claim, &b.path)));
    all
}

/// Whether an entry of the volumes' directory is the kubelet's: a volume, a snapshot, or what is
/// left of the creation or the removal of one.
pub fn is_own_entry(entry: &str) -> bool {
    entry.starts_with("..") || is_volume_or_snapshot_name(entry) || deleted::parse(entry).is_some()
}

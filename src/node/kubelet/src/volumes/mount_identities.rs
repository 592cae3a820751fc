//! [`MountIdentities`]: notices that a volume is no longer at the path where it was set up, as after
//! `kubeadm reset`. The runtime would give a container an empty directory in its place.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::VolumePaths;
use crate::blocking;
use crate::pod::view::Pod;
use crate::pod::view::volume::VolumeSource;

/// The device, the inode, and whether it was deleted. `None` if the path does not exist.
type Identity = Option<(u64, u64, bool)>;

fn identity(path: &Path) -> Identity {
    let found = fs::metadata(path).ok()?;
    Some((found.dev(), found.ino(), found.nlink() == 0))
}

/// What was at the path of each volume that outlives its pod.
#[derive(Clone, Debug, Default)]
pub struct MountIdentities(Vec<(String, PathBuf, Identity)>);

impl MountIdentities {
    /// Reads those of volumes that were just set up.
    pub(crate) async fn read(pod: &Pod, paths: &VolumePaths) -> MountIdentities {
        use VolumeSource::{Claim, Csi, Ephemeral, Iscsi, Nfs};
        let lasting = pod.spec.volumes.iter();
        let lasting = lasting
            .filter(|v| matches!(v.source, Claim(_) | Ephemeral | Nfs(_) | Iscsi(_) | Csi(_)));
        let paths = Vec::from_iter(
            lasting.filter_map(|v| Some((v.name.clone(), paths.get(&v.name)?.clone()))),
        );
        if paths.is_empty() {
            return MountIdentities::default();
        }
        let read = |(name, path): (String, PathBuf)| {
            let found = identity(&path);
            (name, path, found)
        };
        MountIdentities(blocking::run(move || paths.into_iter().map(read).collect()).await)
    }

    /// The name of a volume whose path leads to something else now.
    pub(crate) async fn find_changed(self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        let find = || {
            self.0
                .into_iter()
                .find(|(_, path, known)| identity(path) != *known)
        };
        blocking::run(find).await.map(|(name, ..)| name)
    }
}

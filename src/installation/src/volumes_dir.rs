//! The directory of the local volumes. It is beside the kubelet's, which `kubeadm reset` empties.
//!
//! Release 0.2 had it inside. A link there serves the paths in its PersistentVolumes, and a
//! rollback.

use std::path::{Path, PathBuf};

use kontiki_kubelet::volumes::stored::{self, StoredVolume, records_dir};
use kontiki_migrations::volumes::move_and_link;

use crate::kubelet_dir;

const NAME: &str = "local-volumes";

/// The directory, and the one of release 0.2 unless that is a link to it.
pub fn all(data_dir: &Path) -> Vec<PathBuf> {
    let (dir, former) = paths(data_dir);
    let is_other = former
        .canonicalize()
        .is_ok_and(|f| dir.canonicalize().ok() != Some(f));
    std::iter::once(dir)
        .chain(is_other.then_some(former))
        .collect()
}

/// The volumes and snapshots of a node. The call blocks.
pub fn list(data_dir: &Path) -> Vec<StoredVolume> {
    all(data_dir)
        .iter()
        .flat_map(|dir| stored::list(dir))
        .collect()
}

fn paths(data_dir: &Path) -> (PathBuf, PathBuf) {
    (
        data_dir.join(NAME),
        kubelet_dir::in_data_dir(data_dir).join(NAME),
    )
}

/// Moves the volumes of release 0.2, which running pods do not notice, and returns the directory to
/// use. Volumes on a file system of their own stay where they are.
pub fn prepare(data_dir: &Path) -> PathBuf {
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let (dir, former) = paths(&data_dir);
    let moved = move_and_link(&former, &dir)
        .and_then(|()| move_and_link(&records_dir(&former), &records_dir(&dir)));
    match moved {
        Ok(()) => dir,
        Err(error) => {
            let (from, to) = (former.display(), dir.display());
            tracing::warn!(%error, "cannot move {from} to {to}: run `kontiki down`, and move it or its mount");
            let stays = former.is_dir() && !former.is_symlink() && stored::list(&dir).is_empty();
            if stays { former } else { dir }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::mounts::{KernelMounts, Mounts};
    use kontiki_host::namespaces::run_in_new_namespaces;

    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn write(data: &Path, path: &str) {
        let path = data.join(path);
        fs::create_dir_all(path.parent().expect("it has one")).expect("created");
        fs::write(path, "shop/data").expect("written");
    }

    #[test]
    fn volumes_leave_the_kubelets_directory_and_keep_their_former_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path();
        write(data, "kubelet/local-volumes/pvc-1/rows");
        write(data, "kubelet/local-volumes.used/pvc-1");
        for _ in 0..2 {
            assert_eq!(prepare(data), data.join(NAME));
            assert!(data.join("kubelet/local-volumes/pvc-1/rows").exists());
            assert_eq!(list(data).len(), 1);
        }
        fs::remove_dir_all(data.join("kubelet")).expect("removed, as by kubeadm reset");
        assert_eq!(list(data)[0].claim.as_deref(), Some("shop/data"));
        // Release 0.2 has run without the link.
        write(data, "kubelet/local-volumes/pvc-2/rows");
        assert_eq!(stored::list(&prepare(data)).len(), 2);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_disk_that_is_mounted_or_linked_at_the_former_path_stays_in_use() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mounted, linked) = (dir.path().join("mounted"), dir.path().join("linked"));
        let test = || {
            let former = paths(&mounted).1;
            fs::create_dir_all(&former).expect("created");
            KernelMounts.tmpfs(&former, None, None).expect("mounted");
            assert_eq!(prepare(&mounted), former);
            write(&former, "pvc-1/rows");
            assert_eq!(prepare(&mounted), former);

            fs::create_dir_all(linked.join("kubelet")).expect("created");
            symlink(&former, paths(&linked).1).expect("linked");
            assert!(prepare(&linked).join("pvc-1/rows").exists());
        };
        run_in_new_namespaces(test).expect("tests run as root");
    }
}

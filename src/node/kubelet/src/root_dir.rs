//! [`KubeletRootDir`]: translates paths between the kubelet's actual root directory and
//! `/var/lib/kubelet`, which pods use for it. No I/O.
//!
//! CSI drivers assume `/var/lib/kubelet`: they mount parts of it as `hostPath` volumes, and are
//! called with paths below it. On most nodes that is the actual directory, and no path changes.

use std::path::{Path, PathBuf};

/// The directory of upstream's kubelet.
pub const UPSTREAM_ROOT_DIR: &str = "/var/lib/kubelet";

/// The directory of this kubelet.
#[derive(Clone, Debug)]
pub(crate) struct KubeletRootDir(PathBuf);

impl KubeletRootDir {
    pub(crate) fn new(path: &Path) -> KubeletRootDir {
        KubeletRootDir(path.to_owned())
    }

    /// Translates a path that a pod uses to the path on the host.
    pub(crate) fn to_host_path(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(UPSTREAM_ROOT_DIR) {
            Ok(rest) => self.join(rest),
            Err(_) => path.to_owned(),
        }
    }

    /// Translates a path on the host to the path that pods use.
    pub(crate) fn path_as_seen_by_pods(&self, path: &Path) -> String {
        let path = match path.strip_prefix(&self.0) {
            Ok(rest) => join(Path::new(UPSTREAM_ROOT_DIR), rest),
            Err(_) => path.to_owned(),
        };
        path.to_string_lossy().into_owned()
    }

    /// A path below the directory.
    pub(crate) fn join(&self, path: impl AsRef<Path>) -> PathBuf {
        join(&self.0, path.as_ref())
    }
}

/// Joins paths, without the trailing slash that an empty path would add.
fn join(dir: &Path, path: &Path) -> PathBuf {
    if path.as_os_str().is_empty() {
        dir.to_owned()
    } else {
        dir.join(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_translated_to_and_from_upstreams_directory() {
        let root = KubeletRootDir::new(Path::new("/data/kubelet"));
        let paths = [
            ("/var/lib/kubelet", "/data/kubelet"),
            ("/var/lib/kubelet/pods/u", "/data/kubelet/pods/u"),
            ("/var/lib/kubelets", "/var/lib/kubelets"),
        ];
        for (pod_path, host_path) in paths {
            assert_eq!(root.to_host_path(Path::new(pod_path)), Path::new(host_path));
            assert_eq!(root.path_as_seen_by_pods(Path::new(host_path)), pod_path);
        }
    }
}

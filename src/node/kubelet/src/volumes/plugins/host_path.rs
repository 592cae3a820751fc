//! `hostPath` volumes: checks or creates a path on the host according to the volume's type.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use async_trait::async_trait;

use kontiki_api::OpenEnum;
use kontiki_api::core_v1::HostPathType;

use crate::pod::view::volume::HostPathSource;
use crate::root_dir::KubeletRootDir;
use crate::volumes::{VolumeContext, VolumeError, VolumePlugin, file_error};

const SOCKET_NAME: &str = "containerd.sock";

/// The plugin.
#[derive(Debug)]
pub struct HostPathPlugin {
    pub(in crate::volumes) root: KubeletRootDir,
    pub(in crate::volumes) cri_socket: PathBuf,
}

impl HostPathPlugin {
    /// Add-ons name the paths of kubeadm's nodes. A containerd at its usual socket may be Docker's,
    /// and has no pods.
    fn host_path(&self, path: &Path) -> PathBuf {
        let in_run_dir = path.strip_prefix("/run").or(path.strip_prefix("/var/run"));
        if let Ok(rest) = in_run_dir.and_then(|path| path.strip_prefix("containerd")) {
            if rest == Path::new(SOCKET_NAME) {
                return self.cri_socket.clone();
            }
            // Some add-ons mount the socket's directory, to keep it when containerd restarts.
            if rest.as_os_str().is_empty() && self.cri_socket.ends_with(SOCKET_NAME) {
                return self.cri_socket.parent().unwrap_or(path).to_owned();
            }
        }
        self.root.to_host_path(path)
    }
}

#[async_trait]
impl VolumePlugin for HostPathPlugin {
    type Source = HostPathSource;
    type Output = PathBuf;

    const DIR_NAME: &'static str = "kubernetes.io~host-path";

    async fn set_up(
        &self,
        _: &VolumeContext<'_>,
        _: &str,
        source: &HostPathSource,
    ) -> Result<PathBuf, VolumeError> {
        let path = self.host_path(Path::new(&source.path));
        check(&path, &source.kind)?;
        Ok(path)
    }
}

fn check(path: &Path, kind: &OpenEnum<HostPathType>) -> Result<(), VolumeError> {
    let found = fs::metadata(path).ok().map(|m| m.file_type());
    let mismatch = |expected: &str| {
        Err(VolumeError::Invalid(format!(
            "hostPath type check failed: {} is not a {expected}",
            path.display()
        )))
    };
    match kind.variant() {
        Some(HostPathType::DirectoryOrCreate) if found.is_none() => {
            fs::create_dir_all(path).map_err(file_error("create", path))?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o755))
                .map_err(file_error("change the mode of", path))
        }
        Some(HostPathType::FileOrCreate) if found.is_none() => {
            fs::write(path, []).map_err(file_error("create", path))?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o644))
                .map_err(file_error("change the mode of", path))
        }
        Some(HostPathType::Directory | HostPathType::DirectoryOrCreate)
            if !found.is_some_and(|t| t.is_dir()) =>
        {
            mismatch("directory")
        }
        Some(HostPathType::File | HostPathType::FileOrCreate)
            if !found.is_some_and(|t| t.is_file()) =>
        {
            mismatch("file")
        }
        Some(HostPathType::Socket) if !found.is_some_and(|t| t.is_socket()) => {
            mismatch("socket file")
        }
        Some(HostPathType::CharDevice) if !found.is_some_and(|t| t.is_char_device()) => {
            mismatch("character device")
        }
        Some(HostPathType::BlockDevice) if !found.is_some_and(|t| t.is_block_device()) => {
            mismatch("block device")
        }
        // Without a type the runtime would create a missing directory. Creating it here gives it a
        // known mode.
        None if kind.is_empty() && found.is_none() => {
            fs::create_dir_all(path).map_err(file_error("create", path))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_socket_and_its_directory_are_those_of_this_node() {
        let plugin = HostPathPlugin {
            root: KubeletRootDir::new(Path::new("/data")),
            cri_socket: "/own/containerd.sock".into(),
        };
        for (path, on_host) in [
            ("/run/containerd/containerd.sock", "/own/containerd.sock"),
            ("/var/run/containerd/", "/own"),
            ("/run/containerd/runc", "/run/containerd/runc"),
            ("/run", "/run"),
        ] {
            assert_eq!(plugin.host_path(Path::new(path)), Path::new(on_host));
        }
    }

    #[test]
    fn types_are_checked_or_created() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let check = |path: &Path, kind: &str| check(path, &kind.into());
        check(&root.join("a/b"), "DirectoryOrCreate").expect("made");
        check(&root.join("f"), "FileOrCreate").expect("made");
        check(&root.join("f"), "File").expect("is one");
        check(Path::new("/dev/null"), "CharDevice").expect("is one");
        assert!(check(&root.join("f"), "Directory").is_err());
        assert!(check(&root.join("no"), "Directory").is_err());
        assert!(check(&root.join("a"), "Socket").is_err());
    }
}

//! Makes the kubelet's directory, which is in the data directory, appear as on kubeadm's nodes: it
//! is mounted on `/var/lib/kubelet`, and a process names that path.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use kontiki_host::cgroups::KernelCgroups;
use kontiki_host::mounts::{KernelMounts, MountError, Mounts};
use kontiki_host::pid_file::PidFile;
use kontiki_kubelet::root_dir::UPSTREAM_ROOT_DIR;
use kontiki_kubelet::runtime::teardown::{has_pod_processes, volume_mount_dirs};

use crate::config::KontikiConfig;

/// The kubelet's directory in the data directory.
pub fn in_data_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("kubelet")
}

/// The bind mount of the kubelet's directory.
#[derive(Debug)]
pub struct KubeletDirMount {
    /// The directory in the data directory, without symlinks if it exists.
    pub source: PathBuf,
    /// Where it is mounted.
    pub target: PathBuf,
}

/// Mounts the directory and starts the process, if this is the machine's node. Returns `None` if
/// the kubelet has to work in the data directory.
pub fn publish(config: &KontikiConfig) -> Option<KubeletDirMount> {
    if !config.owns_host_paths() {
        return None;
    }
    if let Err(error) = start_process(&pid_file(config)) {
        tracing::warn!(%error, "add-ons cannot discover the kubelet's root directory");
    }
    let has_pods = has_pod_processes(&KernelCgroups::default(), config.kubelet.cgroup_prefix());
    let mut mount = KubeletDirMount::of(config);
    if let Err(e) = mount.ensure(has_pods) {
        tracing::warn!(
            error = format!("{e:#}"),
            "{UPSTREAM_ROOT_DIR} is this kubelet's directory only for hostPath volumes that name it"
        );
        return None;
    }
    Some(mount)
}

/// Ends the process, and removes the mount with all volumes below it.
///
/// # Errors
/// A mount cannot be removed.
pub fn withdraw(config: &KontikiConfig) -> Result<(), MountError> {
    if let Some(process) = pid_file(config).running_process() {
        process.kill();
    }
    KubeletDirMount::of(config).remove()
}

fn pid_file(config: &KontikiConfig) -> PidFile {
    PidFile(config.run_dir.join("kubelet-root-dir.pid"))
}

/// Longhorn looks for a process whose first argument is `kubelet`, and reads its `--root-dir`. The
/// path is right without the mount too, because pods and drivers always use it.
fn start_process(pid_file: &PidFile) -> std::io::Result<()> {
    if pid_file.running_process().is_some() {
        return Ok(());
    }
    let argument = format!("--root-dir={UPSTREAM_ROOT_DIR}");
    let streams = [Stdio::null(), Stdio::null()];
    let mut process = kontiki_containerd::pause::spawn("kubelet", &[&argument], streams)?;
    let written = pid_file.write(process.id().unwrap_or_default());
    if written.is_err() {
        process.start_kill()?;
    }
    written
}

impl KubeletDirMount {
    fn of(config: &KontikiConfig) -> KubeletDirMount {
        KubeletDirMount {
            source: in_data_dir(&config.data_dir),
            target: UPSTREAM_ROOT_DIR.into(),
        }
    }

    /// Whether both paths lead to one directory.
    fn is_same_directory(&self) -> bool {
        let id = |path| fs::metadata(path).ok().map(|m| (m.dev(), m.ino()));
        id(&self.source).is_some_and(|source| Some(source) == id(&self.target))
    }

    fn ensure(&mut self, has_pods: bool) -> Result<()> {
        let created = fs::create_dir_all(&self.source).and_then(|()| self.source.canonicalize());
        self.source =
            created.with_context(|| format!("cannot create {}", self.source.display()))?;
        if self.is_same_directory() {
            return Ok(());
        }
        let (source, target) = (&self.source, &self.target);
        let mut has_volumes = false;
        for dir in volume_mount_dirs(source) {
            has_volumes |= !KernelMounts.mount_points_strictly_below(&dir)?.is_empty();
        }
        // Their volumes, and the mounts that their drivers propagate, are below the source.
        ensure!(
            !has_pods && !has_volumes,
            "running pods use {}; the next reboot or `kontiki down` ends that",
            source.display()
        );
        let is_free = || -> Result<bool> {
            fs::create_dir_all(target)?;
            let is_empty = fs::read_dir(target)?.next().is_none();
            Ok(is_empty
                && !target.is_symlink()
                && !KernelMounts.is_mounted(&target.canonicalize()?)?)
        };
        ensure!(
            is_free().with_context(|| format!("cannot create {}", target.display()))?,
            "it has the files of another kubelet, or is a mount or a link; remove it and reboot"
        );
        // The data directory no longer keeps other users out.
        fs::set_permissions(source, Permissions::from_mode(0o750))?;
        Ok(KernelMounts::bind_as_separate_shared_tree(source, target)?)
    }

    fn remove(&self) -> Result<(), MountError> {
        let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let target = resolved(&self.target);
        // Paths that resolve to the same are the administrator's link or data directory.
        if !self.is_same_directory() || target == resolved(&self.source) {
            return Ok(());
        }
        for mount in KernelMounts.mount_points_at_or_below(&target)? {
            KernelMounts.unmount(&mount)?;
        }
        let _not_empty = fs::remove_dir(&target);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::namespaces::run_in_new_namespaces;

    use super::*;

    /// Runs a test in a new mount namespace, in which all mounts are shared as on a host.
    fn with_mount(test: impl FnOnce(&mut KubeletDirMount) + Send) {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("there");
        let mut mount = KubeletDirMount {
            source: root.join("data/kubelet"),
            target: root.join("kubelet"),
        };
        run_in_new_namespaces(|| test(&mut mount)).expect("tests run as root");
    }

    fn tmpfs(dir: &Path) {
        fs::create_dir_all(dir).expect("created");
        KernelMounts.tmpfs(dir, None, None).expect("mounted");
    }

    fn mounts(dir: &Path) -> Vec<PathBuf> {
        KernelMounts.mount_points_at_or_below(dir).expect("listed")
    }

    #[test]
    #[ignore = "needs root"]
    fn volumes_are_mounted_once_and_removed_without_the_administrators_disk() {
        with_mount(|mount| {
            let disk = mount.source.join("disk");
            tmpfs(&disk);
            mount.ensure(false).expect("mounted");
            tmpfs(&mount.target.join("pods/u/volume"));
            // A restart of the agent.
            mount.ensure(true).expect("still mounted");
            assert_eq!(mounts(&mount.target).len(), 3);
            assert_eq!(mounts(&mount.source), [&*disk]);
            mount.remove().expect("removed");
            assert!(!mount.target.exists());
            assert_eq!(mounts(&mount.source), [&*disk]);
            assert!(mount.source.join("pods/u/volume").is_dir());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn pods_that_started_without_the_mount_delay_it() {
        with_mount(|mount| {
            assert!(mount.ensure(true).is_err());
            let staged = mount.source.join("plugins/driver/staged");
            tmpfs(&staged);
            assert!(mount.ensure(false).is_err());
            KernelMounts.unmount(&staged).expect("unmounted");
            mount.ensure(false).expect("mounted");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_directory_of_another_kubelet_is_not_touched() {
        with_mount(|mount| {
            let volume = mount.target.join("pods/u/volume");
            tmpfs(&volume);
            assert!(mount.ensure(false).is_err());
            mount.remove().expect("nothing to do");
            assert_eq!(mounts(&mount.target), [volume]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_disk_that_the_data_directory_links_to_stays_mounted() {
        with_mount(|mount| {
            tmpfs(&mount.target);
            fs::create_dir(mount.source.parent().expect("it has one")).expect("created");
            std::os::unix::fs::symlink(&mount.target, &mount.source).expect("linked");
            mount.remove().expect("nothing to do");
            assert_eq!(mounts(&mount.target), [&*mount.target]);
        });
    }
}

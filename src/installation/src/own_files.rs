//! Removes what a node has created in the directories that its settings name, and nothing else.
//! These can be disks or directories with files of other programs.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kontiki_backup::SnapshotName;
use kontiki_base::files::{ignore_not_found, temporary_path};
use kontiki_host::mounts::Mounts;
use kontiki_kubelet::runtime::logs::{is_pod_log_dir_name, links};
use kontiki_kubelet::runtime::teardown::volume_mount_dirs;
use kontiki_kubelet::volumes::stored;
use kontiki_machine::own_files::NodeDir;
use kontiki_os::api::ResetRequest;
use kontiki_updater::UpdaterDirs;

use crate::config::{DEFAULT_FILE, KontikiConfig, is_node_image};
use crate::{kubelet_dir, volumes_dir};

/// The file in the data directory with the steps of a takeover. A reset keeps it, and with it the
/// way back.
pub const TAKEOVER_JOURNAL: &str = "takeover.json";
/// A node writes one of these before it creates a directory in its data directory.
const FIRST_DATA_FILES: [&str; 8] = [
    "made-by-make-up",
    TAKEOVER_JOURNAL,
    "cluster.json",
    "cluster.copy.json",
    "containerd.log",
    "host.json",
    "master-name",
    "peer.key",
];
/// No other distribution has these among its keys.
const OWN_KEY_FILES: [&str; 3] = ["cluster-keys.json", "kubelet-client.pem", "peer-ca.crt"];
const LOST_AND_FOUND: &str = "lost+found";

/// The copy of a configuration file that has only flags which commands have saved. While the two
/// are equal, the file is Kontiki's.
pub fn saved_flags_copy(config_file: &Path) -> PathBuf {
    let name = config_file
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    config_file.with_file_name(format!(".{name}.saved"))
}

/// The entries of a directory, without that of a file system's own.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut all = Vec::from_iter(
        all.map(|e| e.path())
            .filter(|p| !p.ends_with(LOST_AND_FOUND)),
    );
    all.sort();
    all
}

fn name_of(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}

/// Whether a node has used this data directory. In any other, `containerd` or `releases` is
/// another program's.
pub fn is_data_dir_used(data_dir: &Path) -> bool {
    FIRST_DATA_FILES
        .iter()
        .any(|name| data_dir.join(name).exists())
        || matches!(
            kontiki_raft::directory_owner(&data_dir.join("store")),
            Ok(Some(_))
        )
}

/// The directories that a node would take for its own.
fn trees(kind: NodeDir, dir: &Path) -> impl Iterator<Item = PathBuf> {
    let trees = kind.own_entries().filter(|entry| entry.is_tree);
    trees.flat_map(|entry| entry.paths(dir))
}

/// The entries of such a directory, without those that lead to volumes of release 0.2.
fn disposable_entries(tree: &Path, data_dir: &Path) -> Vec<PathBuf> {
    let former = volumes_dir::all(data_dir).into_iter().skip(1);
    let spared = Vec::from_iter(former.flat_map(|dir| [stored::records_dir(&dir), dir]));
    let mut all = entries(tree);
    all.retain(|path| !spared.contains(path));
    all
}

/// Checks before the first start that the node would take no directory of another program for its
/// own.
///
/// # Errors
/// It names that directory.
pub fn check_first_start(dirs: &UpdaterDirs) -> Result<()> {
    if is_data_dir_used(&dirs.data) {
        return Ok(());
    }
    // The data directory can be lost while containerd runs.
    let has_runtime = dirs.run.join("containerd.pid").exists();
    let in_run_dir = trees(NodeDir::Run, &dirs.run).filter(|_| !has_runtime);
    let mut all = trees(NodeDir::Data, &dirs.data).chain(in_run_dir);
    let is_own_link =
        |path: &PathBuf| path.is_symlink() && name_of(path).starts_with("local-volumes");
    let taken = all.find(|tree| !disposable_entries(tree, &dirs.data).iter().all(is_own_link));
    ensure!(
        taken.is_none(),
        "{} has files that are not Kontiki's, and a node would overwrite or delete them: move them away, or name an empty directory with --data-dir or --run-dir",
        taken.unwrap_or_default().display()
    );
    Ok(())
}

/// Removes files and mounts of a stopped node, and collects the failures.
pub struct FileRemoval<'a> {
    config: &'a KontikiConfig,
    mounts: &'a dyn Mounts,
    is_used: bool,
    /// What could not be removed.
    pub failures: Vec<String>,
}

impl<'a> FileRemoval<'a> {
    /// Removes nothing yet.
    pub fn new(config: &'a KontikiConfig, mounts: &'a dyn Mounts) -> FileRemoval<'a> {
        FileRemoval {
            config,
            mounts,
            is_used: is_data_dir_used(&config.data_dir),
            failures: Vec::new(),
        }
    }

    fn check(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(e) = ignore_not_found(result) {
            self.failures.push(format!("{}: {e}", path.display()));
        }
    }

    fn unmount(&mut self, found: Result<Vec<PathBuf>, kontiki_host::mounts::MountError>) {
        let unmounted = found.and_then(|all| all.iter().try_for_each(|m| self.mounts.unmount(m)));
        self.failures
            .extend(unmounted.err().map(|e| kontiki_base::error_chain(&e)));
    }

    /// Removes a file, a link, or a directory with its content. A mount in it is never entered.
    fn remove(&mut self, path: &Path) {
        if path.is_symlink() || !path.is_dir() {
            return self.check(path, fs::remove_file(path));
        }
        let before = self.failures.len();
        let resolved = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        self.unmount(self.mounts.mount_points_at_or_below(&resolved));
        if self.failures.len() == before {
            self.check(path, kontiki_host::remove_tree(path));
        }
    }

    fn remove_where(&mut self, dir: &Path, is_own: impl Fn(&str) -> bool) {
        for path in entries(dir).iter().filter(|path| is_own(name_of(path))) {
            self.remove(path);
        }
    }

    /// A directory that is a mount point or a link is only emptied.
    fn remove_listed(&mut self, kind: NodeDir, dir: &Path) {
        for entry in kind.own_entries() {
            for path in entry.paths(dir) {
                // The files that show whose the directory is stay for another attempt.
                if kind == NodeDir::Data && !entry.is_tree && !self.failures.is_empty() {
                    return;
                }
                if entry.is_tree {
                    for inner in disposable_entries(&path, &self.config.data_dir) {
                        self.remove(&inner);
                    }
                    remove_if_empty(&path);
                } else if !path.is_dir() {
                    self.remove(&temporary_path(&path));
                    self.remove(&path);
                }
            }
        }
    }

    /// Unmounts the volumes of pods. Other mounts in the data directory are disks of the
    /// administrator, without which the next start would find an empty directory.
    pub fn unmount_volumes(&mut self) {
        if self.is_used {
            for dir in volume_mount_dirs(&kubelet_dir::in_data_dir(&self.config.data_dir)) {
                self.unmount(self.mounts.mount_points_strictly_below(&dir));
            }
        }
    }

    /// Removes the sockets and the lock. Another node can start as soon as that is gone.
    pub fn remove_run_files(&mut self) {
        let dir = &self.config.run_dir;
        if self.is_used || dir.join("containerd.pid").exists() {
            self.remove_listed(NodeDir::Run, dir);
        } else {
            self.remove(&dir.join(crate::run_dir_lock::PID_FILE));
        }
        remove_if_empty(dir);
    }

    /// Removes the state, the keys and the logs, and of the owner's data what is `deleted`.
    pub fn remove_state(&mut self, deleted: ResetRequest) {
        let config = self.config;
        let (data, logs) = (&config.data_dir, &config.kubelet.pod_logs_dir);
        self.remove_volumes(deleted.delete_volumes);
        for dir in snapshot_dirs(config) {
            if deleted.delete_snapshots {
                self.remove_where(&dir, SnapshotName::is_own_file);
            }
            remove_if_empty(&dir);
        }
        if self.is_used {
            self.remove_where(logs, is_pod_log_dir_name);
            links::remove_dangling(logs);
            [logs, &links::dir(logs)]
                .into_iter()
                .for_each(|dir| remove_if_empty(dir));
        }
        self.remove_keys(deleted.delete_recovery_file);
        if self.is_used {
            self.remove_listed(NodeDir::Data, data);
        }
        remove_if_empty(&kubelet_dir::in_data_dir(data));
        remove_if_empty(data);
        self.remove_saved_flags();
        remove_if_empty(&config.config_dir);
    }

    fn remove_volumes(&mut self, deletes_data: bool) {
        for dir in volumes_dir::all(&self.config.data_dir) {
            let is_left = !deletes_data && !stored::list(&dir).is_empty();
            for dir in [stored::records_dir(&dir), dir].iter().filter(|_| !is_left) {
                self.remove_where(dir, stored::is_own_entry);
                remove_if_empty(dir);
            }
        }
    }

    fn remove_keys(&mut self, deletes_recovery_file: bool) {
        let (dir, dirs) = (&self.config.config_dir, self.config.dirs());
        let (pki, recovery_file) = (dirs.pki(), dirs.recovery_file());
        if deletes_recovery_file {
            self.remove(&recovery_file);
        }
        if is_node_image() {
            // Its files come from the machine config, and the next one may be of another cluster.
            self.remove_where(dir, |name| name != name_of(&pki));
            self.remove_where(&pki, |name| name != name_of(&recovery_file));
        } else if self.is_used || OWN_KEY_FILES.iter().any(|name| pki.join(name).exists()) {
            let updater = self.config.updater_dirs();
            self.check(dir, updater.remove_cluster_registries());
            self.remove_listed(NodeDir::Config, dir);
        }
        let static_pods = self
            .config
            .kubelet
            .static_pod_path
            .iter()
            .filter(|p| p.starts_with(dir));
        let created = [pki, dir.join("cluster"), self.config.registries_dir()];
        created
            .iter()
            .chain(static_pods)
            .for_each(|dir| remove_if_empty(dir));
    }

    /// Of saved flags only the data directory stays, if that has data which the next start needs.
    fn remove_saved_flags(&mut self) {
        let file = self.config.config_dir.join(DEFAULT_FILE);
        let copy = saved_flags_copy(&file);
        let text = fs::read_to_string(&copy).ok();
        if let Some(text) = text.filter(|text| fs::read_to_string(&file).is_ok_and(|f| f == *text))
        {
            let has_data = self.config.data_dir.exists();
            let line = text
                .lines()
                .find(|line| has_data && line.starts_with("dataDir:"));
            for path in [&file, &copy] {
                let written =
                    line.map(|line| kontiki_base::files::replace(path, format!("{line}\n"), 0o600));
                self.check(path, written.unwrap_or_else(|| fs::remove_file(path)));
            }
        } else {
            self.remove(&copy);
        }
    }
}

fn remove_if_empty(dir: &Path) {
    let _has_other_files = fs::remove_dir(dir);
}

/// The directories of this master's snapshots. One outside of the data directory may be shared
/// with other masters, and is not listed.
pub fn snapshot_dirs(config: &KontikiConfig) -> Vec<PathBuf> {
    let destination = PathBuf::from(&config.backups.destination);
    let mut dirs = vec![config.snapshots().local_dir, destination];
    dirs.dedup();
    dirs.retain(|dir| dir.starts_with(&config.data_dir));
    dirs
}

/// The directories in [`snapshot_dirs`] that have snapshots.
pub fn dirs_with_snapshots(config: &KontikiConfig) -> Vec<PathBuf> {
    let mut dirs = snapshot_dirs(config);
    dirs.retain(|dir| {
        entries(dir)
            .iter()
            .any(|path| name_of(path).parse::<SnapshotName>().is_ok())
    });
    dirs
}

/// What a reset has left beside volumes, snapshots and the recovery file.
pub fn other_files(config: &KontikiConfig) -> Vec<PathBuf> {
    let dirs = config.dirs();
    let mut known = dirs_with_snapshots(config);
    for dir in volumes_dir::all(&config.data_dir) {
        known.extend([stored::records_dir(&dir), dir]);
    }
    known.extend([
        dirs.recovery_file(),
        saved_flags_copy(&dirs.config.join(DEFAULT_FILE)),
    ]);
    let mut all = [&dirs.data, &dirs.config, &dirs.pki()]
        .map(|dir| entries(dir))
        .concat();
    all.retain(|path| !known.iter().any(|known| known.starts_with(path)));
    all
}

#[cfg(test)]
mod tests;

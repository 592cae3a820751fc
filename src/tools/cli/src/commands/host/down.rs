//! `kontiki down`: stops the node process, and removes its containers, links,
//! rules, mounts, cgroups and files.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use kontiki_base::Tasks;
use kontiki_config::flags::show;
use kontiki_containerd::Containerd;
use kontiki_containerd::teardown::ImageCleanup;
use kontiki_gateway::GatewayProxy;
use kontiki_host::HostNetwork;
use kontiki_host::cgroups::KernelCgroups;
use kontiki_host::mounts::{KernelMounts, Mounts};
use kontiki_host::watchdog::{KernelWatchdog, Watchdog};
use kontiki_installation::{KontikiConfig, RunDirLock, dns_sockets, kubelet_dir, runtime};
use kontiki_kubelet::runtime::logs::links;

use crate::node::{self, NodeArgs};
use crate::program::{Command, Program, block_on, require_root};

/// Stops the node on this machine and its containers, and removes its service, links, rules,
/// mounts and cgroups
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::locates_runtime))]
pub(crate) struct DownCommand {
    #[command(flatten)]
    node: NodeArgs,
}

impl Command for DownCommand {
    const EXAMPLES: &str = "
        kontiki down  # Keeps state and images for the next `kontiki up`";

    fn run(self, _: &Program) -> Result<()> {
        require_root("down")?;
        block_on(async {
            down(
                &self.node.teardown_config().await?,
                KeptFiles::StateKeysImagesAndLogs,
            )
            .await
        })
    }
}

/// Which files of a node are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeptFiles {
    /// State, keys, images and logs: the node can be started again.
    StateKeysImagesAndLogs,
    /// The snapshots in the data directory, and the key that reads snapshots.
    Snapshots,
    /// No files are kept.
    Nothing,
}

/// The directories with snapshots, and the recovery file, as far as they exist.
pub(super) fn snapshot_files(config: &KontikiConfig) -> Vec<PathBuf> {
    let mut files = vec![
        config.data_dir.join("snapshots"),
        PathBuf::from(&config.backups.destination),
    ];
    files.dedup();
    files.retain(|dir| std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()));
    files.extend(Some(config.dirs().recovery_file()).filter(|key| key.exists()));
    files
}

/// Stops the process, pods and containerd, and removes links, rules, mounts, cgroups and files.
///
/// # Errors
/// The process does not stop, or something cannot be removed; the message lists it.
pub(crate) async fn down(config: &KontikiConfig, keep: KeptFiles) -> Result<()> {
    clean_up_stopped_node(
        config,
        keep,
        RunDirLock::stop_holder_and_acquire(config).await?,
    )
    .await
}

/// As [`down`], for a node whose process has stopped. It is idempotent: it can be repeated after a
/// failure, and it cleans up after an interrupted join.
///
/// # Errors
/// Something cannot be removed; the message lists it.
pub(crate) async fn clean_up_stopped_node(
    config: &KontikiConfig,
    keep: KeptFiles,
    _lock: RunDirLock,
) -> Result<()> {
    let mut failures = remove_from_kernel(config, keep).await;
    if let Err(e) = kubelet_dir::withdraw(config) {
        failures.push(kontiki_base::error_chain(&e));
    }
    failures.extend(unmount_all(
        &KernelMounts,
        &config.data_dir,
        &config.run_dir,
        keep,
    ));
    let mut dirs = Vec::new();
    let kept = if keep == KeptFiles::Snapshots {
        snapshot_files(config)
    } else {
        Vec::new()
    };
    if keep != KeptFiles::StateKeysImagesAndLogs {
        dirs.extend([
            &config.data_dir,
            &config.config_dir,
            &config.kubelet.pod_logs_dir,
        ]);
    }
    // The run directory is removed last, because it contains the lock: a new node can start as soon
    // as the lock is gone.
    dirs.push(&config.run_dir);
    for dir in dirs {
        if let Err(e) = remove_except(dir, &kept) {
            failures.push(format!("{}: {e}", dir.display()));
        }
    }
    links::remove_dangling(&config.kubelet.pod_logs_dir);
    let _not_empty = std::fs::remove_dir(links::dir(&config.kubelet.pod_logs_dir));
    if !failures.is_empty() {
        bail!("something is left: {}", failures.join("; "));
    }
    Ok(())
}

/// Unmounts the volumes of pods and everything in the run directory. Other mounts in the data
/// directory are disks of the administrator: they stay if the state does, or the next start would
/// find an empty directory. Returns the failures.
fn unmount_all(
    mounts: &dyn Mounts,
    data_dir: &Path,
    run_dir: &Path,
    keep: KeptFiles,
) -> Vec<String> {
    let kubelet_dir = kubelet_dir::in_data_dir(data_dir);
    let mut dirs = kontiki_kubelet::runtime::teardown::volume_mount_dirs(&kubelet_dir);
    dirs.push(run_dir.to_owned());
    if keep != KeptFiles::StateKeysImagesAndLogs {
        dirs.push(data_dir.to_owned());
    }
    let mut failures = Vec::new();
    for dir in dirs {
        for mount in mounts.mount_points_strictly_below(&dir).unwrap_or_default() {
            if let Err(e) = mounts.unmount(&mount) {
                failures.push(kontiki_base::error_chain(&e));
            }
        }
    }
    failures
}

/// Removes the gateway's process, pods, containerd, cgroups, rules and links. Returns the failures.
async fn remove_from_kernel(config: &KontikiConfig, keep: KeptFiles) -> Vec<String> {
    GatewayProxy::kill_process(&config.run_dir);
    dns_sockets::release(config);
    let runtime = runtime::containerd_config(config);
    let mut failures = Vec::new();
    let mut check = |step: &str, result: Result<()>| {
        if let Err(e) = result {
            failures.push(format!("{step}: {e:#}"));
        }
    };
    let cgroups = KernelCgroups::default();
    let remove_cgroups = || {
        let root = config.kubelet.cgroup_prefix();
        kontiki_kubelet::runtime::teardown::remove_cgroups(&cgroups, root)
    };
    // After a stop without a master the leader may still fence this node. The pods have to end
    // before the watchdog does, even if the runtime hangs.
    let watchdog = KernelWatchdog::new(&config.run_dir);
    if watchdog.is_running() && kontiki_containerd::teardown::kill_containers(&runtime).await {
        let killed = remove_cgroups().await.map_err(anyhow::Error::from);
        check("the watchdog", killed.and_then(|()| Ok(watchdog.disarm()?)));
    }
    if runtime.root_dir.exists() || runtime.is_externally_managed {
        // Only the container runtime can release the network of a pod, so it is started if it does
        // not run.
        let supervision = Tasks::default();
        let stopped = match Containerd::start(runtime.clone(), &supervision).await {
            Ok(_) => kontiki_kubelet::runtime::teardown::remove_pods(&runtime.socket)
                .await
                .map_err(anyhow::Error::from),
            Err(e) => Err(e.into()),
        };
        // Otherwise containerd would be restarted while its files are removed.
        supervision.stop().await;
        check("pods", stopped);
    }
    let images = match keep {
        KeptFiles::StateKeysImagesAndLogs => ImageCleanup::Keep,
        KeptFiles::Snapshots | KeptFiles::Nothing => ImageCleanup::Remove,
    };
    kontiki_containerd::teardown::remove_all(&runtime, images).await;
    let removed = remove_cgroups().await;
    check("the control groups of pods", removed.map_err(Into::into));
    // `host` must live until the tasks are stopped: dropping it stops its netlink task.
    let tasks = Tasks::default();
    let host = HostNetwork::open_in_current_namespace(&tasks);
    match &host {
        Ok(host) => {
            let services = kontiki_proxy::cleanup(host, config.network.service_cidr).await;
            check("the service proxy's rules", services.map_err(Into::into));
            check("the pod network", remove_pod_network(config, host).await);
        }
        Err(e) => check("links", Err(anyhow::anyhow!("{e}"))),
    }
    tasks.stop().await;
    failures
}

async fn remove_pod_network(config: &KontikiConfig, host: &HostNetwork) -> Result<()> {
    kontiki_networkpolicy::cleanup(&*host.nft).await?;
    kontiki_network::host_firewall::cleanup().await?;
    let network = runtime::pod_network_config(config);
    kontiki_network::cleanup(&network, host).await?;
    // Other nodes of this machine share the directory.
    if config.owns_host_paths() {
        kontiki_network::cni::remove_copied_plugins(&network.cni_bin_dir)?;
    }
    Ok(())
}

/// Removes a directory, except for the kept paths and the directories that lead to them.
fn remove_except(dir: &Path, kept: &[PathBuf]) -> std::io::Result<()> {
    if !kept.iter().any(|path| path.starts_with(dir)) {
        return remove_dir(dir);
    }
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        match entry.path() {
            path if kept.contains(&path) => {}
            path if entry.file_type()?.is_dir() || kept.iter().any(|k| k.starts_with(&path)) => {
                remove_except(&path, kept)?;
            }
            path => std::fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// Removes a directory. If it is a mount point or a symlink, only its content is removed.
fn remove_dir(dir: &Path) -> std::io::Result<()> {
    use std::io::ErrorKind::{NotADirectory, NotFound, ResourceBusy};
    match kontiki_host::remove_tree(dir) {
        Err(e) if e.kind() == NotFound => Ok(()),
        Err(e)
            if matches!(e.kind(), ResourceBusy | NotADirectory)
                && std::fs::read_dir(dir)?.next().is_none() =>
        {
            Ok(())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::mounts::FakeMounts;

    use super::*;

    #[test]
    fn disks_in_the_data_directory_stay_mounted_with_the_state() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("there");
        let (data_dir, run_dir) = (root.join("data"), root.join("run"));
        let mounts = FakeMounts::default();
        for target in [
            "data/store",
            "data/kubelet/pods/a",
            "data/kubelet/plugins/b",
            "run/c",
        ] {
            mounts
                .tmpfs(&root.join(target), None, None)
                .expect("mounted");
        }
        let remaining_mounts = |keep| {
            assert!(unmount_all(&mounts, &data_dir, &run_dir, keep).is_empty());
            mounts.mount_points_at_or_below(&root).expect("listed")
        };
        assert_eq!(
            remaining_mounts(KeptFiles::StateKeysImagesAndLogs),
            [data_dir.join("store")]
        );
        assert!(remaining_mounts(KeptFiles::Nothing).is_empty());
    }

    #[test]
    fn a_symlinked_directory_is_emptied() {
        let dir = tempfile::tempdir().expect("a directory");
        let (disk, link) = (dir.path().join("disk"), dir.path().join("link"));
        std::fs::create_dir_all(disk.join("state")).expect("created");
        std::os::unix::fs::symlink(&disk, &link).expect("linked");
        remove_dir(&link).expect("emptied");
        assert_eq!(std::fs::read_dir(&disk).expect("kept").count(), 0);
    }
}

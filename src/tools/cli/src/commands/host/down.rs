//! `kontiki down`: stops the node process, and removes its containers, links,
//! rules, mounts, cgroups and files.

use anyhow::{Result, bail};
use kontiki_base::Tasks;
use kontiki_config::flags::show;
use kontiki_containerd::Containerd;
use kontiki_containerd::teardown::ImageCleanup;
use kontiki_gateway::GatewayProxy;
use kontiki_host::HostNetwork;
use kontiki_host::cgroups::{Cgroups, KernelCgroups};
use kontiki_host::mounts::KernelMounts;
use kontiki_host::watchdog::{KernelWatchdog, Watchdog};
use kontiki_installation::own_files::{self, FileRemoval};
use kontiki_installation::{KontikiConfig, RunDirLock, dns_sockets, kubelet_dir, runtime};
use kontiki_os::api::ResetRequest;
use kontiki_takeover::Journal;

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
        block_on(async { down(&self.node.teardown_config().await?, Teardown::Down).await })
    }
}

/// How much of a node is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Teardown {
    /// State, keys, images and logs stay: the node can be started again.
    Down,
    /// They go, and with them the data that the request names.
    Reset(ResetRequest),
}

/// Stops the process, pods and containerd, and removes links, rules, mounts, cgroups and files.
///
/// # Errors
/// The process does not stop, or something cannot be removed; the message lists it.
pub(crate) async fn down(config: &KontikiConfig, teardown: Teardown) -> Result<()> {
    clean_up_stopped_node(
        config,
        teardown,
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
    teardown: Teardown,
    _lock: RunDirLock,
) -> Result<()> {
    let mut files = FileRemoval::new(config, &KernelMounts);
    let mut failures = remove_from_kernel(config, teardown).await;
    if let Err(e) = kubelet_dir::withdraw(config) {
        files.failures.push(kontiki_base::error_chain(&e));
    }
    files.unmount_volumes();
    // A volume that is still mounted below the kubelet's directory must not be taken for its files.
    if let (Teardown::Reset(deleted), true) = (teardown, files.failures.is_empty()) {
        files.remove_state(deleted);
    }
    files.remove_run_files();
    failures.extend(files.failures);
    if !failures.is_empty() {
        bail!("something is left: {}", failures.join("; "));
    }
    Ok(())
}

/// Removes the gateway's process, pods, containerd, cgroups, rules and links. Returns the failures.
async fn remove_from_kernel(config: &KontikiConfig, teardown: Teardown) -> Vec<String> {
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
    let remove_cgroups = async || {
        let root = config.kubelet.cgroup_prefix();
        let removed = kontiki_kubelet::runtime::teardown::remove_cgroups(&cgroups, root).await;
        // The kubelet of a former installation does not start without its root.
        let is_inherited = !matches!(Journal::read(&config.data_dir), Ok(None));
        if !is_inherited && !root.trim_matches('/').is_empty() {
            cgroups.remove_if_empty(root);
        }
        removed
    };
    // After a stop without a master the leader may still fence this node. The pods have to end
    // before the watchdog does, even if the runtime hangs.
    let watchdog = KernelWatchdog::new(&config.run_dir);
    if watchdog.is_running() && kontiki_containerd::teardown::kill_containers(&runtime).await {
        let killed = remove_cgroups().await.map_err(anyhow::Error::from);
        check("the watchdog", killed.and_then(|()| Ok(watchdog.disarm()?)));
    }
    // In directories that no node has used, containerd's files are those of the host's.
    let is_own = own_files::is_data_dir_used(&config.data_dir) || runtime.pid_file().exists();
    let has_run_pods = is_own && (runtime.root_dir.exists() || runtime.is_externally_managed);
    if has_run_pods {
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
    let images = match teardown {
        Teardown::Down => ImageCleanup::Keep,
        Teardown::Reset(_) => ImageCleanup::Remove,
    };
    if is_own {
        kontiki_containerd::teardown::remove_all(&runtime, images).await;
    }
    // Otherwise the cgroup is that of another kubelet.
    if has_run_pods {
        let removed = remove_cgroups().await;
        check("the control groups of pods", removed.map_err(Into::into));
    }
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

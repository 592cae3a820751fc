//! The kubelet: runs the pods that are assigned to its node through CRI, and reports their status.
//!
//! Entry point: [`Kubelet::start`]. For each pod a worker ([`pod::workers`]) reads its containers
//! from the runtime ([`runtime::runtime_status`]), decides without I/O what to do ([`pod::plan`]),
//! executes the plan and computes the status ([`pod::status`]). The state of a pod is in
//! [`pod::state`].
//!
//! [`runtime`] is the client of CRI; [`resources`], [`images`] and [`volumes`] provide what pods
//! need; [`node`] maintains the Node, and [`server`] serves logs, streams and statistics.
//!
//! Invariants: a container that matches its spec is never touched, even if other components fail or
//! restart. While the API server is unavailable, pods keep running with their last known spec. A
//! worker never waits for a long operation. This crate depends on no particular API server or
//! network, only on [`kontiki_reconcile::Api`] and CRI.
#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

use std::fs::Permissions;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{CancellationToken, Metrics, Tasks};
use kontiki_reconcile::SharedInformerFactory;

// Runs file operations on tokio's blocking threads.
mod blocking;
pub mod config;
mod dir_watcher;
#[cfg(test)]
mod fault_tests; // A whole kubelet under random faults.
mod generated;
mod grpc_server;
pub mod images;
pub mod load;
pub mod metrics;
pub mod node;
mod plugin_watcher;
pub mod pod;
pub mod resources;
pub mod root_dir;
pub mod runtime;
pub mod server;
mod stats_api;
#[cfg(test)]
mod testing;
pub mod volumes;

pub use config::KubeletConfig;
use images::gc::ImageGc;
pub use images::source::{ImageSource, ImageSourceError};
pub use node::host::Host;
pub use pod::network_admission::{NetworkAdmission, NetworkNotReady};
use pod::workers::{PodWorkers, WorkerContext};
use resources::eviction::{EvictionManager, VolumeGuard};
pub use resources::resource_manager::AssignmentsError;
use server::ServerSources;

/// The kubelet could not be started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address of the kubelet's server cannot be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// The machine has swap enabled, and the configuration forbids that.
    #[error(
        "running with swap on is not supported, please disable swap or set --kubelet-fail-swap-on flag to false"
    )]
    SwapOn,
    /// The CPU, memory or device policies do not fit the machine, or their checkpoint was written
    /// by a newer version.
    #[error(transparent)]
    Assignments(#[from] AssignmentsError),
    /// A directory cannot be created.
    #[error("cannot create {}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
}

fn directory_error(path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |source| Error::Directory { path, source }
}

/// Sets the SELinux label that lets plugins in unprivileged containers create their sockets.
fn relabel_plugin_dirs(root_dir: &Path) {
    for name in [
        "plugins",
        "plugins_registry",
        resources::device_manager::DEVICE_PLUGINS_DIR_NAME,
    ] {
        let dir = root_dir.join(name);
        let shared = std::fs::create_dir_all(&dir)
            .and_then(|()| kontiki_host::selinux::set_shared_container_label(&dir));
        if let Err(error) = shared {
            tracing::warn!(dir = %dir.display(), %error, "cannot set the SELinux label; only privileged plugins will work");
        }
    }
}

/// A kubelet that runs until its tasks are stopped. Stopping it leaves the containers running.
#[derive(Clone)]
pub struct Kubelet {
    address: SocketAddr,
    workers: PodWorkers,
    volume_guard: Arc<VolumeGuard>,
}

impl std::fmt::Debug for Kubelet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kubelet")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Kubelet {
    /// Starts running the node's pods. The container runtime may start later.
    ///
    /// # Errors
    /// A directory cannot be created, the server's address cannot be bound, or the machine has swap
    /// that the configuration forbids.
    pub async fn start(
        mut config: KubeletConfig,
        informers: &SharedInformerFactory,
        host: Host,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<Kubelet, Error> {
        // The kernel lists mount points without symlinks. Under another name, the mounts of pods
        // would never be found and removed.
        let resolved =
            std::fs::create_dir_all(&config.root_dir).and_then(|()| config.root_dir.canonicalize());
        config.root_dir = resolved.map_err(directory_error(&config.root_dir))?;
        let pods_dir = config.root_dir.join("pods");
        let local_volumes_dir = config.local_volumes_dir();
        // CSI and DRA drivers create their sockets in these directories.
        let plugins = ["plugins", "plugins_registry"].map(|d| config.root_dir.join(d));
        let own_dirs = [&pods_dir, &local_volumes_dir, &config.settings.pod_logs_dir];
        for path in own_dirs.into_iter().chain(&plugins) {
            std::fs::create_dir_all(path).map_err(directory_error(path))?;
        }
        // These directories are private: the modes of files in volumes, such as Secrets, are meant
        // for users of the pod, not of the node.
        for path in [&pods_dir, &local_volumes_dir] {
            let private = Permissions::from_mode(0o750);
            std::fs::set_permissions(path, private).map_err(directory_error(path))?;
        }
        if let Some(path) = config
            .settings
            .static_pod_path
            .as_ref()
            .filter(|p| !p.exists())
        {
            // The directory is private, because a static pod in it can have full privileges on the
            // node.
            kontiki_base::private_dir::create_dir(path).map_err(directory_error(path))?;
        }
        let machine = node::machine_info::MachineInfo::detect(&config.root_dir);
        if machine.has_selinux {
            relabel_plugin_dirs(&config.root_dir);
        }
        resources::resource_manager::check(&config, &machine)?;
        let api = informers.api().clone();
        let workers = PodWorkers::new(WorkerContext::new(
            config,
            informers,
            host.mounts,
            host.cgroups,
            metrics,
            tasks,
        ));
        workers.context.enforce_node_allocatable();
        let context = &workers.context;
        if context.config.settings.fail_swap_on && context.machine.swap_bytes > 0 {
            return Err(Error::SwapOn);
        }
        let lister: Arc<dyn pod::view::PodLister> = Arc::new(context.pods.clone());
        let host = host.stats;
        let (config, pods) = (&context.config, (context.cgroups.clone(), &context.runtime));
        let volume_jobs =
            volumes::local_volumes::start(config, &context.volumes, pods, informers, tasks);
        let sources = ServerSources {
            volume_jobs: Some(volume_jobs),
            pods: lister.clone(),
            cgroups: context.cgroups.clone(),
            host: host.clone(),
            volume_claims: context.volumes.used_claims(),
            machine: context.machine.clone(),
            metrics: metrics.clone(),
            probe_metrics: workers.prober.metrics.registry.clone(),
        };
        let address = server::serve(&context.config, &api, &context.runtime, sources, tasks)
            .await
            .map_err(|source| Error::Listen {
                address: context.config.listen,
                source,
            })?;
        runtime::logs::start_rotation(&context.config, &context.runtime, lister, tasks);
        context.volumes.start(metrics, tasks);
        workers.run_dra();
        let plugin_handlers = vec![
            context.volumes.csi_handler(),
            context.dra.drivers.clone(),
            context.resource_manager.device_manager.plugin_handler(),
        ];
        plugin_watcher::start(&context.config.root_dir, plugin_handlers, tasks);
        workers.run(&api);
        let images = Arc::new(ImageGc::new(context.clone(), host.clone()));
        images.start(tasks);
        let eviction = EvictionManager::new(workers.clone(), host, images);
        let volume_guard = eviction.volume_guard.clone();
        eviction.start(tasks);
        node::status::start(context, workers.outdated_status(), address.port(), tasks);
        node::lease::start(context, tasks);
        Ok(Kubelet {
            address,
            workers,
            volume_guard,
        })
    }

    /// Terminates the node's pods for a shutdown of the machine, in the configured order and grace
    /// periods. Returns early if the token is cancelled.
    pub async fn shut_down_node(&self, token: &CancellationToken) {
        node::shutdown::run(&self.workers, token).await;
    }

    /// Stops the local volumes that fill their disk. It also works after the kubelet's tasks have
    /// stopped, as they do when a master's store on the same disk fails.
    pub async fn stop_volumes_that_fill_the_disk(&self) {
        self.volume_guard.stop_offenders().await;
    }

    /// The longest time that [`Kubelet::shut_down_node`] takes.
    pub fn node_shutdown_period(&self) -> Duration {
        let groups = config::ShutdownGroup::all(&self.workers.context.config.settings).into_iter();
        groups.map(|g| g.grace_period).sum()
    }

    /// The memory that is to be kept from pods, by the settings or by default.
    pub fn reserved_memory_bytes(&self) -> u64 {
        let (config, machine) = (&self.workers.context.config, &self.workers.context.machine);
        let default = node::reservation::default_for(machine, &config.settings, config.is_master);
        let reserved = config.settings.reserved() + default;
        reserved.memory_bytes.unsigned_abs()
    }

    /// Whether a pod of this node has the address.
    pub fn has_pod_with_ip(&self, ip: IpAddr) -> bool {
        let pods = self.workers.context.pods.list();
        let mut addresses = pods.iter().filter_map(|p| p.status.pod_ip.as_ref());
        addresses.any(|a| a.parse() == Ok(ip))
    }

    /// The address of the kubelet's server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    #[tokio::test]
    async fn symlinks_in_the_root_directory_are_resolved() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = dir.path().canonicalize().expect("there");
        std::os::unix::fs::symlink(&disk, disk.join("link")).expect("linked");
        let mut config = testing::config();
        config.root_dir = disk.join("link/kubelet");
        config.settings.pod_logs_dir = disk.join("logs");
        config.cri_socket = disk.join("cri.sock");
        let (api, metrics, tasks) = (FakeApi::default(), Metrics::default(), Tasks::default());
        let informers = api.informers(&tasks);
        let start = Kubelet::start(config, &informers, Host::fake(), &metrics, &tasks);
        let kubelet = Box::pin(start).await.expect("started");
        assert_eq!(
            kubelet.workers.context.volumes.pod_dir("u"),
            disk.join("kubelet/pods/u")
        );
    }
}

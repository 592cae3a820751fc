//! Keeps the memory of the node's own processes out of swap space, and from being reclaimed for
//! pods. The cgroup of these processes belongs to Kontiki on the node image and in a container, to
//! systemd under the service, and otherwise to the parent process.

use kontiki_host::cgroups::{KernelCgroups, SwapGuard};

use crate::config::{CONTAINER_VARIABLE, KontikiConfig, is_node_image};
use crate::service;

fn owns_cgroup() -> bool {
    is_node_image() || std::env::var_os(CONTAINER_VARIABLE).is_some()
}

fn is_service(config: &KontikiConfig) -> bool {
    service::is_main_process() && service::is_available(&config.run_dir)
}

fn protect_own_cgroup(bytes: u64) {
    if let Err(error) = KernelCgroups::default().protect_own_memory(bytes) {
        tracing::warn!(%error, "the memory of this node's processes is not protected");
    }
}

/// Keeps this process from swapping. The guard has to run for swap space that is added later.
pub async fn forbid_swap(config: &KontikiConfig) -> SwapGuard {
    if owns_cgroup() {
        protect_own_cgroup(0);
    } else if is_service(config)
        && let Err(e) = service::update_unit().await
    {
        tracing::warn!("the unit of the service is not up to date: {e:#}");
    }
    let mut guard = SwapGuard::open();
    guard.check();
    guard
}

/// Protects this much memory of the node's processes, with cgroup v2.
pub async fn reserve(config: KontikiConfig, bytes: u64) {
    if owns_cgroup() {
        protect_own_cgroup(bytes);
    } else if is_service(&config)
        && KernelCgroups::default().is_cgroup_v2()
        && let Err(e) = service::protect_memory_of_services(bytes).await
    {
        tracing::warn!("the memory of this node's processes is not protected: {e:#}");
    }
}
